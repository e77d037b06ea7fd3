//! The supported key types and signatures, and the names of the common unsupported ones.

use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};

use super::der;

/// The types of private key that can be loaded.
pub(super) const SUPPORTED_KEYS: &str =
    "ECDSA P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits";

/// The signature that a CA makes with each type of key.
pub(super) const SIGNATURES: [(SignatureScheme, AlgorithmIdentifier); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ED25519, alg_id::ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
];

/// Names an unsupported algorithm, given the fields of its encoded identifier.
pub(super) fn name_of_unsupported(identifier: &[u8]) -> String {
    let fields = der::fields(&der::sequence(&[identifier])).unwrap_or_default();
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
