//! The protections that a cluster demands of its members.

use std::time::Duration;

use ringwood_control::protections::{Demands, Unprotected};
use ringwood_control::topology::{Command, NodeState, Release, UpgradeState};
use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{
    Cluster, ClusterInput, Node, OfflineMember, OpenError, Protection, Protections, StopReason,
};

use crate::cluster_world::{Stepped, World};

const NONE: Protections = Protections::NONE;

fn tokens() -> Protections {
    Protections::from_iter([Protection::Tokens])
}

fn lacks_tokens() -> Unprotected {
    Unprotected { missing: tokens() }
}

fn cluster(seed: u64, count: usize) -> World {
    let mut world = World::with_partitions(seed, 4);
    world.run_until(|world| world.serves(0));
    world.grow(count);
    world
}

/// Returns three nodes that know that their cluster demands tokens.
fn protected_cluster(seed: u64) -> World {
    let mut world = cluster(seed, 3);
    for at in 0..3 {
        restart(&mut world, at, tokens());
    }
    world.run_until(|world| (0..3).all(|at| world.node(at).demands().demanded == tokens()));
    world
}

fn demands(world: &World, at: usize) -> Demands {
    Demands::of(world.topology(at).unwrap())
}

/// Restarts a machine with `protections`, and waits until it serves.
fn restart(world: &mut World, at: usize, protections: Protections) {
    world.protections.insert(at, protections);
    world.restart(at);
    world.run_until(|world| world.serves(at));
}

/// Stops a machine, and returns the refusal of a start without protections. No message is delivered.
fn refusal(world: &mut World, at: usize) -> Option<Unprotected> {
    world.machines[at].up = None;
    world.protections.insert(at, NONE);
    let node = Node::open(world.config(at)).unwrap();
    match Cluster::open(&node, world.info(at), world.now) {
        Err(OpenError::Unprotected(refusal)) => Some(refusal),
        opened => opened.map(|_| None).unwrap(),
    }
}

fn waive(world: &mut World, at: usize, is_waived: bool) {
    // The offers of the members must not change the register meanwhile.
    world.run_seconds(3);
    let topology = world.topology(at).unwrap();
    let changed = Demands::of(topology).with_waiver(tokens(), is_waived);
    let command = changed.settled(topology).command(topology);
    world.propose(at, command).unwrap().unwrap();
    world.run_seconds(1);
}

#[test]
#[ignore = "slow"]
fn protections_1_demand_follows_the_last_member_also_under_an_upgrade_hold() {
    let mut world = cluster(1, 3);
    let topology = world.topology(0).unwrap();
    assert_eq!(topology.find_register(Demands::REGISTER), None);
    let protocol = Release::NEWEST.protocol;
    let hold = topology.upgrade_command(UpgradeState::Held { protocol });
    world.propose(0, hold).unwrap().unwrap();

    let more = Protections::from_iter([Protection::Tokens, Protection::AuditLog]);
    restart(&mut world, 0, more);
    restart(&mut world, 1, tokens());
    // A change that has not reached every member can be taken back.
    restart(&mut world, 1, NONE);
    restart(&mut world, 1, tokens());
    world.run_seconds(2);
    assert_eq!(demands(&world, 0).demanded(), NONE);

    restart(&mut world, 2, more);
    world.run_until(|world| (0..3).all(|at| demands(world, at).demanded() == tokens()));
    for at in 0..3 {
        assert_eq!(refusal(&mut world, at), Some(lacks_tokens()));
    }
}

#[test]
#[ignore = "slow"]
fn waiver_lasts_until_it_is_cancelled_or_no_member_has_the_protection() {
    let mut world = protected_cluster(2);
    waive(&mut world, 0, true);
    restart(&mut world, 1, NONE);
    restart(&mut world, 1, tokens());
    world.run_seconds(2);
    assert_eq!(demands(&world, 0).demanded(), NONE);
    waive(&mut world, 0, false);
    assert_eq!(refusal(&mut world, 1), Some(lacks_tokens()));
    restart(&mut world, 1, tokens());

    waive(&mut world, 0, true);
    for at in 0..3 {
        assert_eq!(demands(&world, at).waived(), tokens());
        restart(&mut world, at, NONE);
    }
    world.run_until(|world| demands(world, 0).waived() == NONE);
    // A new member replays the demand in the log, which must not stop it.
    world.grow(4);
    for at in 0..4 {
        restart(&mut world, at, tokens());
    }
    world.run_until(|world| demands(world, 0).demanded() == tokens());
}

#[test]
#[ignore = "slow"]
fn member_that_missed_a_waiver_adopts_it_from_a_peer() {
    let mut world = protected_cluster(3);
    let outdated = world.node(0).demands();
    world.machines[2].up = None;
    waive(&mut world, 0, true);
    assert_eq!(refusal(&mut world, 2), Some(lacks_tokens()));

    let node = Node::open(world.config(2)).unwrap();
    assert_eq!(Cluster::stored_peer_addresses(&node).unwrap().len(), 2);
    node.adopt_demands(world.node(0).demands()).unwrap();
    node.adopt_demands(outdated).unwrap();
    drop(node);
    restart(&mut world, 2, NONE);
}

