//! Finds the partitions, shards and metadata voters that would have no quorum without some nodes.
//!
//! Each of them has one or more sets of replicas, and needs a majority of every set. A replica counts
//! only if it could take over at once. A missing report therefore never makes a stop look safe.
//!
//! The partitions must also meet each default level that exceeds a quorum.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_api::json::{FaultKind, FaultRow, QuorumRisk};
use ringwood_control::topology::{GroupMember, Node, NodeState, Partition, majority};
use ringwood_node::{CopyCondition, GroupSurvey};
use ringwood_protocol::swim::State;
use ringwood_types::NodeId;

use super::super::levels::Demand;
use super::Survey;

/// The number of log entries that a follower may lack. A busy leader has hundreds in flight.
const LAG_MAX: u64 = 1000;
/// The number of partitions or shards that a message lists.
const LISTED_MAX: usize = 5;

/// The members of one set, each with the reason why its replica does not count, if it has its own.
type Replicas = Vec<(NodeId, Option<&'static str>)>;
/// Nodes that do not count, each with a clause such as "is rebuilding".
type Causes = BTreeMap<NodeId, String>;

/// The owner of a quorum.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Metadata,
    Partitions,
    /// Shards of the namespace with this name.
    Shards(String),
}

impl Survey<'_> {
    /// Returns the parts of the cluster that have a replica on the nodes `stopped`, and no quorum
    /// without them, followed by the default levels that need those nodes.
    pub(super) fn risks(&self, stopped: &BTreeSet<NodeId>) -> Vec<QuorumRisk> {
        let unfit = self.unfit_nodes(stopped);
        let mut found = BTreeMap::<(Subject, Causes), Vec<u16>>::new();
        if let Some(causes) = shortage(&self.metadata_sets(), stopped, &unfit) {
            found.insert((Subject::Metadata, causes), Vec::new());
        }
        for (id, partition) in self.snapshot.partitions() {
            if let Some(causes) = shortage(&self.partition_sets(partition), stopped, &unfit) {
                let ids = found.entry((Subject::Partitions, causes)).or_default();
                ids.push(id.get());
            }
        }
        for shard in &self.shards {
            if let Some(causes) = shortage(&self.shard_sets(shard), stopped, &unfit) {
                let id = shard.group.id;
                let mut namespaces = self.snapshot.topology.namespaces().iter();
                let namespace = namespaces.find(|one| one.id == id.namespace);
                let name = namespace.map(|one| one.name.clone()).unwrap_or_default();
                let ids = found.entry((Subject::Shards(name), causes)).or_default();
                ids.push(id.shard);
            }
        }
        let demands = Demand::all(&self.snapshot.topology);
        let found = found.into_iter();
        found
            .map(|((subject, causes), ids)| self.describe(subject, &causes, ids))
            .chain(
                demands
                    .iter()
                    .filter_map(|one| self.level_risk(one, stopped, &unfit)),
            )
            .collect()
    }

    /// Returns the partitions in which `demand` needs a replica on the nodes `stopped`, if there are any.
    fn level_risk(
        &self,
        demand: &Demand,
        stopped: &BTreeSet<NodeId>,
        unfit: &Causes,
    ) -> Option<QuorumRisk> {
        let is_usable = |node| !stopped.contains(&node) && !unfit.contains_key(&node);
        let mut ids = Vec::new();
        let mut others = BTreeSet::new();
        for (id, partition) in self.snapshot.partitions() {
            let missing = demand.missing(&self.snapshot.topology, partition, is_usable);
            if !missing.is_disjoint(stopped) {
                ids.push(id.get());
                others.extend(
                    missing
                        .difference(stopped)
                        .map(|&node| self.snapshot.name(node)),
                );
            }
        }
        (!ids.is_empty()).then(|| QuorumRisk {
            kind: "level".to_owned(),
            namespace: Some(demand.namespace.clone()),
            message: format!(
                "{} would fail in {}. To allow the stop, lower the level for its duration with {}.",
                demand.subject(),
                listing("partition", &ids),
                demand.remedy()
            ),
            ids,
            nodes: others.into_iter().collect(),
        })
    }

    /// Returns whether a peer stores writes that `node` has missed.
    pub(super) fn lacks_writes(&self, node: NodeId) -> bool {
        let mut reports = self.reports.catch_up.values();
        reports.any(|report| report.lagging_peers.contains(&node))
    }

    /// Returns the reason why the copy of `voter` could not commit the shard's next entry.
    pub(super) fn copy_defect(
        &self,
        shard: &GroupSurvey<'_>,
        voter: GroupMember,
    ) -> Option<&'static str> {
        let is_own = self.snapshot.topology.members().is_usable(voter);
        let Some(copy) = shard.copy_on(voter.node).filter(|_| is_own) else {
            return Some("has no current copy");
        };
        let report = self.reports.catch_up.get(&voter.node);
        let is_receiving = report.is_some_and(|one| one.receiving.contains(&shard.group.id));
        // The nodes report at different moments, so the leader must confirm that a follower lags.
        let is_behind = (shard.leader().or_else(|| shard.best_copy())).is_some_and(|(_, best)| {
            (best.lag > LAG_MAX || !best.is_leader) && best.commit > copy.last.1 + LAG_MAX
        });
        if copy.condition == CopyCondition::Damaged {
            Some("has a damaged copy")
        } else if copy.condition == CopyCondition::Frozen
            || copy.generation < shard.group.generation
        {
            Some("has no current copy")
        } else {
            (is_receiving || is_behind).then_some("is catching up")
        }
    }

    /// Returns the nodes on which no replica counts, apart from those that are `stopped`.
    fn unfit_nodes(&self, stopped: &BTreeSet<NodeId>) -> Causes {
        let topology = &self.snapshot.topology;
        let windows = topology.maintenance();
        let others = topology
            .nodes()
            .filter(|node| node.state != NodeState::Removed && !stopped.contains(&node.id));
        let defect = |node: &Node| match windows.contains_key(&node.id) {
            true => Some("is in maintenance".to_owned()),
            false => self.node_defect(node),
        };
        let mut unfit: Causes = others
            .filter_map(|node| Some((node.id, defect(node)?)))
            .collect();
        // Two nodes without a link count as one, because a stopped node may be their relay.
        for fault in &self.reports.faults {
            let end = |name: &str| {
                let id = self.snapshot.find(name).ok()?.id;
                (!stopped.contains(&id) && !unfit.contains_key(&id)).then_some(id)
            };
            if let Some((_, peer)) = end(&fault.node).zip(fault.peer.as_deref().and_then(end)) {
                unfit.insert(peer, format!("has no link to {}", fault.node));
            }
        }
        unfit
    }

    fn node_defect(&self, node: &Node) -> Option<String> {
        let faults = || (self.reports.faults.iter()).filter(|fault| fault.node == node.name);
        let hangs = |fault: &FaultRow| fault.kind == FaultKind::DiskHung;
        let state = self.snapshot.state(node);
        let report = self.reports.nodes.get(&node.id);
        let catch_up = self.reports.catch_up.get(&node.id);
        let clause = if state >= State::Down {
            "is down"
        } else if faults().any(hangs) {
            "has a disk that hangs"
        } else if state != State::Healthy || report.is_none() {
            "does not respond"
        } else if let Some(trouble) = report.and_then(|report| report.trouble()) {
            return Some(format!(
                "reports that {}",
                self.snapshot.with_names(trouble)
            ));
        } else if catch_up.is_some_and(|report| report.is_stopping) {
            "is stopping"
        } else if faults().any(|fault| fault.kind.is_damaged_file()) {
            "has a damaged file"
        } else {
            return None;
        };
        Some(clause.to_owned())
    }

    fn metadata_sets(&self) -> Vec<Replicas> {
        let members = &self.snapshot.raft_members;
        let epoch = self.snapshot.topology.epoch().get();
        let voter = |&node: &NodeId| {
            let applied = self
                .reports
                .nodes
                .get(&node)
                .and_then(|report| report.epoch);
            let lags = applied.is_none_or(|applied| applied.get() + LAG_MAX < epoch);
            (node, lags.then_some("is catching up"))
        };
        let sets = [members.voters(), members.outgoing()];
        sets.map(|set| Vec::from_iter(set.iter().map(voter))).into()
    }

    /// A move writes to the old and the new replicas, and a planned one may begin during the stop. Each
    /// region has its own quorum.
    fn partition_sets(&self, partition: &Partition) -> Vec<Replicas> {
        let topology = &self.snapshot.topology;
        let old = Vec::from_iter(partition.replicas.iter().map(|replica| replica.node));
        let new = Vec::from_iter(partition.new_set().map(|replica| replica.node));
        let replica = |&node: &NodeId| {
            let defect = match partition.replica(node) {
                Some(replica) if replica.rebuilding => Some("is rebuilding"),
                _ => self.lacks_writes(node).then_some("is catching up"),
            };
            (node, defect)
        };
        let mut sets = Vec::new();
        for nodes in [old, new, partition.intended()] {
            for region in topology.regions().serving() {
                let local = nodes
                    .iter()
                    .filter(|&&id| topology.members().region_of(id) == region.id);
                sets.push(Vec::from_iter(local.map(replica)));
            }
        }
        sets
    }

    /// The log may have a later configuration than the topology, and a joint one has two sets.
    fn shard_sets(&self, shard: &GroupSurvey<'_>) -> Vec<Replicas> {
        let best = shard.leader().or_else(|| shard.best_copy());
        let logged = best.map(|(_, copy)| &copy.voters[..]).unwrap_or_default();
        let voter = |&voter: &GroupMember| (voter.node, self.copy_defect(shard, voter));
        let sets = match logged {
            [] => std::slice::from_ref(&shard.group.voters),
            _ => logged,
        };
        let sets = sets.iter();
        sets.map(|set| set.iter().map(voter).collect()).collect()
    }

    fn describe(&self, subject: Subject, causes: &Causes, ids: Vec<u16>) -> QuorumRisk {
        let (kind, name, namespace) = match subject {
            Subject::Metadata => ("metadata", "The metadata group".to_owned(), None),
            Subject::Partitions => ("partitions", listing("Partition", &ids), None),
            Subject::Shards(namespace) => {
                let name = format!("{} of namespace {namespace}", listing("Shard", &ids));
                ("shards", name, Some(namespace))
            }
        };
        let named = causes
            .iter()
            .map(|(&node, why)| (self.snapshot.name(node), why));
        let named = BTreeMap::from_iter(named);
        let clauses = Vec::from_iter(named.iter().map(|(node, why)| format!("{node} {why}")));
        let reason = match clauses.is_empty() {
            true => "too few replicas are on other nodes".to_owned(),
            false => clauses.join(", and "),
        };
        QuorumRisk {
            kind: kind.to_owned(),
            namespace,
            ids,
            nodes: named.into_keys().collect(),
            message: format!("{name} would have no quorum: {reason}."),
        }
    }
}

