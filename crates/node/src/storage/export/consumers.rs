//! Lists the keys of a partition that have changed since a consumer's *mark*.
//!
//! A consumer, such as the change feed or a backup, is like a replica that stores nothing here. Its mark
//! is a seen-clock, so every replica can continue it, and the scan starts from a clock checkpoint
//! (`changes`). A partition with one replica has no tombstones, so its deletes leave no dots. Its mark is
//! a position in the engine's history instead.
//!
//! # Invariants
//! - `consumer-1`: every version that a reported mark covers is durable, and visible in the snapshot from
//!   which the keys are listed.
//! - `consumer-2`: keys are listed only if the consumer has received every delete that this replica no
//!   longer has. That is checked after the snapshot is taken.

use std::ops::{Bound, ControlFlow};

use ringwood_lsm::{Durability, Error, Iter, Snapshot};
use ringwood_types::{DotSet, NamespaceId, PartitionId};
use ringwood_wire::encoded_variants;

use super::scan_options;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::storage::partition_store::PartitionStore;
use crate::storage::replica_write::Rejection;
use crate::storage::seen_clock::EnginePosition;
use crate::storage::stored_key::{StoredKey, successor};

/// A scan reports its progress after it has passed this many bytes of unchanged records.
pub(crate) const PAUSE_LEN: usize = 256 << 10;

/// The changes of one partition that a consumer has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeMark {
    /// The consumer has not started.
    None,
    /// The consumer has each of these versions, or a later state of its key.
    Clock { seen: DotSet },
    /// The consumer has the changes of the only replica up to this position.
    Engine { position: EnginePosition },
}

encoded_variants!(ChangeMark {
    1 => None {},
    2 => Clock { seen },
    3 => Engine { position },
});

/// The keys of one partition that a consumer asks for.
#[derive(Clone, Copy)]
pub(crate) struct ChangeRange<'a> {
    pub(crate) namespace: NamespaceId,
    pub(crate) partition: PartitionId,
    pub(crate) prefix: &'a [u8],
    /// The last key of the previous page.
    pub(crate) after: Option<&'a [u8]>,
    pub(crate) since: &'a ChangeMark,
    /// Whether the unchanged keys are wanted too.
    pub(crate) is_copy: bool,
}

/// The reason why a replica cannot list the changes since a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkRefusal {
    /// A delete after the mark may be gone.
    DeletesPurged,
    /// The mark belongs to another history of the engine.
    OtherHistory,
}

impl PartitionStore {
    /// Returns the seen-clock of a partition, unless `known` covers it. The clock may be reported only
    /// after [`Self::sync_clocks`]. This also takes a checkpoint, which keeps the consumer's next scan short.
    ///
    /// # Errors
    /// [`Rejection::Stale`] if the clock covers rows that are not visible yet, or are about to be dropped.
    pub(crate) fn clock_for_consumer(
        &self,
        partition: PartitionId,
        known: Option<&DotSet>,
    ) -> Result<Option<DotSet>, Rejection> {
        let mut guard = self.allocator.lock(&[partition]);
        let is_quarantined = guard.replica_state(partition).is_quarantined;
        let seen = guard.seen(partition);
        // INVARIANT table-load-3: the origin of a restore counts its rows as seen before they are
        // visible. A consumer with that clock as its mark would never receive them.
        if is_quarantined || seen.load().is_some_and(|load| load.is_origin) {
            return Err(Rejection::Stale);
        }
        let clock = seen.known().clocks().seen();
        if known.is_some_and(|known| known.contains(clock)) {
            return Ok(None);
        }
        let clock = clock.clone();
        self.push_checkpoint(&mut guard, partition);
        Ok(Some(clock))
    }

    /// INVARIANT consumer-1: makes the clocks that `clock_for_consumer` has returned for
    /// `partitions` safe to report.
    ///
    /// Waits until their versions are visible and durable, and their counters cannot be assigned
    /// again. `partitions` must be sorted.
    pub(crate) fn sync_clocks(&self, partitions: &[PartitionId]) -> Result<(), NodeError> {
        if partitions.is_empty() {
            return Ok(());
        }
        let mut guard = self.allocator.lock(partitions);
        let ticket = guard.submit(&self.db, &mut self.barrier()?, Durability::Synced)?;
        drop(guard);
        self.db.wait_for(ticket)?;
        Ok(())
    }

