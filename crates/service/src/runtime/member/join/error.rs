//! The reasons why a node cannot become a cluster member.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_control::topology::{FLOOR_PROTOCOL, Refused, Release};
use ringwood_node::OpenError;
use ringwood_types::{NodeId, PartitionCount};

use crate::auth::ExposedPort;
use crate::peer::ConnectionError;

/// How long a new node that may not found a cluster tries to join one.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a node could not become a member.
///
/// No stored data was changed. If a join request was sent, the cluster may have admitted the node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The peer port would be reachable from other machines without a secret.
    #[error(transparent)]
    OpenPort(#[from] ExposedPort),
    /// The listen address is a wildcard, and no address is advertised.
    #[error(
        "the peer address {0} is a wildcard that other nodes cannot connect to; set a reachable \
         address with --peer-advertise HOST:PORT"
    )]
    UnspecifiedAddress(SocketAddr),
    /// The peer port could not be bound.
    #[error("cannot listen for other nodes on {address}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The cluster rejected the join request.
    #[error("the cluster rejected the join request: {0}")]
    Refused(Refused),
    /// The configured number of partitions is not that of the cluster.
    #[error(
        "the cluster has {cluster} partitions, but this node is configured for {asked}; remove \
         --partitions (cluster.partitions) to use the cluster's number"
    )]
    Partitions {
        /// The number in the cluster.
        cluster: PartitionCount,
        /// The number in the configuration.
        asked: PartitionCount,
    },
    /// A running member already has this name and peer address.
    #[error(
        "running node {0} already has this name and peer address; choose a different name and \
         address, or stop that node"
    )]
    AlreadyRunning(NodeId),
    /// The data directory is a copy of that of a running node, whose address is given.
    #[error(
        "this data directory is a copy from the node running at {0}; to add a node, use an empty \
         directory; to move that node here, stop it first and copy its directory again"
    )]
    Copied(String),
    /// The node was rebuilt or moved, and its successor is running at the given address.
    #[error(
        "this data directory is outdated: its node now runs at {0} with another directory. Disable \
         the service on this machine, or add a new node with an empty directory and another name"
    )]
    Succeeded(String),
    /// The store predates the floor, and a peer is running an earlier release.
    #[error(
        "this data directory predates a finished upgrade to {floor}, and the member at {address} runs an \
         earlier release than this node. Nothing was changed. Either stop all nodes before you start any with \
         this release, or run {floor} on all nodes and then `ringwood cluster upgrade finish`",
        floor = Release::of(FLOOR_PROTOCOL).version
    )]
    EarlierRelease {
        /// The member's peer address.
        address: String,
    },
    /// The handshake with a member failed, and a retry would fail too.
    #[error("the handshake with {address} failed")]
    Handshake {
        /// The member's address.
        address: String,
        /// The handshake error.
        source: ConnectionError,
    },
    /// No member accepted or rejected the request in time.
    #[error("could not join the cluster within {} s; last result: {last}", JOIN_TIMEOUT.as_secs())]
    TimedOut {
        /// The result of the last attempt.
        last: String,
    },
    /// The file in which a new node records its progress could not be read or written.
    #[error("cannot use {}", path.display())]
    Record {
        /// The file, or its directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The node's store could not be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Seed nodes were given, but the data directory belongs to a standalone node.
    #[error(
        "this data directory holds the data of a standalone node, which cannot be merged into \
         another cluster; join with an empty directory, or omit --join to start a new cluster"
    )]
    StandaloneData,
}
