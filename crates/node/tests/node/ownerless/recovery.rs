//! Ownerless writes together with wrong clocks and with a node that becomes a sole replica.

use std::sync::Arc;

use ringwood_node::{Outcome, Payload, PeerReply, PeerRequest, WriteGroup, reset_clock};
use ringwood_protocol::quorum::Level;
use ringwood_protocol::view::View;
use ringwood_types::ClusterId;

use super::outage::{Outage, REPLICAS};
use super::{assert_fails, first_sent};
use crate::replicated::Cluster;
use crate::world::START;

const DAY_MS: u64 = 86_400_000;

/// Restarts a node with its clock at `wall`, and resets its store's time if `is_reset`.
fn restart_at(outage: &mut Outage, at: usize, wall: u64, is_reset: bool) {
    let world = &mut outage.cluster.nodes[at];
    world.stop();
    world.clock.set_wall(wall);
    if is_reset {
        reset_clock(&world.config.engine).unwrap();
    }
    world.start();
}

#[test]
fn intent_from_a_clock_that_is_ahead_loses_to_writes_after_its_delivery() {
    let mut outage = Outage::new();
    restart_at(&mut outage, 3, START + DAY_MS, false);
    outage.cluster.tell_all();
    outage.down = &[0, 1, 2, 4];
    let request = outage.put_request(3, "key", "ahead");
    outage.run(3, Level::One, request).unwrap();
    outage.down = &[];
    outage.settle();
    assert_eq!(outage.intents(), [0; 5]);
    outage.purge();
    assert_eq!(outage.get("key").as_deref(), Some("ahead"));
    outage.cluster.mint(0, b"key", Payload::Delete);
    outage.purge();
    assert_eq!(outage.get("key"), None);
}

#[test]
fn reset_clock_enables_ownerless_writes_again() {
    let mut outage = Outage::new();
    (0..5).for_each(|at| restart_at(&mut outage, at, START + DAY_MS, false));
    outage.cluster.tell_all();
    outage.put(0, "earlier", "value").unwrap();
    outage.settle();
    (0..5).for_each(|at| restart_at(&mut outage, at, START + 60_000, true));
    outage.cluster.tell_all();
    outage.settle();
    outage.down = REPLICAS;
    outage.put(3, "key", "value").unwrap();
    outage.down = &[];
    outage.settle();
    assert_eq!(outage.get("key").as_deref(), Some("value"));
}

/// Returns a cluster that has run a day ahead. Only the holders were reset, and the replicas are down.
fn reset_on_the_holders_only() -> Outage {
    let mut outage = Outage::new();
    (0..5).for_each(|at| restart_at(&mut outage, at, START + DAY_MS, false));
    outage.cluster.tell_all();
    outage.put(0, "earlier", "value").unwrap();
    outage.settle();
    (0..5).for_each(|at| restart_at(&mut outage, at, START + 60_000, at >= 3));
    outage.cluster.tell_all();
    outage.down = REPLICAS;
    outage
}

#[cfg(feature = "plant")]
#[test]
fn holder_that_ignores_its_withdrawn_fence_loses_an_acknowledged_intent() {
    use ringwood_node::plant::{Plant, plant};

    let mut outage = reset_on_the_holders_only();
    plant(Some(Plant::WithdrawnFenceIgnored));
    let put = outage.put(3, "key", "value");
    plant(None);
    put.unwrap();
    outage.down = &[];
    outage.settle();
    assert_eq!((outage.intents(), outage.get("key")), (vec![0; 5], None));
}

/// The replicas keep their floor in the future, and would discard the intent as obsolete.
#[test]
fn intents_1_holder_that_alone_was_reset_acknowledges_no_intent() {
    let mut outage = reset_on_the_holders_only();
    for _ in 0..2 {
        let put = outage.put(3, "key", "value");
        assert_fails(put, Outcome::NotApplied, "no replica accepted the write");
        // The holders poll the other nodes in vain, and keep the old fence across a restart.
        outage.settle();
        (3..5).for_each(|at| outage.cluster.nodes[at].restart());
        outage.cluster.tell_all();
    }
}

/// `ringwood recover` makes a holder the sole replica of every partition.
#[test]
fn delete_on_a_recovered_node_wins_over_its_own_intent() {
    let mut outage = Outage::new();
    outage.down = REPLICAS;
    outage.put(3, "deleted", "value").unwrap();
    outage.put(3, "kept", "value").unwrap();
    let (topology, survivor) = (outage.cluster.topology.clone(), outage.cluster.id(3));
    let alone = topology
        .survived_by(survivor, ClusterId::new(2), 1, 0)
        .unwrap();
    outage.cluster.nodes[3].restart();
    let view = Arc::new(View::new(&alone));
    outage.node(3).placement().set_view(view).unwrap();
    outage.down = &[0, 1, 2, 4];
    outage.delete(3, "deleted");
    outage.settle();
    assert_eq!(outage.intents()[3], 0);
    let get = |key| outage.cluster.nodes[3].get("default", key);
    assert_eq!((get("deleted"), get("kept")), (None, Some("value".into())));
    let (_, mint) = first_sent(&outage, |one| matches!(one, WriteGroup::MintIntent { .. }));
    let repeated = outage.cluster.answer(3, PeerRequest::Group(mint));
    assert_eq!(repeated, PeerReply::Obsolete);
}

/// The removal of `us` would leave a sole replica, which discards the intents of other nodes.
#[test]
fn region_with_one_replica_holds_no_intents() {
    let cluster = Cluster::in_regions_with_spares(&["eu", "us", "us", "us"], &["eu"]);
    let mut outage = Outage::of(cluster);
    outage.settle();
    outage.down = &[0];
    let result = outage.put(4, "key", "value");
    assert_fails(result, Outcome::NotApplied, "one replica in their region");
    assert_eq!(outage.intents(), [0; 5]);
}
