//! The certificate that a client presents, from memory or from files that are renewed while it runs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::tls::{pem_text, provider};
use crate::config::ClientCert;
use crate::error::{Error, ErrorKind, Result};

pub(crate) fn from_pem(cert: &[u8], key: &[u8]) -> Result<ClientCert> {
    Ok(ClientCert(Arc::new(SingleCertAndKey::from(parse(
        cert, key,
    )?))))
}

pub(crate) fn from_files(cert: &Path, key: &Path) -> Result<ClientCert> {
    Ok(ClientCert(Arc::new(Files {
        latest: Mutex::new(Arc::new(load(cert, key)?)),
        cert: cert.to_owned(),
        key: key.to_owned(),
    })))
}

/// Reads two files in each handshake.
#[derive(Debug)]
struct Files {
    cert: PathBuf,
    key: PathBuf,
    /// The latest valid pair. A renewal replaces one file before the other.
    latest: Mutex<Arc<CertifiedKey>>,
}

impl ResolvesClientCert for Files {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let loaded = load(&self.cert, &self.key);
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(loaded) = loaded {
            *latest = Arc::new(loaded);
        }
        Some(Arc::clone(&latest))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[allow(clippy::disallowed_methods, reason = "the files are not stored data")]
fn load(cert: &Path, key: &Path) -> Result<CertifiedKey> {
    let read = |path: &Path| {
        std::fs::read(path)
            .map_err(|error| invalid(&format!("cannot read {}: {error}", path.display())))
    };
    parse(&read(cert)?, &read(key)?)
}

fn parse(cert: &[u8], key: &[u8]) -> Result<CertifiedKey> {
    let [cert, key] = [cert, key].map(pem_text);
    let chain: Option<Vec<_>> = CertificateDer::pem_slice_iter(cert.as_bytes())
        .map(std::result::Result::ok)
        .collect();
    let chain = chain.filter(|chain| !chain.is_empty());
    let chain =
        chain.ok_or_else(|| invalid("the client certificate is damaged or not in PEM format"))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| invalid("the client's key must be in PEM format, without a password"))?;
    let pair = provider().key_provider.load_private_key(key);
    let pair = pair.map(|key| CertifiedKey::new(chain, key));
    let pair = pair.and_then(|pair| ringwood_trust::keys_match(&pair).map(|()| pair));
    pair.map_err(|error| {
        invalid(match error {
            rustls::Error::InconsistentKeys(_) => {
                "the client's key does not belong to its certificate"
            }
            rustls::Error::InvalidCertificate(_) => {
                "the client certificate must be X.509 version 3, with no unknown critical extension"
            }
            _ => "the client's key must be ECDSA P-256 or P-384, Ed25519 or RSA",
        })
    })
}

fn invalid(why: &str) -> Error {
    Error::of_kind(ErrorKind::InvalidConfig, why)
}
