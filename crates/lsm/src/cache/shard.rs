//! A cache shard: a fixed-size hash table with lock-free reads and locked writes.
//!
//! It uses open addressing with linear probing. All state of a slot that both readers and the
//! writer modify is in one atomic word. The rest of the slot is written only while that word marks
//! it as empty. The design follows RocksDB's HyperClockCache.
//!
//! # Format
//! ```text
//! bits 0..16   active readers (each stays for a few instructions)
//! bits 16..32  entries whose probe passed this slot; a search ends where this is 0
//! bit  32      full
//! bit  33      read since the hand last passed
//! bits 34..37  rounds left before eviction
//! bits 37..39  priority
//! bits 39..64  charge in units of 16 bytes
//! ```
//!
//! # Invariants
//! - slot-1: a slot's key and value change only while it is not full and no reader that saw it full
//!   is inside.
//! - slot-2: a reader whose increment of the reader count observed *full* may read until it
//!   decrements the count.
//! - slot-3: a full slot owns one strong reference to its value.
#![allow(unsafe_code)]

use std::sync::Arc;

use super::{CacheKey, Priority};
use crate::files::FileNumber;
use crate::util::prefetch::prefetch;
use crate::util::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::util::sync::{Mutex, MutexGuard, hint};

/// Slots per shard. Miri and Shuttle use few, because they are slow.
pub(super) const SLOTS: usize = if cfg!(any(miri, shuttle)) { 16 } else { 512 };
/// Beyond this many entries, probe sequences get long.
const CROWDED: usize = SLOTS / 4 * 3;
/// A shard covers the hashes that share their top `depth` bits.
pub(super) const DEPTH_MAX: u32 = 32;

const READER: u64 = 1;
const READERS: u64 = 0xffff;
const PASSED: u64 = 1 << 16;
const PASSED_MASK: u64 = 0xffff << 16;
const FULL: u64 = 1 << 32;
const USED: u64 = 1 << 33;
const ROUND: u64 = 1 << ROUNDS_SHIFT;
const ROUNDS_SHIFT: u32 = 34;
const ROUNDS_MASK: u64 = 0b111 << ROUNDS_SHIFT;
const PRIORITY_SHIFT: u32 = 37;
const CHARGE_SHIFT: u32 = 39;
const CHARGE_UNIT: usize = 16;
/// Larger entries are not cached.
pub(super) const CHARGE_MAX: usize = ((1 << 25) - 1) * CHARGE_UNIT;

const _: () = assert!(SLOTS.is_power_of_two() && SLOTS < 1 << 16);

/// An entry that is being inserted or has been removed.
pub(super) struct Entry<V> {
    pub(super) key: CacheKey,
    pub(super) value: Arc<V>,
    /// The entry's part of the slot word: priority, rounds and charge.
    state: u64,
}

pub(super) struct Shard<V> {
    slots: [Slot<V>; SLOTS],
    state: Mutex<State>,
}

struct State {
    depth: u32,
    entries: usize,
    hand: usize,
}

/// Two slots fit in a cache line.
#[repr(align(32))]
struct Slot<V> {
    word: AtomicU64,
    file: AtomicU64,
    offset: AtomicU64,
    value: AtomicPtr<V>,
}

/// A locked shard.
pub(super) struct Guard<'a, V> {
    shard: &'a Shard<V>,
    state: MutexGuard<'a, State>,
}

/// The parameters of a sweep.
pub(super) struct Sweep<'a> {
    /// Stop after freeing this many bytes.
    pub(super) wanted: usize,
    /// Entries of these files are evicted regardless of their rounds.
    pub(super) is_dead: &'a dyn Fn(FileNumber) -> bool,
    /// Whether to evict every entry.
    pub(super) all: bool,
}

// SAFETY: values are handed to any thread as `Arc<V>`, which requires `V: Send + Sync`.
unsafe impl<V: Send + Sync> Send for Shard<V> {}
// SAFETY: as above; the slots are guarded by their words (slot-1, slot-2).
unsafe impl<V: Send + Sync> Sync for Shard<V> {}

impl<V> Entry<V> {
    /// `charge` is at most [`CHARGE_MAX`].
    pub(super) fn new(key: CacheKey, value: Arc<V>, charge: usize, priority: Priority) -> Self {
        let units = charge.div_ceil(CHARGE_UNIT) as u64;
        let state = units << CHARGE_SHIFT
            | (priority as u64) << PRIORITY_SHIFT
            | priority.rounds_at_first() << ROUNDS_SHIFT;
        Self { key, value, state }
    }

    pub(super) fn charge(&self) -> usize {
        charge(self.state)
    }

    pub(super) fn priority(&self) -> Priority {
        priority(self.state)
    }
}

fn charge(word: u64) -> usize {
    usize::try_from(word >> CHARGE_SHIFT).expect("25 bits") * CHARGE_UNIT
}

