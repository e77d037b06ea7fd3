//! Single-byte error correction for log frames, based on their CRC.
//!
//! A CRC is linear. The difference between the stored and the computed checksum depends only on the
//! flipped bits and on the number of bytes that follow them. The search therefore steps the
//! difference backwards from the end, one byte at a time, and tests whether a change at that
//! position explains it. This takes linear time instead of 255 trials per byte.
//!
//! A candidate can be wrong: in a partially written frame, some single-byte change may match the
//! checksum by chance. An independent hash of the payload confirms the correction (`wal-7`).

use super::format::{FRAME_HEADER_LEN, FrameHeader, checksum, payload_hash};
use crate::files::FileNumber;

/// The CRC32C polynomial in reflected form.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The standard byte-wise CRC lookup table.
const STEPS: [u32; 256] = {
    let mut steps = [0; 256];
    let mut byte = 0_u32;
    while byte < 256 {
        let mut step = byte;
        let mut bit = 0;
        while bit < 8 {
            step = (step >> 1) ^ (POLYNOMIAL & (step & 1).wrapping_neg());
            bit += 1;
        }
        steps[byte as usize] = step;
        byte += 1;
    }
    steps
};

/// The inverse of [`STEPS`], indexed by an entry's highest byte, which is unique.
const BYTES: [u8; 256] = {
    let mut bytes = [0; 256];
    let mut byte = 0_u8;
    loop {
        bytes[(STEPS[byte as usize] >> 24) as usize] = byte;
        if byte == u8::MAX {
            break bytes;
        }
        byte += 1;
    }
};

/// A byte position and the bits that are flipped in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    at: usize,
    bits: u8,
}

/// All single-byte changes to `len` bytes that alter the checksum by the non-zero `difference`.
fn explain(difference: u32, len: usize) -> impl Iterator<Item = Change> {
    let mut difference = difference;
    (0..len).rev().filter_map(move |at| {
        let [.., highest] = difference.to_le_bytes();
        let bits = BYTES[usize::from(highest)];
        let before = difference ^ STEPS[usize::from(bits)];
        difference = before << 8 | u32::from(bits);
        (before == 0).then_some(Change { at, bits })
    })
}

/// A frame header with one byte corrected.
pub(super) struct CorrectedHeader {
    pub(super) header: FrameHeader,
    pub(super) bytes: [u8; FRAME_HEADER_LEN],
    /// The position of the corrected byte.
    pub(super) at: usize,
}

/// All valid frame headers of segment `log` that differ from `bytes` in one byte.
pub(super) fn headers(
    bytes: [u8; FRAME_HEADER_LEN],
    log: FileNumber,
    salt: u32,
) -> impl Iterator<Item = CorrectedHeader> {
    let (stored, checked) = bytes
        .split_first_chunk()
        .expect("it begins with its checksum");
    let difference = u32::from_le_bytes(*stored) ^ checksum(salt, checked);
    let checked_at = stored.len();
    let of_checksum = difference.to_le_bytes().into_iter().enumerate();
    let of_checksum = of_checksum.map(|(at, bits)| Change { at, bits });
    let of_checked = explain(difference, checked.len()).map(move |change| Change {
        at: checked_at + change.at,
        ..change
    });
    of_checksum.chain(of_checked).filter_map(move |change| {
        let mut corrected = bytes;
        corrected[change.at] ^= change.bits;
        let header = FrameHeader::decode(&corrected, log, salt)?;
        Some(CorrectedHeader {
            header,
            bytes: corrected,
            at: change.at,
        })
    })
}

/// Corrects `payload` in place if one byte keeps it from matching `header`. Returns that byte's
/// position.
pub(super) fn payload(payload: &mut [u8], header: &FrameHeader, salt: u32) -> Option<usize> {
    let difference = header.payload_checksum ^ checksum(salt, payload);
    // A single wrong byte cannot produce a matching checksum with a mismatched hash.
    if difference == 0 {
        return None;
    }
    explain(difference, payload.len()).find_map(|change| {
        payload[change.at] ^= change.bits;
        if payload_hash(salt, payload) == header.payload_hash {
            return Some(change.at);
        }
        payload[change.at] ^= change.bits;
        None
    })
}

#[cfg(test)]
mod tests {
    use ringwood_env::SeededRandom;

    use super::*;
    use crate::key::SeqNo;
    use crate::wal::format::LogPosition;

    const LOG: FileNumber = FileNumber::new(0x1234);
    const SALT: u32 = 0x9e37_79b9;

