//! Mutual TLS between nodes.
//!
//! A CA often issues certificates to more than nodes, so its signature does not make a node. A
//! node's certificate must also list one DNS name that all nodes share, the [`NodeName`]. Both ends
//! of a connection check that name instead of a host name, because nodes change their addresses and
//! dial the addresses behind a seed's name.
//!
//! The peer handshake runs inside the TLS connection, and checks the cluster id and any secret.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use ringwood_trust::Roots;
use ringwood_trust::explain::defect;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{DnsName, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::certificate::{Bundle, CertificateInfo, Identity, PemFiles, provider};
use super::error::{HandshakeError, InvalidPem, PemFile};
use super::port::{Accepted, Mode, Port, Reloadable};
use super::stream::{Stream, buffered};

/// The protocol name for ALPN. The HTTP port rejects it, which reveals a mistaken address.
const PROTOCOL: &[u8] = b"ringwood-peer";

/// The DNS name that the certificates of all nodes list, and no other certificate of their CA. It
/// is never resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName(DnsName<'static>);

impl NodeName {
    /// The default. No public CA issues certificates in the domain `internal`.
    pub const DEFAULT: &str = "node.ringwood.internal";

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_ref()
    }

    fn server_name(&self) -> ServerName<'static> {
        ServerName::DnsName(self.0.clone())
    }
}

impl Default for NodeName {
    fn default() -> Self {
        Self::DEFAULT.parse().expect("the default is a DNS name")
    }
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = DnsName::try_from(text.trim_end_matches('.').to_owned());
        name.map(Self).map_err(|_| {
            let example = Self::DEFAULT;
            format!("{text:?} is not a DNS name; use one without a wildcard, such as {example}")
        })
    }
}

/// The TLS configuration of peer connections. Clones share it and see every replacement.
#[derive(Clone)]
pub struct PeerTls(Arc<Inner>);

struct Inner {
    port: Port,
    name: NodeName,
    current: ArcSwap<Current>,
    removals: watch::Sender<()>,
}

/// Everything that follows from one version of the files.
struct Current {
    incoming: Arc<ServerConfig>,
    outgoing: Arc<ClientConfig>,
    expires_at: u64,
    ca_expires_at: u64,
    /// The fingerprints of the trusted keys.
    cas: Vec<String>,
}

impl PeerTls {
    /// Loads this node's certificate and key, and the trusted CAs. Nodes use only TLS 1.3.
    ///
    /// # Errors
    /// Fails if a file is malformed, or if a node with the same CAs and name would reject the
    /// certificate.
    pub fn new(files: &PemFiles, name: NodeName, mode: Mode) -> Result<Self, InvalidPem> {
        Ok(Self(Arc::new(Inner {
            port: Port::new(mode),
            current: ArcSwap::from_pointee(Current::load(files, &name)?),
            name,
            removals: watch::Sender::new(()),
        })))
    }

    /// Returns whether this node also talks to nodes without TLS.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.0.port.mode
    }

    /// Starts an incoming connection.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        deadline: Instant,
    ) -> Result<Accepted, HandshakeError> {
        let config = Arc::clone(&self.0.current.load().incoming);
        let result = match self.0.port.accept(socket, config, deadline).await {
            Ok(Accepted::Open(stream)) => self.require_node(stream).map(Accepted::Open),
            other => other,
        };
        self.0.port.count(&result);
        result
    }

    /// Performs the handshake of an outgoing connection. The caller limits its time.
    pub(crate) async fn connect(&self, socket: TcpStream) -> Result<Stream, HandshakeError> {
        let connector = TlsConnector::from(Arc::clone(&self.0.current.load().outgoing));
        let handshake = connector.connect(self.0.name.server_name(), buffered(socket));
        self.require_node(Stream::Tls(Box::new(handshake.await?.into())))
    }

    /// Checks the name in the certificate of a TLS connection. rustls has verified its chain.
    fn require_node(&self, stream: Stream) -> Result<Stream, HandshakeError> {
        let Stream::Tls(tls) = &stream else {
            return Ok(stream);
        };
        // INVARIANT tls-2: rustls checks no name of a client, and lets a wildcard match that of a
        // server. A web server's certificate for `*.example.com` must not make it a node.
        let name = self.0.name.as_str();
        let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
        match certificate.and_then(|der| CertificateInfo::of_der(der)) {
            Some(info) if info.lists(name) => Ok(stream),
            _ => Err(HandshakeError::NotANode(name.to_owned())),
        }
    }

    /// Returns the expiry of this node's certificate if it is before `now`. Both are in Unix seconds.
    pub(crate) fn expired_at(&self, now: u64) -> Option<u64> {
        Some(self.0.current.load().expires_at).filter(|&at| at < now)
    }

    /// Returns a channel that changes with each later removal of a CA.
    pub(crate) fn removals(&self) -> watch::Receiver<()> {
        self.0.removals.subscribe()
    }

    pub(super) fn port(&self) -> &Port {
        &self.0.port
    }

    /// Returns the expiry of the certificate and that of its CA, in Unix seconds.
    pub(super) fn expires_at(&self) -> (u64, u64) {
        let current = self.0.current.load();
        (current.expires_at, current.ca_expires_at)
    }
}

