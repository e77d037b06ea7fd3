//! The upgrade hold, in a cluster and on a standalone node.

use ringwood_control::topology::{Feature, Release, UpgradeState};
use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{Mode, Node, NodeError, Policy};

use super::feature_gate::{has_format, has_new_format, mixed_cluster};
use crate::cluster_world::{Stepped, World, mark_as_old_store};

const OLD: u16 = Release::PREVIOUS.protocol;
/// A feature of the newest release.
const FEATURE: Feature = Feature::GenerationFloors;

#[test]
fn gate_3_hold_outlives_restarts_until_the_upgrade_is_finished() {
    let mut world = mixed_cluster();
    set_state(&mut world, UpgradeState::Held { protocol: OLD });
    world.outdated.clear();
    for at in 0..3 {
        world.restart(at);
        assert_stays_held(&mut world);
    }
    finish(&mut world);
}

#[test]
fn gate_3_last_upgraded_member_sets_its_configured_hold_before_it_allows_a_raise() {
    let mut world = mixed_cluster();
    world.outdated.clear();
    world.holding.insert(2);
    world.restart(2);
    let (_, cluster) = world.machines[2].up.as_ref().unwrap();
    assert!(cluster.version_report().newest <= OLD);
    assert_stays_held(&mut world);

    world.holding.clear();
    world.restart(2);
    assert_stays_held(&mut world);
}

#[test]
fn configured_hold_does_not_undo_the_finish() {
    let mut world = mixed_cluster();
    world.holding.insert(1);
    world.restart(1);
    assert_stays_held(&mut world);
    // Machine 2 delays the raise, so machine 1 restarts between the finish and the raise.
    set_state(&mut world, UpgradeState::FINISHED);
    world.restart(1);
    world.run_seconds(5);
    world.outdated.clear();
    world.run_until(|world| world.node(1).supports(FEATURE));
    assert!(!world.topology(1).unwrap().is_upgrade_held());
}

#[test]
fn hold_after_the_raise_is_too_late_unless_the_store_is_new_or_the_upgrade_is_confirmed() {
    let mut world = World::with_partitions(1, 4);
    world.holding.insert(0);
    let is_late_after_restart = |world: &mut World| {
        world.restart(0);
        world.run_until(|world| world.serves(0));
        world.node(0).is_hold_too_late(world.topology(0).unwrap())
    };
    assert!(!is_late_after_restart(&mut world));
    mark_as_old_store(world.node(0));
    assert!(is_late_after_restart(&mut world));
    finish(&mut world);
    assert!(!is_late_after_restart(&mut world));
}

#[test]
fn standalone_node_refuses_new_features_until_the_upgrade_is_finished() {
    let world = world_with_empty_disk();
    drop(old_store(&world));
    for is_configured in [true, false] {
        let node = open(&world, is_configured);
        node.hold_upgrade_locally().unwrap();
        let refused = node.require(FEATURE);
        assert!(matches!(refused, Err(NodeError::NotUpgraded { .. })));
        assert!(has_format(&node, Release::PREVIOUS.node_format));
    }
    let node = open(&world, true);
    node.finish_upgrade_locally().unwrap();
    assert!(node.supports(FEATURE) && has_new_format(&node));
    drop(node);
    assert!(open(&world, true).supports(FEATURE));
}

#[test]
fn hold_1_configuration_neither_holds_a_new_store_nor_hides_a_feature_in_use() {
    for is_configured_at_first in [true, false] {
        let world = world_with_empty_disk();
        assert!(open(&world, is_configured_at_first).supports(FEATURE));
        assert!(open(&world, true).supports(FEATURE));
    }
    let world = world_with_empty_disk();
    let node = old_store(&world);
    // The drop stores a generation floor.
    let admin = node.namespace_admin();
    admin.create("dropped", Policy::default()).unwrap();
    admin.remove("dropped").unwrap();
    drop(node);
    assert!(open(&world, true).supports(FEATURE));
}

#[test]
fn strong_namespace_raises_the_format_unless_the_upgrade_is_held() {
    let strong = Policy {
        mode: Mode::Strong,
        ..Policy::default()
    };
    let world = world_with_empty_disk();
    let node = old_store(&world);
    assert!(!has_new_format(&node));
    node.namespace_admin().create("a", strong.clone()).unwrap();
    assert!(has_new_format(&node));

    let world = world_with_empty_disk();
    drop(old_store(&world));
    let node = open(&world, true);
    node.namespace_admin().create("a", strong).unwrap();
    drop(node);
    let node = open(&world, true);
    assert!(!has_new_format(&node));
    // A start without any hold finds the existing namespace.
    mark_as_old_store(&node);
    drop(node);
    assert!(has_new_format(&open(&world, false)));
}

#[test]
fn standalone_node_takes_its_hold_into_a_new_cluster() {
    let mut world = world_with_empty_disk();
    drop(old_store(&world));
    drop(open(&world, true));
    world.start(0, None);
    assert_stays_held(&mut world);
    finish(&mut world);
}

pub(super) fn world_with_empty_disk() -> World {
    let mut world = World::with_partitions(1, 4);
    (world.machines[0].up, world.machines[0].disk) = (None, FaultyDisk::new(1));
    world
}

fn old_store(world: &World) -> Node {
    let node = open(world, false);
    mark_as_old_store(&node);
    node
}

/// Opens the first machine as a standalone node.
pub(super) fn open(world: &World, hold_upgrade: bool) -> Node {
    let mut config = world.config(0);
    config.hold_upgrade = hold_upgrade;
    Node::open(config).unwrap()
}

fn set_state(world: &mut World, state: UpgradeState) {
    let command = world.topology(0).unwrap().upgrade_command(state);
    world.propose(0, command).unwrap().unwrap();
}

/// Gives the leader time for a raise, and checks that the previous release can still read every member.
fn assert_stays_held(world: &mut World) {
    let machines = 0..world.machines.len();
    world.run_within(8000, |world| machines.clone().all(|at| world.serves(at)));
    world.run_seconds(5);
    for at in machines {
        let topology = world.topology(at).unwrap();
        assert_eq!(
            (topology.is_upgrade_held(), topology.protocol()),
            (true, OLD)
        );
        assert_eq!(topology.to_snapshot()[0], Release::PREVIOUS.metadata_format);
        assert!(!world.node(at).supports(FEATURE) && !has_new_format(world.node(at)));
    }
}

fn finish(world: &mut World) {
    set_state(world, UpgradeState::FINISHED);
    world.run_until(|world| {
        let mut nodes = (0..world.machines.len()).map(|at| world.node(at));
        nodes.all(|node| node.supports(FEATURE) && has_new_format(node))
    });
}
