//! Tombstone GC, and cleanup of partitions that have moved away.
//!
//! A tombstone or expired version may be *purged* (removed) only after every replica has seen it
//! (`docs/internals/causality.md`, rules 7, 15, 16 and 28). Suppose that replica A purged the tombstone
//! of a key while replica B still held the older value. That value could then come back.
//!
//! The caller supplies a [`StableClocks`], which describes the versions that all replicas have
//! seen. One *pass* over a partition then consists of many calls of `purge`:
//!
//! 1. Each call scans a *span*, about 1 MiB of records (`span`). It skips the records that earlier
//!    passes have shown to hold no garbage (`garbage_forecast::mark`).
//! 2. It deletes the tombstones and expired versions that all replicas have seen.
//! 3. If the caller asks for it, the other expired versions lose their values (`expired`).
//!
//! A namespace whose deletes stay for the change feed or for backups is purged later (`retention`).
//!
//! `drop_partition` deletes all data of a partition once this node is no longer a replica (rule
//! 13).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `purge-1` (10, 11): a version is purged only if every replica of the current epoch has seen
//!   it. The log record that removes it also adds it to the purged clock.

mod expired;
mod retention;
mod span;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, ReadOptions, Ticket};
use ringwood_types::{DotSet, Epoch, Hlc, Object, PartitionId, RecordHead, Version};

use self::span::Span;
use super::export::partition_range;
use super::garbage_forecast::{Amount, Lifetime, Pass};
use super::increment_ids::increment_id_range;
use super::partition_store::PartitionStore;
use super::stored_key::StoredKey;
use super::stream_session::PartitionKey;
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::namespace::Namespace;

/// The knowledge shared by all replicas of a partition, which determines the versions that may be
/// purged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StableClocks {
    /// The partition epoch in which the replicas reported their clocks.
    pub epoch: Epoch,
    /// The dots that every replica has seen. Such a dot is called *stable*.
    pub seen: DotSet,
    /// Every replica has seen all versions up to this timestamp.
    pub horizon: Hlc,
    /// An earlier value of `seen`. Every dot that was assigned before all replicas had reached that
    /// value is stable too.
    ///
    /// A dead version may be purged only when this clock covers it, so that no concurrent increment
    /// or change of its expiry time can arrive afterwards (rules 20 and 28).
    pub settled: DotSet,
    /// Every version that was minted before this time of the local clock is stable. A sibling that
    /// expired later may have an unseen extension, so a delete must still find it (rule 28).
    pub expired_by: UnixMillis,
}

impl StableClocks {
    /// Returns clocks that allow no purge. A scan with them only drops expired values.
    pub(crate) fn empty(epoch: Epoch) -> Self {
        Self {
            epoch,
            seen: DotSet::new(),
            horizon: Hlc::ZERO,
            settled: DotSet::new(),
            expired_by: 0,
        }
    }
}

/// The result of one step of a purge scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PurgeProgress {
    /// Number of keys purged.
    pub keys: u64,
    /// Bytes scanned. Unchanged records that the scan only passes count with a quarter of their size.
    pub len: u64,
    /// The part of those bytes that belonged to purged keys and dropped values.
    pub purged_len: u64,
    /// The key after which the next step continues. `None` if the scan is finished.
    pub up_to: Option<PartitionKey>,
}

impl PartitionStore {
    /// Counts a written record of `len` bytes towards the partition's next purge.
    #[inline]
    pub(super) fn forecast(&self, partition: PartitionId, len: usize, lifetime: Lifetime) {
        (self.garbage).on_write(partition, (len, lifetime), || self.db.now());
    }

    /// Every few seconds, stores the forecasts and returns the partitions that need an early purge. `time`
    /// is monotonic. Never waits for the disk.
    pub(crate) fn review_garbage(&self, time: Duration) -> Vec<PartitionId> {
        if !self.garbage.begin_search(time) {
            return Vec::new();
        }
        self.save_forecasts();
        self.garbage.take_due(self.db.now(), time)
    }

