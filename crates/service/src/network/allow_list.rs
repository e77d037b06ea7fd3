//! The allow-list of a port, with its metric and its rate-limited warning.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringwood_api::error::Code;
use tokio::time::Instant;

use super::cidr::Networks;
use crate::error::{Result, ServiceError};
use crate::telemetry::{LogLimiter, Page};

/// The kind of port that an allow-list guards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The ports for HTTP, gRPC and the Redis protocol.
    Clients,
    /// The port for other nodes.
    Peers,
}

/// The networks from which a port accepts connections. The default accepts all addresses.
///
/// Clones share one count of denials.
#[derive(Clone, Debug, Default)]
pub struct AllowList(Option<Arc<Rules>>);

#[derive(Debug)]
struct Rules {
    port: Port,
    networks: Networks,
    denied: AtomicU64,
    log: LogLimiter,
}

impl AllowList {
    /// Creates a list that accepts only `networks`, or all addresses if `networks` is empty.
    #[must_use]
    pub fn new(port: Port, networks: Networks) -> Self {
        let rules = (!networks.is_empty()).then(|| Rules {
            port,
            networks,
            denied: AtomicU64::new(0),
            log: LogLimiter::new(),
        });
        Self(rules.map(Arc::new))
    }

    /// Returns whether the list has entries. Otherwise it admits all addresses.
    #[must_use]
    pub const fn has_entries(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether a connection from `address` may proceed. Counts and logs a denial.
    #[must_use]
    pub fn admits(&self, address: IpAddr) -> bool {
        (self.0.as_ref()).is_none_or(|rules| rules.admits(Some(address)))
    }

    /// Checks the client that a trusted proxy has named. `None` stands for an unreadable name.
    ///
    /// # Errors
    /// `ADDRESS_FORBIDDEN` if the list has networks and none of them contains the client.
    pub fn check_forwarded(&self, client: Option<IpAddr>) -> Result<()> {
        if (self.0.as_ref()).is_none_or(|rules| rules.admits(client)) {
            return Ok(());
        }
        let detail = match client {
            Some(address) => format!("this server does not accept requests from {address}"),
            None => "the proxy did not name the client's IP address in X-Forwarded-For".to_owned(),
        };
        Err(ServiceError::new(Code::AddressForbidden, detail))
    }

    /// Appends the count of denials to `page`, as the metric of `port`.
    pub fn render(&self, port: Port, page: &mut Page) {
        let (name, help) = match port {
            Port::Clients => (
                "ringwood_client_addresses_denied_total",
                "Client connections and forwarded requests that `allow_from` rejected.",
            ),
            Port::Peers => (
                "ringwood_peer_addresses_denied_total",
                "Connections to the peer port that `cluster.peer_allow_from` rejected.",
            ),
        };
        let denied = self.0.as_ref().map(|rules| rules.denied.load(Relaxed));
        page.single(name, "counter", help, denied.unwrap_or(0));
    }
}

impl Rules {
    fn admits(&self, address: Option<IpAddr>) -> bool {
        if address.is_some_and(|address| self.networks.contains(address)) {
            return true;
        }
        self.denied.fetch_add(1, Relaxed);
        if let Some(more) = self.log.allow(Instant::now()) {
            let address = address.map(|address| tracing::field::display(address.to_canonical()));
            let (caller, flag) = match self.port {
                Port::Clients => ("client", "--allow-from"),
                Port::Peers => ("peer", "--peer-allow-from"),
            };
            tracing::warn!(
                address,
                more,
                "rejected a {caller} whose address is not in {flag}"
            );
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_counts_denied_connections_and_forwarded_requests() {
        let list = AllowList::new(Port::Clients, Networks::parse(&["192.0.2.0/24"]).unwrap());
        let (inside, outside) = ([192, 0, 2, 1].into(), [127, 0, 0, 1].into());
        assert!(list.admits(inside) && !list.clone().admits(outside));
        assert!(list.check_forwarded(Some(inside)).is_ok());
        for client in [Some(outside), None] {
            let error = list.check_forwarded(client).unwrap_err();
            assert_eq!(error.code(), Code::AddressForbidden);
        }
        let mut page = Page::default();
        list.render(Port::Clients, &mut page);
        assert!((page.into_text()).ends_with("ringwood_client_addresses_denied_total 3\n"));
    }

    #[test]
    fn empty_list_admits_every_address() {
        let list = AllowList::new(Port::Peers, Networks::default());
        assert!(list.admits([203, 0, 113, 1].into()));
        assert!(list.check_forwarded(None).is_ok());
    }
}
