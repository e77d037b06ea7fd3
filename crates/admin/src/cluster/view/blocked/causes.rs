//! [`Causes`]: explains why work that needs certain nodes cannot finish.

use std::collections::BTreeMap;

use ringwood_api::json::{FaultKind, FaultRow};
use ringwood_node::NodeReport;
use ringwood_protocol::swim::State;
use ringwood_protocol::topology::Node;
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

    fn problem(&self, node: NodeId) -> Option<&str> {
        self.reports.get(&node)?.problem.as_deref()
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
