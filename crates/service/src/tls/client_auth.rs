//! Verifies the certificates of clients.
//!
//! The handshake checks only that the client has the private key of its certificate.
//! [`ClientCertificate::verify`] then checks the chain, before any request is read. A failed handshake
//! could not explain itself: a TLS 1.3 client has already sent its request by then, and usually sees a
//! reset connection and an unknown outcome. The same check runs again when the CAs change or a
//! certificate of the chain expires.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tokio::sync::watch;
use tokio::time::timeout;

use super::certificate::{Bundle, CertificateInfo};
use super::error::{InvalidPem, PemFile, date, defect};
use super::peers::Verifiers;

/// The longest wait before an expiry is checked again. The wall clock can jump, but timers do not.
const EXPIRY_POLL_SECONDS: u64 = 10;

/// The CAs that issue the certificates of clients.
#[derive(Clone, Debug)]
pub(super) struct ClientCas(Arc<dyn ClientCertVerifier>);

/// The verified certificate of a connection's client.
#[derive(Debug)]
pub struct ClientCertificate {
    name: Arc<str>,
    /// The client's own certificate, followed by its intermediate CAs.
    chain: Vec<CertificateDer<'static>>,
    cas: watch::Receiver<Option<ClientCas>>,
    /// The last second for which the latest check holds, in Unix time.
    valid_until: u64,
}

/// The reason why a client certificate is refused.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the client certificate {0}")]
pub struct InvalidCertificate(String);

impl ClientCas {
    pub(super) fn parse(pem: &str) -> Result<Self, InvalidPem> {
        Ok(Self(
            Verifiers::new(&Bundle::parse(pem, PemFile::Ca)?)?.of_clients,
        ))
    }

    /// Returns the verifier for handshakes, which leaves the chain to [`ClientCertificate::verify`].
    pub(super) fn for_handshakes(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::new(KeyPossession(Arc::clone(&self.0)))
    }
}

impl ClientCertificate {
    /// Checks the chain that a client has presented against the current value of `cas`.
    pub(super) fn verify(
        chain: &[CertificateDer<'static>],
        cas: watch::Receiver<Option<ClientCas>>,
    ) -> Result<Self, InvalidCertificate> {
        let name = chain
            .first()
            .and_then(|der| CertificateInfo::of_der(der)?.client_name);
        let name = name.ok_or_else(|| {
            InvalidCertificate("has no usable name; issue it with one common name".to_owned())
        })?;
        let mut certificate = Self {
            name: name.into(),
            chain: chain.to_vec(),
            cas,
            valid_until: 0,
        };
        certificate.check()?;
        Ok(certificate)
    }

    /// Returns the name by which a token refers to the certificate.
    #[must_use]
    pub const fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Waits until the certificate has expired or its CA is no longer trusted.
    pub async fn lapsed(mut self) -> InvalidCertificate {
        loop {
            let left = (self.valid_until + 1).saturating_sub(UnixTime::now().as_secs());
            let pause = Duration::from_secs(left.min(EXPIRY_POLL_SECONDS));
            let has_new_cas = match timeout(pause, self.cas.changed()).await {
                Ok(Ok(())) => true,
                Ok(Err(_)) => return self.refusal(&CertificateError::UnknownIssuer.into()),
                Err(_) => false,
            };
            if (has_new_cas || UnixTime::now().as_secs() > self.valid_until)
                && let Err(why) = self.check()
            {
                return why;
            }
        }
    }

    fn check(&mut self) -> Result<(), InvalidCertificate> {
        let now = UnixTime::now();
        let cas = self.cas.borrow_and_update().clone();
        let verified = match cas {
            Some(cas) => cas
                .0
                .verify_client_cert(&self.chain[0], &self.chain[1..], now),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        verified.map_err(|error| self.refusal(&error))?;
        // The chain may include an expired CA that it does not need.
        let ends = self
            .chain
            .iter()
            .filter_map(|der| Some(CertificateInfo::of_der(der)?.not_after));
        let next_end = ends.filter(|&end| end >= now.as_secs()).min();
        self.valid_until = next_end.unwrap_or(now.as_secs());
        Ok(())
    }

    fn refusal(&self, error: &rustls::Error) -> InvalidCertificate {
        use CertificateError as Why;
        use rustls::Error::InvalidCertificate as Invalid;
        let why = match error {
            Invalid(Why::UnknownIssuer | Why::BadSignature) => {
                "was not issued by a CA in this server's --tls-client-ca".to_owned()
            }
            Invalid(Why::ExpiredContext { not_after, .. }) => {
                format!("expired at {}; renew it", date(not_after.as_secs()))
            }
            Invalid(Why::NotValidYetContext { .. }) => {
                "is not valid yet; check the clocks".to_owned()
            }
            Invalid(Why::InvalidPurpose | Why::InvalidPurposeContext { .. }) => {
                "is not for clients; issue it with the extended key usage clientAuth".to_owned()
            }
            _ => format!("is invalid: {}", defect(error)),
        };
        // The name is unverified input, so it is shortened and escaped.
        let name = format!("{:.256}", self.name);
        InvalidCertificate(format!("{name:?} {why}"))
    }
}

/// Asks for an optional certificate, and checks only that its key has signed the handshake.
#[derive(Debug)]
struct KeyPossession(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
