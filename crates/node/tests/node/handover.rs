//! A former replica hands over the writes that its move has missed, before it deletes its data.
//!
//! `World::write` stores a version on one replica and leaves no hint, like a write at the level `one`
//! whose hints have expired.

use std::ops::Bound::Unbounded;

use ringwood_control::topology::{Command, RetirementStage, Stage};
use ringwood_lsm::ReadOptions;
use ringwood_node::PeerReply;
use ringwood_types::{NodeId, PartitionId, Record, Routing};

use crate::anti_entropy::{SECOND, decided, machines, must, plan, write};
use crate::builders::{store_request, version_at};
use crate::cluster_world::{Stepped, World};
use crate::world::START;

#[test]
#[ignore = "slow"]
fn handover_1_write_that_the_stream_has_missed_survives_the_move() {
    let (mut world, partition) = resting();
    let [a, b, c, d] = machines(&world, partition);
    plan(&mut world, partition, [b, c, d]);
    world.run_until(|world| {
        let moves = decided(world, partition).transition.as_ref();
        moves.is_some_and(|moves| moves.stage == Stage::ReadNew)
    });
    // The first dot names no stored version, so the clocks alone cannot end the handover.
    write(&world, a);
    write(&world, a);
    world.run_until(|world| {
        let data = world.node(a).engine().keyspace("data").unwrap();
        let all = data.range((Unbounded, Unbounded), &ReadOptions::default());
        all.unwrap().entries().next().is_none()
    });
    assert!(copies(&world, [b, c, d]) >= 2);
    world.run_until(World::at_rest);
    assert_eq!(copies(&world, [b, c, d]), 3);
}

/// No repair can fetch such a version from a former replica, so its handover would never end.
#[test]
#[ignore = "slow"]
fn ahead_2_future_timestamp_is_accepted_only_from_a_retired_incarnation() {
    let (mut world, partition, _) = with_sole_copy_on_a_stopped_node();
    fail_and_replace(&mut world, partition);
    let at = decided(&world, partition);
    let store = |incarnation| {
        let record = Record {
            version: version_at(START + 86_400_000, incarnation, 9),
            content_type: "",
            value: b"future",
        };
        let to = world.machine(at.replicas[0].node);
        world.serve(to, "key", store_request(record.to_vec().into()))
    };
    let refused = store(at.replicas[1].incarnation);
    assert!(matches!(refused, PeerReply::Failed(_)), "{refused:?}");
    let stored = store(at.gone[0].incarnation);
    assert!(matches!(stored, PeerReply::Stored(_)), "{stored:?}");
}

#[test]
#[ignore = "slow"]
fn handover_2_node_that_is_silent_while_it_leaves_hands_over_before_its_removal() {
    let (mut world, partition, lost) = with_sole_copy_on_a_stopped_node();
    let node = stopped_replica(&world, partition);
    must(&mut world, 0, Command::Leave { node, fewer: false });
    world.run_within(60 * SECOND, |world| {
        decided(world, partition).replica(node).is_none()
    });
    world.run_steps(SECOND);
    assert_eq!(copies(&world, others(lost)), 0);
    world.start(lost, None);
    world.run_within(60 * SECOND, |world| world.machines[lost].stopped.is_some());
    assert!(copies(&world, others(lost)) >= 2);
}

#[test]
#[ignore = "slow"]
fn handover_2_incarnation_stays_open_until_a_permanently_failed_node_returns() {
    let (mut world, partition, lost) = with_sole_copy_on_a_stopped_node();
    fail_and_replace(&mut world, partition);
    assert_eq!(copies(&world, others(lost)), 0);
    world.start(lost, None);
    world.run_within(60 * SECOND, World::at_rest);
    let replicas = decided(&world, partition).intended();
    let has_copy = |&node| world.found(world.machine(node), "key").is_some();
    assert!(replicas.iter().all(has_copy));
}

#[test]
#[ignore = "slow"]
fn removal_of_a_permanently_failed_node_lets_incarnation_gc_finish() {
    let (mut world, partition, _) = with_sole_copy_on_a_stopped_node();
    let node = fail_and_replace(&mut world, partition);
    let gone = &decided(&world, partition).gone;
    assert_eq!(gone[0].stage, RetirementStage::Retired);
    must(&mut world, 0, Command::Remove { node, fewer: false });
    world.run_within(60 * SECOND, World::at_rest);
}

/// Returns four nodes whose next repairs are minutes away, and the partition of "key".
fn resting() -> (World, PartitionId) {
    let mut world = World::with_partitions(40, 4);
    world.run_until(|world| world.node_count(0) == 1);
    world.grow(4);
    world.run_within(40 * SECOND, World::at_rest);
    world.run_steps(10 * SECOND);
    let ring = world.topology(0).unwrap().ring();
    (world, ring.partition(b"key", Routing::WholeKey))
}

/// Returns four nodes, the partition of "key", and the stopped machine that alone holds that key.
fn with_sole_copy_on_a_stopped_node() -> (World, PartitionId, usize) {
    let (mut world, partition) = resting();
    // The helpers read the topology of machine 0.
    let mut replicas = machines(&world, partition).into_iter();
    let lost = replicas.find(|&at| at != 0).unwrap();
    write(&world, lost);
    world.machines[lost].up = None;
    (world, partition, lost)
}

/// Marks the stopped replica as permanently failed. Waits for its successor, and then for long enough to
/// close and settle an incarnation.
fn fail_and_replace(world: &mut World, partition: PartitionId) -> NodeId {
    let (node, by_operator) = (stopped_replica(world, partition), false);
    must(
        world,
        0,
        Command::MarkPermanentlyFailed { node, by_operator },
    );
    world.run_within(60 * SECOND, |world| !world.topology(0).unwrap().holds(node));
    world.run_steps(15 * SECOND);
    node
}

fn stopped_replica(world: &World, partition: PartitionId) -> NodeId {
    let mut nodes = decided(world, partition).intended().into_iter();
    nodes.find(|&node| world.node_of(node).is_none()).unwrap()
}

/// Returns the number of these machines that hold "key".
fn copies(world: &World, machines: impl IntoIterator<Item = usize>) -> usize {
    let holds = |&at: &usize| world.found(at, "key").is_some();
    machines.into_iter().filter(holds).count()
}

fn others(machine: usize) -> impl Iterator<Item = usize> {
    (0..4).filter(move |&at| at != machine)
}
