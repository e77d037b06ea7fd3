//! TLS for `https://` addresses: the trusted CAs, the handshake, and the stream below HTTP.

use std::borrow::Cow;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ringwood_api::text;
use ringwood_trust::{Defect, Roots};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::{ClientCert, Trust};
use crate::error::{Error, ErrorKind, Result};

/// The size of the read buffer below TLS, in bytes. It holds a record of the maximum size, which
/// rustls alone would read with five system calls.
const READ_BUFFER_LEN: usize = 17 << 10;

/// Trusts exactly the CAs in `pem`.
pub(crate) fn trust_only(pem: &[u8]) -> Result<Trust> {
    let invalid = |why: &str| Error::of_kind(ErrorKind::InvalidConfig, why);
    let mut roots = Roots::new(provider().signature_verification_algorithms);
    for der in CertificateDer::pem_slice_iter(pem_text(pem).as_bytes()) {
        let added = der.ok().and_then(|der| roots.add(der).ok());
        added.ok_or_else(|| invalid("a CA certificate is damaged or incomplete"))?;
    }
    match roots.is_empty() {
        true => Err(invalid(
            "the CA certificate is not in PEM format, which starts with -----BEGIN CERTIFICATE-----",
        )),
        false => Ok(Trust::Only(config(roots))),
    }
}

/// Decodes a PEM file. Its blocks are ASCII, so the comments around them may have any encoding.
pub(super) fn pem_text(file: &[u8]) -> Cow<'_, str> {
    text::decode(file).unwrap_or_else(|| String::from_utf8_lossy(file))
}

/// Performs the handshake with the server `name`.
pub(super) async fn connect(
    socket: TcpStream,
    name: &ServerName<'static>,
    trust: &Trust,
    cert: Option<&ClientCert>,
) -> Result<Stream> {
    let mut config = match trust {
        Trust::System => system_config().await?,
        Trust::Only(config) => Arc::clone(config),
    };
    if let Some(ClientCert(resolver)) = cert {
        let own = Arc::make_mut(&mut config);
        own.client_auth_cert_resolver = Arc::clone(resolver);
        // Other clients share the cache of sessions, and a session keeps its certificate.
        own.resumption = rustls::client::Resumption::disabled();
    }
    let socket = BufReader::with_capacity(READ_BUFFER_LEN, socket);
    let handshake = TlsConnector::from(config).connect(name.clone(), socket);
    match handshake.await.map_err(io::Error::downcast) {
        Ok(stream) => Ok(Stream::Tls(Box::new(stream))),
        Err(Ok(rejection)) => Err(Error::of_kind(ErrorKind::Tls, explain(&rejection))),
        Err(Err(error)) => Err(Error::of_kind(
            ErrorKind::Unreachable,
            format_args!("the connection ended during the TLS handshake ({error})"),
        )),
    }
}

/// Returns the configuration that trusts the CAs of the operating system. A process reads them once.
async fn system_config() -> Result<Arc<ClientConfig>> {
    static CONFIG: OnceCell<Arc<ClientConfig>> = OnceCell::const_new();
    let load = async || {
        let found = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
        let mut roots = Roots::new(provider().signature_verification_algorithms);
        for der in found.map(|found| found.certs).unwrap_or_default() {
            // A system may have a few certificates that are malformed.
            _ = roots.add(der);
        }
        let why = "this machine has no CA certificates with which to verify the server";
        match roots.is_empty() {
            true => Err(Error::of_kind(ErrorKind::Tls, why)),
            false => Ok(config(roots)),
        }
    };
    CONFIG.get_or_try_init(load).await.cloned()
}

pub(super) fn provider() -> rustls::crypto::CryptoProvider {
    #[allow(deprecated)] // `ring` has no post-quantum key exchange, but builds much faster.
    let mut provider = rustls::crypto::ring::default_provider();
    // Offer the group that Ringwood's servers prefer, which saves a round trip.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    provider
}

fn config(roots: Roots) -> Arc<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(roots))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Arc::new(config)
}

fn explain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(why) => {
            format!("the server's certificate {}", describe(why))
        }
        rustls::Error::InvalidMessage(_) => "the server does not use TLS on this port".to_owned(),
        other => other.to_string(),
    }
}

/// Completes a sentence about a rejected certificate. The texts of rustls contain Rust syntax.
fn describe(why: &CertificateError) -> String {
    match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted CA".to_owned()
        }
        CertificateError::ExpiredContext { .. } => "has expired; renew it on the server".to_owned(),
        CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            // rustls lists each name as `DnsName("name")` or `IpAddress(address)`.
            let names = presented.iter().map(|name| {
                let (_, inner) = name.split_once('(').unwrap_or(("", name));
                inner.trim_matches(['"', ')'])
            });
            let names = names.collect::<Vec<_>>().join(", ");
            let names = if names.is_empty() { "no host" } else { &names };
            format!("is not valid for {}; it names {names}", expected.to_str())
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "has an unsupported signature, such as ECDSA with SHA-512 or any with SHA-1; have it \
             signed with SHA-256 or SHA-384"
                .to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "was issued by a CA with an unsupported key, such as ECDSA P-521; use a CA with ECDSA \
             P-256 or P-384, Ed25519 or RSA"
                .to_owned()
        }
        other => match Defect::of(other) {
            Some(defect) => format!("is invalid: {defect}"),
            None => format!("is invalid: {other}"),
        },
    }
}

/// A connection with or without TLS.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer).map_err(shorten),
        }
    }
}

/// Replaces the message of rustls for a server that has closed the connection abruptly.
fn shorten(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the connection was closed"),
        _ => error,
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_name_is_reported_with_the_names_of_the_certificate() {
        let names = [r#"DnsName("localhost")"#, "IpAddress(::1)"];
        let why = CertificateError::NotValidForNameContext {
            expected: "db.example".try_into().unwrap(),
            presented: names.map(str::to_owned).into(),
        };
        let expected = "is not valid for db.example; it names localhost, ::1";
        assert_eq!(describe(&why), expected);
    }
}
