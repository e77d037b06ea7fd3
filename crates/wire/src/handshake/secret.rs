//! The cluster's shared peer secret, and the HMAC with which a node proves that it knows it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::message::Tag;

/// A secret that the nodes of a cluster share, with the others that a node accepts during a change.
#[derive(Clone)]
pub struct Secret {
    keys: Arc<[Box<[u8]>]>,
    /// The index of the key that this side proves.
    used: usize,
}

/// The secret is shorter than [`Secret::LEN_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the secret is too short: it has {len} bytes, and the minimum is {}",
    Secret::LEN_MIN
)]
pub struct SecretTooShort {
    /// The secret's length in bytes.
    pub len: usize,
}

impl Secret {
    /// The minimum length of a secret, in bytes.
    pub const LEN_MIN: usize = 16;

    /// Creates a secret. Use 32 random bytes, because an observer of a handshake can test guesses
    /// offline.
    ///
    /// # Errors
    /// [`SecretTooShort`].
    pub fn new(bytes: &[u8]) -> Result<Self, SecretTooShort> {
        Self::accepting(bytes, &[])
    }

    /// Like [`new`](Self::new), but a client may also prove one of `others`.
    ///
    /// # Errors
    /// [`SecretTooShort`].
    pub fn accepting(own: &[u8], others: &[&[u8]]) -> Result<Self, SecretTooShort> {
        let all = || core::iter::once(own).chain(others.iter().copied());
        if let Some(len) = all().map(<[u8]>::len).find(|&len| len < Self::LEN_MIN) {
            return Err(SecretTooShort { len });
        }
        let keys = all().map(Box::from).collect();
        Ok(Self { keys, used: 0 })
    }

    /// Returns the secret that a client has proved with `tag`, if it is one of the accepted ones.
    pub(super) fn proved(&self, parts: &[&[u8]], tag: &Tag) -> Option<Self> {
        let mut all = (0..self.keys.len()).map(|used| Self {
            keys: Arc::clone(&self.keys),
            used,
        });
        all.find(|secret| is_tag(Some(secret), parts, tag))
    }
}

/// Omits the secret's bytes.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

fn mac(secret: Option<&Secret>, parts: &[&[u8]]) -> Hmac<Sha256> {
    let key = secret.map_or(&[][..], |secret| &secret.keys[secret.used]);
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac
}

pub(super) fn tag(secret: Option<&Secret>, parts: &[&[u8]]) -> Tag {
    Tag(mac(secret, parts).finalize().into_bytes().into())
}

/// Verifies a tag in constant time.
pub(super) fn is_tag(secret: Option<&Secret>, parts: &[&[u8]], tag: &Tag) -> bool {
    mac(secret, parts).verify_slice(&tag.0).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::format;

    #[test]
    fn the_tag_is_hmac_sha_256() {
        // RFC 4231, test case 1.
        let secret = Secret::new(&[0x0b; 20]).unwrap();
        let tag = tag(Some(&secret), &[b"Hi ", b"There"]);
        let expected = "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7";
        let hex: std::string::String = tag.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected);
        assert!(is_tag(Some(&secret), &[b"Hi There"], &tag));
        assert!(!is_tag(None, &[b"Hi There"], &tag));
    }

    #[test]
    fn short_secrets_are_refused_and_none_is_shown() {
        assert_eq!(
            Secret::new(&[1; 15]).unwrap_err(),
            SecretTooShort { len: 15 }
        );
        let shown = format!("{:?}", Secret::new(b"correct horse battery").unwrap());
        assert_eq!(shown, "Secret(…)");
    }
}
