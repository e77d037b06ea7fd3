//! The cryptographic primitives, from `ring`: HKDF-SHA-256 and AES-256-GCM.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use zeroize::Zeroizing;

use super::{Key, TAG_LEN};

/// The bytes of a key, and their extracted form from which other keys are derived.
pub(super) struct Secret {
    /// Boxed, so that moves leave no copies.
    bytes: Box<Zeroizing<[u8; Key::LEN]>>,
    extracted: Prk,
}

impl Secret {
    /// Creates the secret whose bytes `fill` writes over zeros.
    pub(super) fn new(fill: impl FnOnce(&mut [u8])) -> Self {
        let mut bytes = Box::new(Zeroizing::new([0; Key::LEN]));
        fill(&mut bytes[..]);
        let extracted = Salt::new(HKDF_SHA256, b"ringwood").extract(&bytes[..]);
        Self { bytes, extracted }
    }

    /// Like [`Secret::new`]. It takes `self` so that a build without encryption can offer it too.
    pub(super) fn another(&self, fill: impl FnOnce(&mut [u8])) -> Self {
        Self::new(fill)
    }

    pub(super) fn bytes(&self) -> &[u8; Key::LEN] {
        &self.bytes
    }

    pub(super) fn fingerprint(&self) -> [u8; 8] {
        struct Fingerprint;
        impl KeyType for Fingerprint {
            fn len(&self) -> usize {
                8
            }
        }

        let mut fingerprint = [0; 8];
        let derived = self.extracted.expand(&[b"id"], Fingerprint);
        let filled = derived.and_then(|derived| derived.fill(&mut fingerprint));
        filled.expect("HKDF can derive 8 bytes");
        fingerprint
    }

    /// Derives the cipher of a stream. All labels have one length, so the input is unambiguous.
    pub(super) fn cipher(&self, label: &[u8], context: &[u8]) -> Cipher {
        let info = [b"stream", label, context];
        let derived = self.extracted.expand(&info, &AES_256_GCM);
        let derived = derived.expect("HKDF can derive 32 bytes");
        Cipher(LessSafeKey::new(derived.into()))
    }
}

/// An AES-256-GCM key. The caller must not seal a position twice.
pub(super) struct Cipher(LessSafeKey);

impl Cipher {
    pub(super) fn seal(&self, position: u64, associated: &[u8], data: &mut [u8]) -> [u8; TAG_LEN] {
        let (nonce, associated) = (nonce(position), Aad::from(associated));
        let tag = self.0.seal_in_place_separate_tag(nonce, associated, data);
        let tag = tag.expect("the data is shorter than 64 GiB");
        tag.as_ref().try_into().expect("a tag has 16 bytes")
    }

    pub(super) fn open<'a>(
        &self,
        position: u64,
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Option<&'a [u8]> {
        let (nonce, associated) = (nonce(position), Aad::from(associated));
        Some(self.0.open_in_place(nonce, associated, sealed).ok()?)
    }
}

fn nonce(position: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&position.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
