//! Disaster recovery: derives a one-node cluster from the topology on a surviving node, after the
//! metadata group has lost its quorum.

use alloc::vec::Vec;

use ringwood_types::{ClusterId, NodeId, PartitionId};

use super::super::command::Refused;
use super::super::model::{NodeState, Partition, Replica};
use super::Topology;

impl Topology {
    /// Returns a new cluster in which `survivor` is the only member and hosts all partitions.
    ///
    /// It keeps its data in the partitions that it replicated or was joining. The other partitions
    /// are empty. `start` is the last boot id stored on its disk.
    ///
    /// # Errors
    /// [`Refused`] if `survivor` is not a member.
    pub fn survived_by(
        mut self,
        survivor: NodeId,
        cluster: ClusterId,
        start: u64,
    ) -> Result<Self, Refused> {
        self.member(survivor)?;
        self.cluster = cluster;
        for id in self.partition_ids() {
            self.assign_to(id, survivor);
        }
        let since = self.next_epoch();
        for node in self.nodes.values_mut() {
            let state = match node.id == survivor {
                true => NodeState::Joined,
                false => NodeState::Removed,
            };
            if node.state != state {
                (node.state, node.since) = (state, since);
            }
            if node.id == survivor {
                node.start = start;
            }
        }
        (self.epoch, self.layout) = (since, since);
        Ok(self)
    }

    fn assign_to(&mut self, id: PartitionId, survivor: NodeId) {
        let since = self.next_epoch();
        let partition = &self.partitions[id.index()];
        let left = partition.transition.as_ref().and_then(|moves| moves.left);
        let (own, others): (Vec<Replica>, Vec<Replica>) = partition
            .members()
            .chain(&left)
            .copied()
            .partition(|one| one.node == survivor && Some(*one) != left);
        let replica = match own.first() {
            Some(own) => Replica {
                rebuilding: false,
                ..*own
            },
            None => Replica {
                node: survivor,
                incarnation: self.issue(),
                since,
                rebuilding: false,
            },
        };
        let partition = &mut self.partitions[id.index()];
        for gone in others {
            partition.retire(gone.incarnation, None, since);
        }
        *partition = Partition {
            epoch: since,
            members_since: since,
            replicas: alloc::vec![replica],
            gone: core::mem::take(&mut partition.gone),
            ..Partition::default()
        };
    }
}
