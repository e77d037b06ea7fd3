//! TLS on the client ports. The server presents a certificate, and clients authenticate with their
//! tokens.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::certificate::{CertificateInfo, Identity, PemFiles, provider};
use super::error::{HandshakeError, InvalidPem};
use super::port::{Accepted, Mode, Port, Reloadable};
use crate::telemetry::LogLimiter;

/// The protocols of the HTTP port for ALPN, the preferred one first. gRPC uses `h2`.
const HTTP_PROTOCOLS: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

/// The protocol of a client port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// HTTP/1.1, HTTP/2 and gRPC.
    Http,
    /// The Redis protocol.
    Resp,
}

/// The TLS configuration of the client ports. Clones share it and see every replacement.
#[derive(Clone)]
pub struct ClientTls(Arc<Inner>);

struct Inner {
    port: Port,
    current: ArcSwap<Current>,
    failure_log: LogLimiter,
}

/// Everything that follows from one version of the files.
struct Current {
    http: Arc<ServerConfig>,
    resp: Arc<ServerConfig>,
    info: CertificateInfo,
    expires_at: u64,
    has_supported_signature: bool,
}

impl ClientTls {
    /// Loads a certificate and its key. The ports accept TLS 1.2 and 1.3.
    ///
    /// # Errors
    /// Fails if a file is malformed, the key is not the certificate's, or the certificate is not
    /// valid at present.
    pub fn new(files: &PemFiles, mode: Mode) -> Result<Self, InvalidPem> {
        Ok(Self(Arc::new(Inner {
            port: Port::new(mode),
            current: ArcSwap::from_pointee(Current::load(files)?),
            failure_log: LogLimiter::new(),
        })))
    }

    /// Returns whether the ports also accept plain text.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.0.port.mode
    }

    /// Explains why many clients will reject the certificate, if they will.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        let current = self.0.current.load();
        if current.info.is_ca {
            return Some(
                "the certificate is marked as a CA's, so `ringwood` and some other clients reject \
                 it; create one with `ringwood cert create`, or with basicConstraints=CA:FALSE",
            );
        }
        if current.expires_at < UnixTime::now().as_secs() {
            return Some(
                "a certificate in the file has expired, so clients may reject the server; renew \
                 it, or remove an intermediate CA that is not needed",
            );
        }
        if !current.has_supported_signature {
            return Some(
                "the certificate has a signature that `ringwood` and some other clients cannot \
                 verify, such as ECDSA with SHA-512; have it signed with SHA-256 or SHA-384",
            );
        }
        current.info.names.is_empty().then_some(
            "the certificate has no subject alternative names, so most clients reject it; list \
             the server's hosts there",
        )
    }

    /// Returns whether the certificate is valid for a host name or an IP address.
    #[must_use]
    pub fn covers(&self, host: &str) -> bool {
        self.0.current.load().info.covers(host)
    }

    /// Starts a connection from `client`. Returns `None` if the handshake fails or is not complete
    /// by `deadline`.
    pub async fn accept(
        &self,
        socket: TcpStream,
        client: SocketAddr,
        protocol: ClientProtocol,
        deadline: Instant,
    ) -> Option<Accepted> {
        let inner = &*self.0;
        let config = match protocol {
            ClientProtocol::Http => Arc::clone(&inner.current.load().http),
            ClientProtocol::Resp => Arc::clone(&inner.current.load().resp),
        };
        let result = inner.port.accept(socket, config, deadline).await;
        inner.port.count(&result);
        if let Err(why) = &result
            && !matches!(why, HandshakeError::Unused)
            && let Some(suppressed) = inner.failure_log.allow(Instant::now())
        {
            tracing::info!(%client, %why, suppressed, "the TLS handshake with a client failed");
        }
        result.ok()
    }

    pub(super) fn port(&self) -> &Port {
        &self.0.port
    }

    /// Returns the expiry of the certificate, in Unix seconds.
    pub(super) fn expires_at(&self) -> u64 {
        self.0.current.load().expires_at
    }
}

impl Reloadable for ClientTls {
    fn replace(&self, files: &PemFiles) -> Result<(), InvalidPem> {
        // INVARIANT tls-3
        self.0.current.store(Arc::new(Current::load(files)?));
        if let Some(warning) = self.warning() {
            tracing::warn!("the client ports have new TLS files, but {warning}");
        }
        Ok(())
    }

    fn set_reload_failing(&self, is_failing: bool) {
        self.0.port.is_reload_failing.store(is_failing, Relaxed);
    }
}

impl Current {
    fn load(files: &PemFiles) -> Result<Self, InvalidPem> {
        let identity = Identity::parse(files)?;
        let resp = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(identity.resolver.clone());
        let mut http = resp.clone();
        http.alpn_protocols = HTTP_PROTOCOLS.map(Vec::from).into();
        Ok(Self {
            http: Arc::new(http),
            resp: Arc::new(resp),
            info: identity.info().clone(),
            expires_at: identity.expires_at(),
            has_supported_signature: identity.chain.has_supported_signature(),
        })
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("mode", &self.mode())
            .finish_non_exhaustive()
    }
}
