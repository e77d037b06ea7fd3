//! The changes since a position: an iterator that reads only the newer memtables and tables.
//!
//! Every entry has a sequence number, and the manifest has the highest number of each table. A
//! [`Selection`] uses these to skip old tables unopened. The numbers miss three events: a backfill adds
//! rows with the number 0, a removal of damage loses entries, and a compaction drops deletes.
//! [`OpenHistory`] records these events, and keeps the holds that prevent the third.
//!
//! # Invariants
//! - `since-1`: the iterator yields every key whose newest visible entry is above the position. A
//!   skipped source has no such entry, and nothing that hides one.
//! - `since-2`: a position is below the number of every open ingestion, whose rows appear later.
//! - `since-3`: a reader loads its view before it consults the history. The history has an event no
//!   later than the view shows its effect.
//! - `since-4`: no delete above `History::dropped` has been dropped, and no hold is below that number.
//! - `since-5`: each manifest record that changes a keyspace's tables also has its history. After a
//!   record without one, as an older release writes it, a new history begins and all positions are void.

use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use ringwood_env::{Clock, UnixMillis};

use crate::compaction::CompactionPlan;
use crate::error::{Error, Result};
use crate::iter::{self, ChangeFilter, Iter};
use crate::key::SeqNo;
use crate::manifest::{DeleteHold, History, Version};
use crate::read::ReadOptions;
use crate::read::selection::Selection;
use crate::store::Store;
use crate::store::history::{ChangePosition, OpenHistory};
use crate::store::keyspaces::OpenKeyspace;
use crate::util::locks::lock;

/// The result of [`Keyspace::changes_since`](crate::Keyspace::changes_since).
///
/// To update a copy of the range, apply `range_deletes` first and `keys` afterwards.
#[derive(Debug)]
#[non_exhaustive]
pub struct Changes {
    /// The changed keys with their newest state. The iterator is not positioned yet.
    ///
    /// At a key that is deleted or has expired, [`Iter::is_hidden`] returns `true`.
    pub keys: Iter,
    /// The key ranges that were deleted, limited to the requested range. They are sorted and disjoint.
    pub range_deletes: Vec<Range<Vec<u8>>>,
    /// Whether all deletes are reported. If not, compare the copy with a full scan to find them. The
    /// keys that have a value are complete in either case. A [`DeleteHold`] keeps this `true`.
    pub has_all_deletes: bool,
}

impl Store {
    /// INVARIANT since-2
    pub(crate) fn position(&self, keyspace: &OpenKeyspace) -> ChangePosition {
        let seq = self.snapshots.before_ingestions(|| self.commit.published());
        lock(&keyspace.history).position(seq)
    }

    /// Also counts the values that expire within `expiring` as changed.
    pub(crate) fn changes_since(
        self: &Arc<Self>,
        keyspace: &OpenKeyspace,
        (since, expiring): (ChangePosition, Option<RangeInclusive<UnixMillis>>),
        range: (Bound<&[u8]>, Bound<&[u8]>),
        options: &ReadOptions<'_>,
    ) -> Result<Changes> {
        let options = ReadOptions {
            fill_cache: false,
            ..*options
        };
        // INVARIANT since-3
        let scan = self.begin_scan(keyspace, range, &options)?;
        let (is_backfilled, has_all_deletes) = {
            let history = lock(&keyspace.history);
            history.check(since, self.commit.published())?;
            let is_backfilled = history.is_backfilled(since, scan.first(), range.1)?;
            (is_backfilled, history.keeps_all_deletes_after(since.seq()))
        };
        let filter = (!is_backfilled).then_some(ChangeFilter {
            after: since.seq(),
            expiring,
        });
        let selection = (filter.as_ref())
            .map(|filter| Selection::new(filter, &scan.view, scan.first(), range.1));
        let (sources, seen) = self.open_sources(&scan, selection.as_ref(), &options)?;
        let range_deletes = range_deletes(&seen, since.seq());
        let keys = self.finish_scan(&scan, sources, seen, &options);
        Ok(Changes {
            keys: keys.with_hidden_keys().with_filter(filter),
            range_deletes,
            has_all_deletes,
        })
    }

