//! The reasons for refusing a handshake, with their encoding and their messages for operators.
//!
//! Both nodes log the same text, so it refers to "the refused node" and "the refusing node".

use core::fmt;

use ringwood_types::bytes::{Reader, Writer};
use ringwood_types::{ClusterId, NodeId};

use crate::encoded::Encoded;
use crate::version::Versions;

/// The reason why one side refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// A received frame is not a valid handshake message.
    Malformed,
    /// A handshake message arrived out of order.
    OutOfTurn,
    /// The nodes have no protocol version in common.
    Versions {
        /// The versions that the refusing node supports.
        refuser: Versions,
        /// The versions that the refused node supports.
        refused: Versions,
    },
    /// The nodes belong to different clusters.
    AnotherCluster {
        /// The cluster of the refusing node.
        refuser: ClusterId,
        /// The cluster of the refused node.
        refused: ClusterId,
    },
    /// The server does not belong to a cluster yet.
    NoCluster,
    /// Both nodes have the same id.
    SameNode {
        /// The shared id.
        node: NodeId,
    },
    /// A different node than expected listens at the address.
    AnotherNode {
        /// The node that the client wanted to reach.
        expected: NodeId,
        /// The node that responded.
        found: Option<NodeId>,
    },
    /// The refusing node requires a secret, and the refused node has none.
    SecretMissing,
    /// The refused node requires a secret, and the refusing node has none.
    SecretNotAsked,
    /// The refused node has a different secret, or replayed a recorded proof.
    SecretWrong,
    /// The refused node sent back the challenge that it received.
    Echo,
    /// The refused node was removed from the cluster. The caller determines this and the following
    /// reasons.
    Removed {
        /// The id of the refused node.
        node: NodeId,
    },
    /// The refused node's id is unknown in the cluster.
    NoMember {
        /// The id of the refused node.
        node: NodeId,
    },
    /// Another process, which started later or is still running, has the refused node's id.
    Replaced {
        /// The id of the refused node.
        node: NodeId,
        /// The generation of the other process.
        generation: u64,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed => f.write_str("the refused node sent an invalid handshake message"),
            Self::OutOfTurn => f.write_str("the refused node sent a handshake message out of order"),
            Self::Versions { refuser, refused } => write!(
                f,
                "the refused node supports protocol version {refused} and the refusing node {refuser}; \
                 upgrade the older node, one release at a time"
            ),
            Self::AnotherCluster { refuser, refused } => write!(
                f,
                "the refused node belongs to cluster {refused} and the refusing node to {refuser}; check \
                 the addresses given to --join, and that each node uses its own data directory"
            ),
            Self::NoCluster => {
                f.write_str("the contacted node is not in a cluster yet; it is waiting to join or found one")
            }
            Self::SameNode { node } => write!(
                f,
                "both sides have node id {node}; either the node connected to itself, or two nodes were \
                 started from copies of one data directory and one of them must be stopped"
            ),
            Self::AnotherNode { expected, found: Some(found) } => {
                write!(f, "expected node {expected} at this address, but found node {found}")
            }
            Self::AnotherNode { expected, found: None } => {
                write!(f, "expected node {expected} at this address, but found a node that is not a member")
            }
            Self::SecretMissing => f.write_str(
                "the refusing node requires a peer secret, but the refused node has none; start both with \
                 the same --peer-secret-file",
            ),
            Self::SecretNotAsked => f.write_str(
                "the refused node requires a peer secret, but the refusing node has none; start both with \
                 the same --peer-secret-file",
            ),
            Self::SecretWrong => f.write_str(
                "the peer secrets of the two nodes do not match; start both with the same \
                 --peer-secret-file",
            ),
            Self::Echo => f.write_str("the refused node sent back the challenge that it received"),
            Self::Removed { node } => write!(
                f,
                "node {node} was removed from the cluster; to add it again, start it with an empty data \
                 directory and --join"
            ),
            Self::NoMember { node } => {
                write!(f, "node {node} is not a member of the cluster; add it with --join")
            }
            Self::Replaced { node, generation } => write!(
                f,
                "another process is running as node {node} (generation {generation}); two nodes were \
                 started from copies of one data directory, and one of them must be stopped"
            ),
        }
    }
}

impl Encoded for Refusal {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Malformed => to.u8(1),
            Self::OutOfTurn => to.u8(2),
            Self::Versions { refuser, refused } => {
                to.u8(3);
                refuser.write(to);
                refused.write(to);
            }
            Self::AnotherCluster { refuser, refused } => {
                to.u8(4);
                refuser.write(to);
                refused.write(to);
            }
            Self::NoCluster => to.u8(5),
            Self::SameNode { node } => {
                to.u8(6);
                node.write(to);
            }
            Self::AnotherNode { expected, found } => {
                to.u8(7);
                expected.write(to);
                to.bool(found.is_some());
                found.iter().for_each(|found| found.write(to));
            }
            Self::SecretMissing => to.u8(8),
            Self::SecretNotAsked => to.u8(9),
            Self::SecretWrong => to.u8(10),
            Self::Echo => to.u8(11),
            Self::Removed { node } => {
                to.u8(12);
                node.write(to);
            }
            Self::NoMember { node } => {
                to.u8(13);
                node.write(to);
            }
            Self::Replaced { node, generation } => {
                to.u8(14);
                node.write(to);
                to.u64(*generation);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Malformed,
            2 => Self::OutOfTurn,
            3 => Self::Versions {
                refuser: Versions::read(from)?,
                refused: Versions::read(from)?,
            },
            4 => Self::AnotherCluster {
                refuser: ClusterId::read(from)?,
                refused: ClusterId::read(from)?,
            },
            5 => Self::NoCluster,
            6 => Self::SameNode {
                node: NodeId::read(from)?,
            },
            7 => Self::AnotherNode {
                expected: NodeId::read(from)?,
                found: match from.bool()? {
                    true => Some(NodeId::read(from)?),
                    false => None,
                },
            },
            8 => Self::SecretMissing,
            9 => Self::SecretNotAsked,
            10 => Self::SecretWrong,
            11 => Self::Echo,
            12 => Self::Removed {
                node: NodeId::read(from)?,
            },
            13 => Self::NoMember {
                node: NodeId::read(from)?,
            },
            14 => Self::Replaced {
                node: NodeId::read(from)?,
                generation: from.u64()?,
            },
            _ => return None,
        })
    }
}
