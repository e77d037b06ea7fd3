//! The parts that the connections to Redis and to etcd share: their TLS and their temporary error.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use ringwood_cli_core::outcome::unreadable;
use ringwood_cli_core::text_input;
use ringwood_trust::explain::defect;
use ringwood_trust::{Purpose, Roots, algorithms_with_p521, keys_match};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};

/// The warning for a source that is not verified.
pub(super) const UNVERIFIED: &str = "the source's certificate is not verified, so another server on the \
    way to it could receive the password and supply the data";

/// A failure after which a new connection may succeed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Broken(pub(super) String);

/// The contents of the PEM files for TLS.
pub(super) struct TlsFiles {
    /// Replaces the CAs of the system.
    pub(super) ca: Option<String>,
    /// The client's certificate and key.
    pub(super) identity: Option<(String, String)>,
    /// Whether the server may have any certificate.
    pub(super) is_insecure: bool,
}

/// Verifies the certificate of a server.
#[derive(Debug)]
enum Verifier {
    /// A CA must have issued it for the host.
    Issued(Roots),
    /// Like `Issued`, but the one certificate of the CA file identifies the server under any host name.
    /// A self-signed certificate often lists no host, or only the address on which the server listens.
    Single(Roots, CertificateDer<'static>),
    Insecure,
}

impl TlsFiles {
    /// Reads the files with the CAs, the client's certificate and its key.
    pub(super) fn read(paths: [&Option<PathBuf>; 3], is_insecure: bool) -> Result<Self> {
        let read = |path: &PathBuf| {
            text_input::read_to_string(path).map_err(|error| unreadable(path, error))
        };
        let [ca, cert, key] = paths.map(|path| path.as_ref().map(read).transpose());
        Ok(Self {
            ca: ca?,
            identity: cert?.zip(key?),
            is_insecure,
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.ca.is_none() && self.identity.is_none() && !self.is_insecure
    }

    /// Returns the configuration of a client that offers `protocols` through ALPN.
    pub(super) fn config(&self, protocols: &[&[u8]]) -> Result<Arc<ClientConfig>> {
        let mut config = tls_config(self)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(config.into())
    }
}

/// Describes an error of a connection. The texts of rustls about certificates contain Rust syntax.
/// `remedy` is appended if the server's certificate was refused.
pub(super) fn describe(error: &io::Error, remedy: &str) -> String {
    let Some(cause @ rustls::Error::InvalidCertificate(why)) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
    else {
        return error.to_string();
    };
    let why = match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted CA".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("does not list the host {}", expected.to_str())
        }
        _ => format!("is invalid: {}", defect(cause)),
    };
    format!("the server's certificate {why}{remedy}")
}

fn tls_config(files: &TlsFiles) -> Result<ClientConfig> {
    #[allow(deprecated)] // The other crates use `ring` too.
    let provider = rustls::crypto::ring::default_provider();
    let keys = provider.key_provider;
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(files)?));
    let Some((chain, key)) = &files.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .context("the client's key is not an unencrypted key in PEM format")?;
    let key = (keys.load_private_key(key))
        .context("the client's key must be ECDSA P-256 or P-384, Ed25519 or RSA")?;
    let pair = CertifiedKey::new(certificates(chain), key);
    // The source decides on the rest. Redis and etcd accept X.509 version 1, which rustls cannot parse.
    if pair.cert.is_empty() || matches!(keys_match(&pair), Err(rustls::Error::InconsistentKeys(_)))
    {
        bail!("the client's certificate is invalid, or belongs to another key");
    }
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))))
}

impl Verifier {
    fn new(files: &TlsFiles) -> Result<Self> {
        let trusted = match &files.ca {
            _ if files.is_insecure => return Ok(Self::Insecure),
            Some(pem) => certificates(pem),
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = Roots::new(algorithms_with_p521());
        for der in &trusted {
            // A system may have a few certificates that are malformed.
            _ = roots.add(der.clone());
        }
        ensure!(
            !roots.is_empty(),
            "there is no valid CA certificate in PEM format"
        );
        Ok(match &trusted[..] {
            [only] if files.ca.is_some() => Self::Single(roots, only.clone()),
            _ => Self::Issued(roots),
        })
    }

    const fn roots(&self) -> Option<&Roots> {
        match self {
            Self::Issued(roots) | Self::Single(roots, _) => Some(roots),
            Self::Insecure => None,
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self {
            Self::Single(roots, only) if only[..] == cert[..] => {
                roots.verify(cert, &[], Purpose::Server, None, now)?;
            }
            Self::Issued(roots) | Self::Single(roots, _) => {
                roots.verify_server_cert(cert, intermediates, host, ocsp, now)?;
            }
            Self::Insecure => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // The signature of an unverified key proves nothing, and its certificate may not even parse.
        self.roots()
            .map_or(Ok(HandshakeSignatureValid::assertion()), |roots| {
                roots.verify_tls12_signature(message, cert, signature)
            })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.roots()
            .map_or(Ok(HandshakeSignatureValid::assertion()), |roots| {
                roots.verify_tls13_signature(message, cert, signature)
            })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms_with_p521().supported_schemes()
    }
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .flatten()
        .collect()
}
