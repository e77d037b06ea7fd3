//! The peer transport: RPCs and one-way messages between nodes, over TCP or mutual TLS.
//!
//! - Outgoing: [`Peers`] (in `client`) keeps one `link` per node and message class. `calls` matches
//!   responses to the requests on a link, and `keepalive` watches its connection.
//! - Incoming: [`PeerListener`] (in `listener`) accepts connections and passes requests to an
//!   [`RpcHandler`]. `inline` runs small batches without a task, and `responses` writes the results.
//!   `generations` detects two processes that run with the same node id.
//! - Both directions use `connection` for framing and the handshake, and `socket` for TCP and TLS
//!   below it. `version_floor` refuses releases that the cluster has left behind.
//! - `reachability` tracks the outages of links, and `relay` routes the control plane around them.
//! - [`join_call`] and `poll_seed` send the requests that a node may make before it is a member.
//! - [`FaultProxy`] simulates network partitions for demonstrations and tests.
//!
//! The byte formats are in `ringwood-wire` and `docs/internals/peer-protocol.md`.
//!
//! # Invariants
//! - `peers-1`: a request is sent at most once. A request that was not sent fails with
//!   `Unreachable` or `Overloaded`. One that may have been sent fails with `Silent`.
//! - `peers-2`: requests are exchanged only with a peer that has completed the handshake as another
//!   node of this cluster. The exception is one join request or bootstrap poll from a new node.
//! - `peers-3`: any input on a connection uses a bounded amount of memory, and at worst closes that
//!   connection.
//! - `peers-4`: no message waits behind a message of a less urgent class.
//! - `peers-5`: of two processes with the same node id, only the one that started later is served.
//!   The other is notified and stops, so it accepts that notice only from an authenticated peer.
//! - `peers-6`: request numbers increase on a connection, and a repeated number closes it, so a
//!   replayed write is never versioned twice. One-way messages and echoes may be repeated.
//! - `peers-7`: two seconds after a node has removed a secret or a CA, it has no connection from before that.

mod calls;
mod client;
mod connection;
mod envelope;
mod error;
mod fault_proxy;
mod generations;
mod inline;
mod join;
mod keepalive;
mod link;
mod listener;
mod queue_memory;
mod reachability;
mod relay;
mod responses;
mod secret;
mod socket;
#[cfg(test)]
pub(crate) mod tests;
mod version_floor;
mod withdrawal;

pub use client::Peers;
pub use envelope::Envelope;
pub use error::ConnectionError;
pub use fault_proxy::{BlockedRoutes, FaultProxy, Route, Wan};
pub use join::{join_call, node_at};
pub(crate) use join::{poll_seed, version_at};
pub use listener::{PeerListener, RpcHandler};
pub(crate) use reachability::Outage;
pub(crate) use relay::{Relay, find_detours};
pub use secret::PeerSecret;
pub use version_floor::VersionFloor;

use std::sync::Arc;
use std::time::Duration;

use ringwood_env::Random;
use ringwood_wire::handshake::{Challenge, Local};

use crate::tls::PeerTls;

/// Maximum bytes of queued requests, or of requests and responses in progress, on one connection.
const BYTES_MAX: usize = 32 << 20;
/// Estimated memory of a request in bytes, excluding its payload.
const CALL_OVERHEAD: usize = 4 << 10;
/// A connection is closed if the peer sends nothing while a response is due, or reads nothing, for
/// this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// An unused connection is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Target number of bytes per socket write.
const WRITE_LEN: usize = 64 << 10;

/// This node's identity and source of randomness for peer connections.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// The identity, protocol versions and secret for handshakes.
    pub local: Local,
    /// Secrets that can change while the node runs. They replace the one in `local`.
    pub secret: Option<PeerSecret>,
    /// Generates handshake challenges and reconnection jitter.
    pub random: Arc<dyn Random>,
    /// Restricts the protocol versions of `local`.
    pub floor: VersionFloor,
    /// `None` sends and accepts only plain text.
    pub tls: Option<PeerTls>,
}

impl PeerConfig {
    /// Returns this node's side of a new handshake.
    fn local(&self) -> Local {
        let current = self.secret.as_ref().map(PeerSecret::current);
        Local {
            versions: self.floor.apply(self.local.versions),
            secret: current.or_else(|| self.local.secret.clone()),
            ..self.local.clone()
        }
    }

    fn challenge(&self) -> Challenge {
        let mut bytes = [0; 32];
        for part in bytes.chunks_mut(8) {
            part.copy_from_slice(&self.random.next_u64().to_le_bytes());
        }
        Challenge(bytes)
    }
}

/// Returns the share of [`BYTES_MAX`] that a message of `len` bytes uses.
fn cost(len: usize) -> u32 {
    u32::try_from(len + CALL_OVERHEAD).unwrap_or(u32::MAX)
}

const _: () = assert!(ringwood_wire::frame::Frame::PAYLOAD_LEN_MAX + CALL_OVERHEAD <= BYTES_MAX);