/// Returns the replicas that do not count in the sets that need a stopped node. Returns `None` if every
/// set that has a stopped node keeps a majority.
fn shortage(sets: &[Replicas], stopped: &BTreeSet<NodeId>, unfit: &Causes) -> Option<Causes> {
    let mut all: Option<Causes> = None;
    for set in sets {
        let others = Vec::from_iter(set.iter().filter(|(node, _)| !stopped.contains(node)));
        let causes = Causes::from_iter(others.iter().filter_map(|&&(node, defect)| {
            let cause = unfit.get(&node).map(String::as_str).or(defect)?;
            Some((node, cause.to_owned()))
        }));
        if others.len() < set.len() && others.len() - causes.len() < majority(set.len()) {
            all.get_or_insert_default().extend(causes);
        }
    }
    all
}

/// Formats "Shard 3", or "Shards 0, 1, 2, 3, 4 and 11 more".
fn listing(noun: &str, ids: &[u16]) -> String {
    let listed = Vec::from_iter(ids.iter().take(LISTED_MAX).map(u16::to_string)).join(", ");
    match ids.len() {
        1 => format!("{noun} {listed}"),
        count if count <= LISTED_MAX => format!("{noun}s {listed}"),
        count => format!("{noun}s {listed} and {} more", count - LISTED_MAX),
    }
}
