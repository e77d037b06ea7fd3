//! Keys and values that both programs get.

use std::time::Duration;

/// As long as a node may take for anything where nothing is broken.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) fn name(key: u64) -> String {
    format!("key-{key:08}")
}

/// A number that shows nothing of the last one (SplitMix64).
pub(crate) fn next(seed: u64) -> u64 {
    let x = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