impl Reloadable for PeerTls {
    fn replace(&self, files: &PemFiles) -> Result<(), InvalidPem> {
        // INVARIANT tls-3
        let current = Arc::new(Current::load(files, &self.0.name)?);
        let previous = self.0.current.swap(Arc::clone(&current));
        if previous.cas.iter().any(|ca| !current.cas.contains(ca)) {
            self.0.removals.send_replace(());
        }
        Ok(())
    }

    fn set_reload_failing(&self, is_failing: bool) {
        self.0.port.is_reload_failing.store(is_failing, Relaxed);
    }
}

impl Current {
    fn load(files: &PemFiles, name: &NodeName) -> Result<Self, InvalidPem> {
        let identity = Identity::parse(files)?;
        let cas = Bundle::parse(&files.ca, PemFile::Ca)?;
        let verifiers = Verifiers::new(&cas)?;
        verifiers.check_own(&identity, name)?;
        let (incoming, outgoing) = verifiers.into_configs(&identity);
        // An unrelated CA in the file may expire without harm.
        let chain = &identity.chain.infos;
        let is_issuer = |ca: &&CertificateInfo| chain.iter().any(|one| one.issuer == ca.subject);
        let issuers = cas.infos.iter().filter(is_issuer);
        let ca_expires_at = issuers.map(|ca| ca.not_after).max();
        Ok(Self {
            incoming: Arc::new(incoming),
            outgoing: Arc::new(outgoing),
            expires_at: identity.expires_at(),
            ca_expires_at: ca_expires_at.unwrap_or(identity.expires_at()),
            cas: cas.infos.iter().map(|ca| ca.fingerprint.clone()).collect(),
        })
    }
}

/// The checks of a certificate's chain, for the two ends of a connection.
pub(super) struct Verifiers(Arc<Roots>);

impl Verifiers {
    pub(super) fn new(cas: &Bundle) -> Result<Self, InvalidPem> {
        let roots = cas.roots(provider().signature_verification_algorithms)?;
        Ok(Self(Arc::new(roots)))
    }

    /// Checks this node's certificate as its peers will.
    fn check_own(&self, identity: &Identity, name: &NodeName) -> Result<(), InvalidPem> {
        if !identity.info().lists(name.as_str()) {
            return Err(PemFile::Cert.invalid(format!(
                "the certificate is not a node's, because it does not list the DNS name {}; add \
                 that name, or set --peer-tls-name to one that only the nodes' certificates list",
                name.as_str()
            )));
        }
        let (own, rest) = (&identity.chain.ders[0], &identity.chain.ders[1..]);
        let (name, now) = (name.server_name(), UnixTime::now());
        let as_server = self.0.verify_server_cert(own, rest, &name, &[], now);
        let verified = as_server.and_then(|_| self.0.verify_client_cert(own, rest, now));
        verified.map(drop).map_err(|error| explain_own(&error))
    }

    /// Builds the configurations of incoming and of outgoing connections. Neither resumes sessions,
    /// so every connection is verified against the current CAs.
    pub(super) fn into_configs(self, identity: &Identity) -> (ServerConfig, ClientConfig) {
        let mut incoming = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3")
            .with_client_cert_verifier(self.0.clone())
            .with_cert_resolver(identity.resolver.clone());
        incoming.send_tls13_tickets = 0;
        incoming.alpn_protocols = vec![PROTOCOL.to_vec()];
        let mut outgoing = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(self.0)
            .with_client_cert_resolver(identity.resolver.clone());
        outgoing.resumption = Resumption::disabled();
        outgoing.alpn_protocols = vec![PROTOCOL.to_vec()];
        (incoming, outgoing)
    }
}

fn explain_own(error: &rustls::Error) -> InvalidPem {
    use CertificateError::{BadSignature, InvalidPurpose, InvalidPurposeContext, UnknownIssuer};
    use rustls::Error::InvalidCertificate;
    match error {
        InvalidCertificate(UnknownIssuer | BadSignature) => PemFile::Ca.invalid(
            "no CA in the file has issued this node's certificate; add its CA here, and any \
             intermediate CAs to the certificate file",
        ),
        InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => PemFile::Cert.invalid(
            "a node both accepts and opens connections, so its certificate must allow server and \
             client authentication; issue it with the extended key usages serverAuth and clientAuth",
        ),
        other => PemFile::Cert.invalid(format!("other nodes would reject the certificate: {}", defect(other))),
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls")
            .field("mode", &self.mode())
            .field("name", &self.0.name.as_str())
            .finish_non_exhaustive()
    }
}
