//! Copies of certificates in which the fields that `webpki` would misjudge are masked.
//!
//! | Field | `webpki` | The copy |
//! |---|---|---|
//! | Constraints on URIs | Refuses every URI | Has the tag of an unused kind of name |
//! | The path length | Also counts the self-issued certificate of a key rollover | Has the maximum |
//! | Certificate policies | Refuses critical extensions, which OpenSSL accepts | Has none that is critical |
//! | The validity of a CA in the CA file | Checks it unless the CA ends the path | Is always valid |
//!
//! `webpki` builds its paths from the copies. [`Originals`] maps each copy back to one original. Both
//! the signature and this crate's own rules are checked on that original. A forged certificate that
//! equals a copy thus has exactly the meaning of a certificate that its issuer has signed.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use rustls::sign::CertifiedKey;

use crate::profile::{HIDDEN_URI, Profile};

/// The largest DER integer of one byte.
const PATH_LEN_MAX: u8 = 0x7f;
/// The start and the end of a validity without limits, each as `UTCTime` and as `GeneralizedTime`.
const UNLIMITED: [[&[u8]; 2]; 2] = [
    [b"700101000000Z", b"19700101000000Z"],
    [b"491231235959Z", b"99991231235959Z"],
];

/// The originals of some copies. If several have equal copies, the first one counts.
#[derive(Debug)]
pub(crate) struct Originals<'a>(Vec<(&'a [u8], Original<'a>)>);

#[derive(Debug)]
struct Original<'a> {
    der: &'a [u8],
    signed: &'a [u8],
}

/// Verifies a signature on the copy of a certificate against its original.
#[derive(Debug)]
pub(crate) struct Unmasking<'a> {
    pub(crate) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(crate) originals: &'a Originals<'a>,
}

/// Like [`CertifiedKey::keys_match`], but accepts every extension that [`Roots`](crate::Roots) does.
///
/// # Errors
/// Fails if the certificate is malformed, or belongs to another key.
pub fn keys_match(pair: &CertifiedKey) -> Result<(), rustls::Error> {
    let copy = mask(pair.end_entity_cert()?);
    CertifiedKey::new(vec![copy], pair.key.clone()).keys_match()
}

/// Returns the copy of a certificate. It keeps the validity.
pub(crate) fn mask(der: &[u8]) -> CertificateDer<'static> {
    let mut copy = der.to_vec();
    let profile = Profile::parse(der).unwrap_or_default();
    for constraint in profile.permitted.iter().chain(&profile.excluded) {
        copy[offset(constraint.whole, der)] = HIDDEN_URI;
    }
    if let Some(digits @ [_]) = profile.path_len {
        copy[offset(digits, der)] = PATH_LEN_MAX;
    }
    for flag in profile.critical_policies {
        copy[offset(flag, der)] = 0;
    }
    copy.into()
}

/// Returns the copy of a CA that is in the CA file.
pub(crate) fn mask_trusted(der: &[u8]) -> CertificateDer<'static> {
    let mut copy = mask(der).to_vec();
    let profile = Profile::parse(der).unwrap_or_default();
    for (time, forms) in profile.validity.iter().zip(UNLIMITED) {
        if let Some(form) = forms.iter().find(|form| form.len() == time.content.len()) {
            copy[offset(time.content, der)..][..form.len()].copy_from_slice(form);
        }
    }
    copy.into()
}

/// Returns the position of `part` in the certificate from which it was parsed.
fn offset(part: &[u8], der: &[u8]) -> usize {
    part.as_ptr().addr() - der.as_ptr().addr()
}

impl<'a> Originals<'a> {
    /// Takes pairs of a copy and its original, and skips the malformed ones.
    pub(crate) fn new(
        pairs: impl Iterator<Item = (&'a CertificateDer<'a>, &'a CertificateDer<'a>)>,
    ) -> Self {
        let parsed = pairs.filter_map(|(copy, der)| {
            let signed = Profile::parse(der)?.signed;
            Some((Profile::parse(copy)?.signed, Original { der, signed }))
        });
        Self(parsed.collect())
    }

    /// Returns the original of a copy.
    pub(crate) fn of(&self, copy: &[u8]) -> Option<&'a [u8]> {
        Some(self.find(Profile::parse(copy)?.signed)?.der)
    }

    fn find(&self, signed: &[u8]) -> Option<&Original<'a>> {
        let found = self.0.iter().find(|(copy, _)| *copy == signed);
        found.map(|(_, original)| original)
    }
}

impl SignatureVerificationAlgorithm for Unmasking<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let original = self.originals.find(message).ok_or(InvalidSignature)?;
        (self.algorithm).verify_signature(key, original.signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
