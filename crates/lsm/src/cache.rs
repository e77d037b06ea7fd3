//! The block cache: a size-bounded map from file and offset to decoded blocks, with CLOCK eviction.
//!
//! A hit takes no lock and updates no list. It only increments and decrements a counter in the
//! entry's slot and clones an `Arc`. An insert locks one shard. To free space, a clock hand sweeps
//! the shards and evicts entries that were not read during their last rounds. An entry's
//! [`Priority`] determines how many rounds it may stay unread.
//!
//! # Invariants
//! - `cache-1`: the memory used, including the slot tables, is within the capacity whenever no
//!   insert is in progress, and at all times while the capacity is unchanged. An entry that does
//!   not fit is not cached. Slot tables (16 KiB each, initially one) are never freed.
//! - `cache-2`: `get` returns only a value that was inserted under the same key.

mod directory;
mod shard;
mod statistics;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use self::directory::Directory;
use self::shard::{CHARGE_MAX, DEPTH_MAX, Entry, Shard, Sweep};
pub(crate) use self::statistics::Statistics;
use self::statistics::{Counters, Event};
use crate::files::FileNumber;
use crate::memory::budget::{Resizable, allocated_len};
use crate::memory::heap::ReleaseOnDrop;
use crate::util::sync::Mutex;
use crate::util::sync::atomic::{AtomicUsize, Ordering};

/// Identifies a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey {
    pub(crate) file: FileNumber,
    pub(crate) offset: u64,
}

impl CacheKey {
    fn hash(self) -> u64 {
        let key = u128::from(self.file.get()) << 64 | u128::from(self.offset);
        xxh3_64(&key.to_le_bytes())
    }
}

/// Determines how readily an entry is admitted and how long it may stay unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Index and filter blocks, which every lookup in the table needs.
    Metadata,
    /// A data block read by a point lookup.
    Data,
    /// A data block read by a scan.
    Scan,
}

impl Priority {
    pub(crate) const ALL: [Self; 3] = [Self::Metadata, Self::Data, Self::Scan];

    /// A full cache admits one in this many offered blocks.
    const fn taken_one_in(self) -> usize {
        match self {
            Self::Metadata => 1,
            Self::Data => 4,
            Self::Scan => 8,
        }
    }

    /// The number of rounds that a new entry survives unread.
    const fn rounds_at_first(self) -> u64 {
        match self {
            Self::Metadata => 3,
            Self::Data => 1,
            Self::Scan => 0,
        }
    }

    /// The number of rounds that an entry survives after a read.
    const fn rounds_when_used(self) -> u64 {
        match self {
            Self::Metadata => ROUNDS_MAX,
            Self::Data => 2,
            Self::Scan => 1,
        }
    }
}

const ROUNDS_MAX: u64 = 7;
/// After this many laps, every entry that was not read meanwhile has been evicted.
const LAPS_UNTIL_ALL: u64 = ROUNDS_MAX + 2;
/// The number of shards that an insert sweeps before it gives up.
const PATIENCE: usize = 16;
/// An insert sweeps one more shard per this many bytes of its entry.
const BYTES_PER_SHARD_SWEPT: usize = 64 << 10;
/// The number of deleted files that the hand tracks. Blocks of older ones age out normally.
const DEAD_FILES_MAX: usize = 1024;

pub(crate) struct BlockCache<V> {
    directory: Directory<V>,
    capacity: AtomicUsize,
    capacity_max: usize,
    used: AtomicUsize,
    /// The number of blocks offered while the cache was full, by priority.
    offered: [AtomicUsize; Priority::ALL.len()],
    hand: Mutex<Hand>,
    counters: Counters,
    /// Declared last, so that it is dropped after the blocks. Tables hold the cache, and so do
    /// memtables through the budget, so only slices can outlive it.
    _release: Option<ReleaseOnDrop>,
}

/// The position of the clock hand.
#[derive(Default)]
struct Hand {
    /// The lowest hash of the current shard. Splitting a shard preserves this order.
    position: u64,
    lap: u64,
    /// Deleted files, sorted by number, each with the lap in which it was deleted.
    dead: Vec<(FileNumber, u64)>,
}

impl<V: Send + Sync> BlockCache<V> {
    const SHARD_LEN: usize = allocated_len(size_of::<Shard<V>>());

