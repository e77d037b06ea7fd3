//! Parses certificates and private keys in PEM format, and checks that they can be used.
//!
//! The checks run when the files are loaded, because an error can then name the file. A failed
//! handshake would tell only the client.

use std::net::IpAddr;
use std::sync::Arc;

use ringwood_control::topology::IssuerHash;
use ringwood_trust::Roots;
use ringwood_trust::explain::{date, defect};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use zeroize::Zeroizing;

use super::error::{InvalidPem, PemFile};
use super::{der, private_key};

/// The text of the files of a TLS configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFiles {
    pub(super) cert: String,
    pub(super) key: Zeroizing<String>,
    pub(super) ca: String,
}

impl PemFiles {
    /// Combines a certificate, which its intermediate CAs may follow, with its private key.
    #[must_use]
    pub fn new(cert: String, key: String) -> Self {
        Self {
            cert,
            key: Zeroizing::new(key),
            ca: String::new(),
        }
    }

    /// Adds the CAs that may issue the certificates of the other side: nodes or clients.
    #[must_use]
    pub fn with_ca(self, ca: String) -> Self {
        Self { ca, ..self }
    }
}

/// The fields of a certificate that matter to an operator.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct CertificateInfo {
    /// The distinguished name of the owner.
    pub subject: String,
    /// The distinguished name of the CA that has signed the certificate.
    pub issuer: String,
    /// The DNS names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// The name by which a token refers to the certificate: its common name, or else its first URI, or
    /// else its first DNS name. A certificate with several common names has none.
    pub client_name: Option<String>,
    /// The SPIFFE id, by which a token can refer to the certificate too. It must be the only URI.
    pub spiffe_id: Option<String>,
    /// The hash of the public key, by which a token refers to the certificate as an issuer.
    pub fingerprint: String,
    /// Whether the certificate is marked as a CA's.
    pub is_ca: bool,
    /// The start of the validity, in seconds since the Unix epoch.
    pub not_before: u64,
    /// The end of the validity, in seconds since the Unix epoch.
    pub not_after: u64,
}

impl CertificateInfo {
    /// Describes every certificate in a PEM file.
    ///
    /// # Errors
    /// Fails if the text has no certificate, or a malformed one.
    pub fn of_pem(text: &str) -> Result<Vec<Self>, InvalidPem> {
        Ok(Bundle::parse(text, PemFile::Cert)?.infos)
    }

    /// Returns `None` for a malformed certificate.
    pub(super) fn of_der(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let alternatives = parsed.subject_alternative_name().ok()?;
        let names = alternatives.iter().flat_map(|all| &all.value.general_names);
        let validity = parsed.validity();
        Some(Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            names: names.filter_map(host_of).collect(),
            client_name: client_name(&parsed).map(str::to_owned),
            spiffe_id: spiffe_id(&parsed).map(str::to_owned),
            fingerprint: hash_key(parsed.public_key().raw).to_string(),
            is_ca: parsed.is_ca(),
            not_before: validity.not_before.timestamp().try_into().unwrap_or(0),
            not_after: validity.not_after.timestamp().try_into().unwrap_or(0),
        })
    }

    /// Returns whether the certificate lists exactly this name. A wildcard does not count.
    pub(super) fn lists(&self, name: &str) -> bool {
        self.names.iter().any(|one| one.eq_ignore_ascii_case(name))
    }

    /// Returns whether the certificate is valid for a host, by its name or by a wildcard.
    pub(super) fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        let mut wildcards = self.names.iter().filter_map(|one| one.strip_prefix("*."));
        self.lists(host)
            || parent.is_some_and(|parent| wildcards.any(|one| one.eq_ignore_ascii_case(parent)))
    }

    fn check_validity(&self) -> Result<(), InvalidPem> {
        let now = UnixTime::now().as_secs();
        let why = if now > self.not_after {
            let end = date(self.not_after);
            format!("the certificate expired at {end}; renew it")
        } else if now < self.not_before {
            let start = date(self.not_before);
            format!("the certificate is not valid before {start}; check this machine's clock")
        } else {
            return Ok(());
        };
        Err(PemFile::Cert.invalid(why))
    }
}

/// The certificates of one file, in their order. There is at least one.
pub(super) struct Bundle {
    pub(super) ders: Vec<CertificateDer<'static>>,
    pub(super) infos: Vec<CertificateInfo>,
}

impl Bundle {
    pub(super) fn parse(text: &str, file: PemFile) -> Result<Self, InvalidPem> {
        let ders: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        let ders = ders.map_err(|error| file.invalid(damage(&error)))?;
        if ders.is_empty() {
            return Err(file.invalid(
                "the file contains no certificate; it needs a PEM block that starts with \
                 -----BEGIN CERTIFICATE-----",
            ));
        }
        let describe = |(der, number): (&CertificateDer<'_>, u32)| {
            let malformed = || format!("certificate {number} in the file is not valid X.509");
            CertificateInfo::of_der(der).ok_or_else(|| file.invalid(malformed()))
        };
        let infos = ders
            .iter()
            .zip(1..)
            .map(describe)
            .collect::<Result<_, _>>()?;
        Ok(Self { ders, infos })
    }

