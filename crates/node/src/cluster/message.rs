//! What nodes ask of each other about their cluster.
//!
//! # Format
//! ```text
//! Propose   a command, as the metadata group's log has it
//! Proposed  1 done: epoch, namespace? | 2 refused: why | 3 not here: leader? | 4 unknown
//! Join      what the node is that joins
//! Joined    1 Welcome | 2 refused: why | 3 the node lives: node u64 | 4 not now |
//!           5 ask that one: peer address
//! ```

use ringwood_protocol::topology::{NewNode, Outcome, Refused, Request};
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Question, Reader, Writer};

use crate::bootstrap_state::Welcome;

/// A command for whoever leads the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Propose(pub Request);

/// What became of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed {
    /// It was applied, or refused by all.
    Decided(Outcome),
    /// It was not put in order: this node does not lead. That one may, which is reached there.
    NotHere(Option<(NodeId, String)>),
    /// Nobody knows here: it may be proposed again under its id.
    Unknown,
}

/// A node wants to join: one that belongs to no cluster, or a member whose disk was lost or is an older copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join(pub NewNode);

/// What is answered to that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// It is a member now.
    Welcome(Box<Welcome>),
    /// The cluster refuses it.
    Refused(Refused),
    /// A member has its name and address, and answers: there would be two of it.
    Lives(NodeId),
    /// The cluster cannot decide at the moment. It may ask again, as the same.
    NotNow,
    /// Who leads the metadata group decides it: that one, there.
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
    use ringwood_protocol::consensus::{Index, Term};
    use ringwood_protocol::topology::{Applied, Command, CommandId};
    use ringwood_types::{ClusterId, Epoch, PartitionCount, Ring};

    fn reads_back<T: Encoded + PartialEq + std::fmt::Debug>(value: &T) {
        let bytes = value.to_vec();
        assert_eq!(T::decode(&bytes).as_ref(), Ok(value));
        assert!((0..bytes.len()).all(|cut| T::decode(&bytes[..cut]).is_err()));
    }

    #[test]
    fn questions_and_answers_are_read_back() {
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
        reads_back(&Propose(Request {
            id,
            command: Command::AddNode { node: new.clone() },
        }));
        reads_back(&Join(new));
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
            reads_back(&proposed);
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
            reads_back(&joined);
        }
    }
}
