//! The recorded protocol version: when the leader raises it, and what is refused until then.

use ringwood_control::topology::{Command, Feature, Generation, Refused, Release};
use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{Cluster, Node};
use ringwood_types::{NamespaceId, NodeId};

use super::empty_disks::join;
use crate::cluster_world::{Stepped, World, site};

/// Returns a cluster of three that was founded together with the previous release, on machine 2.
pub(super) fn mixed_cluster() -> World {
    let mut world = World::new(1);
    (world.machines[0].up, world.machines[0].disk) = (None, FaultyDisk::new(1));
    world.partitions = 4;
    let nodes = [(0, 1), (1, 2), (2, 3)].map(|(at, id)| site(at).to_new_node(NodeId::new(id), id));
    let mut config = world.config(0);
    config.joins = Some(Cluster::founding_params(&config, &nodes[0]));
    let founder = Node::open(config).unwrap();
    Cluster::found(
        &founder,
        nodes[0].clone(),
        &nodes[1..],
        Release::PREVIOUS.protocol,
    )
    .unwrap();
    drop(founder);
    world.outdated.insert(2);
    world.start(0, None);
    for _ in 1..3 {
        world.add_machine();
    }
    for (at, node) in nodes.iter().enumerate().skip(1) {
        join(&mut world, at, node);
    }
    world.grow(3);
    world
}

fn supports(world: &World, at: usize) -> bool {
    world.node(at).supports(Feature::GenerationFloors)
}

/// Returns whether earlier releases refuse the store of a node.
pub(super) fn has_new_format(node: &Node) -> bool {
    has_format(node, 15)
}

pub(super) fn has_format(node: &Node, format: u32) -> bool {
    let system = node.engine().keyspace("system").unwrap();
    let identity = system.get(b"identity").unwrap().unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    identity["format"] == format
}

#[test]
fn new_cluster_has_all_features_at_once() {
    let world = World::of(1, 1);
    assert!(supports(&world, 0) && has_new_format(world.node(0)));
    assert!(world.topology(0).unwrap().auto_rebalance().is_on());
}

#[test]
fn gate_1_version_is_raised_only_when_every_member_has_just_reported_it() {
    let mut world = mixed_cluster();
    world.run_seconds(5);
    assert!(!supports(&world, 0) && !has_new_format(world.node(0)));

    // Machine 1 has reported, but it could return with an earlier release.
    world.machines[1].up = None;
    world.outdated.clear();
    world.run_seconds(5);
    assert!(!supports(&world, 0));

    world.restart(1);
    world.run_until(|world| (0..3).all(|at| supports(world, at)));
    assert!((0..3).all(|at| has_new_format(world.node(at))));

    world.restart(2);
    world.run_until(|world| world.serves(2));
    assert!(supports(&world, 2));
}

#[test]
fn permanently_failed_member_holds_the_version_back_until_it_is_removed() {
    let mut world = mixed_cluster();
    let (node, by_operator, fewer) = (world.id(2), true, true);
    world.machines[2].up = None;
    let fail = Command::MarkPermanentlyFailed { node, by_operator };
    world.propose(0, fail).unwrap().unwrap();
    world.run_seconds(5);
    assert!(!supports(&world, 0));
    let remove = Command::Remove { node, fewer };
    world.propose(0, remove).unwrap().unwrap();
    world.run_within(8000, |world| supports(world, 0));
}

#[test]
fn gated_commands_never_reach_the_log_of_a_mixed_cluster() {
    let mut world = mixed_cluster();
    // The change of voters adds entries until it is complete.
    world.run_seconds(2);
    let log_end = |world: &World| world.machines[0].up.as_ref().unwrap().1.status().last;
    let before = log_end(&world);

    let renewal = Command::BeginRenewal {
        namespace: NamespaceId::new(1),
        generation: Generation::FIRST,
    };
    let feature = Feature::GenerationFloors;
    let outcome = world.propose(1, renewal);
    assert_eq!(outcome, Some(Err(Refused::NotUpgraded { feature })));
    assert_eq!(log_end(&world), before);
}
