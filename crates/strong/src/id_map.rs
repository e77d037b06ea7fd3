//! [`IdMap`]: a hash map for the numbers that nodes give their requests.
//!
//! Clients cannot choose these numbers, so the hash needs no secret. A map with other keys must limit
//! its size. Code that iterates over a map sorts the result, because a simulation must not depend on
//! the layout of the table.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A hash map whose keys consist of a few integers.
pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// The hasher of an [`IdMap`]. It costs one multiplication for each integer.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(byte.into()));
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0.wrapping_add(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        // The table uses the low bits, and the high bits of a product are mixed best.
        self.0.rotate_left(26)
    }
}
