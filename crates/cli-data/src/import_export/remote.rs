//! The parts that the connections to Redis and to etcd share: their TLS files and their temporary error.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use ringwood_cli_core::outcome::unreadable;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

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
}

impl TlsFiles {
    /// Reads the files with the CAs, the client's certificate and its key.
    pub(super) fn read(paths: [&Option<PathBuf>; 3]) -> Result<Self> {
        let read =
            |path: &PathBuf| fs::read_to_string(path).map_err(|error| unreadable(path, error));
        let [ca, cert, key] = paths.map(|path| path.as_ref().map(read).transpose());
        Ok(Self {
            ca: ca?,
            identity: cert?.zip(key?),
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.ca.is_none() && self.identity.is_none()
    }

    /// Returns the configuration of a client that offers `protocols` through ALPN.
    pub(super) fn config(&self, protocols: &[&[u8]]) -> Result<Arc<ClientConfig>> {
        let mut config = tls_config(self)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(config.into())
    }
}

fn tls_config(files: &TlsFiles) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &files.ca {
        Some(pem) => certificates(pem),
        None => rustls_native_certs::load_native_certs().certs,
    });
    ensure!(
        !roots.is_empty(),
        "there is no valid CA certificate in PEM format"
    );
    #[allow(deprecated)] // The other crates use `ring` too.
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let Some((chain, key)) = &files.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_slice(without_bom(key))
        .context("the client's key is not an unencrypted key in PEM format")?;
    let config = builder.with_client_auth_cert(certificates(chain), key);
    config.context("the client's certificate is invalid, or belongs to another key")
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(without_bom(pem))
        .flatten()
        .collect()
}

fn without_bom(pem: &str) -> &[u8] {
    pem.trim_start_matches('\u{feff}').as_bytes()
}