#[test]
#[ignore = "slow"]
fn dead_member_without_an_offer_delays_the_demand_until_it_is_removed() {
    let mut world = cluster(4, 3);
    world.run_until(World::is_complete);
    let at = world.add_machine();
    world.coordinators.insert(at);
    world.join(at, 0).unwrap();
    world.run_until(|world| world.serves(at));
    let node = world.id(at);
    world.machines[at].up = None;
    let by_operator = true;
    let fail = Command::MarkPermanentlyFailed { node, by_operator };
    world.propose(0, fail).unwrap().unwrap();
    for at in 0..3 {
        restart(&mut world, at, tokens());
    }
    world.run_seconds(2);
    let (known, topology) = (demands(&world, 0), world.topology(0).unwrap());
    assert_eq!(
        topology.node(node).unwrap().state,
        NodeState::PermanentlyFailed
    );
    let silent = known.members(topology).filter(|(_, offer)| offer.is_none());
    assert_eq!(Vec::from_iter(silent.map(|(member, _)| member.id)), [node]);
    assert_eq!(known.demanded(), NONE);

    let fewer = false;
    world
        .propose(0, Command::Remove { node, fewer })
        .unwrap()
        .unwrap();
    world.run_until(|world| demands(world, 0).demanded() == tokens());
}

/// Restarts a member without tokens after it has missed the demand for them. Returns whether it served
/// data or changed the cluster before it stopped.
fn member_that_missed_the_demand_serves() -> bool {
    let mut world = cluster(5, 3);
    world.run_until(World::is_complete);
    restart(&mut world, 2, tokens());
    world.run_until(|world| demands(world, 0).offered() == tokens());
    world.machines[2].up = None;
    restart(&mut world, 0, tokens());
    restart(&mut world, 1, tokens());
    world.run_until(|world| demands(world, 1).demanded() == tokens());

    world.protections.insert(2, NONE);
    world.restart(2);
    let command = Command::SetRegister {
        name: "anonymous".into(),
        revision: 0,
        value: Box::default(),
    };
    let until = world.now.after(Duration::from_secs(60));
    world.handle(
        2,
        ClusterInput::Propose {
            tag: 1,
            command,
            until,
        },
    );
    world.run_until(|world| world.machines[2].stopped.is_some());
    let has_changed_cluster = world
        .topology(0)
        .unwrap()
        .find_register("anonymous")
        .is_some();
    assert_eq!(
        world.machines[2].stopped,
        Some(StopReason::Unprotected(lacks_tokens()))
    );
    let has_served = world.serves(2);
    assert_eq!(refusal(&mut world, 2), Some(lacks_tokens()));
    has_served || has_changed_cluster
}

#[test]
#[ignore = "slow"]
fn protections_2_member_that_missed_the_demand_stops_before_it_serves() {
    assert!(!member_that_missed_the_demand_serves());
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn weaker_offer_that_serves_before_its_commit_is_detected() {
    use ringwood_node::plant::{Plant, plant};

    plant(Some(Plant::WeakerOfferServesEarly));
    let has_served = member_that_missed_the_demand_serves();
    plant(None);
    assert!(has_served);
}

#[test]
#[ignore = "slow"]
fn protections_2_admitted_node_with_less_stops_before_it_serves() {
    let mut world = protected_cluster(6);
    // The first node is new, and the second one replaces the lost disk of a member.
    let new = world.add_machine();
    (world.machines[2].up, world.machines[2].disk) = (None, FaultyDisk::new(1));
    world.protections.insert(2, NONE);
    world.run_seconds(10);
    for at in [new, 2] {
        world.join(at, 0).unwrap();
        world.run_until(|world| world.machines[at].stopped.is_some());
        let stopped = world.machines[at].stopped;
        assert_eq!(stopped, Some(StopReason::Unprotected(lacks_tokens())));
        assert!(!world.serves(at));
    }
    assert_eq!(demands(&world, 0).demanded(), tokens());
}

#[test]
#[ignore = "slow"]
fn recovered_cluster_keeps_the_demands() {
    let mut world = protected_cluster(7);
    for machine in &mut world.machines {
        machine.up = None;
    }
    let survivor = OfflineMember::open(&world.config(0).engine).unwrap();
    survivor.force_new_cluster().unwrap();
    assert_eq!(refusal(&mut world, 0), Some(lacks_tokens()));
    restart(&mut world, 0, tokens());
    waive(&mut world, 0, true);
    restart(&mut world, 0, NONE);
}

#[test]
fn standalone_node_keeps_its_protections_until_a_waiver_and_passes_them_to_its_cluster() {
    let mut world = World::with_partitions(8, 4);
    let at = world.add_machine();
    let open = |world: &mut World, protections| {
        world.protections.insert(at, protections);
        Node::open(world.config(at))
    };
    let is_refused =
        |opened| matches!(opened, Err(OpenError::Unprotected(one)) if one == lacks_tokens());
    open(&mut world, NONE).unwrap();
    open(&mut world, tokens()).unwrap();
    assert!(is_refused(open(&mut world, NONE)));

    let waiving = open(&mut world, tokens()).unwrap();
    waiving.waive_locally(tokens(), true).unwrap();
    drop(waiving);
    open(&mut world, tokens()).unwrap();
    open(&mut world, NONE).unwrap();
    // The waiver has ended with the start that used it.
    open(&mut world, tokens()).unwrap();
    assert!(is_refused(open(&mut world, NONE)));

    world.protections.insert(at, tokens());
    world.start(at, None);
    assert_eq!(demands(&world, at).demanded(), tokens());
}
