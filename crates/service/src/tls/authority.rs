//! A small certificate authority, which creates the files of `ringwood cert`.
//!
//! New keys are ECDSA P-256, which every TLS library and browser accepts. The certificates carry
//! the key identifiers and key usages that strict verifiers, such as Python's, require.
//!
//! A certificate must repeat the name of its CA byte for byte. `rcgen` cannot express every name,
//! such as one with two `DC` attributes. It therefore builds only a draft, and this module inserts
//! the CA's name and signs the result.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use ringwood_env::{Random, SystemRandom};
use ringwood_trust::Purpose;
use ringwood_trust::explain::{TIME_MAX, defect};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::extensions::ParsedExtension;
use zeroize::Zeroizing;

use super::certificate::{Identity, PemFiles, provider};
use super::der;
use super::error::{InvalidPem, PemFile};

/// The signature that a CA makes with each type of key.
const SIGNATURES: [(SignatureScheme, AlgorithmIdentifier); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ED25519, alg_id::ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
];

/// How long before its creation a certificate becomes valid, for machines whose clock is behind.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);
/// The positions of two fields in the signed part of a certificate (RFC 5280, section 4.1).
const ALGORITHM_FIELD: usize = 2;
const ISSUER_FIELD: usize = 3;
/// The maximum length of a common name, in characters.
const COMMON_NAME_LEN_MAX: usize = 64;

/// The period in which a certificate is valid, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start.
    pub not_before: u64,
    /// The end.
    pub not_after: u64,
}

impl Validity {
    /// Returns the period that ends after `lifetime`. It starts a day in the past.
    #[must_use]
    pub fn from_now(lifetime: Duration) -> Self {
        let now = UnixTime::now().as_secs();
        Self {
            not_before: now.saturating_sub(BACKDATING.as_secs()),
            not_after: now.saturating_add(lifetime.as_secs()),
        }
    }
}

/// A certificate and its private key, in PEM format.
pub struct Issued {
    /// The certificate.
    pub cert: String,
    /// The private key, in PKCS #8.
    pub key: Zeroizing<String>,
    /// The end of the certificate's validity, in seconds since the Unix epoch.
    pub not_after: u64,
}

