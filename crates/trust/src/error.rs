//! The reasons why a chain is refused, as errors of rustls.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};

/// A reason for which rustls has no variant. The text refers to the refused certificate as "it".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// The certificate is a CA's, and is not itself trusted.
    #[error("it is marked as a CA's; issue it with basicConstraints=CA:FALSE")]
    IsCa,
    /// The certificate has X.509 version 1 or 2.
    #[error("it is not X.509 version 3; issue it with an extended key usage")]
    OldVersion,
    /// The certificate has key usages, but none that a TLS handshake can use.
    #[error("its key usage does not allow TLS; issue it with keyUsage=digitalSignature")]
    KeyUsage,
    /// An issuer lacks `CA:TRUE`.
    #[error("its issuer is not marked as a CA; issue it from one with basicConstraints=CA:TRUE")]
    IssuerIsNoCa,
    /// An issuer has key usages, but not `keyCertSign`.
    #[error("its issuer may not sign certificates, because its key usage lacks keyCertSign")]
    IssuerMayNotSign,
    /// An issuer has extended key usages, but not the one that is needed.
    #[error("the extended key usage of its CA excludes this use")]
    IssuerPurpose,
    /// The path is longer than a `pathLenConstraint` allows.
    #[error("its chain has more intermediate CAs than one of them permits")]
    PathLength,
    /// A name violates the name constraints of an issuer, or they cannot be evaluated.
    #[error(
        "the name constraints of its CA exclude one of its names, or constrain something other \
         than hosts and URIs"
    )]
    NameConstraint,
    /// A certificate has a critical extension that is not supported.
    #[error("its chain has an unknown critical extension")]
    CriticalExtension,
    /// `webpki` has reached its limit on the signatures that it checks for one certificate.
    #[error("its chain needs over 100 signature checks, because too many CAs have the same name")]
    TooManyIssuers,
}

impl Defect {
    /// Returns the defect that `error` holds, if it holds one.
    #[must_use]
    pub fn of(error: &CertificateError) -> Option<Self> {
        match error {
            CertificateError::Other(other) => other.0.downcast_ref().copied(),
            _ => None,
        }
    }
}

impl From<Defect> for CertificateError {
    fn from(defect: Defect) -> Self {
        Self::Other(OtherError(Arc::new(defect)))
    }
}

/// Converts an error of `webpki`. The conversion of rustls is private.
pub(crate) fn convert(error: webpki::Error) -> CertificateError {
    use CertificateError as To;
    use webpki::Error as Why;
    match error {
        Why::BadDer | Why::BadDerTime | Why::TrailingData(_) => To::BadEncoding,
        Why::CertNotValidYet { time, not_before } => To::NotValidYetContext { time, not_before },
        Why::CertExpired { time, not_after } => To::ExpiredContext { time, not_after },
        Why::UnknownIssuer => To::UnknownIssuer,
        Why::InvalidSignatureForPublicKey => To::BadSignature,
        Why::RequiredEkuNotFoundContext(_) => To::InvalidPurpose,
        Why::UnsupportedSignatureAlgorithmContext(context) => {
            To::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: context.signature_algorithm_id,
                supported_algorithms: context.supported_algorithms,
            }
        }
        // An unrelated CA has the issuer's name and another type of key.
        Why::UnsupportedSignatureAlgorithmForPublicKeyContext(context)
            if family(&context.signature_algorithm_id)
                != family(&context.public_key_algorithm_id) =>
        {
            To::BadSignature
        }
        Why::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            To::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: context.signature_algorithm_id,
                public_key_algorithm_id: context.public_key_algorithm_id,
            }
        }
        Why::CaUsedAsEndEntity => Defect::IsCa.into(),
        Why::UnsupportedCertVersion => Defect::OldVersion.into(),
        Why::EndEntityUsedAsCa => Defect::IssuerIsNoCa.into(),
        Why::PathLenConstraintViolated => Defect::PathLength.into(),
        Why::NameConstraintViolation => Defect::NameConstraint.into(),
        Why::UnsupportedCriticalExtension => Defect::CriticalExtension.into(),
        Why::MaximumSignatureChecksExceeded => Defect::TooManyIssuers.into(),
        other => To::Other(OtherError(Arc::new(other))),
    }
}

/// Returns the start of an algorithm's OID, which is the same for a type of key and for its signatures.
fn family(identifier: &[u8]) -> &[u8] {
    // The OID follows its tag and its length. Four bytes tell RSA from ECDSA.
    let oid = identifier.get(2..).unwrap_or_default();
    &oid[..oid.len().min(4)]
}
