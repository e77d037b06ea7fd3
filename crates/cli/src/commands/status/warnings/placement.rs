//! Detects a poor fit between the nodes and the partitions: too few nodes for the replicas, too few
//! partitions for the nodes, and a node that has not received its share.

use ringwood_api::json::{NodeRow, RegionRow};
use ringwood_cli_core::ui::human;

use super::super::reading::{Reading, is_coordinator};
use super::Warning;

/// The mean number of replicas per node below which one replica more or less makes the load uneven.
const REPLICAS_PER_NODE_MIN: usize = 8;
/// The recommended number of partitions per node, as in the manual's sizing table.
const PARTITIONS_PER_NODE: usize = 4;

/// Returns the warnings about placement. A standalone node has none.
pub(super) fn detect(now: &Reading) -> Vec<Warning> {
    let warnings = [
        too_few_nodes(now).or_else(|| too_few_nodes_in_region(now)),
        too_few_partitions(now).or_else(|| empty_member(now)),
    ];
    warnings.into_iter().flatten().collect()
}

fn too_few_nodes(now: &Reading) -> Option<Warning> {
    let (nodes, replicas) = (data_nodes(now).count(), now.cluster.summary.replicas);
    // Each region has its own warning.
    let cluster = &now.cluster.summary;
    let is_short = cluster.partitions_under_replicated > 0 && cluster.regions.is_empty();
    (is_short && (1..usize::from(replicas)).contains(&nodes)).then(|| Warning {
        severe: false,
        message: format!(
            "The cluster has too few nodes for {replicas} replicas of each partition."
        ),
        action: format!(
            "Join more data nodes, or run `ringwood cluster settings --replicas {nodes}` to accept \
             fewer replicas."
        ),
    })
}

fn too_few_nodes_in_region(now: &Reading) -> Option<Warning> {
    let RegionRow { name, replicas, .. } = now.cluster.summary.regions.iter().find(|region| {
        let nodes = data_nodes(now).filter(|node| node.region == region.name);
        nodes.count() < usize::from(region.replicas)
    })?;
    Some(Warning {
        severe: false,
        message: format!("The region {name} has too few data nodes for {replicas} replicas."),
        action: format!(
            "Join more data nodes with `--region {name}`, or accept fewer replicas with `ringwood \
             cluster settings --region-replicas`."
        ),
    })
}

fn too_few_partitions(now: &Reading) -> Option<Warning> {
    let (nodes, cluster) = (data_nodes(now).count(), &now.cluster.summary);
    let replicas = usize::from(cluster.replicas);
    // With no more nodes than replicas, every node holds all partitions.
    let is_outgrown = nodes > replicas
        && (1..nodes * REPLICAS_PER_NODE_MIN).contains(&(cluster.partitions * replicas));
    let per_node = PARTITIONS_PER_NODE.max(REPLICAS_PER_NODE_MIN.div_ceil(replicas.max(1)));
    is_outgrown.then(|| Warning {
        severe: false,
        message: format!(
            "{} partitions are too few to spread the data evenly over {nodes} data nodes.",
            human::count(cluster.partitions as u64)
        ),
        action: format!(
            "The number cannot be changed. Use fewer, larger nodes, or restore a backup into a new \
             cluster with `--partitions {}`; see \"Partitions\" in docs/deployment/sizing.md.",
            (nodes * per_node).next_power_of_two()
        ),
    })
}

/// Reports a data node without partitions, unless the cluster is about to give it some.
fn empty_member(now: &Reading) -> Option<Warning> {
    let cluster = &now.cluster.summary;
    let may_store = |one: &NodeRow| {
        (cluster.regions.iter()).all(|region| region.name != one.region || region.replicas > 0)
    };
    let is_empty = |one: &&NodeRow| one.state == "healthy" && one.partitions == 0 && may_store(one);
    let name = &data_nodes(now).find(is_empty)?.name;
    let is_stable = cluster.moves == 0 && cluster.partitions_under_replicated == 0;
    (is_stable && !cluster.rebalance_pending).then(|| Warning {
        severe: false,
        message: format!("{name} has joined but stores no partitions."),
        action: "Run `ringwood cluster rebalance` to give it a share, or `ringwood cluster plan` \
            to preview the moves. With the setting `auto_rebalance`, nodes that join later get \
            their share automatically."
            .to_owned(),
    })
}

/// Returns the members that store data and are not leaving or being removed.
fn data_nodes(now: &Reading) -> impl Iterator<Item = &NodeRow> {
    (now.members.iter())
        .filter(|one| one.state != "removed" && !one.leaving && !is_coordinator(one))
}