    fn header_of(payload: &[u8]) -> FrameHeader {
        FrameHeader {
            payload_checksum: checksum(SALT, payload),
            payload_hash: payload_hash(SALT, payload),
            payload_len: u32::try_from(payload.len()).unwrap(),
            log: LOG,
            first_seq: SeqNo::new(77),
            count: 3,
            time_ms: 1_700_000_000_000,
            durable: LogPosition::start_of(FileNumber::new(9)),
            page_aligned: true,
            end: false,
        }
    }

    fn random_bytes(random: &SeededRandom, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        random.fill(&mut bytes);
        bytes
    }

    #[test]
    fn any_corrupt_header_byte_is_corrected() {
        let header = header_of(b"payload");
        let whole = header.encode(SALT);
        for at in 0..whole.len() {
            for bits in 1..=u8::MAX {
                let mut changed = whole;
                changed[at] ^= bits;
                assert_eq!(FrameHeader::decode(&changed, LOG, SALT), None);
                let found: Vec<_> = headers(changed, LOG, SALT).collect();
                let [found] = &found[..] else {
                    panic!("byte {at} ^ {bits:#x}: {} explanations", found.len());
                };
                assert_eq!(
                    (found.at, found.bytes, found.header),
                    (at, whole, header),
                    "byte {at} ^ {bits:#x}"
                );
            }
        }
    }

    #[test]
    fn any_corrupt_payload_byte_is_corrected() {
        let random = SeededRandom::new(1);
        let short = (1..40).chain([511, 512, 513, 4096]);
        for len in short.chain([70_000]) {
            let whole = random_bytes(&random, len);
            let header = header_of(&whole);
            let places = (0..len).step_by((len / 300).max(1)).chain([len - 1]);
            for at in places {
                let bits = u8::try_from(1 + random.below(255)).unwrap();
                let mut changed = whole.clone();
                changed[at] ^= bits;
                let found = payload(&mut changed, &header, SALT);
                assert_eq!(found, Some(at), "byte {at} of {len} ^ {bits:#x}");
                assert_eq!(changed, whole);
            }
        }
    }

    /// Tests wal-7. A payload with two corrupt bytes must stay unchanged, although a single-byte
    /// correction matches its checksum by chance about once per 2^24 bytes.
    #[test]
    #[ignore = "slow"]
    fn two_corrupt_bytes_are_never_mistaken_for_one() {
        let random = SeededRandom::new(2);
        for round in 0..40_000 {
            let len = 2 + random.index(if round % 100 == 0 { 60_000 } else { 600 });
            let whole = random_bytes(&random, len);
            let header = header_of(&whole);
            let mut changed = whole.clone();
            let (one, other) = (random.index(len), random.index(len));
            if one == other {
                continue;
            }
            for at in [one, other] {
                changed[at] ^= u8::try_from(1 + random.below(255)).unwrap();
            }
            let before = changed.clone();
            assert_eq!(payload(&mut changed, &header, SALT), None, "round {round}");
            assert_eq!(changed, before);

            let mut bytes = header.encode(SALT);
            for at in [one % bytes.len(), (one + 1 + other % 63) % bytes.len()] {
                bytes[at] ^= u8::try_from(1 + random.below(255)).unwrap();
            }
            let whole_by_chance = headers(bytes, LOG, SALT)
                .filter(|found| checksum(SALT, &whole) == found.header.payload_checksum)
                .filter(|found| payload_hash(SALT, &whole) == found.header.payload_hash);
            assert_eq!(whole_by_chance.count(), 0, "round {round}");
        }
    }

    /// Shows why the payload hash is needed: the checksum alone would accept wrong corrections.
    #[test]
    #[ignore = "slow"]
    fn checksum_alone_gives_false_corrections_for_large_payloads() {
        let random = SeededRandom::new(3);
        let len = 16 << 20;
        let by_chance: usize = (0..16)
            .map(|_| explain(1 + u32::try_from(random.below(1 << 31)).unwrap(), len).count())
            .sum();
        assert!((4..64).contains(&by_chance), "{by_chance} explanations");
    }

    #[test]
    fn frame_without_a_hash_is_not_corrected() {
        let whole = b"written by an earlier build".to_vec();
        let header = FrameHeader {
            payload_hash: 0,
            ..header_of(&whole)
        };
        let mut changed = whole.clone();
        changed[3] = !whole[3];
        assert_eq!(payload(&mut changed, &header, SALT), None);
        assert_eq!(changed[3], !whole[3], "what was tried is taken back");
    }
}