    /// Returns the certificates as trusted ones.
    pub(super) fn roots(&self, algorithms: WebPkiSupportedAlgorithms) -> Result<Roots, InvalidPem> {
        let mut roots = Roots::new(algorithms);
        for (der, number) in self.ders.iter().zip(1..) {
            roots.add(der.clone()).map_err(|error| {
                let why = defect(&error.into());
                PemFile::Ca.invalid(format!(
                    "certificate {number} in the file is unusable: {why}"
                ))
            })?;
        }
        Ok(roots)
    }

    /// Returns all fields of the first certificate.
    pub(super) fn first(&self) -> X509Certificate<'_> {
        let parsed = x509_parser::parse_x509_certificate(&self.ders[0]);
        parsed.expect("the certificate has been parsed before").1
    }

    /// Returns whether Ringwood can verify the kind of signature that the first certificate has.
    pub(super) fn has_supported_signature(&self) -> bool {
        let algorithm = der::fields(&self.ders[0]).and_then(|fields| fields.into_iter().nth(1));
        let mut supported = provider().signature_verification_algorithms.all.iter();
        supported.any(|one| Some(der::sequence(&[one.signature_alg_id()])) == algorithm)
    }
}

/// A certificate with its intermediate CAs and its private key.
pub(super) struct Identity {
    pub(super) chain: Bundle,
    pub(super) key: Arc<dyn SigningKey>,
    pub(super) resolver: Arc<SingleCertAndKey>,
}

impl Identity {
    /// Parses the files, and checks that the certificate is valid at present.
    pub(super) fn parse(files: &PemFiles) -> Result<Self, InvalidPem> {
        let identity = Self::parse_at_any_time(files)?;
        identity.info().check_validity()?;
        Ok(identity)
    }

    pub(super) fn parse_at_any_time(files: &PemFiles) -> Result<Self, InvalidPem> {
        let chain = Bundle::parse(&files.cert, PemFile::Cert)?;
        let key = parse_key(&files.key)?;
        let key = private_key::load(provider().key_provider, key, chain.first().public_key())?;
        let certified = CertifiedKey::new(chain.ders.clone(), Arc::clone(&key));
        ringwood_trust::keys_match(&certified).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => PemFile::Key.invalid(private_key::MISMATCH),
            _ => PemFile::Cert.invalid(
                "the certificate cannot be used for TLS; it must have X.509 version 3, no unknown \
                 critical extension, and its hosts as subject alternative names",
            ),
        })?;
        Ok(Self {
            chain,
            key,
            resolver: Arc::new(certified.into()),
        })
    }

    /// Describes the certificate itself.
    pub(super) fn info(&self) -> &CertificateInfo {
        &self.chain.infos[0]
    }

    /// Returns the time at which the first certificate of the chain expires, in Unix seconds.
    pub(super) fn expires_at(&self) -> u64 {
        let ends = self.chain.infos.iter().map(|info| info.not_after);
        ends.fold(u64::MAX, u64::min)
    }
}

/// Returns the cryptography of all TLS connections.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated)] // `ring` has no post-quantum key exchange, but builds much faster.
    let mut provider = rustls::crypto::ring::default_provider();
    // The provider prefers P-384, which is much slower, and costs most clients a round trip.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    Arc::new(provider)
}

/// Returns the hash of a `SubjectPublicKeyInfo`.
pub(super) fn hash_key(key: &[u8]) -> IssuerHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, key).as_ref());
    IssuerHash(hash)
}

fn parse_key(text: &str) -> Result<PrivateKeyDer<'static>, InvalidPem> {
    // These are the markers of PKCS #8 and of OpenSSL's traditional format.
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(PemFile::Key.invalid(
            "the key is protected by a password; write an unprotected copy with `openssl pkey`",
        ));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => PemFile::Key.invalid(
            "the file contains no private key; it needs a PEM block such as \
             -----BEGIN PRIVATE KEY-----",
        ),
        error => PemFile::Key.invalid(damage(&error)),
    })
}

/// Describes a syntax error. The parser's own message may quote the file, which can hold a key.
fn damage(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            "the file ends in the middle of a PEM block; write the whole file again"
        }
        _ => "a PEM block in the file is damaged; write the whole file again",
    }
}

fn client_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let mut common_names = certificate.subject().iter_common_name();
    if let Some(first) = common_names.next() {
        // Programs disagree on which of several names counts, so the CA may have checked another.
        return first
            .as_str()
            .ok()
            .filter(|_| common_names.next().is_none());
    }
    let names = &certificate
        .subject_alternative_name()
        .ok()??
        .value
        .general_names;
    let ranked = names.iter().filter_map(|name| match *name {
        GeneralName::URI(uri) => Some((0, uri)),
        GeneralName::DNSName(host) => Some((1, host)),
        _ => None,
    });
    ranked.min_by_key(|&(rank, _)| rank).map(|(_, name)| name)
}

fn spiffe_id<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let names = certificate.subject_alternative_name().ok()??.value;
    let mut uris = names.general_names.iter().filter_map(|name| match *name {
        GeneralName::URI(uri) => Some(uri),
        _ => None,
    });
    let first = uris.next()?;
    (first.starts_with("spiffe://") && uris.next().is_none()).then_some(first)
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}
