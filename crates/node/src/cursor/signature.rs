//! Truncated HMAC-SHA-256 signatures for the cursors and context tokens that clients hold.

use std::fmt;

use sha2::{Digest, Sha256};

pub(crate) const TAG_LEN: usize = 16;
const HASH_BLOCK_LEN: usize = 64;

/// The signing key. Its `Debug` output omits the bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Appends the tag of `content` to it.
pub(crate) fn sign(secret: &Secret, mut content: Vec<u8>) -> Vec<u8> {
    let tag = tag(secret, &content);
    content.extend_from_slice(&tag);
    content
}

/// Returns the first half of the HMAC-SHA-256 (RFC 2104) of `content`.
pub(crate) fn tag(secret: &Secret, content: &[u8]) -> [u8; TAG_LEN] {
    let pad = |with: u8| {
        let mut block = [with; HASH_BLOCK_LEN];
        for (byte, secret) in block.iter_mut().zip(secret.0) {
            *byte ^= secret;
        }
        block
    };
    let inner = Sha256::new()
        .chain_update(pad(0x36))
        .chain_update(content)
        .finalize();
    let outer = Sha256::new()
        .chain_update(pad(0x5c))
        .chain_update(inner)
        .finalize();
    *outer.first_chunk().expect("a hash of 32 bytes")
}

/// Compares two tags in constant time.
pub(crate) fn equal(a: &[u8; TAG_LEN], b: &[u8; TAG_LEN]) -> bool {
    a.iter()
        .zip(b)
        .fold(0, |differing, (a, b)| differing | (a ^ b))
        == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tag_is_hmac_sha_256() {
        // From an independent implementation: HMAC(key = 32 × 0x0b, "Hi There").
        let tag = tag(&Secret([0x0b; 32]), b"Hi There");
        let hex: String = tag.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "198a607eb44bfbc69903a0f1cf2bbdc5");
    }
}