    pub(crate) fn hold_deletes(
        &self,
        keyspace: &OpenKeyspace,
        (id, since): (u8, ChangePosition),
        until: UnixMillis,
        len_max: u64,
    ) -> Result<()> {
        self.change_holds(keyspace, |history| {
            history.check(since, self.commit.published())?;
            if !history.keeps_all_deletes_after(since.seq()) {
                return Err(Error::ChangesGone { after: since.seq() });
            }
            let hold = DeleteHold {
                after: since.seq(),
                until,
                len_max,
            };
            history.stored.holds.insert(id, hold);
            Ok(())
        })
    }

    /// Applies `change` and stores the result. If that fails, the change still applies in memory.
    pub(crate) fn change_holds(
        &self,
        keyspace: &OpenKeyspace,
        change: impl FnOnce(&mut OpenHistory) -> Result<()>,
    ) -> Result<()> {
        self.check_writable()?;
        let mut manifest = self.manifest();
        keyspace.check_alive()?;
        change(&mut lock(&keyspace.history))?;
        let edit = keyspace.history_edit(None);
        let stored = self.append_or_remove(&mut manifest, &[edit], &[]);
        drop(manifest);
        self.jobs.wake();
        stored
    }

    /// INVARIANT since-4: records the deletes that a compaction may drop, before it starts. Returns the
    /// number above which it must keep them.
    pub(crate) fn permit_drops(
        &self,
        keyspace: &OpenKeyspace,
        version: &Version,
        plan: &CompactionPlan,
        oldest_snapshot: SeqNo,
    ) -> SeqNo {
        let removing = plan
            .tables()
            .filter(|table| table.removes() || table.deadlines.is_some());
        let newest = removing.map(|table| table.last_seq).max();
        let newest = newest.unwrap_or(SeqNo::ZERO).min(oldest_snapshot);
        self.review_holds(keyspace, version, |history| history.permit_drops(newest))
    }

    /// Ends the holds that have exceeded a bound, and then passes the history to `read`.
    pub(crate) fn review_holds<T>(
        &self,
        keyspace: &OpenKeyspace,
        version: &Version,
        read: impl FnOnce(&mut History) -> T,
    ) -> T {
        let history = &mut lock(&keyspace.history).stored;
        history.holds.retain(|id, hold| {
            let reason = if self.clock.wall() >= hold.until {
                "its time is over"
            } else if self.limits.space.is_full() {
                "the disk is full"
            } else if held_len(version, hold.after) > hold.len_max {
                "its deletes exceed its size limit"
            } else {
                return true;
            };
            tracing::warn!(
                keyspace = keyspace.name,
                id,
                reason,
                "a hold on deletes has ended; its reader may need a full scan"
            );
            false
        });
        read(history)
    }
}

/// Estimates the size of the deletes above `after`, in bytes.
pub(crate) fn held_len(version: &Version, after: SeqNo) -> u64 {
    /// The size of an entry's sequence number and kind.
    const TRAILER_LEN: u64 = 8;
    let newer = version.tables().filter(|(_, table)| table.last_seq > after);
    let lens = newer.map(|(_, table)| {
        let key_len = table.raw_key_len / table.entries.max(1) + TRAILER_LEN;
        let range_len = (table.smallest.len() + table.largest.len()) as u64;
        table.deletes * key_len + table.range_deletes * range_len
    });
    lens.sum()
}

/// Returns the union of the visible range tombstones above `after`, within the bounds of `view`.
fn range_deletes(view: &iter::View, after: SeqNo) -> Vec<Range<Vec<u8>>> {
    let successor = |key: &[u8]| [key, &[0]].concat();
    let lower = match &view.lower {
        Bound::Included(key) => key.clone(),
        Bound::Excluded(key) => successor(key),
        Bound::Unbounded => Vec::new(),
    };
    let upper = match &view.upper {
        Bound::Included(key) => Some(successor(key)),
        Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    let mut ranges: Vec<_> = (view.tombstones.iter())
        .flat_map(|set| set.clip(&lower, upper.as_deref()))
        .filter(|fragment| fragment.newest(view.at) > Some(after))
        .map(|fragment| fragment.start.to_vec()..fragment.end.to_vec())
        .collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches && next.end > kept.end {
            kept.end = std::mem::take(&mut next.end);
        }
        touches
    });
    ranges
}
