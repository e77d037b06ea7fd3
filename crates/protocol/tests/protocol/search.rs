//! Helpers for searching states and seeds.

use std::hash::{Hash, Hasher};

/// Hashes a state. It collects the bytes first, because hash functions are slow on many short writes.
pub fn fingerprint(state: &impl Hash) -> u64 {
    let mut bytes = Buffer(Vec::with_capacity(1024));
    state.hash(&mut bytes);
    bytes.finish()
}

/// Returns the seeds below `budget`, starting with the one that is recorded for the injected bug.
/// If a test becomes slow, record the seeds that it prints.
pub fn seeds(bug: &str, budget: u64, recorded: &[(&str, u64)]) -> impl Iterator<Item = u64> {
    let first = recorded.iter().find(|one| one.0 == bug).map(|one| one.1);
    first
        .filter(|&seed| seed < budget)
        .into_iter()
        .chain(0..budget)
}

struct Buffer(Vec<u8>);

impl Hasher for Buffer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.0)
    }
}
