//! Replica placement: computes the assignment of partitions to nodes from the current assignment.
//!
//! The computation is a pure function and runs in four steps:
//!
//! 1. Make the required changes: drop ineligible nodes, remove surplus replicas and add missing
//!    ones.
//! 2. Spread each partition over the zones.
//! 3. Balance the load along shortest chains of moves (`flow`), from nodes above their `share` to
//!    nodes below it.
//! 4. Balance the primaries, which only reorders replica lists and moves no data.
//!
//! The order and execution of the moves are decided elsewhere.
//!
//! # Invariants
//! - `placement-1`: a partition has n = min(N, nodes) distinct nodes in min(n, zones) zones. Any
//!   shortage is reported.
//! - `placement-2`: after balancing, every node holds its share, rounded down or up, as far as the
//!   zones allow.
//! - `placement-3`: no more replicas move than necessary.
//! - `placement-4`: the same arguments give the same table.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use ringwood_types::{NodeId, PartitionId};

use self::flow::Flow;
use super::injected_bugs::{Plant, Planted};
use crate::injection::invariant;

mod flow;
mod share;

/// A node as placement sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate<'a> {
    /// The node.
    pub node: NodeId,
    /// The node's share of the data, relative to the other nodes. At least 1.
    pub weight: u32,
    /// The failure domain. The empty string is a zone like any other.
    pub zone: &'a str,
    /// Whether the node may host replicas: it is neither departing nor permanently failed.
    pub holds: bool,
}

/// The extent of the changes that placement may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Only replace replicas that are missing or on ineligible nodes, and drop surplus ones.
    Repair,
    /// Also spread replicas over zones and balance the load.
    Balance,
}

/// A placement requirement that a partition does not meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// There are fewer nodes than replicas wanted.
    Replicas {
        /// The actual number of replicas.
        has: usize,
        /// The replication factor.
        wants: usize,
    },
    /// The replicas span fewer zones than they could.
    Zones {
        /// The actual number of zones.
        has: usize,
        /// The achievable number of zones.
        wants: usize,
    },
}

/// A partition table and its shortages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// For each partition its nodes, the primary one first.
    pub table: Vec<Vec<NodeId>>,
    /// The shortages, sorted by partition.
    pub shortages: Vec<(PartitionId, Shortage)>,
}

