//! A small certificate authority, which creates the files of `ringwood cert`.
//!
//! All keys are ECDSA P-256, which every TLS library and browser accepts. The certificates carry
//! the key identifiers and key usages that strict verifiers, such as Python's, require.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use ringwood_env::{Random, SystemRandom};
use rustls::pki_types::UnixTime;
use zeroize::Zeroizing;

use super::certificate::{Identity, PemFiles};
use super::error::{InvalidPem, PemFile};

/// How long before its creation a certificate becomes valid, for machines whose clock is behind.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);
/// The last time that X.509 can express, the end of the year 9999, in Unix seconds.
const TIME_MAX: u64 = 253_402_300_799;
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

/// A CA with its private key.
pub struct Authority {
    own: Issued,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA with a new key. It can sign certificates, but no further CAs.
    ///
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub fn create(validity: Validity) -> Result<Self, rcgen::Error> {
        // Verifiers find an issuer by its name, so the two CAs of a rotation must differ in it.
        let name = format!("Ringwood CA {:08x}", SystemRandom.next_u64() >> 32);
        let mut params = params(&name, &[], validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let own = Issued {
            cert: params.self_signed(&key)?.pem(),
            key: Zeroizing::new(key.serialize_pem()),
            not_after: validity.not_after,
        };
        let issuer = Issuer::new(params, key);
        Ok(Self { own, issuer })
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
        let key = KeyPair::from_pem(&files.key).map_err(|_| {
            PemFile::Key.invalid("the key is not in PKCS #8 format; convert it with `openssl pkey`")
        })?;
        let issuer = Issuer::from_ca_cert_der(&identity.chain.ders[0], key);
        let unusable = |error| PemFile::Cert.invalid(format!("the CA cannot be used: {error}"));
        Ok(Self {
            issuer: issuer.map_err(unusable)?,
            own: Issued {
                cert: files.cert.clone(),
                key: files.key.clone(),
                not_after: identity.info().not_after,
            },
        })
    }

    /// Returns the certificate and the key of the CA itself.
    #[must_use]
    pub const fn own(&self) -> &Issued {
        &self.own
    }

    /// Issues a certificate for `hosts`, which are DNS names or IP addresses. It is valid for both
    /// ends of a connection, and expires no later than the CA. `name` only describes its owner.
    ///
    /// # Errors
    /// Fails if a host is not ASCII, or if the operating system provides no random numbers.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        mut validity: Validity,
    ) -> Result<Issued, rcgen::Error> {
        validity.not_after = validity.not_after.min(self.own.not_after);
        let mut params = params(name, hosts, validity)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Issued {
            cert: params.signed_by(&key, &self.issuer)?.pem(),
            key: Zeroizing::new(key.serialize_pem()),
            not_after: validity.not_after,
        })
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
