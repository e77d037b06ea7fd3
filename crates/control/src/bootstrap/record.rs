//! The durable state of a node in the bootstrap election, and the status that it sends to peers.
//!
//! # Format
//! ```text
//! Record  id u64 | start varint | attempt varint | Phase
//! Status  NewNode | expect u32 | attempt varint | Phase | [partitions u32]
//! Phase   1 undecided | 2 voted: candidate u64, attempt varint | 3 founding: list of NewNode
//!         | 4 joining
//! ```
//! A status omits the default number of partitions.

use alloc::vec::Vec;

use ringwood_types::{NodeId, PartitionCount};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields, encoded_variants};

use crate::topology::NewNode;

/// The state that a node without a cluster keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The id under which the node votes and joins. An empty disk draws a new one.
    pub id: NodeId,
    /// The boot id under which the node joins.
    pub start: u64,
    /// The number of candidacies that the node has withdrawn.
    pub attempt: u64,
    /// The node's part in the election.
    pub phase: Phase,
}

impl Record {
    /// Creates the record of an empty disk. Both ids must be random.
    #[must_use]
    pub const fn new(id: NodeId, start: u64) -> Self {
        Self {
            id,
            start,
            attempt: 0,
            phase: Phase::Undecided {},
        }
    }
}

/// A node's part in the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is free to vote.
    Undecided {},
    /// The node has voted. A node that has voted for itself is a candidate.
    Voted {
        /// The candidate.
        candidate: NodeId,
        /// The candidate's attempt number. The vote is binding until the candidate raises it.
        attempt: u64,
    },
    /// The node has won, and must found the cluster. This phase is final.
    Founding {
        /// The other nodes that voted for it.
        voters: Vec<NewNode>,
    },
    /// The node has reached a member of a cluster, and must join it. This phase is final.
    Joining {},
}

/// The request and the response of a poll between two nodes that have no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The sender, as it would be listed in the topology.
    pub node: NewNode,
    /// The number of nodes that the sender expects, or 0 if it only joins existing clusters.
    pub expect: u32,
    /// See [`Record::attempt`].
    pub attempt: u64,
    /// See [`Record::phase`].
    pub phase: Phase,
    /// The number of partitions with which the sender would found the cluster.
    pub partitions: PartitionCount,
}

impl Status {
    pub(super) fn is_candidate(&self) -> bool {
        matches!(self.phase, Phase::Voted { candidate, .. } if candidate == self.node.id)
    }
}

impl RpcRequest for Status {
    type Answer = Self;
    const KIND: Kind = Kind::BootstrapPoll;
    const ANSWER: Kind = Kind::BootstrapStatus;
}

/// A new node's request for the number of partitions of a member's cluster. It has no body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionsRequest;

impl RpcRequest for PartitionsRequest {
    type Answer = PartitionCount;
    const KIND: Kind = Kind::AskPartitions;
    const ANSWER: Kind = Kind::Partitions;
}

impl Encoded for PartitionsRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

encoded_fields!(Record {
    id,
    start,
    attempt,
    phase
});

impl Encoded for Status {
    fn write(&self, to: &mut Writer) {
        self.node.write(to);
        self.expect.write(to);
        self.attempt.write(to);
        self.phase.write(to);
        if self.partitions != PartitionCount::DEFAULT {
            self.partitions.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            node: Encoded::read(from)?,
            expect: Encoded::read(from)?,
            attempt: Encoded::read(from)?,
            phase: Encoded::read(from)?,
            partitions: match from.is_empty() {
                true => PartitionCount::DEFAULT,
                false => Encoded::read(from).filter(|count| *count != PartitionCount::DEFAULT)?,
            },
        })
    }
}

encoded_variants!(Phase {
    1 => Undecided {},
    2 => Voted { candidate, attempt },
    3 => Founding { voters },
    4 => Joining {},
});

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn record_encoding_is_stable() {
        let (candidate, attempt) = (NodeId::new(9), 3);
        let record = Record {
            phase: Phase::Voted { candidate, attempt },
            ..Record::new(NodeId::new(7), 5)
        };
        let bytes = vec![7, 0, 0, 0, 0, 0, 0, 0, 5, 0, 2, 9, 0, 0, 0, 0, 0, 0, 0, 3];
        assert_eq!(record.to_vec(), bytes);
        assert_eq!(Record::decode(&bytes), Ok(record));
        assert!((0..bytes.len()).all(|cut| Record::decode(&bytes[..cut]).is_err()));
    }
}
