//! The memtable: a sorted, in-memory buffer of the changes that are not in a table yet.
//!
//! Point entries are stored in a skiplist and range tombstones in a separate persistent structure.
//! One thread inserts while any number of threads read without locks. An entry is present as soon
//! as it is inserted, and readers skip entries that are newer than their read point. The commit
//! pipeline orders the changes, and the store decides when to seal and flush a memtable.
//!
//! # Invariants
//! - `memtable-1`: an internal key is inserted at most once.
//! - `memtable-2`: slices and cursors keep the whole memtable alive.
//! - `memtable-3`: of the range tombstones that cover a key, the newest visible one is kept for
//!   every open snapshot, for the sequence number that was published when the last range delete
//!   arrived, and for every later sequence number.

mod arena;
mod cursor;
mod index;
mod insert_index;
mod skiplist;
#[cfg(test)]
mod tests;
mod versions;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, PoisonError};

use arc_swap::{ArcSwap, Guard};

pub(crate) use self::cursor::MemtableCursor;
use self::skiplist::SkipList;
use crate::injected_bugs::{Plant, is_planted};
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::memory::budget::{Consumer, MemoryBudget, Reservation};
use crate::memory::slice::Slice;
use crate::range_tombstone::{RangeTombstones, Readers};
use crate::util::sync::Mutex;

/// A sorted buffer of changes to one keyspace.
pub(crate) struct Memtable {
    list: SkipList,
    /// Replaced atomically, so that readers never wait.
    ranges: ArcSwap<Ranges>,
    /// The memory of `ranges`, which is cheaper to read here.
    range_bytes: AtomicUsize,
    counts: Counts,
    /// Lives as long as the memory, which readers may pin.
    reservation: Option<Mutex<Reservation>>,
    /// The reserved bytes, readable without the lock.
    reserved: AtomicUsize,
}

/// A memtable's range tombstones at one time.
#[derive(Debug, Default)]
pub(crate) struct Ranges {
    pub(crate) set: Arc<RangeTombstones>,
    /// Below this sequence number, `set` is valid only for open snapshots.
    floor: SeqNo,
}

impl Ranges {
    /// INVARIANT memtable-3: whether the set is valid for a read at `at` that has no snapshot.
    pub(crate) fn answers(&self, at: SeqNo) -> bool {
        at >= self.floor
    }
}

/// Statistics of the inserted changes. They have their own cache lines, because every insert writes
/// them.
#[repr(align(128))]
struct Counts {
    entries: AtomicUsize,
    deletes: AtomicUsize,
    range_deletes: AtomicUsize,
    first_seq: AtomicU64,
    last_seq: AtomicU64,
    deadline_min: AtomicU64,
    deadline_max: AtomicU64,
}

