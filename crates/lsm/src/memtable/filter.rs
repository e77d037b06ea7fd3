//! A Bloom filter over the keys of a large memtable. Most gets are for a key that it does not have, and a
//! search for that misses the processor's caches a dozen times.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::xxh3_64;

const WORDS: usize = 1 << 15;

/// Three bits of one word for each key. One thread adds at a time; a reader is sure to find the keys of the changes
/// that were published to it.
pub(super) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    /// Bytes that it takes: 32 bits for each of 64 MiB of 1 KB values, and 5 where they have 100 B.
    pub(super) const LEN: usize = WORDS * size_of::<u64>();

    pub(super) fn of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Self {
        let filter = Self((0..WORDS).map(|_| AtomicU64::new(0)).collect());
        keys.for_each(|key| filter.add(key));
        filter
    }

    pub(super) fn add(&self, key: &[u8]) {
        let (word, bits) = self.place(key);
        word.store(word.load(Relaxed) | bits, Relaxed);
    }

    /// False is certain.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bits) = self.place(key);
        word.load(Relaxed) & bits == bits
    }

    fn place(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let [low, high, a, b, c, ..] = xxh3_64(key).to_le_bytes();
        let word = usize::from(u16::from_le_bytes([low, high])) % WORDS;
        (&self.0[word], 1 << (a % 64) | 1 << (b % 64) | 1 << (c % 64))
    }
}
