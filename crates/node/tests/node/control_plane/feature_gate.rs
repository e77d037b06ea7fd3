//! The recorded protocol version: when the leader raises it, and what is refused until then.

use ringwood_control::topology::{AutoRebalance, Command, Feature, Refused};
use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{Cluster, JoinResponse, Mode, Node, Policy};
use ringwood_types::NodeId;

use super::empty_disks::join;
use crate::cluster_world::{Stepped, World, site};

/// Returns a cluster of three that was founded together with an earlier release, on machine 2.
fn mixed_cluster() -> World {
    cluster_of_protocol(3)
}

/// Like [`mixed_cluster`], with an earlier release that supports `protocol`.
pub(super) fn cluster_of_protocol(protocol: u16) -> World {
    let mut world = World::new(1);
    (world.machines[0].up, world.machines[0].disk) = (None, FaultyDisk::new(1));
    world.partitions = 4;
    let nodes = [(0, 1), (1, 2), (2, 3)].map(|(at, id)| site(at).to_new_node(NodeId::new(id), id));
    let mut config = world.config(0);
    config.joins = Some(Cluster::founding_params(&config, &nodes[0]));
    let founder = Node::open(config).unwrap();
    Cluster::found(&founder, nodes[0].clone(), &nodes[1..], protocol).unwrap();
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
    world.node(at).supports(Feature::OwnerlessWrites)
}

/// Returns whether earlier releases refuse the store of a node.
pub(super) fn has_new_format(node: &Node) -> bool {
    has_format(node, 15)
}

pub(super) fn has_format(node: &Node, format: u32) -> bool {
    let system = node.engine().keyspace("system").unwrap();
    let identity = system.get(b"identity").unwrap().unwrap();
    identity.starts_with(format!(r#"{{"format":{format},"#).as_bytes())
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
    let setting = world.topology(0).unwrap().auto_rebalance();
    assert_eq!(setting, AutoRebalance::Off);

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

    let outcome = world.propose(1, Command::SetAutoRebalance { enabled: true });
    let feature = Feature::AutoRebalance;
    assert_eq!(outcome, Some(Err(Refused::NotUpgraded { feature })));

    let at = world.add_machine();
    world.coordinators.insert(at);
    let feature = Feature::CoordinatorRole;
    let refused = JoinResponse::Refused(Refused::NotUpgraded { feature });
    assert_eq!(world.join(at, 0), Err(refused));
    assert_eq!(log_end(&world), before);
}

#[test]
fn strong_namespace_is_refused_until_the_last_member_is_upgraded() {
    let mut world = mixed_cluster();
    world.run_seconds(2);
    let policy = Policy {
        mode: Mode::Strong,
        ..Policy::default()
    };
    let (_, cluster) = world.machines[1].up.as_ref().unwrap();
    let create = cluster.create_namespace("locks", &policy).unwrap();
    let feature = Feature::StrongNamespaces;
    let outcome = world.propose(1, create.clone());
    assert_eq!(outcome, Some(Err(Refused::NotUpgraded { feature })));

    world.outdated.clear();
    world.run_until(|world| world.node(1).supports(feature));
    world.propose(1, create).unwrap().unwrap();
    assert_eq!(world.topology(1).unwrap().groups().len(), 1);
}
