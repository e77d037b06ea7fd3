//! The settings of a client. [`ClientBuilder`](crate::ClientBuilder) documents each of them.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use hyper::header::HeaderValue;

/// How a client chooses the node for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Routing {
    /// Discovers the nodes, and sends each request to a replica of its key or to the leader of its
    /// shard. The configured addresses serve whenever no node is directly reachable.
    #[default]
    Ring,
    /// Discovers the nodes, and balances requests over all of them regardless of the key.
    AnyNode,
    /// Balances requests over the configured addresses, and never connects to another address.
    Configured,
    /// Uses one configured address until it fails, and then the next one. If a node reports no quorum,
    /// no leader or a missed deadline, later requests use the next address of its region. The client sends
    /// nothing between requests, which suits short-lived programs.
    Failover,
}

impl Routing {
    pub(crate) fn discovers(self) -> bool {
        matches!(self, Self::Ring | Self::AnyNode)
    }
}

/// The CAs that may issue the certificate of a server.
#[derive(Clone)]
pub(crate) enum Trust {
    System,
    Only(Arc<rustls::ClientConfig>),
}

// The configuration never changes, apart from a cache of sessions behind a lock. Without these
// implementations, its trait objects would make `Client` unusable in `catch_unwind`.
impl UnwindSafe for Trust {}
impl RefUnwindSafe for Trust {}

impl fmt::Debug for Trust {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::System => "System",
            Self::Only(_) => "Only(…)",
        })
    }
}

/// The source of the certificate that the client presents.
#[derive(Clone)]
pub(crate) struct ClientCert(pub(crate) Arc<dyn rustls::client::ResolvesClientCert>);

// Its only state is the latest valid certificate, which is replaced whole.
impl UnwindSafe for ClientCert {}
impl RefUnwindSafe for ClientCert {}

impl fmt::Debug for ClientCert {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ClientCert(…)")
    }
}

/// The function that receives the timing of each request.
#[derive(Clone)]
pub(crate) struct OnTrace(pub(crate) Arc<dyn Fn(&str) + Send + Sync + RefUnwindSafe>);

impl fmt::Debug for OnTrace {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("OnTrace(…)")
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Marked as sensitive, so that `Debug` hides it.
    pub(crate) authorization: Option<HeaderValue>,
    /// The term that a feeder names in each request.
    pub(crate) term: Option<HeaderValue>,
    /// Whether all addresses use TLS, even those without a scheme.
    pub(crate) uses_tls: bool,
    pub(crate) trust: Trust,
    pub(crate) client_cert: Option<ClientCert>,
    pub(crate) routing: Routing,
    pub(crate) zone: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) connect_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    pub(crate) hedge_after: Duration,
    pub(crate) retries: bool,
    pub(crate) idempotency_keys: bool,
    pub(crate) connections_per_node: usize,
    pub(crate) cache_bytes: u64,
    pub(crate) on_trace: Option<OnTrace>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            authorization: None,
            term: None,
            uses_tls: false,
            trust: Trust::System,
            client_cert: None,
            routing: Routing::default(),
            zone: None,
            region: None,
            connect_timeout: Duration::from_secs(2),
            attempt_timeout: Duration::MAX,
            hedge_after: Duration::from_millis(500),
            retries: true,
            idempotency_keys: true,
            connections_per_node: 256,
            cache_bytes: 0,
            on_trace: None,
        }
    }
}
