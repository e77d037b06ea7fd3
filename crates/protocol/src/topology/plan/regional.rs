//! Runs the placement once for each region that stores data, and joins the results.
//!
//! Each region is placed as if it were a cluster of its own, with its own replica count and zones.
//! A row lists the regions in id order, so each region has a balanced first replica.

use alloc::vec::Vec;

use ringwood_types::{NodeId, PartitionId};

use super::super::model::NodeState;
use super::super::placement::{self, Candidate, Goal, Shortage};
use super::super::region::Region;
use super::super::state::Topology;

/// Computes the target nodes of all partitions, starting from the table `before`.
pub(super) fn place_regions(
    topology: &Topology,
    before: &[Vec<NodeId>],
    goal: Goal,
) -> Vec<Vec<NodeId>> {
    let mut table = alloc::vec![Vec::new(); before.len()];
    for region in topology.regions().with_replicas() {
        let wants = usize::from(region.replicas);
        let old = table_in(topology, region, before);
        let placed = placement::place(&candidates(topology, region), &old, wants, goal);
        for ((row, mut local), old) in table.iter_mut().zip(placed.table).zip(&old) {
            keep_failed_nodes(topology, &mut local, old, wants);
            row.append(&mut local);
        }
    }
    table
}

/// Returns the shortages of `table` in all regions, sorted by partition.
pub(super) fn shortages(
    topology: &Topology,
    table: &[Vec<NodeId>],
) -> Vec<(PartitionId, Shortage)> {
    let of_region = |region: &Region| {
        let (local, wants) = (table_in(topology, region, table), region.replicas.into());
        placement::shortages(&candidates(topology, region), &local, wants)
    };
    let regions = topology.regions().with_replicas();
    let mut all: Vec<_> = regions.flat_map(of_region).collect();
    ringwood_types::sort::by_key(&mut all, |(partition, _)| *partition);
    all
}

/// Returns the nodes of `row` that are in `region`.
pub(super) fn nodes_in(topology: &Topology, region: &Region, row: &[NodeId]) -> Vec<NodeId> {
    let is_local = |node: &NodeId| topology.region_of(*node) == region.id;
    row.iter().copied().filter(is_local).collect()
}

fn table_in(topology: &Topology, region: &Region, table: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
    (table.iter().map(|row| nodes_in(topology, region, row))).collect()
}

fn candidates<'a>(topology: &'a Topology, region: &Region) -> Vec<Candidate<'a>> {
    topology
        .nodes_in(region.id)
        .map(|node| Candidate {
            node: node.id,
            weight: node.weight,
            zone: &node.zone,
            holds: node.accepts_replicas(),
        })
        .collect()
}

/// Keeps a permanently failed node in `row` if no node can replace it. It may return, and a smaller
/// set would not need fewer active replicas for a quorum. Departing nodes are dropped, unless the
/// row would become empty.
fn keep_failed_nodes(topology: &Topology, row: &mut Vec<NodeId>, old: &[NodeId], wants: usize) {
    let state = |node: NodeId| topology.node(node).map(|node| node.state);
    for &node in old {
        let failed = state(node) == Some(NodeState::PermanentlyFailed);
        if row.len() < wants && failed && !row.contains(&node) {
            row.push(node);
        }
    }
    if row.is_empty() {
        row.extend_from_slice(old);
    }
}
