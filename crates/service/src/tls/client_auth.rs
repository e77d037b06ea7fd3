//! Verifies the certificates of clients.
//!
//! The handshake checks only that the client has the private key of its certificate.
//! [`ClientCertificate::verify`] then checks the chain, before any request is read. A failed handshake
//! could not explain itself: a TLS 1.3 client has already sent its request by then, and usually sees a
//! reset connection and an unknown outcome. The same check runs again when the CAs change or a
//! certificate of the chain expires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::IssuerHash;
use ringwood_trust::algorithms_with_p521;
use ringwood_trust::explain::{date, defect};
use ringwood_trust::{Purpose, Roots};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tokio::sync::watch;
use tokio::time::timeout;
use x509_parser::public_key::PublicKey;

use super::certificate::{Bundle, CertificateInfo, hash_key};
use super::error::{InvalidPem, PemFile};
use super::original_cas::OriginalCas;

/// The longest wait before an expiry is checked again. The wall clock can jump, but timers do not.
const EXPIRY_POLL_SECONDS: u64 = 10;
/// The size of the smallest RSA key whose signatures are verified, in bits.
const RSA_BITS_MIN: usize = 2048;

/// The CAs that issue the certificates of clients.
#[derive(Clone, Debug)]
pub(super) struct ClientCas {
    roots: Arc<Roots>,
    /// Each certificate of the file, and whether it may issue others.
    entries: Arc<[(CertificateInfo, bool)]>,
}

/// The facts about a verified certificate by which its token is found.
#[derive(Debug)]
pub struct ClientIdentity {
    /// The [name](CertificateInfo::client_name) of the certificate.
    pub name: Arc<str>,
    /// Its [SPIFFE id](CertificateInfo::spiffe_id).
    pub spiffe_id: Option<String>,
    /// The CAs that vouch for it, the nearest first. There is at least one.
    pub issuers: Vec<IssuerHash>,
    original_cas: OriginalCas,
}

/// The verified certificate of a connection's client.
#[derive(Debug)]
pub struct ClientCertificate {
    identity: Arc<ClientIdentity>,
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
        let bundle = Bundle::parse(pem, PemFile::Ca)?;
        let roots = Arc::new(bundle.roots(algorithms_with_p521())?);
        let are_cas = bundle.ders.iter().map(|der| Roots::is_ca(der));
        let entries = bundle.infos.into_iter().zip(are_cas).collect();
        Ok(Self { roots, entries })
    }

    /// Returns the verifier for handshakes, which leaves the chain to [`ClientCertificate::verify`].
    pub(super) fn for_handshakes(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::new(KeyPossession(self.roots.clone()))
    }

    /// Returns the keys in the file that can vouch for a certificate with `name`.
    pub(super) fn authorities(&self, name: &str) -> Vec<IssuerHash> {
        self.keys(|info, is_ca| {
            is_ca || [info.client_name.as_deref(), info.spiffe_id.as_deref()].contains(&Some(name))
        })
    }

    /// Returns the distinct keys of the wanted certificates. The second argument says whether one is a CA.
    pub(super) fn keys(
        &self,
        is_wanted: impl Fn(&CertificateInfo, bool) -> bool,
    ) -> Vec<IssuerHash> {
        let wanted = (self.entries.iter()).filter(|(info, is_ca)| is_wanted(info, *is_ca));
        let keys = wanted.filter_map(|(info, _)| info.fingerprint.parse().ok());
        Vec::from_iter(BTreeSet::from_iter(keys))
    }
}

impl ClientIdentity {
    /// Returns the names that a token can have, in the order of their precedence.
    #[must_use]
    pub fn names(&self) -> Vec<&str> {
        let further = self.spiffe_id.as_deref().filter(|id| *id != &*self.name);
        [&*self.name].into_iter().chain(further).collect()
    }

    /// Returns whether one of the [`OriginalCas`] vouches for the certificate, or `None` if this node
    /// does not know them yet.
    pub(crate) fn has_original_ca(&self) -> Option<bool> {
        let cas = self.original_cas.get()?;
        Some(self.issuers.iter().any(|issuer| cas.contains(issuer)))
    }
}

