//! The envelope of sorted rows in bulk transfers: streams, snapshots, splits and restores.
//!
//! # Format
//! ```text
//! LZ4 block, or the plain rows | size of the rows u32, or 0 if they are plain | XXH3-64 of all before
//! ```
//! Frames have checksums too. This one also covers the time in which a node holds and forwards the rows.

use bytes::Bytes;
use lz4_flex::block::{compress, decompress};
use twox_hash::XxHash3_64;

/// More rows are not compressed. This bounds the time and the memory that one message can demand.
const EXPANDED_LEN_MAX: u32 = 4 << 20;
const TRAILER_LEN: usize = size_of::<u32>() + size_of::<u64>();

/// Adds a checksum to `rows`, and compresses them if that saves an eighth.
#[must_use]
pub fn pack(rows: &[u8]) -> Bytes {
    let (len, mut packed) = u32::try_from(rows.len())
        .ok()
        .filter(|&len| len <= EXPANDED_LEN_MAX)
        .map(|len| (len, compress(rows)))
        .filter(|(_, block)| block.len() < rows.len() / 8 * 7)
        .unwrap_or_else(|| (0, rows.to_vec()));
    packed.reserve_exact(TRAILER_LEN);
    packed.extend(len.to_le_bytes());
    packed.extend(XxHash3_64::oneshot(&packed).to_le_bytes());
    packed.into()
}

/// Reverses [`pack`]. Returns `None` if `packed` is truncated or damaged.
#[must_use]
pub fn unpack(packed: &Bytes) -> Option<Bytes> {
    let (checked, checksum) = packed.split_last_chunk()?;
    let (block, len) = checked.split_last_chunk()?;
    if XxHash3_64::oneshot(checked) != u64::from_le_bytes(*checksum) {
        return None;
    }
    match u32::from_le_bytes(*len) {
        0 => Some(packed.slice(..block.len())),
        len @ 1..=EXPANDED_LEN_MAX => {
            let rows = decompress(block, len as usize).ok()?;
            (rows.len() == len as usize).then(|| rows.into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn only_repetitive_rows_within_the_limit_are_compressed() {
        let limit = EXPANDED_LEN_MAX as usize;
        for (len, shrinks) in [(0, false), (5, false), (limit, true), (limit + 1, false)] {
            let packed = pack(&vec![7; len]);
            assert_eq!(packed.len() < len, shrinks);
            assert!(unpack(&packed).unwrap() == vec![7; len]);
        }
    }

    #[test]
    fn truncated_or_changed_rows_are_refused() {
        for packed in [pack(b"plain"), pack(&[7; 300])] {
            for at in 0..packed.len() {
                let mut changed = packed.to_vec();
                changed[at] ^= 1;
                assert_eq!(
                    (unpack(&changed.into()), unpack(&packed.slice(..at))),
                    (None, None)
                );
            }
        }
    }

    #[test]
    fn wrong_size_is_refused_despite_a_valid_checksum() {
        for len in [299, 300, 301, u32::MAX] {
            let mut packed = compress(&[7; 300]);
            packed.extend(len.to_le_bytes());
            packed.extend(XxHash3_64::oneshot(&packed).to_le_bytes());
            assert_eq!(unpack(&packed.into()).is_some(), len == 300);
        }
    }
}