fn priority(word: u64) -> Priority {
    Priority::ALL[(word >> PRIORITY_SHIFT & 0b11) as usize]
}

/// The probe sequence for a hash. It uses the low bits, because the top bits chose the shard.
fn probe(hash: u64) -> impl Iterator<Item = usize> {
    let [low, high, ..] = hash.to_le_bytes();
    let home = usize::from(u16::from_le_bytes([low, high]));
    (0..SLOTS).map(move |n| (home + n) % SLOTS)
}

impl<V> Shard<V> {
    pub(super) fn new(depth: u32) -> Box<Self> {
        Box::new(Self {
            slots: std::array::from_fn(|_| Slot {
                word: AtomicU64::new(0),
                file: AtomicU64::new(0),
                offset: AtomicU64::new(0),
                value: AtomicPtr::new(std::ptr::null_mut()),
            }),
            state: Mutex::new(State {
                depth,
                entries: 0,
                hand: 0,
            }),
        })
    }

    /// Looks up `key` without blocking. May miss an entry that is being moved.
    pub(super) fn get(&self, hash: u64, key: CacheKey) -> Option<(Arc<V>, Priority)> {
        for slot in probe(hash).map(|index| &self.slots[index]) {
            let word = slot.word.load(Ordering::Acquire);
            if word & FULL != 0
                && slot.key() == key
                && let Some(found) = slot.read(key)
            {
                return Some(found);
            }
            if word & PASSED_MASK == 0 {
                return None;
            }
        }
        None
    }

    pub(super) fn will_get(&self, hash: u64) {
        // Two cache lines: most searches end within them.
        for index in probe(hash).step_by(2).take(2) {
            prefetch(&raw const self.slots[index]);
        }
    }

    pub(super) fn lock(&self) -> Guard<'_, V> {
        let state = self.state.lock().expect("changing slots does not panic");
        Guard { shard: self, state }
    }
}

impl<V> Slot<V> {
    fn key(&self) -> CacheKey {
        CacheKey {
            file: FileNumber::new(self.file.load(Ordering::Relaxed)),
            offset: self.offset.load(Ordering::Relaxed),
        }
    }

    /// The value, if the slot still holds `key`.
    fn read(&self, key: CacheKey) -> Option<(Arc<V>, Priority)> {
        let word = self.word.fetch_add(READER, Ordering::Acquire);
        // INVARIANT slot-2: rely only on the word that this increment observed.
        let found = (word & FULL != 0 && self.key() == key).then(|| {
            let value = self.value.load(Ordering::Relaxed);
            debug_assert!(!value.is_null(), "slot-1: emptied while we are inside");
            // SAFETY: by slot-1 and slot-2, `value` came from `Arc::into_raw`, and the slot's
            // strong reference (slot-3) is not released until we leave.
            let value = unsafe {
                Arc::increment_strong_count(value);
                Arc::from_raw(value)
            };
            (value, priority(word))
        });
        if found.is_some() && word & USED == 0 {
            self.word.fetch_or(USED, Ordering::Relaxed);
        }
        let left = self.word.fetch_sub(READER, Ordering::Release);
        debug_assert!(
            left & READERS != 0,
            "slot-2: a reader counts until it leaves"
        );
        found
    }

    /// Fills an empty slot. The caller holds the shard's lock.
    fn fill(&self, entry: Entry<V>) {
        debug_assert!(
            self.value.load(Ordering::Relaxed).is_null(),
            "slot-1: only an emptied slot is filled"
        );
        self.file.store(entry.key.file.get(), Ordering::Relaxed);
        self.offset.store(entry.key.offset, Ordering::Relaxed);
        let value = Arc::into_raw(entry.value).cast_mut();
        self.value.store(value, Ordering::Relaxed);
        self.word.fetch_or(FULL | entry.state, Ordering::Release);
    }

    /// Empties a full slot. The caller holds the shard's lock.
    fn empty(&self) -> Entry<V> {
        self.word.fetch_and(!FULL, Ordering::Relaxed);
        // Readers that saw the slot full leave after a few instructions, and new readers see it
        // empty.
        while self.word.load(Ordering::Acquire) & READERS != 0 {
            hint::spin_loop();
        }
        let own = READERS | PASSED_MASK;
        let word = self.word.fetch_and(own, Ordering::Relaxed);
        let value = self.value.swap(std::ptr::null_mut(), Ordering::Relaxed);
        debug_assert!(!value.is_null(), "slot-3: a full slot owns a value");
        // SAFETY: this is the slot's own reference (slot-3), and the slot has been marked empty.
        let value = unsafe { Arc::from_raw(value) };
        Entry {
            key: self.key(),
            value,
            state: word & !own,
        }
    }

