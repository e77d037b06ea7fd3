//! Values that do not compress.

use fastrand::Rng;

/// Returns `len` random bytes.
pub(crate) fn bytes(draw: &mut Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    draw.fill(&mut bytes);
    bytes
}
