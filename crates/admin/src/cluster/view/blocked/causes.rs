//! [`Causes`]: explains why work that needs certain nodes cannot finish.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_api::json::{FaultKind, FaultRow};
use ringwood_control::topology::Node;
use ringwood_node::{GroupSurvey, NodeReport};
use ringwood_protocol::swim::State;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_types::NodeId;

/// The number of nodes that one cause names.
const NAMED_MAX: usize = 3;

/// The reason why some work is blocked.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cause {
    /// A clause, such as "n3 is down".
    pub(super) reason: String,
    pub(super) action: &'static str,
}

impl Cause {
    fn doubtful_keys() -> Self {
        Self {
            reason: "doubtful keys have no intact copy".to_owned(),
            action: "The work continues after `ringwood cluster accept-loss`. See \"Doubtful keys\" in \
                     docs/operations/damage.md.",
        }
    }
}

/// Everything that is known about the health of the nodes.
#[derive(Clone, Copy)]
pub(super) struct Causes<'a> {
    pub(super) snapshot: &'a ClusterSnapshot,
    pub(super) reports: &'a BTreeMap<NodeId, NodeReport>,
    pub(super) faults: &'a [FaultRow],
}

impl Causes<'_> {
    /// Like [`of_nodes`](Self::of_nodes), for work whose steps the metadata group must commit.
    pub(super) fn of_change(self, needed: &[NodeId], receivers: &[NodeId]) -> Option<Cause> {
        self.of_nodes(needed, receivers).or_else(|| {
            self.snapshot.leader.is_none().then(|| Cause {
                reason: "the metadata group has no leader".to_owned(),
                action: "Start a majority of its voters, and the work continues by itself.",
            })
        })
    }

    /// Returns the trouble of the `needed` nodes, or else the lack of space on the `receivers` of data.
    pub(super) fn of_nodes(self, needed: &[NodeId], receivers: &[NodeId]) -> Option<Cause> {
        let failed = needed
            .iter()
            .filter_map(|&id| self.failure(self.snapshot.topology.node(id)?));
        let full = receivers
            .iter()
            .filter(|&&id| self.problem(id) == Some(NodeReport::DISK_FULL));
        let full = full.map(|&id| format!("the disk of {} is full", self.snapshot.name(id)));
        let repair = "Start, reconnect or repair each node named, and the work continues by itself. For a \
                      lost node, see docs/operations/nodes.md.";
        let free_space = "Free some space or grow the disk, and the work continues by itself.";
        listing(failed.collect(), repair).or_else(|| listing(full.collect(), free_space))
    }

    /// Returns the `receivers` whose streams are stalled, and the damage on `sources` that may explain it.
    pub(super) fn of_stall(self, sources: &[NodeId], receivers: &[NodeId]) -> Option<Cause> {
        let is_stalled = |id: &&NodeId| {
            let problem = self.reports.get(id).and_then(|one| one.problem.as_deref());
            problem == Some(NodeReport::STREAMS_STALLED)
        };
        let stalled = receivers.iter().filter(is_stalled);
        let mut clauses = Vec::from_iter(
            stalled.map(|&id| format!("{} receives no data", self.snapshot.name(id))),
        );
        if clauses.is_empty() {
            return None;
        }
        let mut action = "Look for failed transfers in that node's log, and check its links and the \
                          setting streaming_throughput.";
        for &id in sources {
            if self.is_damaged(id) {
                let name = self.snapshot.name(id);
                clauses.push(format!("{name} has a damaged file"));
                action = "Keep all nodes running, and follow docs/operations/damage.md.";
            }
        }
        listing(clauses, action)
    }

    /// Returns the trouble that can delay the healing of the node `name`. Healing needs that node's own
    /// disk, and the nodes with which it shares partitions.
    pub(super) fn of_healing(self, name: &str, shards: &[GroupSurvey<'_>]) -> Option<Cause> {
        let topology = &self.snapshot.topology;
        let node = self.snapshot.find(name).ok()?.id;
        let shared = topology
            .partitions()
            .iter()
            .filter(|one| one.replica(node).is_some());
        let peers = BTreeSet::from_iter(shared.flat_map(|one| one.members()).map(|one| one.node));
        let peers = Vec::from_iter(peers);
        let has_doubtful_shard = shards
            .iter()
            .any(|one| one.group.hosts.contains(&node) && one.doubtful_rows().is_some());
        self.of_change(&peers, &[node])
            .or_else(|| has_doubtful_shard.then(Cause::doubtful_keys))
            .or_else(|| self.of_doubts(&[node]))
            .or_else(|| self.of_stall(&peers, &peers))
    }

    /// Returns a cause if one of `nodes` keeps a damaged file because of doubtful keys that no replica can read.
    pub(super) fn of_doubts(self, nodes: &[NodeId]) -> Option<Cause> {
        let topology = &self.snapshot.topology;
        let is_active = |id| topology.node(id).is_some_and(|node| node.state.is_active());
        let waits = topology.doubts().iter().any(|doubt| {
            let replicas = topology.partitions()[doubt.keys.partition.index()]
                .replicas
                .iter();
            let mut in_sync = replicas.filter(|one| !one.rebuilding && is_active(one.node));
            in_sync.clone().any(|one| nodes.contains(&one.node))
                && in_sync.all(|one| self.is_damaged(one.node))
        });
        waits.then(Cause::doubtful_keys)
    }

    /// Returns the members that can receive replicas.
    pub(super) fn data_nodes(self) -> Vec<NodeId> {
        let nodes = self.snapshot.topology.nodes();
        nodes
            .filter(|node| node.accepts_replicas())
            .map(|node| node.id)
            .collect()
    }

    fn failure(self, node: &Node) -> Option<String> {
        let name = &node.name;
        let hangs = |fault: &FaultRow| fault.kind == FaultKind::DiskHung && fault.node == *name;
        Some(match self.snapshot.state(node) {
            State::Down => format!("{name} is down"),
            State::PermanentlyFailed | State::Removed => format!("{name} has failed permanently"),
            _ if self.faults.iter().any(hangs) => format!("the disk of {name} hangs"),
            _ if !self.reports.contains_key(&node.id) => format!("{name} does not respond"),
            _ => {
                let problem = self
                    .problem(node.id)
                    .filter(|&one| one != NodeReport::DISK_FULL)?;
                format!("{name} reports that {}", self.snapshot.with_names(problem))
            }
        })
    }

    fn is_damaged(self, node: NodeId) -> bool {
        let name = self.snapshot.name(node);
        self.faults
            .iter()
            .any(|one| one.node == name && one.kind.is_damaged_file())
    }

    fn problem(&self, node: NodeId) -> Option<&str> {
        self.reports.get(&node)?.trouble()
    }
}

/// Joins `clauses` into one cause, unless there are none.
fn listing(mut clauses: Vec<String>, action: &'static str) -> Option<Cause> {
    clauses.sort_unstable();
    clauses.dedup();
    if clauses.len() > NAMED_MAX {
        clauses.truncate(NAMED_MAX);
        clauses.push("further nodes are affected".to_owned());
    }
    let last = clauses.pop()?;
    let reason = match clauses.is_empty() {
        true => last,
        false => format!("{} and {last}", clauses.join(", ")),
    };
    Some(Cause { reason, action })
}
