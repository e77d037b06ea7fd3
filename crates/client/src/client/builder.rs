//! [`ClientBuilder`]: the settings of a client, with their defaults.

use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::HeaderValue;

use super::Client;
use crate::cache::Cache;
use crate::config::{ClientCert, Config, OnTrace, Routing};
use crate::error::{Error, ErrorKind, Result};
use crate::executor::Executor;
use crate::scope::{DEFAULT_NAMESPACE, Scope};
use crate::transport::{Address, client_cert, trust_only};

/// Above the server's default of 10 seconds, so that a failed request leaves time for a retry.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// Configures a [`Client`]. See [`Client::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    /// The addresses, or an invalid setting.
    addresses: Result<Addresses>,
    config: Config,
    timeout: Duration,
}

/// Addresses that are well-formed, and so contain no password. Their scheme is still open.
type Addresses = Vec<String>;

impl ClientBuilder {
    pub(super) fn new(addresses: Vec<String>) -> Self {
        let config = Config {
            uses_tls: addresses.iter().any(|one| Address::is_https(one)),
            ..Config::default()
        };
        Self {
            addresses: parse(&addresses, &config).map(|_| addresses),
            config,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets the bearer token. Surrounding white space, as from a file, is ignored.
    pub fn token(mut self, token: impl AsRef<str>) -> Self {
        let token = token.as_ref().trim();
        let is_valid = !token.is_empty() && token.is_ascii();
        match HeaderValue::try_from(format!("Bearer {token}")) {
            Ok(mut header) if is_valid => {
                header.set_sensitive(true);
                self.config.authorization = Some(header);
            }
            _ => self.addresses = Err(invalid("the token must be one line of printable ASCII")),
        }
        self
    }

    /// Makes the client the feeder of a standby: each request names `term`, and fails once that has ended.
    #[cfg(feature = "unstable-admin")]
    pub fn term(mut self, term: &ringwood_api::json::TermId) -> Self {
        match HeaderValue::try_from(term.to_string()) {
            Ok(header) => self.config.term = Some(header),
            Err(_) => self.addresses = Err(invalid("the uid of a term must be printable ASCII")),
        }
        self
    }

    /// Uses TLS, and trusts only the CAs in `pem`, which is the content of a PEM file. By default,
    /// an `https://` address is verified against the CAs of the operating system.
    pub fn ca_cert(mut self, pem: impl AsRef<[u8]>) -> Self {
        match trust_only(pem.as_ref()) {
            Ok(trust) => (self.config.trust, self.config.uses_tls) = (trust, true),
            Err(error) => self.addresses = Err(error),
        }
        self
    }

    /// Uses TLS, and presents a client certificate. The arguments are the contents of PEM files: the
    /// certificate with its intermediate CAs, and its private key. A [token](Self::token) takes
    /// precedence over the certificate.
    pub fn client_cert(self, cert: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        self.presenting(client_cert::from_pem(cert.as_ref(), key.as_ref()))
    }

    /// Like [`Self::client_cert`], but reads the files now and for each new connection, so a renewed
    /// certificate needs no restart. While the files are invalid, the previous pair stays in use.
    pub fn client_cert_files(self, cert: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        self.presenting(client_cert::from_files(cert.as_ref(), key.as_ref()))
    }

    fn presenting(mut self, cert: Result<ClientCert>) -> Self {
        self.config.uses_tls = true;
        match cert {
            Ok(cert) => self.config.client_cert = Some(cert),
            Err(error) => self.addresses = Err(error),
        }
        self
    }

    /// Sets how the client chooses nodes. The default is [`Routing::Ring`].
    pub fn routing(mut self, routing: Routing) -> Self {
        self.config.routing = routing;
        self
    }

    /// Prefers the replicas in this zone. By default, the client has no preference.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.config.zone = Some(zone.into());
        self
    }

    /// Sends requests to the nodes of this region, and to another region only while none of them
    /// is reachable. By default, the client stays in the region of the address that responds first.
    /// The same applies if the cluster has no region of this name.
    ///
    /// After a failover, a read can miss recent writes unless they used `each-quorum`. The option
    /// needs discovery, so [`Routing::Configured`] and [`Routing::Failover`] ignore it.
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.config.region = Some(region.into());
        self
    }

