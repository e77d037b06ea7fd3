//! [`Sketch`]: the registers of a HyperLogLog, their encodings and the estimate of the cardinality.
//!
//! # Format
//! ```text
//! "HYLL" | 0 (dense) or 1 (sparse) | 3 unused bytes | cached count u64 | registers
//! dense    6 bits for each register, least significant bit first
//! sparse   runs: 00nnnnnn or 01nnnnnn nnnnnnnn for n + 1 zeros, 1vvvvvnn for n + 1 times v + 1
//! ```
//! The highest bit of the cached count marks it as stale. Ringwood always sets that bit, so
//! `PFCOUNT` needs no write.

use crate::resp::ErrorReply;

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest value that an element can give a register.
const RANK_MAX: usize = 65 - INDEX_BITS as usize;

const DENSE_HEADER: &[u8; 16] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const SPARSE_HEADER: &[u8; 16] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
const DENSE_LEN: usize = REGISTERS * 6 / 8;
/// A sketch becomes dense above this size, which is the default of Redis.
const SPARSE_LEN_MAX: usize = 3000;

const NOT_A_SKETCH: ErrorReply =
    ErrorReply::constant("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: ErrorReply = ErrorReply::constant("INVALIDOBJ Corrupted HLL object detected");

/// Each register holds the highest rank among the hashes that select it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sketch(Vec<u8>);

impl Sketch {
    pub(super) fn new() -> Self {
        Self(vec![0; REGISTERS])
    }

    /// Adds an element, and returns whether a register has changed.
    #[allow(clippy::cast_possible_truncation)] // The index has 14 bits, and the rank has 6.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur64a(element);
        let rank = ((hash >> INDEX_BITS).trailing_zeros() + 1).min(RANK_MAX as u32) as u8;
        let register = &mut self.0[hash as usize % REGISTERS];
        let has_changed = rank > *register;
        *register = rank.max(*register);
        has_changed
    }

    /// Adds all elements of an encoded sketch.
    pub(super) fn merge(&mut self, encoded: &[u8]) -> Result<(), ErrorReply> {
        match encoded.split_first_chunk::<16>() {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], dense)) if dense.len() == DENSE_LEN => {
                for (four, &[a, b, c]) in self.0.chunks_mut(4).zip(dense.as_chunks::<3>().0) {
                    let values = [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2];
                    for (register, value) in four.iter_mut().zip(values) {
                        *register = (value & 63).max(*register);
                    }
                }
                Ok(())
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], runs)) => self.merge_runs(runs).ok_or(CORRUPTED),
            _ => Err(NOT_A_SKETCH),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.encode_runs().unwrap_or_else(|| {
            let pack = |&[a, b, c, d]: &[u8; 4]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
            let dense = self.0.as_chunks().0.iter().flat_map(pack);
            DENSE_HEADER.iter().copied().chain(dense).collect()
        })
    }

    /// Estimates the number of distinct elements with Otmar Ertl's improved raw estimator.
    #[allow(clippy::cast_possible_truncation)] // The conversion saturates.
    pub(super) fn estimate(&self) -> i64 {
        let mut counts = [0_u32; 64];
        self.0
            .iter()
            .for_each(|&rank| counts[usize::from(rank)] += 1);
        let share = |rank: usize| f64::from(counts[rank]) / REGISTERS as f64;
        // The two series correct for the registers that are empty and for those that are saturated.
        let (mut power, mut root) = (share(0), 1.0 - share(RANK_MAX));
        let (mut sigma, mut tau) = (power, 1.0 - root);
        for term in 1..64 {
            (power, root) = (power * power, root.sqrt());
            sigma += power * 2_f64.powi(term - 1);
            tau -= (1.0 - root).powi(2) / 2_f64.powi(term);
        }
        let sum = (1..RANK_MAX).rfold(tau / 3.0, |sum, rank| (sum + share(rank)) / 2.0) + sigma;
        (REGISTERS as f64 / (2.0 * std::f64::consts::LN_2 * sum))
            .round()
            .abs() as i64
    }

    fn merge_runs(&mut self, mut runs: &[u8]) -> Option<()> {
        let mut registers = &mut self.0[..];
        while let Some(&byte) = runs.split_off_first() {
            let (value, more) = match byte >> 6 {
                0 => (0, u16::from(byte)),
                1 => (0, u16::from_be_bytes([byte & 63, *runs.split_off_first()?])),
                _ => ((byte >> 2 & 31) + 1, u16::from(byte & 3)),
            };
            for register in registers.split_off_mut(..=usize::from(more))? {
                *register = value.max(*register);
            }
        }
        registers.is_empty().then_some(())
    }

    /// Returns the sparse encoding, unless it is too large or cannot hold a register.
    fn encode_runs(&self) -> Option<Vec<u8>> {
        let mut out = SPARSE_HEADER.to_vec();
        for run in self.0.chunk_by(u8::eq) {
            match (run[0], u16::try_from(run.len() - 1).ok()?.to_be_bytes()) {
                (0, [0, more @ 0..64]) => out.push(more),
                (0, [high, low]) => out.extend([0x40 | high, low]),
                (value @ ..=32, _) => {
                    for part in run.chunks(4) {
                        out.push(0x80 | (value - 1) << 2 | u8::try_from(part.len() - 1).ok()?);
                    }
                }
                _ => return None,
            }
            if out.len() > SPARSE_LEN_MAX {
                return None;
            }
        }
        Some(out)
    }
}

/// Returns MurmurHash64A with the seed that the format prescribes.
fn murmur64a(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ multiply(bytes.len() as u64);
    for &word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(word)))));
    }
    if !tail.is_empty() {
        hash = multiply(
            hash ^ tail
                .iter()
                .rfold(0_u64, |word, &byte| word << 8 | u64::from(byte)),
        );
    }
    fold(multiply(fold(hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_sketch_has_the_bytes_of_valkey() {
        let mut sketch = Sketch::new();
        assert_eq!(
            [b"a", b"b", b"c", b"a"].map(|one| sketch.add(one)),
            [true, true, true, false]
        );
        assert_eq!(sketch.encode()[16..], *b"`\xf3\x80P\xb1\x84K\xfb\x80BZ");
    }

    #[test]
    fn both_encodings_keep_the_registers_and_have_the_counts_of_valkey() {
        for (count, estimate) in [(0, 0), (1000, 997), (50_000, 49716)] {
            let (mut sketch, mut copy) = (Sketch::new(), Sketch::new());
            for number in 0..count {
                sketch.add(format!("element:{number}").as_bytes());
            }
            copy.merge(&sketch.encode()).unwrap();
            assert_eq!((copy.estimate(), copy), (estimate, sketch));
        }
    }

    #[test]
    fn runs_must_cover_exactly_the_registers() {
        for runs in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80"] {
            assert_eq!(
                Sketch::new().merge(&[&SPARSE_HEADER[..], runs].concat()),
                Err(CORRUPTED)
            );
        }
        assert_eq!(Sketch::new().merge(DENSE_HEADER), Err(NOT_A_SKETCH));
    }
}