    /// Ages the entry as the hand passes, and returns whether to evict it. The caller holds the
    /// shard's lock.
    fn is_due(&self, word: u64) -> bool {
        if word & READERS != 0 {
            return false;
        }
        if word & USED != 0 {
            let rounds = priority(word).rounds_when_used() << ROUNDS_SHIFT;
            // Only the lock holder changes the rounds, and only readers set `USED`.
            self.word
                .fetch_and(!(USED | ROUNDS_MASK), Ordering::Relaxed);
            self.word.fetch_or(rounds, Ordering::Relaxed);
        } else if word & ROUNDS_MASK != 0 {
            self.word.fetch_sub(ROUND, Ordering::Relaxed);
        } else {
            return true;
        }
        false
    }
}

impl<'a, V> Guard<'a, V> {
    pub(super) fn shard(&self) -> &'a Shard<V> {
        self.shard
    }

    pub(super) fn depth(&self) -> u32 {
        self.state.depth
    }

    /// Whether the shard should be split before another insert.
    pub(super) fn is_crowded(&self) -> bool {
        self.state.entries >= CROWDED
    }

    pub(super) fn contains(&self, hash: u64, key: CacheKey) -> bool {
        self.find(hash, key).is_some()
    }

    fn find(&self, hash: u64, key: CacheKey) -> Option<usize> {
        for index in probe(hash) {
            let slot = &self.shard.slots[index];
            let word = slot.word.load(Ordering::Relaxed);
            if word & FULL != 0 && slot.key() == key {
                return Some(index);
            }
            if word & PASSED_MASK == 0 {
                return None;
            }
        }
        None
    }

    /// Inserts an entry whose key is absent.
    ///
    /// # Panics
    /// If every slot is full.
    pub(super) fn insert(&mut self, hash: u64, entry: Entry<V>) {
        assert!(self.state.entries < SLOTS, "a full shard takes no entry");
        for slot in probe(hash).map(|index| &self.shard.slots[index]) {
            if slot.word.load(Ordering::Relaxed) & FULL == 0 {
                slot.fill(entry);
                self.state.entries += 1;
                return;
            }
            slot.word.fetch_add(PASSED, Ordering::Relaxed);
        }
    }

    #[cfg(test)]
    pub(super) fn remove(&mut self, hash: u64, key: CacheKey) -> Option<Entry<V>> {
        self.find(hash, key).map(|index| self.take(index))
    }

    fn take(&mut self, index: usize) -> Entry<V> {
        let entry = self.shard.slots[index].empty();
        for passed in probe(entry.key.hash()).take_while(|&passed| passed != index) {
            let slot = &self.shard.slots[passed];
            slot.word.fetch_sub(PASSED, Ordering::Relaxed);
        }
        self.state.entries -= 1;
        entry
    }

    /// Advances the hand until enough is freed or the shard ends. Returns whether it reached the
    /// end.
    pub(super) fn sweep(&mut self, sweep: &Sweep<'_>, evicted: &mut Vec<Entry<V>>) -> bool {
        let mut freed = 0;
        while freed < sweep.wanted && self.state.hand < SLOTS {
            let slot = &self.shard.slots[self.state.hand];
            let word = slot.word.load(Ordering::Relaxed);
            let goes =
                |slot: &Slot<V>| sweep.all || (sweep.is_dead)(slot.key().file) || slot.is_due(word);
            if word & FULL != 0 && goes(slot) {
                let entry = self.take(self.state.hand);
                freed += entry.charge();
                evicted.push(entry);
            }
            self.state.hand += 1;
        }
        let at_end = self.state.hand == SLOTS;
        self.state.hand %= SLOTS;
        at_end
    }

    /// Removes and returns the entries of `file`.
    pub(super) fn take_file(&mut self, file: FileNumber) -> Vec<Entry<V>> {
        let mut taken = Vec::new();
        for index in 0..SLOTS {
            let slot = &self.shard.slots[index];
            if slot.word.load(Ordering::Relaxed) & FULL != 0 && slot.key().file == file {
                taken.push(self.take(index));
            }
        }
        taken
    }

    /// Moves the upper half of the shard's hashes into a new shard.
    pub(super) fn split(&mut self) -> Box<Shard<V>> {
        self.state.depth += 1;
        let upper = Shard::new(self.state.depth);
        let bit = 1 << (64 - self.state.depth);
        let mut moved = upper.lock();
        for index in 0..SLOTS {
            let slot = &self.shard.slots[index];
            let is_full = slot.word.load(Ordering::Relaxed) & FULL != 0;
            if is_full && slot.key().hash() & bit != 0 {
                let entry = self.take(index);
                moved.insert(entry.key.hash(), entry);
            }
        }
        drop(moved);
        upper
    }
}

impl<V> Drop for Shard<V> {
    fn drop(&mut self) {
        for slot in &self.slots {
            if slot.word.load(Ordering::Relaxed) & FULL != 0 {
                drop(slot.empty());
            }
        }
    }
}