impl Memtable {
    /// Creates a memtable that is not charged to a budget.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self::with(None))
    }

    /// Creates a memtable whose memory is charged to `budget` until it is dropped.
    pub(crate) fn reserving(budget: &Arc<MemoryBudget>) -> Arc<Self> {
        let reservation = budget.reserve(Consumer::Memtables, 0);
        let memtable = Self::with(Some(Mutex::new(reservation)));
        memtable.reserve_used();
        Arc::new(memtable)
    }

    fn with(reservation: Option<Mutex<Reservation>>) -> Self {
        Self {
            list: SkipList::new(),
            ranges: ArcSwap::default(),
            range_bytes: AtomicUsize::new(0),
            counts: Counts::new(),
            reservation,
            reserved: AtomicUsize::new(0),
        }
    }

    /// Updates the reservation after a new chunk or a range delete.
    fn reserve_used(&self) {
        let Some(reservation) = &self.reservation else {
            return;
        };
        if self.memory_used() != self.reserved.load(Relaxed) {
            let mut reservation = reservation.lock().unwrap_or_else(PoisonError::into_inner);
            reservation.set(self.memory_used());
            self.reserved.store(reservation.bytes(), Relaxed);
        }
    }

    /// Inserts a change.
    ///
    /// For a [`Kind::RangeDelete`], `value` is the end of the range, and `readers` is called. It
    /// must return the sequence numbers of the open snapshots, followed by the last published one.
    ///
    /// # Panics
    /// In debug builds, if the internal key is already present (`memtable-1`).
    pub(crate) fn insert_for<'r>(
        &self,
        key: InternalKey<'_>,
        value: &[u8],
        readers: impl FnOnce() -> Readers<'r>,
    ) {
        match key.kind() {
            Kind::RangeDelete => self.insert_range(key, value, readers()),
            _ => self.list.insert(key, value),
        }
        self.counts.add(key, value);
        self.reserve_used();
    }

    /// Inserts a change, preserving range tombstones for all read points.
    #[cfg(test)]
    pub(crate) fn insert(&self, key: InternalKey<'_>, value: &[u8]) {
        self.insert_for(key, value, || Readers::Everywhere);
    }

    fn insert_range(&self, key: InternalKey<'_>, end: &[u8], readers: Readers<'_>) {
        let floor = match readers {
            Readers::Everywhere => SeqNo::ZERO,
            Readers::At(read_points) => read_points.last().copied().unwrap_or(SeqNo::ZERO),
        };
        debug_assert!(
            floor < key.seq() || is_planted(Plant::PublishBeforeApply),
            "memtable-3: the read points precede the new range tombstone"
        );
        self.ranges.rcu(|ranges| Ranges {
            set: Arc::new(ranges.set.with(key.user, end, key.seq(), readers)),
            floor: ranges.floor.max(floor),
        });
        let bytes = self.ranges.load().set.memory_used();
        self.range_bytes.store(bytes, Relaxed);
    }

    /// The sequence number, kind and stored value of the newest change to `user` at or before `at`.
    ///
    /// Ignores range tombstones; see [`Memtable::range_tombstones`].
    pub(crate) fn get(self: &Arc<Self>, user: &[u8], at: SeqNo) -> Option<(SeqNo, Kind, Slice)> {
        cursor::get(self, user, at)
    }

    /// Creates an unpositioned cursor over the point entries.
    pub(crate) fn cursor(self: &Arc<Self>) -> MemtableCursor {
        MemtableCursor::new(Arc::clone(self))
    }

    /// The current range tombstones, or `None` if there are none.
    ///
    /// While the memtable is active, they are valid for a read point chosen earlier only if they
    /// [answer](Ranges::answers) it or it belongs to a snapshot.
    #[inline]
    pub(crate) fn ranges(&self) -> Option<Guard<Arc<Ranges>>> {
        (self.range_delete_count() > 0).then(|| self.ranges.load())
    }

    /// The current range tombstones, for holding over a longer time.
    pub(crate) fn range_tombstones(&self) -> Arc<RangeTombstones> {
        Arc::clone(&self.ranges.load().set)
    }

    /// The newest range delete at or before `at` that covers `user`.
    #[cfg(test)]
    pub(crate) fn newest_range_delete(&self, user: &[u8], at: SeqNo) -> Option<SeqNo> {
        self.ranges()?.set.newest_covering(user, at)
    }

    /// The number of changes of all kinds.
    pub(crate) fn len(&self) -> usize {
        self.counts.entries.load(Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of point deletes.
    #[cfg(test)]
    pub(crate) fn delete_count(&self) -> usize {
        self.counts.deletes.load(Relaxed)
    }

    /// The number of range deletes.
    pub(crate) fn range_delete_count(&self) -> usize {
        self.counts.range_deletes.load(Relaxed)
    }

    /// The allocated memory in bytes, including unused capacity.
    pub(crate) fn memory_used(&self) -> usize {
        size_of::<Self>() + self.list.allocated() + self.range_bytes.load(Relaxed)
    }

    /// The bytes that entries occupy, which determines when the memtable is full. Memory is
    /// allocated in advance, so a small memtable would look full by `memory_used` while it is
    /// empty.
    pub(crate) fn filled(&self) -> usize {
        size_of::<Self>() + self.list.filled() + self.range_bytes.load(Relaxed)
    }

    /// The oldest sequence number, or `None` if empty.
    pub(crate) fn first_seq(&self) -> Option<SeqNo> {
        let first = self.counts.first_seq.load(Relaxed);
        (first != u64::MAX).then(|| SeqNo::new(first))
    }

    /// The newest sequence number, or `None` if empty.
    pub(crate) fn last_seq(&self) -> Option<SeqNo> {
        self.first_seq()?;
        Some(SeqNo::new(self.counts.last_seq.load(Relaxed)))
    }

    /// The earliest and the latest deadline of expiring values, if there are any.
    pub(crate) fn deadlines(&self) -> Option<(u64, u64)> {
        let counts = &self.counts;
        let (min, max) = (
            counts.deadline_min.load(Relaxed),
            counts.deadline_max.load(Relaxed),
        );
        (min <= max).then_some((min, max))
    }
}

impl Counts {
    fn new() -> Self {
        Self {
            entries: AtomicUsize::new(0),
            deletes: AtomicUsize::new(0),
            range_deletes: AtomicUsize::new(0),
            first_seq: AtomicU64::new(u64::MAX),
            last_seq: AtomicU64::new(0),
            deadline_min: AtomicU64::new(u64::MAX),
            deadline_max: AtomicU64::new(0),
        }
    }

    fn add(&self, key: InternalKey<'_>, value: &[u8]) {
        let seq = key.seq().get();
        self.last_seq.fetch_max(seq, Relaxed);
        // The value rarely changes, and a load is cheaper than a read-modify-write.
        if seq < self.first_seq.load(Relaxed) {
            self.first_seq.fetch_min(seq, Relaxed);
        }
        match key.kind() {
            Kind::Put | Kind::Pointer => {}
            Kind::Delete => {
                self.deletes.fetch_add(1, Relaxed);
            }
            Kind::PutExpiring | Kind::PointerExpiring => {
                if let Some((deadline, _)) = split_deadline(value) {
                    self.deadline_min.fetch_min(deadline, Relaxed);
                    self.deadline_max.fetch_max(deadline, Relaxed);
                }
            }
            Kind::RangeDelete => {
                self.range_deletes.fetch_add(1, Relaxed);
            }
        }
        self.entries.fetch_add(1, Relaxed);
    }
}
