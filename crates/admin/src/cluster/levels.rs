//! [`Demand`]: a default consistency level that needs more replicas than a local quorum.
//!
//! Most checks count the majorities of the serving regions. A namespace whose policy has the level `all` or
//! `each-quorum` fails its requests earlier, so `can-stop` and the findings also check each such level.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology::{Partition, RegionId, Replica, Topology, is_hidden, majority};
use ringwood_node::{DefaultLevel, Policy};
use ringwood_types::NodeId;

/// The default level of the reads or the writes of one eventual namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Demand {
    pub(crate) namespace: String,
    pub(crate) is_write: bool,
    /// Whether the level is `all`. Otherwise it is `each-quorum`.
    needs_all: bool,
    /// Whether hints on other nodes count.
    is_sloppy: bool,
}

impl Demand {
    /// Returns the demands of the namespaces that clients can use. A strong namespace has none, because every
    /// level above `one` means a majority of its voters.
    pub(crate) fn all(topology: &Topology) -> Vec<Self> {
        let mut all = Vec::new();
        for one in topology
            .namespaces()
            .iter()
            .filter(|one| !is_hidden(&one.name))
        {
            let policy: Policy = serde_json::from_slice(&one.policy).unwrap_or_default();
            let levels = [
                (false, policy.read_consistency),
                (true, policy.write_consistency),
            ];
            for (is_write, level) in levels {
                let needs_all = match level {
                    _ if policy.is_strong() => continue,
                    Some(DefaultLevel::All) => true,
                    Some(DefaultLevel::EachQuorum) if topology.regions().are_used() => false,
                    _ => continue,
                };
                all.push(Self {
                    namespace: one.name.clone(),
                    is_write,
                    needs_all,
                    is_sloppy: is_write && policy.sloppy,
                });
            }
        }
        all
    }

    /// Returns the nodes whose absence makes these requests fail in `partition`. The set is empty if the
    /// requests succeed. `is_usable` decides which nodes respond.
    pub(crate) fn missing(
        &self,
        topology: &Topology,
        partition: &Partition,
        is_usable: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        // A move writes to the old and the new replicas.
        let sets: Vec<Vec<&Replica>> = if self.is_write {
            vec![
                partition.replicas.iter().collect(),
                partition.new_set().collect(),
            ]
        } else {
            vec![partition.read_set()]
        };
        let mut missing = BTreeSet::new();
        for set in sets {
            let mut regions = BTreeMap::<RegionId, Vec<&Replica>>::new();
            for replica in set {
                let region = topology.members().region_of(replica.node);
                regions.entry(region).or_default().push(replica);
            }
            for (&region, replicas) in &regions {
                // The replicas of a filling region respond to reads, although they have no data yet.
                let is_serving = topology.regions().serving().any(|one| one.id == region);
                let is_absent = |one: &&&Replica| {
                    !is_usable(one.node) || (one.rebuilding && is_serving && !self.is_write)
                };
                let absent = Vec::from_iter(replicas.iter().filter(is_absent).map(|one| one.node));
                let mut spare = if self.needs_all {
                    0
                } else {
                    replicas.len() - majority(replicas.len())
                };
                // Each hint needs another node, and counts only for a coordinator in the replica's region.
                if self.is_sloppy && regions.len() == 1 {
                    let holders = topology.nodes().filter(|node| {
                        node.accepts_replicas()
                            && node.region == region
                            && is_usable(node.id)
                            && partition.members().all(|one| one.node != node.id)
                    });
                    spare += holders.count();
                }
                if absent.len() > spare {
                    missing.extend(absent);
                }
            }
        }
        missing
    }

    /// Formats "Writes of namespace orders at its level `all`".
    pub(crate) fn subject(&self) -> String {
        let requests = if self.is_write { "Writes" } else { "Reads" };
        let level = if self.needs_all { "all" } else { "each-quorum" };
        format!(
            "{requests} of namespace {} at its level `{level}`",
            self.namespace
        )
    }

    /// Formats the command that lowers the level to a quorum.
    pub(crate) fn remedy(&self) -> String {
        let kind = if self.is_write { "write" } else { "read" };
        format!(
            "`ringwood namespace set {} --{kind}-consistency quorum`",
            self.namespace
        )
    }
}
