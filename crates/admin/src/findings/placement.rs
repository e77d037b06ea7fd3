//! Detects a poor fit between the nodes and the partitions: too few nodes for the replicas, too few
//! partitions for the nodes, missing replicas, and a node that has not received its share.

use ringwood_api::human;
use ringwood_api::json::{Finding, NodeRow, RegionRow};

use super::Facts;

/// The mean number of replicas per node below which one replica more or less makes the load uneven.
const REPLICAS_PER_NODE_MIN: usize = 8;
/// The recommended number of partitions per node, as in the manual's sizing table.
const PARTITIONS_PER_NODE: usize = 4;

/// Returns the findings about placement. A standalone node has none.
pub(super) fn detect(now: &Facts<'_>) -> Vec<Finding> {
    let findings = [
        too_few_nodes(now)
            .or_else(|| too_few_nodes_in_region(now))
            .or_else(|| under_replicated(now)),
        too_few_partitions(now).or_else(|| empty_member(now)),
    ];
    findings.into_iter().flatten().collect()
}

fn too_few_nodes(now: &Facts<'_>) -> Option<Finding> {
    let (nodes, replicas) = (data_nodes(now).count(), now.cluster.replicas);
    // Each region has its own finding.
    let cluster = now.cluster;
    let is_short = cluster.partitions_under_replicated > 0 && cluster.regions.is_empty();
    (is_short && (1..usize::from(replicas)).contains(&nodes)).then(|| Finding {
        message: format!(
            "The cluster has too few nodes for {replicas} replicas of each partition."
        ),
        action: format!(
            "Join more data nodes, or run `ringwood cluster settings --replicas {nodes}` to accept \
             fewer replicas."
        ),
        ..Finding::of_kind("too_few_nodes")
    })
}

fn too_few_nodes_in_region(now: &Facts<'_>) -> Option<Finding> {
    let RegionRow { name, replicas, .. } = now.cluster.regions.iter().find(|region| {
        let nodes = data_nodes(now).filter(|node| node.region == region.name);
        nodes.count() < usize::from(region.replicas)
    })?;
    Some(Finding {
        message: format!("The region {name} has too few data nodes for {replicas} replicas."),
        action: format!(
            "Join more data nodes with `--region {name}`, or accept fewer replicas with `ringwood \
             cluster settings --region-replicas`."
        ),
        ..Finding::of_kind("too_few_nodes")
    })
}

fn under_replicated(now: &Facts<'_>) -> Option<Finding> {
    let cluster = now.cluster;
    let count = cluster.partitions_under_replicated;
    // Partitions without a quorum and unreachable regions have their own findings.
    let is_explained = count <= cluster.partitions_unavailable.max(cluster.partitions_stuck)
        || cluster.regions.iter().any(RegionRow::is_unreachable);
    if is_explained || now.members.is_empty() {
        return None;
    }
    let mut blocked = cluster.blocked.iter();
    let action = if blocked.any(|row| matches!(&*row.work, "rebuild" | "move")) {
        "Copying is blocked, and continues only once its cause is removed."
    } else if now.members.iter().any(|one| one.state == "down") {
        "This lasts until the nodes that are down return, or other nodes take over their replicas."
    } else if cluster.moves + cluster.rebuilding > 0 {
        "The cluster is copying them. Keep the other nodes running until it has finished."
    } else {
        "Start the nodes that have failed, or join more data nodes."
    };
    Some(Finding {
        message: format!(
            "{} of {} partitions are under-replicated.",
            human::count(count as u64),
            human::count(cluster.partitions as u64)
        ),
        action: action.to_owned(),
        ..Finding::of_kind("partitions_under_replicated")
    })
}

fn too_few_partitions(now: &Facts<'_>) -> Option<Finding> {
    let (nodes, cluster) = (data_nodes(now).count(), now.cluster);
    let replicas = usize::from(cluster.replicas);
    // With no more nodes than replicas, every node holds all partitions.
    let is_outgrown = nodes > replicas
        && (1..nodes * REPLICAS_PER_NODE_MIN).contains(&(cluster.partitions * replicas));
    let per_node = PARTITIONS_PER_NODE.max(REPLICAS_PER_NODE_MIN.div_ceil(replicas.max(1)));
    is_outgrown.then(|| Finding {
        message: format!(
            "{} partitions are too few to spread the data evenly over {nodes} data nodes.",
            human::count(cluster.partitions as u64)
        ),
        action: format!(
            "The number cannot be changed. Use fewer, larger nodes, or restore a backup into a new \
             cluster with `--partitions {}`; see \"Partitions\" in docs/deployment/sizing.md.",
            (nodes * per_node).next_power_of_two()
        ),
        ..Finding::of_kind("too_few_partitions")
    })
}

/// Reports a data node without partitions, unless the cluster is about to give it some.
fn empty_member(now: &Facts<'_>) -> Option<Finding> {
    let cluster = now.cluster;
    let may_store = |one: &NodeRow| {
        (cluster.regions.iter()).all(|region| region.name != one.region || region.replicas > 0)
    };
    let is_empty = |one: &&NodeRow| one.state == "healthy" && one.partitions == 0 && may_store(one);
    let name = &data_nodes(now).find(is_empty)?.name;
    let is_stable = cluster.moves == 0 && cluster.partitions_under_replicated == 0;
    (is_stable && !cluster.rebalance_pending).then(|| Finding {
        message: format!("{name} has joined but stores no partitions."),
        action: "Run `ringwood cluster rebalance` to give it a share, or `ringwood cluster plan` \
            to preview the moves. The setting `auto_rebalance` starts a rebalance only when a node \
            joins or returns."
            .to_owned(),
        ..Finding::of_kind("node_empty")
    })
}

/// Returns the members that store data and are not leaving or being removed.
fn data_nodes<'a>(now: &Facts<'a>) -> impl Iterator<Item = &'a NodeRow> {
    (now.members.iter())
        .filter(|one| one.state != "removed" && !one.leaving && !one.is_coordinator())
}
