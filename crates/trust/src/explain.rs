//! Explains to an operator why a certificate or a key is refused.

use std::time::{Duration, UNIX_EPOCH};

use rustls::CertificateError;
use rustls::pki_types::alg_id;

use crate::error::Defect;

/// The last time that X.509 can express, the end of the year 9999, in Unix seconds.
pub const TIME_MAX: u64 = 253_402_300_799;

/// The types of private key that can be loaded.
pub const SUPPORTED_KEYS: &str =
    "ECDSA P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits";

/// Describes why a certificate does not verify. The texts of rustls contain Rust syntax.
#[must_use]
pub fn defect(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(why) = error else {
        return error.to_string();
    };
    match why {
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            public_key_algorithm_id: id,
            ..
        } if id[..] != alg_id::ECDSA_P256[..] && id[..] != alg_id::ECDSA_P384[..] => format!(
            "the key of its CA is {}, which is not supported; use {SUPPORTED_KEYS}",
            name_of_unsupported(id)
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: id,
            ..
        }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id: id,
            ..
        } => format!(
            "its chain is signed by {}, which is not supported; sign with SHA-256 or SHA-384, and \
             with a CA whose key is {SUPPORTED_KEYS}",
            name_of_unsupported(id)
        ),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!(
                "its chain expired at {}; renew it",
                date(not_after.as_secs())
            )
        }
        other => Defect::of(other).map_or_else(|| other.to_string(), |defect| defect.to_string()),
    }
}

/// Formats a time of a certificate.
pub fn date(unix_seconds: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix_seconds.min(TIME_MAX)))
}

/// Names an unsupported algorithm, given the fields of its encoded identifier.
#[must_use]
pub fn name_of_unsupported(identifier: &[u8]) -> String {
    let sequence =
        yasna::construct_der(|to| to.write_sequence(|to| to.next().write_der(identifier)));
    let fields = yasna::parse_der(&sequence, |from| {
        from.collect_sequence_of(|field| field.read_der())
    });
    let fields = fields.unwrap_or_default();
    let oids = fields
        .iter()
        .filter_map(|field| yasna::parse_der(field, |from| from.read_oid()).ok());
    // The second identifier of an EC key is its curve.
    let oid = oids
        .map(|oid| oid.to_string())
        .next_back()
        .unwrap_or_default();
    let name = match &*oid {
        "1.3.132.0.35" => "ECDSA P-521",
        "1.3.132.0.10" => "ECDSA secp256k1",
        "1.2.840.10045.2.1" => "ECDSA with explicit curve parameters",
        "1.2.840.10045.4.1" => "ECDSA with SHA-1",
        "1.2.840.10045.4.3.4" => "ECDSA with SHA-512",
        "1.2.840.113549.1.1.5" => "RSA with SHA-1",
        "1.2.840.113549.1.1.10" => "a variant of RSA-PSS",
        "1.2.840.10040.4.1" | "2.16.840.1.101.3.4.3.2" => "DSA",
        "1.3.101.113" => "Ed448",
        _ => return format!("the algorithm {oid}"),
    };
    name.to_owned()
}
