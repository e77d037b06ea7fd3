//! What a destination holds already, so that a full compare does not send it again: a rebuilding has two sources, and
//! an older disk most of what it needs. It goes by what is held, never by what was seen (CAUSALITY row 73).

use ringwood_lsm::Iter;
use ringwood_wire::{Encoded, Reader, Writer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A hash of each of some keys, with its record and its deadline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// Drawn for each page: nobody can choose two values that look alike.
    pub(super) salt: u64,
    /// Sorted; or else more is sent than need be.
    pub(super) hashes: Vec<u64>,
}

impl Fingerprints {
    pub(super) fn contains(&self, entry: &Iter) -> bool {
        !self.hashes.is_empty() && self.hashes.binary_search(&hash(entry, self.salt)).is_ok()
    }
}

/// Of the entry that an iterator stands at.
pub(super) fn hash(entry: &Iter, salt: u64) -> u64 {
    let deadline = entry.deadline().unwrap_or(u64::MAX).to_le_bytes();
    let parts = [entry.key(), &deadline, entry.value()];
    (parts.iter()).fold(salt, |seed, part| xxh3_64_with_seed(part, seed))
}

impl Encoded for Fingerprints {
    fn write(&self, to: &mut Writer) {
        to.u64(self.salt);
        let hashes = self.hashes.iter().flat_map(|hash| hash.to_le_bytes());
        to.bytes(&hashes.collect::<Vec<u8>>());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let salt = from.u64()?;
        let (hashes, []) = from.bytes()?.as_chunks() else {
            return None;
        };
        let hashes = hashes.iter().copied().map(u64::from_le_bytes).collect();
        Some(Self { salt, hashes })
    }
}
