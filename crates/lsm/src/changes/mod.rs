//! The changes since a position: an iterator that reads only the newer memtables and tables.
//!
//! Every entry has a sequence number, and the manifest has the highest number of each table. `select`
//! uses these to skip old tables unopened. The numbers miss three events: a backfill adds rows with the
//! number 0, a removal of damage loses entries, and a compaction drops deletes. `history` records
//! these events, and keeps the holds that prevent the third.
//!
//! # Invariants
//! - `changes-1`: the iterator yields every key whose newest visible entry is above the position. A
//!   skipped source has no such entry, and nothing that hides one.
//! - `changes-2`: a position is below the number of every open ingestion, whose rows appear later.
//! - `changes-3`: a reader loads its view before it consults the history. The history has an event no
//!   later than the view shows its effect.
//! - `changes-4`: no delete above `History::dropped` has been dropped, and no hold is below that number.
//! - `changes-5`: each manifest record that changes a keyspace's tables also has its history. After a
//!   record without one, as an older release writes it, a new history begins and all positions are void.

mod history;
mod select;

use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use ringwood_env::{Clock, UnixMillis};

pub(crate) use self::history::{Event, OpenHistory};
pub(crate) use self::select::{ChangeFilter, Selection};
use crate::compaction::CompactionPlan;
use crate::error::{Error, Result};
use crate::iter::Iter;
use crate::key::SeqNo;
use crate::manifest::{Edit, History, Version};
use crate::read::ReadOptions;
use crate::store::Store;
use crate::store::keyspaces::OpenKeyspace;
use crate::util::locks::lock;

/// A point in the history of one keyspace; see [`Keyspace::position`](crate::Keyspace::position).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangePosition {
    history: u64,
    /// The number of backfills and removals of damage before this position.
    events: u64,
    seq: SeqNo,
}

impl ChangePosition {
    /// The size of the encoded form, in bytes.
    pub const LEN: usize = 24;

    /// Returns the sequence number above which a write counts as a change.
    #[must_use]
    pub fn seq(self) -> SeqNo {
        self.seq
    }

    /// Moves the position back, so that the write with the number `seq` counts as a change too.
    ///
    /// Returns `None` for the number 0, which the rows of a backfill have.
    #[must_use]
    pub fn including(self, seq: SeqNo) -> Option<Self> {
        let before = SeqNo::new(seq.get().checked_sub(1)?);
        Some(Self {
            seq: self.seq.min(before),
            ..self
        })
    }

    /// Encodes the position for storage. Later releases read this form too.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let fields = [self.history, self.events, self.seq.get()].map(u64::to_le_bytes);
        std::array::from_fn(|at| fields[at / 8][at % 8])
    }

    /// Decodes the result of [`ChangePosition::to_bytes`]. A keyspace rejects other bytes when they are used.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Self {
        let field = |at: usize| u64::from_le_bytes(bytes.as_chunks().0[at]);
        Self {
            history: field(0),
            events: field(1),
            seq: SeqNo::new(field(2).min(SeqNo::MAX.get())),
        }
    }
}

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

/// A request to keep the deletes since a position; see [`Keyspace::hold_deletes`](crate::Keyspace::hold_deletes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteHold {
    /// Compactions keep the deletes above this sequence number.
    pub after: SeqNo,
    /// The hold ends at this time of [`Db::now`](crate::Db::now), in milliseconds since the Unix epoch.
    pub until: UnixMillis,
    /// The hold ends when its deletes take more bytes than this. The engine estimates their
    /// uncompressed size from the tables that were written since the position.
    pub len_max: u64,
}

impl Store {
    /// INVARIANT changes-2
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
        // INVARIANT changes-3
        let scan = self.begin_scan(keyspace, range, &options)?;
        let (is_backfilled, has_all_deletes) = {
            let history = lock(&keyspace.history);
            history.check(since, self.commit.published())?;
            let is_backfilled = history.is_backfilled(since, scan.first(), range.1)?;
            (is_backfilled, history.has_deletes_after(since.seq))
        };
        let filter = (!is_backfilled).then_some(ChangeFilter {
            after: since.seq,
            expiring,
        });
        let selection = (filter.as_ref())
            .map(|filter| Selection::new(filter, &scan.view, scan.first(), range.1));
        let (sources, seen) = self.open_sources(&scan, selection.as_ref(), &options)?;
        let range_deletes = select::range_deletes(&seen, since.seq);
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
            if !history.has_deletes_after(since.seq) {
                return Err(Error::ChangesGone { after: since.seq });
            }
            let hold = DeleteHold {
                after: since.seq,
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
        let stored = self.append_or_remove(&mut manifest, &[history_edit(keyspace, None)], &[]);
        drop(manifest);
        self.jobs.wake();
        stored
    }

    /// INVARIANT changes-4: records the deletes that a compaction may drop, before it starts. Returns the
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

/// INVARIANT changes-5: the edit that stores the keyspace's history, as it will be after `event`.
pub(crate) fn history_edit(keyspace: &OpenKeyspace, event: Option<&Event>) -> Edit {
    let mut history = lock(&keyspace.history).stored.clone();
    if let Some(event) = event {
        event.count(&mut history);
    }
    Edit::History {
        keyspace: keyspace.id,
        history,
    }
}

/// Estimates the size of the deletes above `after`, in bytes.
fn held_len(version: &Version, after: SeqNo) -> u64 {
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