/// Computes a new table with `wants` replicas per partition, starting from `table`. Nodes that are
/// not candidates lose all their replicas.
#[must_use]
pub fn place(
    candidates: &[Candidate<'_>],
    table: &[Vec<NodeId>],
    wants: usize,
    goal: Goal,
) -> Placement {
    place_with(candidates, table, wants, goal, Planted::default())
}

pub(super) fn place_with(
    candidates: &[Candidate<'_>],
    table: &[Vec<NodeId>],
    wants: usize,
    goal: Goal,
    planted: Planted,
) -> Placement {
    let mut solver = Solver::new(candidates, table, wants, planted);
    if solver.len > 0 {
        solver.trim();
        solver.fill();
        if goal == Goal::Balance {
            solver.spread_over_zones();
            solver.balance();
        }
        solver.balance_primaries();
    }
    invariant!(
        planted,
        solver.has_complete_rows(),
        "placement-1: each partition has min(N, nodes) distinct nodes"
    );
    solver.finish(wants)
}

/// Returns the shortages of `table` for the replication factor `wants`.
#[must_use]
pub fn shortages(
    candidates: &[Candidate<'_>],
    table: &[Vec<NodeId>],
    wants: usize,
) -> Vec<(PartitionId, Shortage)> {
    let solver = Solver::new(candidates, table, wants, Planted::default());
    solver.shortages(wants)
}

#[derive(Clone, Copy)]
struct EligibleNode {
    node: NodeId,
    weight: u32,
    zone: usize,
}

/// The working state of a placement, in which nodes and zones are indexes.
struct Solver {
    /// The eligible nodes, sorted by id.
    nodes: Vec<EligibleNode>,
    zones: usize,
    /// The number of replicas per partition.
    len: usize,
    /// The number of zones per partition.
    spread: usize,
    table: Vec<Vec<usize>>,
    /// The partitions of each node.
    held: Vec<BTreeSet<usize>>,
    zone_shares: Vec<u64>,
    shares: Vec<u64>,
    quotas: Vec<usize>,
    planted: Planted,
}

impl Solver {
    fn new(
        candidates: &[Candidate<'_>],
        table: &[Vec<NodeId>],
        wants: usize,
        planted: Planted,
    ) -> Self {
        let mut eligible: Vec<_> = candidates.iter().filter(|one| one.holds).collect();
        ringwood_types::sort::by_key(&mut eligible, |one| one.node);
        eligible.dedup_by_key(|one| one.node);
        let zones: BTreeSet<_> = eligible.iter().map(|one| one.zone).collect();
        let zones: BTreeMap<_, _> = zones.into_iter().zip(0..).collect();
        let nodes: Vec<_> = eligible
            .iter()
            .map(|one| EligibleNode {
                node: one.node,
                weight: one.weight.max(1),
                zone: zones[one.zone],
            })
            .collect();
        let len = wants.min(nodes.len());
        let spread = if planted.has(Plant::ZonesIgnored) {
            len.min(1)
        } else {
            len.min(zones.len())
        };
        let mut solver = Self {
            zones: zones.len(),
            len,
            spread,
            table: Vec::with_capacity(table.len()),
            held: alloc::vec![BTreeSet::new(); nodes.len()],
            zone_shares: Vec::new(),
            shares: Vec::new(),
            quotas: Vec::new(),
            nodes,
            planted,
        };
        for (partition, row) in table.iter().enumerate() {
            solver.add_row(partition, row);
        }
        (solver.zone_shares, solver.shares) = solver.shares();
        solver
    }

    fn add_row(&mut self, partition: usize, row: &[NodeId]) {
        let known = row.iter().filter_map(|node| {
            let known = self.nodes.binary_search_by_key(node, |spot| spot.node);
            known.ok()
        });
        let mut row: Vec<_> = known.collect();
        row.retain(|&node| self.held[node].insert(partition));
        self.table.push(row);
    }

    /// Returns the ideal number of replicas of each zone and each node, in fixed point.
    fn shares(&self) -> (Vec<u64>, Vec<u64>) {
        let mut members = alloc::vec![(0, 0); self.zones];
        for spot in &self.nodes {
            members[spot.zone].0 += u64::from(spot.weight);
            members[spot.zone].1 += 1;
        }
        let by_zone = share::of_zones(self.table.len(), self.len, &members);
        let mut by_node = alloc::vec![0; self.nodes.len()];
        for (zone, &share) in by_zone.iter().enumerate() {
            let weight = |node: usize| u64::from(self.nodes[node].weight);
            let weights: Vec<_> = self.nodes_of(zone).map(weight).collect();
            let split = share::of_nodes(self.table.len(), share, &weights);
            self.nodes_of(zone)
                .zip(split)
                .for_each(|(node, share)| by_node[node] = share);
        }
        (by_zone, by_node)
    }

    /// Returns the whole number of replicas for each node. Zone shares are rounded first, because
    /// their limits are strict, and then the node shares within each zone.
    fn quotas(&self) -> Vec<usize> {
        let total = self.len * self.table.len();
        let load = |zone| self.nodes_of(zone).map(|node| self.held[node].len());
        let by_zone: Vec<_> = (0..self.zones).map(|zone| load(zone).sum()).collect();
        let by_zone = share::quotas(&by_zone, &self.zone_shares, total);
        let mut quotas = alloc::vec![0; self.nodes.len()];
        for (zone, total) in by_zone.into_iter().enumerate() {
            let loads: Vec<_> = load(zone).collect();
            let shares: Vec<_> = self.nodes_of(zone).map(|node| self.shares[node]).collect();
            let split = share::quotas(&loads, &shares, total);
            self.nodes_of(zone)
                .zip(split)
                .for_each(|(node, quota)| quotas[node] = quota);
        }
        quotas
    }

    /// Returns whether each partition has exactly `len` distinct nodes.
    fn has_complete_rows(&self) -> bool {
        let is_distinct = |row: &[usize]| (1..row.len()).all(|at| !row[..at].contains(&row[at]));
        self.table
            .iter()
            .all(|row| row.len() == self.len && is_distinct(row))
    }

    fn nodes_of(&self, zone: usize) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(move |&node| self.nodes[node].zone == zone)
    }

    /// Removes surplus replicas, preferring zones with several replicas and then the fullest node.
    fn trim(&mut self) {
        for partition in 0..self.table.len() {
            while self.table[partition].len() > self.len {
                let drop = self.row(partition).max_by_key(|&node| {
                    let crowded = self.in_zone(partition, self.nodes[node].zone) > 1;
                    (crowded, self.fullness(node), self.nodes[node].node)
                });
                let drop = drop.expect("the partition has a surplus replica");
                self.held[drop].remove(&partition);
                self.table[partition].retain(|&node| node != drop);
            }
        }
        self.quotas = self.quotas();
    }

    /// Adds missing replicas.
    fn fill(&mut self) {
        for partition in 0..self.table.len() {
            while self.table[partition].len() < self.len {
                let node = self.choose(partition).expect("enough nodes are eligible");
                self.held[node].insert(partition);
                self.table[partition].push(node);
            }
        }
    }

    /// Returns the best node for an additional replica of `partition`.
    fn choose(&self, partition: usize) -> Option<usize> {
        let used = self.zones_of(partition);
        let wants_zone = used.len() < self.spread;
        (0..self.nodes.len())
            .filter(|node| !self.held[*node].contains(&partition))
            .min_by_key(|&node| {
                let full = self.held[node].len() >= self.quotas[node];
                (
                    wants_zone && used.contains(&self.nodes[node].zone),
                    full,
                    self.fullness(node),
                    tie_breaker(partition, self.nodes[node].node),
                )
            })
    }

    /// Moves replicas out of zones that have several to zones that have none.
    fn spread_over_zones(&mut self) {
        for partition in 0..self.table.len() {
            while self.zones_of(partition).len() < self.spread {
                let crowded = self.row(partition).filter(|&node| {
                    let zone = self.nodes[node].zone;
                    self.in_zone(partition, zone) > 1
                });
                let from = crowded.max_by_key(|&node| (self.fullness(node), self.nodes[node].node));
                let to = self.choose(partition);
                let (from, to) = from
                    .zip(to)
                    .expect("one zone has several replicas and another has none");
                self.replace(partition, from, to);
            }
        }
    }

    /// Balances the number of replicas per node.
    fn balance(&mut self) {
        if self.planted.has(Plant::Unbalanced) {
            return;
        }
        self.quotas = self.quotas();
        // Each chain takes one replica off an overloaded node. Allow extra iterations, because one
        // move of a chain can invalidate another.
        for _ in 0..2 * self.len * self.table.len() {
            let loads = self.loads();
            let flow = Flow {
                loads: &loads,
                quotas: &self.quotas,
            };
            let items = |node: usize| self.held[node].iter().copied();
            let Some(chain) = flow.chain(items, |item, from, to| self.may_move(item, from, to))
            else {
                break;
            };
            for (partition, from, to) in chain.into_iter().rev() {
                if self.may_move(partition, from, to) {
                    self.replace(partition, from, to);
                }
            }
        }
    }

    fn may_move(&self, partition: usize, from: usize, to: usize) -> bool {
        if self.held[to].contains(&partition) || !self.held[from].contains(&partition) {
            return false;
        }
        let (left, entered) = (self.nodes[from].zone, self.nodes[to].zone);
        if left == entered {
            return true;
        }
        let zones = self.zones_of(partition).len();
        let loses = usize::from(self.in_zone(partition, left) == 1);
        let gains = usize::from(self.in_zone(partition, entered) == 0);
        zones + gains - loses >= self.spread.min(zones)
    }

    fn replace(&mut self, partition: usize, from: usize, to: usize) {
        self.held[from].remove(&partition);
        self.held[to].insert(partition);
        let mut row = self.table[partition].iter_mut();
        *row.find(|node| **node == from)
            .expect("the node hosts the partition") = to;
    }

    /// Balances the primaries in proportion to each node's number of replicas.
    fn balance_primaries(&mut self) {
        let scale = |held: &BTreeSet<usize>| share::fixed(held.len()) / self.len as u64;
        let shares: Vec<_> = self.held.iter().map(scale).collect();
        let mut first = alloc::vec![BTreeSet::new(); self.nodes.len()];
        for (partition, row) in self.table.iter().enumerate() {
            first[row[0]].insert(partition);
        }
        let mut loads: Vec<_> = first.iter().map(BTreeSet::len).collect();
        let quotas = share::quotas(&loads, &shares, self.table.len());
        for _ in 0..self.table.len() {
            let flow = Flow {
                loads: &loads,
                quotas: &quotas,
            };
            let items = |node: usize| first[node].iter().copied();
            let Some(chain) = flow.chain(items, |item, _, to| self.held[to].contains(&item)) else {
                break;
            };
            for (partition, from, to) in chain {
                let row = &mut self.table[partition];
                let place = row.iter().position(|&one| one == to);
                row.swap(0, place.expect("the node hosts the partition"));
                first[from].remove(&partition);
                first[to].insert(partition);
            }
            loads = first.iter().map(BTreeSet::len).collect();
        }
    }

    fn finish(self, wants: usize) -> Placement {
        let shortages = self.shortages(wants);
        let name = |row: &Vec<usize>| row.iter().map(|&node| self.nodes[node].node).collect();
        Placement {
            table: self.table.iter().map(name).collect(),
            shortages,
        }
    }

    fn shortages(&self, wants: usize) -> Vec<(PartitionId, Shortage)> {
        let mut all = Vec::new();
        for partition in 0..self.table.len() {
            let id = PartitionId::new(u16::try_from(partition).expect("at most 65,536"));
            let has = self.table[partition].len();
            if has < wants {
                all.push((id, Shortage::Replicas { has, wants }));
            }
            let (has, wants) = (self.zones_of(partition).len(), has.min(self.zones));
            if has < wants {
                all.push((id, Shortage::Zones { has, wants }));
            }
        }
        all
    }

    fn row(&self, partition: usize) -> impl Iterator<Item = usize> + '_ {
        self.table[partition].iter().copied()
    }

    fn zones_of(&self, partition: usize) -> BTreeSet<usize> {
        self.row(partition)
            .map(|node| self.nodes[node].zone)
            .collect()
    }

    fn in_zone(&self, partition: usize, zone: usize) -> usize {
        let in_zone = |node: &usize| self.nodes[*node].zone == zone;
        self.row(partition).filter(in_zone).count()
    }

    fn loads(&self) -> Vec<usize> {
        self.held.iter().map(BTreeSet::len).collect()
    }

    /// Returns a node's load relative to its share.
    fn fullness(&self, node: usize) -> u64 {
        share::proportion(self.held[node].len(), self.shares[node])
    }
}

/// Returns a pseudo-random tie-breaker that differs per partition. It spreads a node's co-replicas
/// over the whole cluster, so that all nodes share the work of rebuilding it.
fn tie_breaker(partition: usize, node: NodeId) -> u64 {
    let mut mixed = node.get() ^ (partition as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests;
