//! Divides a recovery point among the nodes.
//!
//! Each node gets one task with all its partitions, so that it writes one object. A task is never moved
//! to another node: the point fails, and the next one reads the same changes.

mod cut;
mod state;

use ringwood_env::UnixMillis;
use ringwood_types::{NodeId, PartitionId};
use ringwood_wire::{Encoded, Reader, Writer};
use serde::{Deserialize, Serialize};

use crate::cuts::{Cuts, Share};
use crate::id::BackupId;

pub use cut::{lasting_namespaces, renew_cuts};
pub use state::{PointState, UpkeepActivity, UpkeepProblems};

/// The work of one node on one point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointTask {
    /// A random number that identifies the attempt.
    pub attempt: u64,
    /// The epoch of a topology with every namespace that existed at the cut. It is 0 on a standalone node.
    pub epoch: u64,
    /// The point or the base that the new point follows.
    pub parent: BackupId,
    /// The time of the cut.
    pub cut: UnixMillis,
    /// The cuts of the strong namespaces that have several shards.
    pub cuts: Cuts,
    /// The numbers of the node's partitions.
    pub partitions: Vec<u16>,
}

impl PointTask {
    /// Returns each partition of the task with its share of the cuts. The cluster has `count` partitions.
    #[must_use]
    pub fn shares(&self, count: u32) -> Vec<(PartitionId, Share)> {
        let mut shares = self.cuts.shares(count);
        let partitions = self.partitions.iter().map(|&one| PartitionId::new(one));
        partitions
            .filter(|one| u32::from(one.get()) < count)
            .map(|one| (one, shares.remove(&one).unwrap_or_default()))
            .collect()
    }
}

/// Stores a type as length-prefixed JSON.
macro_rules! encoded_as_json {
    ($($name:ty),*) => {$(
        impl Encoded for $name {
            fn write(&self, to: &mut Writer) {
                to.bytes(&serde_json::to_vec(self).expect("the type is plain data"));
            }

            fn read(from: &mut Reader<'_>) -> Option<Self> {
                serde_json::from_slice(from.bytes()?).ok()
            }
        }
    )*};
}

encoded_as_json!(PointTask, PointState);

/// Divides `count` partitions evenly among `nodes`, and prefers a node for which `is_local` holds. A
/// node without partitions is left out.
pub fn divide_partitions(
    count: u32,
    nodes: &[NodeId],
    is_local: impl Fn(NodeId, PartitionId) -> bool,
) -> Vec<(NodeId, Vec<u16>)> {
    let mut tasks = Vec::from_iter(nodes.iter().map(|&node| (node, Vec::new())));
    // The order of the nodes must not move partitions from one point to the next.
    tasks.sort_unstable();
    for number in (0..count).filter_map(|number| u16::try_from(number).ok()) {
        let partition = PartitionId::new(number);
        let best = tasks
            .iter_mut()
            .min_by_key(|(node, partitions)| (!is_local(*node, partition), partitions.len()));
        if let Some((_, partitions)) = best {
            partitions.push(number);
        }
    }
    tasks.retain(|(_, partitions)| !partitions.is_empty());
    tasks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_goes_to_its_least_loaded_replica_or_else_to_any_node() {
        let nodes = [3, 1, 2].map(NodeId::new);
        let is_local = |node, partition: PartitionId| node != nodes[0] && partition.get() < 4;
        let expected = vec![
            (nodes[1], vec![0, 2]),
            (nodes[2], vec![1, 3]),
            (nodes[0], vec![4]),
        ];
        assert_eq!(divide_partitions(5, &nodes, is_local), expected);
        assert_eq!(divide_partitions(4, &nodes, is_local).len(), 2);
    }
}
