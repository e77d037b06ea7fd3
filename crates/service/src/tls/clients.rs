//! TLS on the client ports. The server presents a certificate, and clients authenticate with their
//! tokens or with certificates of their own.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use ringwood_control::topology::IssuerHash;
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::certificate::{CertificateInfo, Identity, PemFiles, provider};
use super::client_auth::{ClientCas, ClientCertificate, InvalidCertificate};
use super::error::{HandshakeError, InvalidPem};
use super::original_cas::OriginalCas;
use super::port::{Accepted, Mode, Port, Reloadable};
use super::stream::Stream;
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

/// An incoming connection of a client.
#[derive(Debug)]
pub enum ClientConnection {
    /// The connection may be served, until its certificate [lapses](ClientCertificate::lapsed).
    Open(Stream, Option<ClientCertificate>),
    /// The connection is in plain text, which the port refuses. None of its bytes has been read.
    NeedsTls(TcpStream),
    /// The client's certificate is invalid. The connection may be used only to report that.
    Refused(Stream, InvalidCertificate),
}

/// The TLS configuration of the client ports. Clones share it and see every replacement.
#[derive(Clone)]
pub struct ClientTls(Arc<Inner>);

struct Inner {
    port: Port,
    current: ArcSwap<Current>,
    /// The CAs of `current`, for the open connections.
    cas: watch::Sender<Option<ClientCas>>,
    original_cas: OriginalCas,
    failure_log: LogLimiter,
}

/// Everything that follows from one version of the files.
struct Current {
    http: Arc<ServerConfig>,
    resp: Arc<ServerConfig>,
    cas: Option<ClientCas>,
    info: CertificateInfo,
    expires_at: u64,
    has_supported_signature: bool,
}

impl ClientTls {
    /// Loads a certificate and its key. The ports accept TLS 1.2 and 1.3. If the files have CAs, the
    /// ports ask each client for a certificate.
    ///
    /// # Errors
    /// Fails if a file is malformed, the key is not the certificate's, or the certificate is not
    /// valid at present.
    pub fn new(files: &PemFiles, mode: Mode) -> Result<Self, InvalidPem> {
        let current = Current::load(files)?;
        let keys = current.cas.as_ref().map(|cas| cas.keys(|_, _| true));
        Ok(Self(Arc::new(Inner {
            original_cas: OriginalCas::new(keys.unwrap_or_default()),
            port: Port::new(mode),
            cas: watch::Sender::new(current.cas.clone()),
            current: ArcSwap::from_pointee(current),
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
                "the certificate is marked as a CA's, so some clients reject it; \
                 create one with `ringwood cert create`, or with basicConstraints=CA:FALSE",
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
    ) -> Option<ClientConnection> {
        let inner = &*self.0;
        let config = match protocol {
            ClientProtocol::Http => Arc::clone(&inner.current.load().http),
            ClientProtocol::Resp => Arc::clone(&inner.current.load().resp),
        };
        let result = inner.port.accept(socket, config, deadline).await;
        // INVARIANT tls-4
        let chain = match &result {
            Ok(Accepted::Open(stream)) => stream.peer_certificates(),
            _ => None,
        };
        let certificate = chain
            .map(|chain| {
                ClientCertificate::verify(chain, inner.cas.subscribe(), &inner.original_cas)
            })
            .transpose();
        if let Err(why) = &certificate {
            inner.port.failed.fetch_add(1, Relaxed);
            self.log_failure(client, why);
        } else {
            inner.port.count(&result);
        }
        match (result, certificate) {
            (Ok(Accepted::Open(stream)), Ok(valid)) => Some(ClientConnection::Open(stream, valid)),
            (Ok(Accepted::Open(stream)), Err(why)) => Some(ClientConnection::Refused(stream, why)),
            (Ok(Accepted::NeedsTls(socket)), _) => Some(ClientConnection::NeedsTls(socket)),
            (Err(HandshakeError::Unused), _) => None,
            (Err(why), _) => {
                self.log_failure(client, &why);
                None
            }
        }
    }

    fn log_failure(&self, client: SocketAddr, why: &dyn fmt::Display) {
        if let Some(suppressed) = self.0.failure_log.allow(Instant::now()) {
            tracing::info!(%client, %why, suppressed, "the TLS handshake with a client failed");
        }
    }

    /// Returns the trusted CAs that can vouch for a client certificate with `name`.
    #[must_use]
    pub fn authorities(&self, name: &str) -> Vec<IssuerHash> {
        let current = self.0.current.load();
        (current.cas.as_ref()).map_or_else(Vec::new, |cas| cas.authorities(name))
    }

    pub(crate) fn original_cas(&self) -> &OriginalCas {
        &self.0.original_cas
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
        let current = Current::load(files)?;
        self.0.cas.send_replace(current.cas.clone());
        self.0.current.store(Arc::new(current));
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
        let cas = (!files.ca.is_empty())
            .then(|| ClientCas::parse(&files.ca))
            .transpose()?;
        let verifier = cas.as_ref().map_or_else(
            WebPkiClientVerifier::no_client_auth,
            ClientCas::for_handshakes,
        );
        let mut resp = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(identity.resolver.clone());
        if cas.is_some() {
            // A resumed session would keep its old certificate after the client has renewed it.
            resp.session_storage = Arc::new(NoServerSessionStorage {});
            resp.send_tls13_tickets = 0;
        }
        let mut http = resp.clone();
        http.alpn_protocols = HTTP_PROTOCOLS.map(Vec::from).into();
        Ok(Self {
            http: Arc::new(http),
            resp: Arc::new(resp),
            cas,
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
