//! Loads the private key of a certificate, or names the reason why it cannot be used.
//!
//! The public point is optional in an EC key (RFC 5915), and Java omits it, but `ring` requires it.
//! Such a key is completed with the point from its certificate. `ring` then checks that they match.

use std::sync::Arc;

use ringwood_trust::explain::{SUPPORTED_KEYS, name_of_unsupported};
use rustls::crypto::KeyProvider;
use rustls::pki_types::{PrivateKeyDer, alg_id};
use rustls::sign::SigningKey;
use x509_parser::x509::SubjectPublicKeyInfo;
use zeroize::Zeroizing;

use super::der;
use super::error::{InvalidPem, PemFile};

pub(super) const MISMATCH: &str = "the key does not belong to the first certificate in the \
    certificate file; use a matching pair, and put intermediate CAs after the certificate";
/// The first byte of an EC point that has both coordinates.
const UNCOMPRESSED: u8 = 4;

/// Loads `key`. `public` is the key in its certificate.
pub(super) fn load(
    provider: &dyn KeyProvider,
    key: PrivateKeyDer<'static>,
    public: &SubjectPublicKeyInfo<'_>,
) -> Result<Arc<dyn SigningKey>, InvalidPem> {
    let completed = with_point(&key, &public.subject_public_key.data);
    provider.load_private_key(key).or_else(|_| {
        if let Some(name) = unsupported_type(public) {
            let why = format!(
                "the certificate's key is {name}, which is not supported; use {SUPPORTED_KEYS}"
            );
            return Err(PemFile::Cert.invalid(why));
        }
        let damaged = format!("the key is damaged or of an unsupported type; use {SUPPORTED_KEYS}");
        let completed = completed.ok_or_else(|| PemFile::Key.invalid(damaged))?;
        let loaded = provider.load_private_key(PrivateKeyDer::Sec1(completed.to_vec().into()));
        loaded.map_err(|_| PemFile::Key.invalid(MISMATCH))
    })
}

/// Names the type of a key, unless it is supported.
fn unsupported_type(public: &SubjectPublicKeyInfo<'_>) -> Option<String> {
    let algorithm = der::fields(der::fields(public.raw)?.first()?)?.concat();
    if algorithm == *alg_id::RSA_ENCRYPTION {
        let bits = public.parsed().ok()?.key_size();
        (![2048, 3072, 4096].contains(&bits)).then(|| format!("RSA with {bits} bits"))
    } else if algorithm == *alg_id::ECDSA_P256 || algorithm == *alg_id::ECDSA_P384 {
        let is_compressed = public.subject_public_key.data.first() != Some(&UNCOMPRESSED);
        is_compressed.then(|| "an EC point in compressed form".to_owned())
    } else {
        (algorithm != *alg_id::ED25519).then(|| name_of_unsupported(&algorithm))
    }
}

/// Encodes an EC key in the SEC 1 format, with `point`. Returns `None` for any other key.
fn with_point(key: &PrivateKeyDer<'_>, point: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let scalar = match key {
        PrivateKeyDer::Pkcs8(_) => octets_at(&octets_at(key.secret_der(), 2)?, 1)?,
        _ => octets_at(key.secret_der(), 1)?,
    };
    // Some programs write the scalar like an integer, without its leading zeros or with an extra one.
    let digits = &scalar[scalar.iter().position(|&byte| byte != 0)?..];
    let zeros = vec![0; (point.len() / 2).saturating_sub(digits.len())];
    let scalar = Zeroizing::new([&zeros[..], digits].concat());
    Some(Zeroizing::new(yasna::construct_der(|to| {
        to.write_sequence(|to| {
            to.next().write_u8(1);
            to.next().write_bytes(&scalar);
            to.next().write_tagged(yasna::Tag::context(1), |to| {
                to.write_bitvec_bytes(point, 8 * point.len());
            });
        });
    })))
}

/// Returns a field of a sequence, if that field is an octet string.
fn octets_at(sequence: &[u8], index: usize) -> Option<Zeroizing<Vec<u8>>> {
    let fields = Zeroizing::new(der::fields(sequence)?);
    let octets = yasna::parse_der(fields.get(index)?, |from| from.read_bytes());
    octets.ok().map(Zeroizing::new)
}