    /// Starts to store the forecasts that have changed. A failure only moves the time of a scan.
    pub(crate) fn save_forecasts(&self) -> Option<Ticket> {
        let batch = self.garbage.take_changes(&self.system, self.db.now())?;
        let submitted = self.db.submit(&batch, Durability::Synced);
        submitted
            .inspect_err(|error| {
                tracing::debug!(%error, "cannot store the counts of garbage");
                self.garbage.on_changes_lost();
            })
            .ok()
    }

    /// Scans one span of a partition, starting after `after`, and purges the versions that `stable`
    /// allows. `values` applies to the other expired versions.
    ///
    /// Skips a large partition that holds almost no garbage. Blocks on disk I/O.
    pub(crate) fn purge(
        &self,
        partition: PartitionId,
        namespaces: &[Arc<Namespace>],
        stable: &StableClocks,
        after: Option<&PartitionKey>,
        now: UnixMillis,
    ) -> Result<PurgeProgress, NodeError> {
        let now = self.majority.for_deletion(now);
        let ids = Vec::from_iter(namespaces.iter().map(|one| one.id()));
        let stop = |at: &PartitionKey| (at.namespace, at.key.clone());
        let (kept, is_released) = self.limit_purge(partition, namespaces, stable, now)?;
        let mut pass = match after {
            Some(after) => self.garbage.resume_pass(partition, &stop(after)),
            None if self.garbage.is_negligible(partition, now) => {
                return Ok(PurgeProgress::default());
            }
            None => {
                // The size only adjusts estimates, so a damaged index must not stop the purge.
                let disk_len = self.size_after(namespaces, partition, None).unwrap_or(0);
                // The deletes that a namespace no longer keeps are due at once.
                let due_by = if is_released { UnixMillis::MAX } else { now };
                let position = self.data.position();
                let begin = |last| Pass::begin(last, position, ids.clone(), due_by);
                let pass = self.garbage.begin_pass(partition, disk_len, begin);
                self.garbage.begin_kept(partition, &pass, position.seq());
                pass
            }
        };
        pass.on_span(&ids, now);
        let mut span = Span::new(self, (partition, pass), (stable, &kept), now);
        let last = span.scan(namespaces, after)?;
        self.garbage.on_purge(partition, span.removed);
        (self.garbage).on_span_end(partition, span.pass, last.as_ref().map(stop), now);
        Ok(PurgeProgress {
            keys: span.removed.records,
            len: span.read_len,
            purged_len: span.removed.len,
            // Stop if the epoch has changed: `stable` allows no further purges.
            up_to: last.filter(|_| self.replica_state(partition).epoch == stable.epoch),
        })
    }

    /// Deletes all local data of a partition. Durable on return.
    ///
    /// Returns `false` and changes nothing if this node is, or is about to become, a replica.
    pub(crate) fn drop_partition(
        &self,
        partition: PartitionId,
        namespaces: &[Arc<Namespace>],
    ) -> Result<bool, NodeError> {
        let mut guard = self.allocator.lock(&[partition]);
        if !guard.is_removed(partition) {
            return Ok(false);
        }
        self.garbage.reset(partition);
        // INVARIANT table-load-4: an open table load has rows that the read below cannot see yet.
        let mut is_empty = guard.seen(partition).load().is_none();
        // If the partition cannot be read, delete it all the same.
        let read = self.walk(namespaces, partition, None, &self.db.snapshot(), |_, _| {
            is_empty = false;
            Ok::<_, NodeError>(ControlFlow::Break(()))
        });
        let known = guard.seen(partition).known();
        if read.is_ok() && is_empty && known.emptied() == *known {
            return Ok(true); // avoid a write: this is called again after every restart
        }
        let mut batch = Batch::new().allow_on_full_disk();
        for namespace in namespaces {
            let (start, end) = partition_range(namespace.id(), partition);
            batch.delete_range(self.data.id(), &start, &end)?;
        }
        // An increment that only this node had is lost with the data. Delete its id too, so that a
        // retry is not mistaken for a duplicate.
        let (start, end) = increment_id_range(partition);
        batch.delete_range(self.system.id(), &start, &end)?;
        let seen = guard.seen(partition);
        // Reset the seen-clock, so that the node receives the whole partition if it joins again.
        let known = seen.known().emptied();
        known.write(&self.system, partition, &mut batch)?;
        seen.set_known(known);
        let ticket = guard.submit(&self.db, &mut batch, Durability::Synced)?;
        drop(guard);
        self.db.wait_for(ticket)?;
        self.key_indexes.on_partition_dropped();
        Ok(true)
    }

