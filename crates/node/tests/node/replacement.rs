//! Replacement and removal of nodes that have died. All durations are in simulated time.

use ringwood_control::topology::{Command, NodeState};
use ringwood_types::NodeId;

use crate::cluster_world::{Stepped, World};
use crate::control_plane::put;

/// Twenty seconds, which is less than the down threshold and the timeout of a streaming source.
const SOON: usize = 4000;

/// Returns three replicas with one key, and a fourth node without partitions.
fn with_a_spare() -> World {
    let mut world = World::resting(31, 3);
    world.write(0, "key", put());
    world.grow(4);
    world
}

pub(crate) fn state(world: &World, node: NodeId) -> NodeState {
    world.topology(0).unwrap().node(node).unwrap().state
}

/// Returns whether `node` is a replica of no partition, although moves may await its cleanup.
fn is_replaced(world: &World, node: NodeId) -> bool {
    let mut partitions = world.topology(0).unwrap().partitions().iter();
    partitions.all(|at| at.members().all(|one| one.node != node))
}

#[test]
#[ignore = "slow"]
fn departure_1_node_that_has_just_died_is_replaced_soon_and_removed_only_by_the_operator() {
    let mut world = with_a_spare();
    let (old, new) = (world.id(2), world.id(3));
    world.machines[2].up = None;
    let replace = Command::Replace { old, new };
    world.propose(0, replace).unwrap().unwrap();
    world.run_within(SOON, |world| is_replaced(world, old));
    world.run_steps(SOON);
    assert!(world.found(3, "key").is_some());
    assert_eq!(state(&world, old), NodeState::Leaving);
    let (node, by_operator) = (old, true);
    let remove = Command::MarkPermanentlyFailed { node, by_operator };
    world.propose(0, remove).unwrap().unwrap();
    world.run_within(SOON, |world| {
        state(world, old) == NodeState::Removed && world.is_complete()
    });
}

#[test]
#[ignore = "slow"]
fn departure_1_leaving_node_stays_a_member_beyond_the_permanent_failure_threshold() {
    let mut world = with_a_spare();
    let (old, new) = (world.id(2), world.id(3));
    world.machines[2].up = None;
    let replace = Command::Replace { old, new };
    world.propose(0, replace).unwrap().unwrap();
    let (node, by_operator) = (old, false);
    let timeout = Command::MarkPermanentlyFailed { node, by_operator };
    world.propose(0, timeout).unwrap().unwrap();
    world.run_within(SOON, |world| world.is_complete() && is_replaced(world, old));
    assert_eq!(state(&world, old), NodeState::PermanentlyFailed);
    world.start(2, None);
    world.run_within(SOON, |world| state(world, old) == NodeState::Joined);
}

#[test]
#[ignore = "slow"]
fn replacement_does_not_wait_for_a_dead_coordinator() {
    let mut world = with_a_spare();
    let coordinator = world.add_machine();
    world.coordinators.insert(coordinator);
    world.join(coordinator, 0).unwrap();
    world.run_within(SOON, |world| world.serves(coordinator));
    let (old, new) = (world.id(2), world.id(3));
    (world.machines[2].up, world.machines[coordinator].up) = (None, None);
    let replace = Command::Replace { old, new };
    world.propose(0, replace).unwrap().unwrap();
    world.run_within(SOON, |world| is_replaced(world, old));
}

/// With a second replica down, the old node's copy is needed to fill the new one.
#[test]
#[ignore = "slow"]
fn topology_21_unresponsive_leaving_node_stays_while_its_copy_is_needed() {
    let mut world = with_a_spare();
    let (old, new) = (world.id(2), world.id(3));
    world.machines[2].up = None;
    let replace = Command::Replace { old, new };
    world.propose(0, replace).unwrap().unwrap();
    // The vote moves to the new node, so that the metadata group outlasts the second failure.
    world.run_steps(200);
    world.machines[1].up = None;
    world.run_steps(SOON);
    assert!(!is_replaced(&world, old));
    world.start(1, None);
    world.run_within(4 * SOON, |world| is_replaced(world, old));
}
