//! The control plane's RPCs: forwarding a proposal to the leader, joining a cluster, and asking a
//! member for its protocol version.
//!
//! # Format
//! ```text
//! ProposeRequest   a command, encoded as in the metadata log
//! ProposeResponse  1 applied: epoch, namespace? | 2 refused: reason | 3 not leader: leader? | 4 unknown
//! JoinRequest      the record of the joining node
//! JoinResponse     1 BootstrapState | 2 refused: reason | 3 member is running: node u64
//!                  | 4 retry later | 5 redirect: node u64, peer address
//! VersionRequest   empty
//! VersionReport    newest protocol version u16 | boot id varint
//! ```

use ringwood_control::topology::{NewNode, Node, Outcome, Refused, Request};
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use crate::bootstrap_state::BootstrapState;

/// A command that a node forwards to the metadata leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposeRequest(pub Request);

/// The response to a [`ProposeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeResponse {
    /// The command was committed, and every node applies or refuses it with this outcome.
    Committed(Outcome),
    /// The command was not appended, because the responder is not the leader. Carries the leader
    /// and its address, if they are known.
    NotLeader(Option<(NodeId, String)>),
    /// The outcome is unknown. The command may be proposed again under the same id.
    Unknown,
}

/// A request to join a cluster, from a new node or from a member whose disk was lost or is stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest(pub NewNode);

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResponse {
    /// The node is a member.
    Accepted(Box<BootstrapState>),
    /// The cluster refuses the node.
    Refused(Refused),
    /// The node claims the place of this member, which is still running.
    MemberRunning(NodeId),
    /// The cluster cannot decide at present. The node may repeat the same request.
    RetryLater,
    /// The request must go to this metadata leader, at this address.
    Redirect(NodeId, String),
}

/// A request for a node's [`VersionReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRequest;

/// The newest version of the peer protocol that a running node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionReport {
    /// The version. It is the floor while the node waits for its configured upgrade hold.
    pub newest: u16,
    /// The boot id of the reporting process.
    pub start: u64,
}

impl VersionReport {
    /// Returns whether the report comes from the registered boot of `member`, and allows a version
    /// above `recorded`.
    #[must_use]
    pub const fn allows_raise(&self, member: &Node, recorded: u16) -> bool {
        self.start == member.start && self.newest > recorded
    }
}

impl RpcRequest for ProposeRequest {
    type Answer = ProposeResponse;
    const KIND: Kind = Kind::Propose;
    const ANSWER: Kind = Kind::Proposed;
}

impl RpcRequest for JoinRequest {
    type Answer = JoinResponse;
    const KIND: Kind = Kind::Join;
    const ANSWER: Kind = Kind::Joined;
}

impl Encoded for ProposeRequest {
    fn write(&self, to: &mut Writer) {
        to.put(&self.0.to_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let bytes = std::mem::take(&mut from.0);
        Request::from_bytes(bytes).ok().map(Self)
    }
}

impl Encoded for ProposeResponse {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Committed(Ok(applied)) => {
                to.u8(1);
                applied.write(to);
            }
            Self::Committed(Err(refused)) => {
                to.u8(2);
                refused.write(to);
            }
            Self::NotLeader(leader) => {
                to.u8(3);
                leader.write(to);
            }
            Self::Unknown => to.u8(4),
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Committed(Ok(Encoded::read(from)?)),
            2 => Self::Committed(Err(Encoded::read(from)?)),
            3 => Self::NotLeader(Encoded::read(from)?),
            4 => Self::Unknown,
            _ => return None,
        })
    }
}

impl Encoded for JoinRequest {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Encoded::read(from).map(Self)
    }
}

impl Encoded for JoinResponse {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Accepted(welcome) => {
                to.u8(1);
                welcome.write(to);
            }
            Self::Refused(refused) => {
                to.u8(2);
                refused.write(to);
            }
            Self::MemberRunning(node) => {
                to.u8(3);
                node.write(to);
            }
            Self::RetryLater => to.u8(4),
            Self::Redirect(leader, address) => {
                to.u8(5);
                leader.write(to);
                address.write(to);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Accepted(Box::new(Encoded::read(from)?)),
            2 => Self::Refused(Encoded::read(from)?),
            3 => Self::MemberRunning(Encoded::read(from)?),
            4 => Self::RetryLater,
            5 => Self::Redirect(Encoded::read(from)?, Encoded::read(from)?),
            _ => return None,
        })
    }
}

impl RpcRequest for VersionRequest {
    type Answer = VersionReport;
    const KIND: Kind = Kind::VersionRequest;
    const ANSWER: Kind = Kind::VersionReport;
}

impl Encoded for VersionRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

encoded_fields!(VersionReport { newest, start });

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_control::topology::{Applied, Command, CommandId};
    use ringwood_protocol::raft::{Index, Term};
    use ringwood_types::{ClusterId, Epoch, PartitionCount, Ring};

    fn assert_round_trip<T: Encoded + PartialEq + std::fmt::Debug>(value: &T) {
        let bytes = value.to_vec();
        assert_eq!(T::decode(&bytes).as_ref(), Ok(value));
        assert!((0..bytes.len()).all(|cut| T::decode(&bytes[..cut]).is_err()));
    }

    #[test]
    fn requests_and_responses_round_trip() {
        let node = NodeId::new(7);
        let new = NewNode {
            id: node,
            name: "n7".into(),
            peer_address: "127.0.0.1:7410".into(),
            client_address: "127.0.0.1:7400".into(),
            zone: String::new(),
            region: String::new(),
            weight: 100,
            start: 9,
        };
        let id = CommandId {
            proposer: node,
            number: 3,
        };
        assert_round_trip(&ProposeRequest(Request {
            id,
            command: Command::AddNode { node: new.clone() },
        }));
        assert_round_trip(&JoinRequest(new));
        assert_round_trip(&VersionReport {
            newest: 4,
            start: 9,
        });
        let applied = Applied {
            epoch: Epoch::new(4),
            namespace: None,
        };
        for proposed in [
            ProposeResponse::Committed(Ok(applied)),
            ProposeResponse::Committed(Err(Refused::LastNode)),
            ProposeResponse::NotLeader(Some((node, "n1:7410".into()))),
            ProposeResponse::Unknown,
        ] {
            assert_round_trip(&proposed);
        }
        for joined in [
            JoinResponse::Accepted(Box::new(BootstrapState {
                generation: 300,
                cluster: ClusterId::new(5),
                node,
                ring: Ring::new(PartitionCount::default(), 11),
                epoch: Epoch::new(8),
                log_end: (Term::ZERO.next(), Index::new(9)),
                cursor_secret: [3; 32],
                members: vec![(NodeId::new(1), "n1:7410".into())],
            })),
            JoinResponse::Refused(Refused::NodeRemoved { node }),
            JoinResponse::MemberRunning(node),
            JoinResponse::RetryLater,
            JoinResponse::Redirect(node, "n1:7410".into()),
        ] {
            assert_round_trip(&joined);
        }
    }
}