impl ClientCertificate {
    /// Checks the chain that a client has presented against the current value of `cas`.
    pub(super) fn verify(
        chain: &[CertificateDer<'static>],
        mut cas: watch::Receiver<Option<ClientCas>>,
        original_cas: &OriginalCas,
    ) -> Result<Self, InvalidCertificate> {
        let info = chain.first().and_then(|der| CertificateInfo::of_der(der));
        let names = info.and_then(|info| Some((info.client_name?, info.spiffe_id)));
        let (name, spiffe_id) = names.ok_or_else(|| {
            InvalidCertificate("has no usable name; issue it with one common name".to_owned())
        })?;
        let (issuers, valid_until) = check(chain, &name, &mut cas)?;
        Ok(Self {
            identity: Arc::new(ClientIdentity {
                name: name.into(),
                spiffe_id,
                issuers,
                original_cas: original_cas.clone(),
            }),
            chain: chain.to_vec(),
            cas,
            valid_until,
        })
    }

    /// Returns the names and the issuers of the certificate.
    #[must_use]
    pub const fn identity(&self) -> &Arc<ClientIdentity> {
        &self.identity
    }

    /// Waits until the certificate has expired or one of its CAs no longer vouches for it.
    pub async fn lapsed(mut self) -> InvalidCertificate {
        let ClientIdentity { name, issuers, .. } = &*self.identity;
        loop {
            let left = (self.valid_until + 1).saturating_sub(UnixTime::now().as_secs());
            let pause = Duration::from_secs(left.min(EXPIRY_POLL_SECONDS));
            match timeout(pause, self.cas.changed()).await {
                Ok(Err(_)) => break,
                Err(_) if UnixTime::now().as_secs() <= self.valid_until => continue,
                _ => {}
            }
            match check(&self.chain, name, &mut self.cas) {
                Ok((current, end)) if issuers.iter().all(|one| current.contains(one)) => {
                    self.valid_until = end;
                }
                // The connection may have the token of the issuer that it has lost.
                Ok(_) => break,
                Err(why) => return why,
            }
        }
        refusal(name, CertificateError::UnknownIssuer)
    }
}

/// Verifies a chain. Returns its issuers, and the last second for which the result holds.
fn check(
    chain: &[CertificateDer<'static>],
    name: &str,
    cas: &mut watch::Receiver<Option<ClientCas>>,
) -> Result<(Vec<IssuerHash>, u64), InvalidCertificate> {
    let now = UnixTime::now();
    let cas = cas.borrow_and_update().clone();
    let verified = match cas {
        Some(cas) => (cas.roots).verify(&chain[0], &chain[1..], Purpose::Client, Some(name), now),
        None => Err(CertificateError::UnknownIssuer),
    };
    let keys = verified.map_err(|error| refusal(name, error))?;
    // The chain may include an expired CA that it does not need.
    let ends = chain
        .iter()
        .filter_map(|der| Some(CertificateInfo::of_der(der)?.not_after));
    let next_end = ends.filter(|&end| end >= now.as_secs()).min();
    let issuers = keys.iter().map(|key| hash_key(key)).collect();
    Ok((issuers, next_end.unwrap_or(now.as_secs())))
}

fn refusal(name: &str, error: CertificateError) -> InvalidCertificate {
    use CertificateError as Why;
    let why = match error {
        Why::UnknownIssuer | Why::BadSignature => {
            "was not issued by a CA in this server's --tls-client-ca".to_owned()
        }
        Why::ExpiredContext { not_after, .. } => {
            format!("expired at {}; renew it", date(not_after.as_secs()))
        }
        Why::NotValidYetContext { .. } => "is not valid yet; check the clocks".to_owned(),
        Why::InvalidPurpose => {
            "is not for clients; issue it with the extended key usage clientAuth".to_owned()
        }
        other => format!("is invalid: {}", defect(&other.into())),
    };
    // The name is unverified input, so it is shortened and escaped.
    let name = format!("{name:.256}");
    InvalidCertificate(format!("{name:?} {why}"))
}

/// Names the cause if a handshake has failed because of a short RSA key. It looks like a wrong signature.
fn explain_short_key(cert: &CertificateDer<'_>, error: rustls::Error) -> rustls::Error {
    let parsed = x509_parser::parse_x509_certificate(cert).ok();
    let key = parsed
        .as_ref()
        .and_then(|(_, one)| one.public_key().parsed().ok());
    match key {
        Some(PublicKey::RSA(key)) if key.key_size() < RSA_BITS_MIN => rustls::Error::General(
            format!("the RSA key of the client certificate has fewer than {RSA_BITS_MIN} bits"),
        ),
        _ => error,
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
        (self.0.verify_tls12_signature(message, cert, signature))
            .map_err(|error| explain_short_key(cert, error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        (self.0.verify_tls13_signature(message, cert, signature))
            .map_err(|error| explain_short_key(cert, error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
