//! Finds the blocked moves and rebuilds of partitions, decommissions and rebalances.

use ringwood_control::topology::{AutoRebalance, Node, NodeState, Partition, Stage, Transition};
use ringwood_types::{NodeId, PartitionId};

use super::causes::Causes;
use super::{Blocked, Work};

pub(super) fn find(causes: Causes<'_>) -> Vec<Blocked> {
    let topology = &causes.snapshot.topology;
    let partitions = causes
        .snapshot
        .partitions()
        .filter_map(|(id, one)| transfer(causes, id, one));
    let drained = topology
        .nodes()
        .filter(|node| node.state == NodeState::Leaving && !topology.holds(node.id));
    partitions
        .chain(drained.filter_map(|node| decommission(causes, node)))
        .chain(rebalance(causes))
        .collect()
}

/// A rebuild or a move ends only once every future replica has confirmed it.
fn transfer(causes: Causes<'_>, id: PartitionId, partition: &Partition) -> Option<Blocked> {
    let rebuilding = partition.replicas.iter().filter(|one| one.rebuilding);
    let mut receivers = Vec::from_iter(rebuilding.map(|one| one.node));
    let (work, mut needed) = match &partition.transition {
        _ if !receivers.is_empty() => (
            Work::Rebuild,
            partition.members().map(|one| one.node).collect(),
        ),
        Some(transition) => {
            receivers.extend(transition.joins.map(|one| one.node));
            (Work::Move, needed_by(transition, partition))
        }
        None if partition.wanted.is_empty() => return None,
        None => (Work::Move, partition.intended().into_iter().collect()),
    };
    // The cluster plans around a node that has failed permanently.
    let topology = &causes.snapshot.topology;
    needed.retain(|&id| topology.node(id).is_some_and(|node| node.state.is_active()));
    let stall = || {
        let sources = Vec::from_iter(partition.members().map(|one| one.node));
        let stall = causes.of_stall(&sources, &receivers);
        // The file with the doubtful keys can also stall the streams of other partitions.
        let is_doubtful = topology.doubts().iter().any(|one| one.keys.partition == id);
        let doubts = causes
            .of_doubts(&sources)
            .filter(|_| is_doubtful || stall.is_some());
        // A stuck partition has too few sources, which the summary reports.
        doubts.or(stall).filter(|_| !topology.is_stuck(partition))
    };
    Some(Blocked {
        cause: causes.of_change(&needed, &receivers).or_else(stall)?,
        subject: format!("Partition {} cannot finish its {}", id.get(), work.name()),
        work,
        namespace: None,
    })
}

/// The leaving replica is needed to delete its copy, and as the source if no replica joins.
fn needed_by(transition: &Transition, partition: &Partition) -> Vec<NodeId> {
    if transition.stage == Stage::Cleanup {
        return transition.left.iter().map(|one| one.node).collect();
    }
    let source = transition.leaves.filter(|_| transition.joins.is_none());
    partition
        .new_set()
        .map(|one| one.node)
        .chain(source)
        .collect()
}

/// Examines a leaving node that has handed over its partitions and shards.
fn decommission(causes: Causes<'_>, node: &Node) -> Option<Blocked> {
    let step = match causes.reports.get(&node.id) {
        _ if causes.snapshot.raft_members.has_voter(node.id) => "it has handed over its vote",
        Some(_) => "it has delivered the writes that it holds for other nodes",
        None => "it responds, or `ringwood cluster remove` gives it up",
    };
    let others = causes.data_nodes();
    Some(Blocked {
        cause: causes.of_change(&[&[node.id], &others[..]].concat(), &others)?,
        subject: format!("{} cannot leave until {step}", node.name),
        work: Work::Decommission,
        namespace: None,
    })
}

fn rebalance(causes: Causes<'_>) -> Option<Blocked> {
    if causes.snapshot.topology.auto_rebalance() != AutoRebalance::Due {
        return None;
    }
    Some(Blocked {
        cause: causes.of_change(&causes.data_nodes(), &[])?,
        subject: "The automatic rebalance cannot start".to_owned(),
        work: Work::Rebalance,
        namespace: None,
    })
}
