//! The settings of a cluster member, and the name and addresses that follow from them.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use ringwood_env::{Disk, OpenMode, RealDisk};
use ringwood_node::NodeInfo;
use ringwood_types::NodeId;

use super::error::JoinError;
use crate::auth::ExposedPort;
use crate::network::AllowList;
use crate::peer::PeerSecret;
use crate::tls::{Mode, PeerTls};

/// The peer port that a default name does not mention.
const USUAL_PEER_PORT: &str = "7410";
/// The part of a default name that precedes the port, in bytes. A name has at most 63.
const HOST_LEN_MAX: usize = 57;

/// The settings of a cluster member.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// The address on which to listen for other nodes.
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this one, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The addresses from which the peer port accepts connections.
    pub allow_from: AllowList,
    /// Seed nodes, each as `host:port`. A new node sends its join request to them, and a restarted
    /// member announces its address to them.
    pub join: Vec<String>,
    /// The number of empty nodes that found a cluster together if no seed is a member of one.
    /// With `None`, a node with seeds only joins, and an empty node without seeds founds a cluster
    /// once another empty node asks to join it.
    pub bootstrap_expect: Option<NonZeroU32>,
    /// The node's name: 1 to 63 characters from `a`–`z`, `0`–`9`, `.`, `_` and `-`. `None` derives
    /// a name from the host name if `bootstrap_expect` is set, and otherwise from the node id.
    pub name: Option<String>,
    /// The node's failure domain, or an empty string for none.
    pub zone: String,
    /// The node's region, or an empty string for none.
    pub region: String,
    /// The node's share of the data relative to other nodes. The usual value is 100. See also
    /// [`Self::COORDINATOR_WEIGHT`].
    pub weight: u32,
    /// How long range shards must be empty before this node, as the metadata leader, merges them.
    pub merge_after: Option<Duration>,
    /// The secret shared by all nodes. Unless it has one or requires TLS, the node gives any
    /// process that can reach the peer port full access to the cluster.
    pub secret: Option<PeerSecret>,
    /// Mutual TLS between nodes. A secret is checked in addition.
    pub tls: Option<PeerTls>,
    /// Allows a peer port without authentication on an address other than loopback.
    pub insecure: bool,
}

impl MemberConfig {
    /// The weight of a coordinator: a member that serves clients and stores no partitions.
    pub const COORDINATOR_WEIGHT: u32 = 0;

    /// Runs the checks of [`Joining::begin`](super::Joining::begin) that need no I/O.
    ///
    /// # Errors
    /// [`JoinError::OpenPort`] or [`JoinError::UnspecifiedAddress`].
    pub fn check(&self) -> Result<(), JoinError> {
        ExposedPort::Peers(self.listen).check(self.is_authenticated(), self.insecure)?;
        let has_address = self.advertise.is_some() || self.bootstrap_expect.is_some();
        match self.listen.ip().is_unspecified() && !has_address {
            true => Err(JoinError::UnspecifiedAddress(self.listen)),
            false => Ok(()),
        }
    }

    /// Logs a warning if other machines can use the peer port without authentication or without TLS.
    pub(super) fn warn(&self) {
        let address = self.listen;
        ExposedPort::Peers(address).warn(self.is_authenticated());
        match self.tls.as_ref().map(PeerTls::mode) {
            _ if address.ip().is_loopback() => {}
            Some(Mode::Required) => {}
            Some(Mode::Optional) => tracing::warn!(
                "the peer port {address} still accepts plain text; once all nodes have \
                 certificates, remove --peer-tls-mode optional"
            ),
            None => tracing::warn!(
                "the peer port {address} uses plain text, so others on the network can read and \
                 alter the data that nodes exchange; set --peer-tls-cert, --peer-tls-key and \
                 --peer-tls-ca"
            ),
        }
    }

    fn is_authenticated(&self) -> bool {
        self.secret.is_some() || self.tls.as_ref().map(PeerTls::mode) == Some(Mode::Required)
    }