    /// Visits the records of `range` that may have changed, in order, until `visit` breaks. The iterator
    /// also stops at pauses and at removed keys. Blocks on disk I/O.
    pub(crate) fn visit_changes(
        &self,
        range: ChangeRange<'_>,
        snapshot: &Snapshot,
        mut visit: impl FnMut(&Iter) -> Result<ControlFlow<()>, NodeError>,
    ) -> Result<Result<(), MarkRefusal>, NodeError> {
        let mut iter = match self.open_changes(range, snapshot)? {
            Ok(iter) => iter.with_pauses(PAUSE_LEN as u64),
            Err(refusal) => return Ok(Err(refusal)),
        };
        iter.seek_to_first()?;
        while iter.valid() && visit(&iter)?.is_continue() {
            iter.next()?;
        }
        Ok(Ok(()))
    }

    fn open_changes(
        &self,
        range: ChangeRange<'_>,
        snapshot: &Snapshot,
    ) -> Result<Result<Iter, MarkRefusal>, Error> {
        let stored = |key| StoredKey::new(range.namespace, range.partition, key);
        let first = stored(range.prefix);
        let after = range.after.filter(|key| key.starts_with(range.prefix));
        let after = after.map(stored);
        let end = successor(first.as_ref()).expect("namespace ids end at NamespaceId::MAX");
        let start = match &after {
            Some(after) => Bound::Excluded(after.as_ref()),
            None => Bound::Included(first.as_ref()),
        };
        let (bounds, options) = ((start, Bound::Excluded(&end[..])), scan_options(snapshot));
        let everything = || Ok(Ok(self.data.range(bounds, &options)?.with_hidden_keys()));
        let since = match range.since {
            // INVARIANT consumer-2: the consumer would keep a key whose tombstone has been purged.
            ChangeMark::Clock { seen } if !self.keeps_all_deletes_after(range, seen) => {
                return Ok(Err(MarkRefusal::DeletesPurged));
            }
            ChangeMark::Clock { seen } if !range.is_copy => {
                self.covered_position(range.partition, seen)
            }
            ChangeMark::Engine { position } => Some(position.0),
            ChangeMark::Clock { .. } | ChangeMark::None => None,
        };
        let Some(since) = since else {
            return everything();
        };
        let needs_deletes = matches!(range.since, ChangeMark::Engine { .. });
        Ok(match self.data.changes_since(since, bounds, &options) {
            Ok(changes) if !needs_deletes => Ok(changes.keys),
            // INVARIANT clock-checkpoint-3: the engine has rejected the position. A clock mark can
            // continue with a full scan, which includes the tombstones. An engine mark cannot.
            Err(Error::ChangesGone { .. }) if !needs_deletes => return everything(),
            Err(Error::ChangesGone { .. }) => Err(MarkRefusal::OtherHistory),
            // Only the cleanup of a partition that has moved away deletes a range.
            Ok(changes) if !changes.range_deletes.is_empty() => Err(MarkRefusal::OtherHistory),
            Ok(changes) if !changes.has_all_deletes => Err(MarkRefusal::DeletesPurged),
            Ok(_) if range.is_copy => return everything(),
            Ok(changes) => Ok(changes.keys),
            Err(error) => return Err(error),
        })
    }

    /// Returns whether `seen` covers every tombstone of the namespace that this replica has lost to a purge.
    fn keeps_all_deletes_after(&self, range: ChangeRange<'_>, seen: &DotSet) -> bool {
        let mut guard = self.allocator.lock(&[range.partition]);
        let state = guard.seen_unrefreshed(range.partition);
        seen.contains(state.known().clocks().purged())
            || (state.kept.purged(range.namespace)).is_some_and(|purged| seen.contains(purged))
            || is_planted(Plant::ChangesIgnorePurges)
    }

    /// Returns the dots that all replicas of a partition are known to have seen.
    pub(crate) fn purged_clock(&self, partition: PartitionId) -> DotSet {
        let mut guard = self.allocator.lock(&[partition]);
        let known = guard.seen_unrefreshed(partition).known();
        known.clocks().purged().clone()
    }
}