    /// Sets the time for an operation with all its attempts. The server learns the remaining time,
    /// and stops working when it has passed. The default is 15 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the time for one attempt. By default, only the timeout of the operation limits it.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.config.attempt_timeout = timeout;
        self
    }

    /// Sets the time for resolving a name and opening a connection, with its TLS handshake. The
    /// default is 2 seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect_timeout = timeout;
        self
    }

    /// Sets the time after which an unanswered read is also sent to another node. The default is
    /// 500 ms, and a quarter of the timeout at most. [`Duration::MAX`] turns hedging off.
    pub fn hedge_after(mut self, delay: Duration) -> Self {
        self.config.hedge_after = delay;
        self
    }

    /// Sets whether the client retries transient errors, which it does by default.
    ///
    /// Without retries, it only fails over from a node that is down and tries each node once. It
    /// then hedges no read, and repeats no write whose outcome is unknown.
    pub fn retry(mut self, retry: bool) -> Self {
        self.config.retries = retry;
        self
    }

    /// Sets whether writes get automatic idempotency keys, which they do by default.
    ///
    /// A key lets the client repeat a write to a strong namespace after an unknown outcome. The
    /// shard stores each key for ten minutes.
    pub fn idempotency_keys(mut self, automatic: bool) -> Self {
        self.config.idempotency_keys = automatic;
        self
    }

    /// Sets the most requests in flight to one address, each on its own connection. Further
    /// requests wait. Open watches and waits for locks do not count. The default is 256.
    pub fn connections_per_node(mut self, connections: usize) -> Self {
        self.config.connections_per_node = connections;
        self
    }

    /// Sets the size of the cache, in bytes. Only [`Get::cached`](crate::request::Get::cached) uses
    /// it. The default is 0, which means no cache.
    pub fn cache_bytes(mut self, bytes: u64) -> Self {
        self.config.cache_bytes = bytes;
        self
    }

    /// Asks the server to time each data request, and passes each result to `receive` as JSON. It has
    /// the fields of an entry of `/v1/cluster/slow-requests`.
    pub fn on_trace(
        mut self,
        receive: impl Fn(&str) + Send + Sync + RefUnwindSafe + 'static,
    ) -> Self {
        self.config.on_trace = Some(OnTrace(Arc::new(receive)));
        self
    }

    /// Creates the client without any I/O. It discovers the cluster after its first response.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidConfig`] if an address, the token or a certificate is invalid, or
    /// there is no address.
    pub fn build(self) -> Result<Client> {
        let addresses = parse(&self.addresses?, &self.config)?;
        if addresses.is_empty() {
            return Err(invalid("a client needs at least one address"));
        }
        let cache_bytes = self.config.cache_bytes;
        let scope = Scope {
            executor: Executor::new(addresses, self.config),
            cache: (cache_bytes > 0).then(|| Arc::new(Cache::new(cache_bytes))),
            namespace: DEFAULT_NAMESPACE.into(),
            timeout: self.timeout,
            consistency: None,
            sloppy: None,
            is_synced: false,
        };
        let limits = Arc::default();
        Ok(Client { scope, limits })
    }

    /// Creates the client, checks that a server accepts it, and discovers the cluster. It tries
    /// each address once.
    ///
    /// # Errors
    /// The errors of [`ClientBuilder::build`], `UNAUTHORIZED`, or the error of the last address.
    pub async fn connect(self) -> Result<Client> {
        let client = self.build()?;
        let Scope {
            executor, timeout, ..
        } = &client.scope;
        executor.fetch_ring(*timeout).await?;
        Ok(client)
    }
}

fn parse(addresses: &[String], config: &Config) -> Result<Vec<Address>> {
    let parse = |text: &String| Address::parse(text, config.uses_tls);
    addresses.iter().map(parse).collect()
}

fn invalid(detail: &str) -> Error {
    Error::of_kind(ErrorKind::InvalidConfig, detail)
}
