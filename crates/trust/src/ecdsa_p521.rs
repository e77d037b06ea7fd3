//! Verifies ECDSA signatures on the curve P-521, which `ring` lacks.
//!
//! etcd's `--auto-tls` and some company CAs use it. Only the certificates of clients and of the sources
//! of imports may have such keys. A node cannot sign with one.

use std::sync::LazyLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest::{self, SHA256, SHA384, SHA512, SHA512_OUTPUT_LEN};
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// In TLS 1.2, a scheme fixes only the hash, and not the curve in its name.
static SCHEMES: [(SignatureScheme, P521); 3] = [
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        P521(alg_id::ECDSA_SHA256, &SHA256),
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        P521(alg_id::ECDSA_SHA384, &SHA384),
    ),
    (
        SignatureScheme::ECDSA_NISTP521_SHA512,
        P521(alg_id::ECDSA_SHA512, &SHA512),
    ),
];

#[derive(Debug)]
struct P521(AlgorithmIdentifier, &'static digest::Algorithm);

/// Returns the usual algorithms for signatures, followed by those of P-521.
#[must_use]
pub fn algorithms_with_p521() -> WebPkiSupportedAlgorithms {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
        #[allow(deprecated)] // The other crates use `ring` too.
        let usual = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let mut all = usual.all.to_vec();
        let mut mapping = usual.mapping.to_vec();
        for (scheme, algorithm) in &SCHEMES {
            let algorithm: Algorithm = algorithm;
            all.push(algorithm);
            match mapping.iter_mut().find(|(known, _)| known == scheme) {
                // TLS 1.3 uses only the first algorithm of a scheme.
                Some((_, known)) => *known = [*known, &[algorithm][..]].concat().leak(),
                None => mapping.push((*scheme, &*vec![algorithm].leak())),
            }
        }
        WebPkiSupportedAlgorithms {
            all: all.leak(),
            mapping: mapping.leak(),
        }
    });
    *ALGORITHMS
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        // The library refuses a hash as short as SHA-256. Leading zeros do not change its value.
        let mut hash = [0; SHA512_OUTPUT_LEN];
        hash[SHA512_OUTPUT_LEN - self.1.output_len()..]
            .copy_from_slice(digest::digest(self.1, message).as_ref());
        (key.verify_prehash(&hash, &signature)).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }
}