    pub(super) fn purge_keys(
        &self,
        partition: PartitionId,
        keys: Vec<StoredKey>,
        stable: &StableClocks,
        now: UnixMillis,
    ) -> Result<Amount, NodeError> {
        let mut purged = Amount::default();
        let mut guard = self.allocator.lock(&[partition]);
        // INVARIANT purge-1: a replica that joined in a later epoch may lack any version.
        if guard.replica_state(partition).epoch != stable.epoch {
            sometimes!(PurgeOutdated);
            return Ok(purged);
        }
        let seen = guard.seen(partition);
        let mut batch = Batch::new().allow_on_full_disk();
        let options = ReadOptions {
            show_expired: true,
            ..ReadOptions::default()
        };
        let mut changed = Vec::new();
        for key in keys {
            let Some(found) = self.data.get_with(key.as_ref(), &options)? else {
                continue;
            };
            let record = Amount::record(key.as_ref().len() + found.value.len());
            if Object::is_stored(&found.value) {
                // INVARIANT siblings-1: skip a key with a write in flight, which the purge would
                // overwrite.
                if seen.later_write(key.as_ref(), None).is_none() {
                    let held = decode(partition, &Bytes::from_owner(found.value))?;
                    // INVARIANT ahead-2: keep a key with a future timestamp. A replica that has not
                    // purged it yet may assign a later timestamp, which this node would reject if
                    // the key were gone.
                    if held
                        .latest()
                        .is_some_and(|one| one.version.time > self.allocator.own_time(now))
                    {
                        continue;
                    }
                    let clocks = seen.known().clocks();
                    if let Some(version) =
                        self.purge_object(&key, clocks, stable, &held, now, &mut batch)?
                    {
                        purged.add(record);
                        changed.push((key, version));
                    }
                }
                continue;
            }
            let Some(version) = self.is_dead(partition, &found.value, found.deadline, now)? else {
                continue;
            };
            let clocks = seen.known().clocks();
            if clocks.may_purge_lww(version, &stable.settled, stable.horizon)
                && seen.later_write(key.as_ref(), Some(version)).is_none()
            {
                self.delete_record(&mut batch, &key)?;
                purged.add(record);
            }
        }
        if purged.records > 0 {
            let known = seen.known().purged(&stable.seen);
            known.write(&self.system, partition, &mut batch)?;
            seen.set_known(known);
            let ticket = guard.submit(&self.db, &mut batch, Durability::Buffered)?;
            let seen = guard.seen(partition);
            for (key, version) in changed {
                seen.track(key.as_ref(), version, false, &ticket);
            }
            drop(guard);
            self.db.wait_for(ticket)?;
        }
        Ok(purged)
    }

    /// Returns the version of a record if it is a tombstone or has expired.
    fn is_dead(
        &self,
        partition: PartitionId,
        record: &[u8],
        deadline: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<Option<Version>, NodeError> {
        let head = RecordHead::decode(record)
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        let has_expired =
            deadline.map_or(Ok(false), |deadline| self.db.has_expired(deadline, now))?;
        Ok((head.is_tombstone() || has_expired).then_some(head.version))
    }
}

fn decode(partition: PartitionId, stored: &Bytes) -> Result<Object, NodeError> {
    Object::decode(stored, None).map_err(|cause| NodeError::DamagedRecord { partition, cause })
}
