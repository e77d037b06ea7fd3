//! The reasons for refusing a handshake, with their encoding and their messages for operators.
//!
//! Both nodes log the same text, so it refers to "the refused node" and "the refusing node".

use ringwood_types::{ClusterId, NodeId};

use crate::version::Versions;

/// The reason why one side refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// A received frame is not a valid handshake message.
    #[error("the refused node sent an invalid handshake message")]
    Malformed,
    /// A handshake message arrived out of order.
    #[error("the refused node sent a handshake message out of order")]
    OutOfTurn,
    /// The nodes have no protocol version in common.
    #[error(
        "the refused node supports protocol version {refused} and the refusing node {refuser}; \
         upgrade the older node. Unless the cluster has finished its upgrade to the previous release, \
         stop all of its nodes first"
    )]
    Versions {
        /// The versions that the refusing node supports.
        refuser: Versions,
        /// The versions that the refused node supports.
        refused: Versions,
    },
    /// The nodes belong to different clusters.
    #[error(
        "the refused node belongs to cluster {refused} and the refusing node to {refuser}; check \
         the addresses given to --join, and that each node uses its own data directory"
    )]
    AnotherCluster {
        /// The cluster of the refusing node.
        refuser: ClusterId,
        /// The cluster of the refused node.
        refused: ClusterId,
    },
    /// The server does not belong to a cluster yet.
    #[error("the contacted node is not in a cluster yet; it is waiting to join or found one")]
    NoCluster,
    /// Both nodes have the same id.
    #[error(
        "both sides have node id {node}; either the node connected to itself, or two nodes were \
         started from copies of one data directory and one of them must be stopped"
    )]
    SameNode {
        /// The shared id.
        node: NodeId,
    },
    /// A different node than expected listens at the address.
    #[error("expected node {expected} at this address, but found {}", match found {
        Some(found) => alloc::format!("node {found}"),
        None => "a node that is not a member".into(),
    })]
    AnotherNode {
        /// The node that the client wanted to reach.
        expected: NodeId,
        /// The node that responded.
        found: Option<NodeId>,
    },
    /// The refusing node requires a secret, and the refused node has none.
    #[error(
        "the refusing node requires a peer secret, but the refused node has none; start both with \
         the same --peer-secret-file"
    )]
    SecretMissing,
    /// The refused node requires a secret, and the refusing node has none.
    #[error(
        "the refused node requires a peer secret, but the refusing node has none; start both with \
         the same --peer-secret-file"
    )]
    SecretNotAsked,
    /// The refused node has a different secret, or replayed a recorded proof.
    #[error(
        "the peer secrets of the two nodes do not match; start both with the same \
         --peer-secret-file"
    )]
    SecretWrong,
    /// The refused node sent back the challenge that it received.
    #[error("the refused node sent back the challenge that it received")]
    Echo,
    /// The refused node was removed from the cluster. The caller determines this and the following
    /// reasons.
    #[error(
        "node {node} was removed from the cluster; to add it again, start it with an empty data \
         directory and --join"
    )]
    Removed {
        /// The id of the refused node.
        node: NodeId,
    },
    /// The refused node's id is unknown in the cluster.
    #[error("node {node} is not a member of the cluster; add it with --join")]
    NoMember {
        /// The id of the refused node.
        node: NodeId,
    },
    /// Another process, which started later or is still running, has the refused node's id.
    #[error(
        "another process is running as node {node} (generation {generation}); two nodes were \
         started from copies of one data directory, and one of them must be stopped"
    )]
    Replaced {
        /// The id of the refused node.
        node: NodeId,
        /// The generation of the other process.
        generation: u64,
    },
}

crate::encoded_variants!(Refusal {
    1 => Malformed {},
    2 => OutOfTurn {},
    3 => Versions { refuser, refused },
    4 => AnotherCluster { refuser, refused },
    5 => NoCluster {},
    6 => SameNode { node },
    7 => AnotherNode { expected, found },
    8 => SecretMissing {},
    9 => SecretNotAsked {},
    10 => SecretWrong {},
    11 => Echo {},
    12 => Removed { node },
    13 => NoMember { node },
    14 => Replaced { node, generation as u64 },
});