    /// Describes the node `id`, which other nodes reach at `peer_address` and clients at `clients`.
    pub(super) fn node_info(
        &self,
        id: NodeId,
        peer_address: String,
        clients: SocketAddr,
    ) -> NodeInfo {
        let name = match (&self.name, self.bootstrap_expect) {
            (Some(name), _) => name.clone(),
            (None, Some(_)) => stable_name(host_name().as_deref(), &peer_address),
            (None, None) => format!("node-{id}"),
        };
        NodeInfo {
            name,
            client_address: client_address(clients, &peer_address),
            peer_address,
            zone: self.zone.clone(),
            region: self.region.clone(),
            weight: self.weight,
        }
    }
}

/// Returns the client address to advertise. A wildcard address is replaced by the host of the peer
/// address.
fn client_address(clients: SocketAddr, peer_address: &str) -> String {
    match peer_address.rsplit_once(':') {
        Some((host, _)) if clients.ip().is_unspecified() => format!("{host}:{}", clients.port()),
        _ => clients.to_string(),
    }
}

/// Derives a name that stays the same when the node loses its disk: the host name, or else the host
/// of the peer address. An unusual port is appended, because several nodes may share a machine.
fn stable_name(host_name: Option<&str>, peer_address: &str) -> String {
    let (host, port) = peer_address.rsplit_once(':').unwrap_or((peer_address, ""));
    let is_loopback = (peer_address.parse::<SocketAddr>()).is_ok_and(|own| own.ip().is_loopback());
    let is_distinct = |name: &&str| !is_loopback && !name.starts_with("localhost");
    let host = host_name.filter(is_distinct).unwrap_or(host);
    let allowed = |one: char| match one.is_ascii_alphanumeric() || "._".contains(one) {
        true => one.to_ascii_lowercase(),
        false => '-',
    };
    let host = host.trim_matches(|one: char| !one.is_ascii_alphanumeric());
    let host: String = host.chars().map(allowed).take(HOST_LEN_MAX).collect();
    match port {
        USUAL_PEER_PORT => host,
        port => format!("{host}-{port}"),
    }
}

/// Returns the name of this machine or container, if it is known.
fn host_name() -> Option<String> {
    let from_kernel = || {
        let path = Path::new("/proc/sys/kernel/hostname");
        let mut name = [0; 256];
        let file = RealDisk.open(path, OpenMode::Read).ok()?;
        let len = file.read_at(&mut name, 0).ok()?;
        String::from_utf8(name[..len].to_vec()).ok()
    };
    let name = from_kernel().or_else(|| std::env::var("HOSTNAME").ok());
    name.filter(|name| name.contains(|one: char| one.is_ascii_alphanumeric()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_client_address_takes_the_peer_host() {
        for (clients, peers, told) in [
            ("0.0.0.0:7400", "n1.example:7410", "n1.example:7400"),
            ("[::]:7400", "[2001:db8::1]:7410", "[2001:db8::1]:7400"),
            ("127.0.0.1:7400", "n1.example:7410", "127.0.0.1:7400"),
        ] {
            assert_eq!(client_address(clients.parse().unwrap(), peers), told);
        }
    }

    #[test]
    fn default_name_is_valid_and_distinguishes_nodes_on_one_machine() {
        let long = "a".repeat(70);
        for (host, address, name) in [
            (Some("ringwood-0\n"), "192.0.2.1:7410", "ringwood-0"),
            (Some("DB 1"), "192.0.2.1:7411", "db-1-7411"),
            (Some("laptop"), "127.0.0.2:7411", "127.0.0.2-7411"),
            (Some("localhost"), "192.0.2.1:7410", "192.0.2.1"),
            (None, "[2001:db8::1]:7410", "2001-db8--1"),
            (Some(&long), "n1:65535", &format!("{}-65535", &long[..57])),
        ] {
            assert_eq!(stable_name(host, address), name);
        }
    }
}