/// The reason why a certificate was not created.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// A host is not ASCII, or the operating system provides no random numbers.
    #[error(transparent)]
    Build(#[from] rcgen::Error),
    /// The CA cannot be used.
    #[error(transparent)]
    Ca(#[from] InvalidPem),
    /// The name of a client does not fit in a common name.
    #[error("the name of a client may have at most {COMMON_NAME_LEN_MAX} characters")]
    NameTooLong,
    /// The CA's key could not sign.
    #[error("the key of the CA cannot sign")]
    Signing,
    /// The certificate does not verify against its own CA.
    #[error("nodes and clients would reject the certificate: {}", defect(.0))]
    Unverifiable(rustls::Error),
}

/// A CA with its private key.
pub struct Authority {
    own: Issued,
    identity: Identity,
}

impl Authority {
    /// Creates a CA with a new key. It can sign certificates, but no further CAs.
    ///
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub fn create(validity: Validity) -> Result<Self, IssueError> {
        // Verifiers find an issuer by its name, so the two CAs of a rotation must differ in it.
        let name = format!("Ringwood CA {:08x}", SystemRandom.next_u64() >> 32);
        let mut params = params(&name, &[], validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let files = PemFiles::new(params.self_signed(&key)?.pem(), key.serialize_pem());
        Ok(Self::new(&files, Identity::parse_at_any_time(&files)?))
    }

    /// Opens an existing CA.
    ///
    /// # Errors
    /// Fails if the files are malformed, do not match, have expired, or are not those of a CA.
    pub fn open(files: &PemFiles) -> Result<Self, InvalidPem> {
        let identity = Identity::parse(files)?;
        if !identity.info().is_ca {
            return Err(PemFile::Cert.invalid("the certificate is not that of a CA"));
        }
        let usage = identity
            .chain
            .first()
            .key_usage()
            .ok()
            .flatten()
            .map(|usage| *usage.value);
        if usage.is_some_and(|usage| !usage.key_cert_sign()) {
            return Err(PemFile::Cert.invalid(
                "the CA may not sign certificates, because its key usage lacks keyCertSign",
            ));
        }
        Ok(Self::new(files, identity))
    }

    fn new(files: &PemFiles, identity: Identity) -> Self {
        let own = Issued {
            // The file may also contain the key, which must not be copied to the nodes.
            cert: identity.chain.ders.iter().map(|der| to_pem(der)).collect(),
            key: files.key.clone(),
            not_after: identity.info().not_after,
        };
        Self { own, identity }
    }

    /// Returns the certificate and the key of the CA itself.
    #[must_use]
    pub const fn own(&self) -> &Issued {
        &self.own
    }

    /// Issues a certificate for a server at `hosts`, which are DNS names or IP addresses. It identifies
    /// a client too if the CA allows that, and expires no later than the CA. `name` only describes its owner.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        validity: Validity,
    ) -> Result<Issued, IssueError> {
        self.issue_for(Purpose::Server, name, hosts, validity)
    }

    /// Issues a certificate with the common name `name`, which can identify only a client.
    ///
    /// # Errors
    /// [`IssueError`].
    pub fn issue_client(&self, name: &str, validity: Validity) -> Result<Issued, IssueError> {
        if name.chars().count() > COMMON_NAME_LEN_MAX {
            return Err(IssueError::NameTooLong);
        }
        self.issue_for(Purpose::Client, name, &[], validity)
    }

    fn issue_for(
        &self,
        purpose: Purpose,
        name: &str,
        hosts: &[String],
        mut validity: Validity,
    ) -> Result<Issued, IssueError> {
        validity.not_after = validity.not_after.min(self.own.not_after);
        let mut params = params(name, hosts, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match purpose {
            Purpose::Server => vec![ServerAuth, ClientAuth],
            Purpose::Client => vec![ClientAuth],
        };
        let mut stand_in = CertificateParams::default();
        if let Some(id) = self.key_identifier() {
            params.use_authority_key_identifier_extension = true;
            stand_in.key_identifier_method = KeyIdMethod::PreSpecified(id);
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let draft = params.signed_by(&key, &Issuer::new(stand_in, &key))?;
        let cert = CertificateDer::from(self.sign(draft.der()).ok_or(IssueError::Signing)?);
        let start = UnixTime::since_unix_epoch(Duration::from_secs(validity.not_before));
        let roots = (self.identity.chain).roots(provider().signature_verification_algorithms)?;
        let verified = roots.verify(&cert, &[], purpose, None, start);
        verified.map_err(|error| IssueError::Unverifiable(error.into()))?;
        Ok(Issued {
            cert: to_pem(&cert),
            key: Zeroizing::new(key.serialize_pem()),
            not_after: validity.not_after,
        })
    }

    fn key_identifier(&self) -> Option<Vec<u8>> {
        let cert = self.identity.chain.first();
        cert.extensions()
            .iter()
            .find_map(|one| match one.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                _ => None,
            })
    }

    /// Returns the certificate `draft` with this CA's name and signature.
    fn sign(&self, draft: &[u8]) -> Option<Vec<u8>> {
        let (signer, algorithm) = SIGNATURES.into_iter().find_map(|(scheme, id)| {
            Some((
                self.identity.key.choose_scheme(&[scheme])?,
                der::sequence(&[id]),
            ))
        })?;
        let mut fields = der::fields(der::fields(draft)?.first()?)?;
        fields[ALGORITHM_FIELD].clone_from(&algorithm);
        fields[ISSUER_FIELD] = self.identity.chain.first().subject().as_raw().to_vec();
        let signed = der::sequence(&fields);
        let bits = signer.sign(&signed).ok()?;
        let signature = yasna::construct_der(|to| to.write_bitvec_bytes(&bits, 8 * bits.len()));
        Some(der::sequence(&[signed, algorithm, signature]))
    }
}

impl From<Issued> for PemFiles {
    fn from(Issued { cert, key, .. }: Issued) -> Self {
        let ca = String::new();
        Self { cert, key, ca }
    }
}

fn params(
    name: &str,
    hosts: &[String],
    validity: Validity,
) -> Result<CertificateParams, rcgen::Error> {
    let time = |at: u64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(at.min(TIME_MAX));
    let name: String = name.chars().take(COMMON_NAME_LEN_MAX).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = time(validity.not_before);
    params.not_after = time(validity.not_after);
    Ok(params)
}

fn to_pem(cert: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", cert), config)
}
