//! A hash index that lets most point lookups in a large memtable skip the skiplist search, with its
//! dozen cache misses.
//!
//! A Bloom filter rejects absent keys, and a table of shortcuts points directly to most present
//! keys.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicPtr, AtomicU64};

use xxhash_rust::xxh3::xxh3_64;

use crate::util::prefetch::prefetch;

/// The size of the filter. For a 64 MiB memtable it has 32 bits per key with 1 KB values, and 5
/// with 100 B values. Each key sets three bits in one word.
const WORDS: usize = 1 << 15;
/// One slot per key of a 64 MiB memtable with 1 KB values. On a collision, the last insert wins.
const SHORTCUTS: usize = 1 << 16;

/// The memory of an index, in bytes.
pub(super) const LEN: usize = WORDS * size_of::<u64>() + SHORTCUTS * size_of::<usize>();

/// Has a single writer. A reader is guaranteed to see the entries of all changes published to it.
pub(super) struct KeyIndex<T> {
    filter: Box<[AtomicU64]>,
    shortcuts: Box<[AtomicPtr<T>]>,
}

impl<T> KeyIndex<T> {
    pub(super) fn new() -> Self {
        Self {
            filter: (0..WORDS).map(|_| AtomicU64::new(0)).collect(),
            shortcuts: (0..SHORTCUTS).map(|_| AtomicPtr::default()).collect(),
        }
    }

    /// Prefetches the slots of a key that is about to be recorded.
    pub(super) fn will_note(&self, key: &[u8]) {
        let (word, _, shortcut) = self.place(key);
        prefetch(word);
        prefetch(shortcut);
    }

    pub(super) fn note(&self, key: &[u8], entry: *mut T) {
        let (word, bits, shortcut) = self.place(key);
        word.store(word.load(Relaxed) | bits, Relaxed);
        shortcut.store(entry, Release);
    }

    /// The key's shortcut, which may be null or belong to another key. `None` if the key is
    /// certainly absent.
    pub(super) fn guess(&self, key: &[u8]) -> Option<*mut T> {
        let (word, bits, shortcut) = self.place(key);
        (word.load(Relaxed) & bits == bits).then(|| shortcut.load(Acquire))
    }

    fn place(&self, key: &[u8]) -> (&AtomicU64, u64, &AtomicPtr<T>) {
        let [low, high, a, b, c, ..] = xxh3_64(key).to_le_bytes();
        let at = usize::from(u16::from_le_bytes([low, high]));
        let bits = 1 << (a % 64) | 1 << (b % 64) | 1 << (c % 64);
        (
            &self.filter[at % WORDS],
            bits,
            &self.shortcuts[at % SHORTCUTS],
        )
    }
}
