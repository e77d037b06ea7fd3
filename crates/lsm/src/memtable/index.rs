//! What spares the gets of a large memtable its search, which misses the processor's caches a dozen times: a Bloom
//! filter for keys that it does not have, and a shortcut to most of those that it has.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicPtr, AtomicU64};

use xxhash_rust::xxh3::xxh3_64;

use crate::util::prefetch::prefetch;

/// 32 bits for each of 64 MiB of 1 KB values, and 5 where they have 100 B. A key sets three bits of one word.
const WORDS: usize = 1 << 15;
/// One for each of 64 MiB of 1 KB values. Of the keys that share one, it leads to the last that was written.
const SHORTCUTS: usize = 1 << 16;

/// Bytes that an index takes.
pub(super) const LEN: usize = WORDS * size_of::<u64>() + SHORTCUTS * size_of::<usize>();

/// One thread notes at a time; a reader is sure to see what was noted of the changes that were published to it.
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

    /// Says that the key is noted soon. A hint to the processor.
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

    /// What was last noted for the key, or for another, or null. `None`: nothing ever was for this one.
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