    /// Creates an empty cache of `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Self::capped(capacity, usize::MAX)
    }

    /// Like [`BlockCache::new`], but the capacity never exceeds `capacity_max`.
    pub(crate) fn capped(capacity: usize, capacity_max: usize) -> Arc<Self> {
        Arc::new(Self {
            directory: Directory::new(),
            capacity: AtomicUsize::new(capacity.min(capacity_max)),
            capacity_max,
            used: AtomicUsize::new(Self::SHARD_LEN),
            hand: Mutex::default(),
            offered: Default::default(),
            counters: Counters::default(),
            _release: (capacity > 0).then(|| ReleaseOnDrop),
        })
    }

    /// Looks up a block without taking a lock.
    pub(crate) fn get(&self, key: CacheKey) -> Option<Arc<V>> {
        let hash = key.hash();
        let Some((value, priority)) = self.directory.shard(hash).get(hash, key) else {
            self.counters.count(Event::Miss);
            return None;
        };
        self.counters.count(Event::Hit(priority));
        Some(value)
    }

    /// Prefetches the slots of `key` into the CPU cache.
    pub(crate) fn will_get(&self, key: CacheKey) {
        let hash = key.hash();
        self.directory.shard(hash).will_get(hash);
    }

    /// The admission policy: whether [inserting](BlockCache::insert) a block is likely to pay off.
    ///
    /// An eviction costs about half as much as rereading a block from the page cache, and most
    /// blocks are read only once. A full cache therefore admits only a sample. Hot blocks still get
    /// in.
    pub(crate) fn wants(&self, charge: usize, priority: Priority) -> bool {
        self.used() + charge <= self.capacity()
            || self.offered[priority as usize]
                .fetch_add(1, Ordering::Relaxed)
                .is_multiple_of(priority.taken_one_in())
    }

    /// Inserts a block of `charge` bytes (see [`allocated_len`]) if space can be freed for it. An
    /// existing entry with the same key is kept.
    pub(crate) fn insert(&self, key: CacheKey, value: Arc<V>, charge: usize, priority: Priority) {
        let entry = Entry::new(key, value, charge.min(CHARGE_MAX), priority);
        let taken = entry.charge();
        if charge > CHARGE_MAX || !self.make_room(taken) {
            self.counters.count(Event::Reject);
        } else if self.place(key.hash(), entry) {
            self.counters.count(Event::Insert(priority));
            self.fit();
        } else {
            self.release(taken);
        }
    }

    /// Puts an already charged entry into its shard, splitting the shard first if it is crowded.
    fn place(&self, hash: u64, entry: Entry<V>) -> bool {
        loop {
            let mut shard = self.directory.lock(hash);
            if shard.contains(hash, entry.key) {
                return false;
            }
            if !shard.is_crowded() {
                shard.insert(hash, entry);
                return true;
            }
            if shard.depth() == DEPTH_MAX {
                return false;
            }
            drop(shard);
            if !self.make_room(Self::SHARD_LEN) {
                return false;
            }
            // Eviction may have emptied the shard, or another thread may have split it.
            let shard = self.directory.lock(hash);
            if shard.is_crowded() && shard.depth() < DEPTH_MAX {
                self.directory.split(shard, hash);
            } else {
                self.release(Self::SHARD_LEN);
            }
        }
    }

    /// Removes one block immediately.
    #[cfg(test)]
    pub(crate) fn remove(&self, key: CacheKey) {
        let hash = key.hash();
        let removed = self.directory.lock(hash).remove(hash, key);
        if let Some(entry) = removed {
            self.release(entry.charge());
        }
    }

    /// Marks a file as deleted, so that its blocks are evicted first.
    ///
    /// Finding the blocks would require the file's index, so the hand evicts them as it passes.
    /// Until then they waste space.
    pub(crate) fn remove_file(&self, file: FileNumber) {
        let mut hand = self.hand.lock().expect("sweeping does not panic");
        let lap = hand.lap;
        if hand.dead.len() == DEAD_FILES_MAX {
            hand.dead.remove(0);
        }
        let place = hand.dead.partition_point(|(other, _)| *other < file);
        hand.dead.insert(place, (file, lap));
    }

    /// Removes all blocks of a file immediately. This visits every slot of the cache.
    pub(crate) fn evict_file(&self, file: FileNumber) {
        let mut next = Some(0);
        while let Some(position) = next {
            let mut shard = self.directory.lock(position);
            let evicted = shard.take_file(file);
            next = (position | u64::MAX >> shard.depth()).checked_add(1);
            drop(shard);
            for entry in evicted {
                self.release(entry.charge());
            }
        }
    }

    /// The memory used, including the slot tables.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::SeqCst)
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity.load(Ordering::SeqCst)
    }

    /// The number of slot tables, each of [`Self::SHARD_LEN`] bytes.
    fn tables(&self) -> usize {
        self.directory.len()
    }

    pub(crate) fn statistics(&self) -> Statistics {
        self.counters.statistics(self.used(), self.capacity())
    }

    /// Charges `bytes` to the capacity, evicting as needed. Returns whether that succeeded.
    fn make_room(&self, bytes: usize) -> bool {
        if self.try_take(bytes) {
            return true;
        }
        let tables = self.tables() * Self::SHARD_LEN;
        if tables + bytes > self.capacity() {
            return false; // not even with everything else evicted
        }
        let mut hand = self.hand.lock().expect("sweeping does not panic");
        for _ in 0..PATIENCE + bytes / BYTES_PER_SHARD_SWEPT {
            if self.try_take(bytes) {
                return true;
            }
            let missing = (self.used() + bytes).saturating_sub(self.capacity());
            self.advance(&mut hand, missing, false);
        }
        self.try_take(bytes)
    }

    fn try_take(&self, bytes: usize) -> bool {
        self.used
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |used| {
                (used + bytes <= self.capacity()).then_some(used + bytes)
            })
            .is_ok()
    }

    fn release(&self, bytes: usize) {
        let used = self.used.fetch_sub(bytes, Ordering::SeqCst);
        debug_assert!(
            used >= bytes + Self::SHARD_LEN,
            "cache-1: only charged memory is released"
        );
    }

    /// Evicts until `cache-1` holds.
    ///
    /// This runs after a capacity change and after a charge, which may have used the old capacity.
    /// Both operations are sequentially consistent, so whichever comes second sees both.
    fn fit(&self) {
        self.evict_to(|| self.capacity());
    }

    /// Evicts until the memory used is within `limit`, which may change meanwhile.
    fn evict_to(&self, limit: impl Fn() -> usize) {
        if self.used() <= limit() {
            return;
        }
        let mut hand = self.hand.lock().expect("sweeping does not panic");
        let first_lap = hand.lap;
        loop {
            let excess = self.used().saturating_sub(limit());
            let laps = hand.lap - first_lap;
            // Once all entries are gone, only the slot tables remain.
            if excess == 0 || laps > LAPS_UNTIL_ALL + 1 {
                return;
            }
            self.advance(&mut hand, excess, laps >= LAPS_UNTIL_ALL);
        }
    }

    /// Sweeps the rest of the current shard, stopping early once `wanted` bytes are freed.
    fn advance(&self, hand: &mut Hand, wanted: usize, all: bool) {
        let mut evicted = Vec::new();
        let mut shard = self.directory.lock(hand.position);
        let sweep = Sweep {
            wanted,
            is_dead: &|file| hand.is_dead(file),
            all,
        };
        let at_end = shard.sweep(&sweep, &mut evicted);
        let last_hash = hand.position | u64::MAX >> shard.depth();
        drop(shard);
        if at_end {
            hand.go_to(last_hash.wrapping_add(1));
        }
        for entry in evicted {
            self.release(entry.charge());
            self.counters.count(Event::Evict(entry.priority()));
        }
    }
}

impl Hand {
    fn is_dead(&self, file: FileNumber) -> bool {
        let dead = &self.dead;
        !dead.is_empty() && dead.binary_search_by_key(&file, |(file, _)| *file).is_ok()
    }

    fn go_to(&mut self, position: u64) {
        self.position = position;
        if position == 0 {
            self.lap += 1;
            // After two laps the hand has passed every block of these files.
            let lap = self.lap;
            self.dead.retain(|(_, removed)| removed + 2 > lap);
        }
    }
}

impl<V: Send + Sync> Resizable for BlockCache<V> {
    fn set_capacity(&self, bytes: usize) {
        self.capacity
            .store(bytes.min(self.capacity_max), Ordering::SeqCst);
        self.fit();
    }

    fn prepare_for(&self, capacity: usize) {
        self.evict_to(|| capacity);
    }
}
