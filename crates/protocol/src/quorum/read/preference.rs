//! The order in which a read queries the replicas, which spreads the load over them.
//!
//! A coordinator that is a replica reads its own copy first. It continues with the replicas that
//! follow it in the order of node ids. Each replica thus serves one other, and a small cluster
//! sends its reads over few connections, where they share packets.
//!
//! Any other coordinator starts at a different replica for each read, so that even a single hot key
//! uses all of its replicas. Both kinds prefer the replicas in their own zone.

use ringwood_types::NodeId;

use super::super::replicas::{Nodes, REPLICAS_MAX};
use super::super::targets::ReplicaTargets;
use crate::time::Time;

/// Returns the healthy, readable replicas in the order in which the coordinator `me` should query
/// them. `is_near` tells whether a node is in the coordinator's zone. The start time of the read,
/// `now`, serves as the source of variation, so that reads share no counter.
#[must_use]
pub fn preference(
    targets: &ReplicaTargets,
    me: NodeId,
    is_near: impl Fn(NodeId) -> bool,
    now: Time,
) -> Nodes {
    let replicas = targets.replicas();
    // Each usable replica with its distance: this node, its zone, or elsewhere.
    let mut ranked = [(0_u8, me); REPLICAS_MAX];
    let usable = targets.readers().and(targets.healthy());
    let ranked = &mut ranked[..usable.len()];
    for (rank, index) in ranked.iter_mut().zip(usable.iter()) {
        let node = replicas.node(index);
        if node != me {
            *rank = (if is_near(node) { 1 } else { 2 }, node);
        }
    }
    if replicas.contains(me) {
        ranked.sort_unstable_by_key(|&(distance, node)| (distance, node < me, node));
    } else {
        // Fibonacci hashing keeps the choice even if reads arrive at regular intervals.
        let turn = (now.micros().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as usize;
        ranked.sort_by_key(|&(distance, _)| distance);
        for group in ranked.chunk_by_mut(|a, b| a.0 == b.0) {
            group.rotate_left(turn % group.len());
        }
    }
    let mut nodes = [me; REPLICAS_MAX];
    for (node, rank) in nodes.iter_mut().zip(&*ranked) {
        *node = rank.1;
    }
    Nodes::of(&nodes[..ranked.len()])
}

#[cfg(test)]
mod tests {
    use ringwood_types::Epoch;

    use super::*;
    use crate::quorum::{Health, Replica, ReplicaSet, Stage};

    fn id(number: u64) -> NodeId {
        NodeId::new(number)
    }

    /// Returns the replicas 2, 3 and 1, of which `suspicious` is not healthy.
    fn targets(suspicious: Option<u64>) -> ReplicaTargets {
        let replicas = [2, 3, 1].map(|number| Replica::in_sync(id(number)));
        let replicas = ReplicaSet::new(Epoch::default(), Stage::Settled, &replicas).unwrap();
        ReplicaTargets::new(replicas, |node| match Some(node.get()) == suspicious {
            true => Health::Suspicious,
            false => Health::Healthy,
        })
    }

    /// Asserts the percentage of the reads of node 9 that start at the replicas 1, 2 and 3.
    #[track_caller]
    fn assert_shares(targets: &ReplicaTargets, near: &[u64], expected: [usize; 3]) {
        for interval in [1, 3, 1000] {
            let first = |read: u64| {
                let now = Time::from_micros(read * interval);
                preference(targets, id(9), |node| near.contains(&node.get()), now).as_slice()[0]
            };
            for (number, percent) in (1..).zip(expected) {
                let reads = (0..1000).filter(|&read| first(read) == id(number)).count();
                assert!(reads.abs_diff(10 * percent) <= 40, "{reads} at {number}");
            }
        }
    }

    #[test]
    fn a_replica_reads_locally_and_then_from_its_successor() {
        for order in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
            let found = preference(&targets(None), id(order[0]), |_| true, Time::ZERO);
            assert_eq!(found.as_slice(), order.map(id));
        }
    }

    #[test]
    fn a_replica_prefers_its_zone_to_its_successor() {
        let found = preference(&targets(None), id(1), |node| node != id(2), Time::ZERO);
        assert_eq!(found.as_slice(), [1, 3, 2].map(id));
    }

    #[test]
    fn other_coordinators_spread_reads_evenly_over_the_healthy_replicas() {
        assert_shares(&targets(None), &[], [33, 33, 33]);
        assert_shares(&targets(Some(2)), &[], [50, 0, 50]);
    }

    #[test]
    fn other_coordinators_prefer_the_healthy_replicas_of_their_zone() {
        assert_shares(&targets(None), &[1, 3], [50, 0, 50]);
        assert_shares(&targets(Some(3)), &[3], [50, 50, 0]);
    }
}
