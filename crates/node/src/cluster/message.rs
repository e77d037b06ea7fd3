//! The control plane's RPCs: forwarding a proposal to the leader, and joining a cluster.
//!
//! # Format
//! ```text
//! ProposeRequest   a command, encoded as in the metadata log
//! ProposeResponse  1 applied: epoch, namespace? | 2 refused: reason | 3 not leader: leader? | 4 unknown
//! JoinRequest      the record of the joining node
//! JoinResponse     1 BootstrapState | 2 refused: reason | 3 member is running: node u64
//!                  | 4 retry later | 5 redirect: node u64, peer address
//! ```

use ringwood_protocol::topology::{NewNode, Outcome, Refused, Request};
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer};

use crate::bootstrap_state::Welcome;

/// A command that a node forwards to the metadata leader.
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: ProposeRequest
pub struct Propose(pub Request);

/// The response to a [`ProposeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: ProposeResponse
pub enum Proposed {
    /// The command was committed, and every node applies or refuses it with this outcome.
    // rename: Committed
    Decided(Outcome),
    /// The command was not appended, because the responder is not the leader. Carries the leader
    /// and its address, if they are known.
    // rename: NotLeader
    NotHere(Option<(NodeId, String)>),
    /// The outcome is unknown. The command may be proposed again under the same id.
    Unknown,
}

/// A request to join a cluster, from a new node or from a member whose disk was lost or is stale.
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: JoinRequest
pub struct Join(pub NewNode);

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: JoinResponse
pub enum Joined {
    /// The node is a member.
    // rename: Accepted
    Welcome(Box<Welcome>),
    /// The cluster refuses the node.
    Refused(Refused),
    /// The node claims the place of this member, which is still running.
    // rename: MemberRunning
    Lives(NodeId),
    /// The cluster cannot decide at present. The node may repeat the same request.
    // rename: RetryLater
    NotNow,
    /// The request must go to this metadata leader, at this address.
    // rename: Redirect
    Ask(NodeId, String),
}

impl Question for Propose {
    type Answer = Proposed;
    const KIND: Kind = Kind::Propose;
    const ANSWER: Kind = Kind::Proposed;
}

impl Question for Join {
    type Answer = Joined;
    const KIND: Kind = Kind::Join;
    const ANSWER: Kind = Kind::Joined;
}

impl Encoded for Propose {
    fn write(&self, to: &mut Writer) {
        to.put(&self.0.to_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let bytes = std::mem::take(&mut from.0);
        Request::from_bytes(bytes).ok().map(Self)
    }
}

impl Encoded for Proposed {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Decided(Ok(applied)) => {
                to.u8(1);
                applied.write(to);
            }
            Self::Decided(Err(refused)) => {
                to.u8(2);
                refused.write(to);
            }
            Self::NotHere(leader) => {
                to.u8(3);
                leader.write(to);
            }
            Self::Unknown => to.u8(4),
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Decided(Ok(Encoded::read(from)?)),
            2 => Self::Decided(Err(Encoded::read(from)?)),
            3 => Self::NotHere(Encoded::read(from)?),
            4 => Self::Unknown,
            _ => return None,
        })
    }
}

impl Encoded for Join {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Encoded::read(from).map(Self)
    }
}

impl Encoded for Joined {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Welcome(welcome) => {
                to.u8(1);
                welcome.write(to);
            }
            Self::Refused(refused) => {
                to.u8(2);
                refused.write(to);
            }
            Self::Lives(node) => {
                to.u8(3);
                node.write(to);
            }
            Self::NotNow => to.u8(4),
            Self::Ask(leader, address) => {
                to.u8(5);
                leader.write(to);
                address.write(to);
            }
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.u8()? {
            1 => Self::Welcome(Box::new(Encoded::read(from)?)),
            2 => Self::Refused(Encoded::read(from)?),
            3 => Self::Lives(Encoded::read(from)?),
            4 => Self::NotNow,
            5 => Self::Ask(Encoded::read(from)?, Encoded::read(from)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_protocol::raft::{Index, Term};
    use ringwood_protocol::topology::{Applied, Command, CommandId};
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
            weight: 100,
            start: 9,
        };
        let id = CommandId {
            proposer: node,
            number: 3,
        };
        assert_round_trip(&Propose(Request {
            id,
            command: Command::AddNode { node: new.clone() },
        }));
        assert_round_trip(&Join(new));
        let applied = Applied {
            epoch: Epoch::new(4),
            namespace: None,
        };
        for proposed in [
            Proposed::Decided(Ok(applied)),
            Proposed::Decided(Err(Refused::LastNode)),
            Proposed::NotHere(Some((node, "n1:7410".into()))),
            Proposed::Unknown,
        ] {
            assert_round_trip(&proposed);
        }
        for joined in [
            Joined::Welcome(Box::new(Welcome {
                generation: 300,
                cluster: ClusterId::new(5),
                node,
                ring: Ring::new(PartitionCount::default(), 11),
                epoch: Epoch::new(8),
                log_end: (Term::ZERO.next(), Index::new(9)),
                cursor_secret: [3; 32],
                members: vec![(NodeId::new(1), "n1:7410".into())],
            })),
            Joined::Refused(Refused::NodeRemoved { node }),
            Joined::Lives(node),
            Joined::NotNow,
            Joined::Ask(node, "n1:7410".into()),
        ] {
            assert_round_trip(&joined);
        }
    }
}
