//! Boot registration: stale disks, copied directories, and two processes of one node.

use ringwood_env::Random;
use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{OfflineMember, PeerReply, ReplicaRecord, ReplicaRequest, StopReason};

use super::put;
use crate::builders::store_request;
use crate::cluster_world::{Stepped, World};

#[test]
fn cluster_2_boots_are_registered_and_a_stale_disk_is_detected() {
    let mut world = World::of(3, 3);
    let me = world.id(2);
    let start = |world: &World| world.topology(0).unwrap().node(me).unwrap().start;
    let incarnation = |world: &World| world.topology(0).unwrap().node(me).unwrap().guest;
    let before = (start(&world), incarnation(&world));
    let image = world.machines[2].disk.image(5);
    for _ in 0..3 {
        let last = start(&world);
        world.restart(2);
        world.run_within(2000, |world| start(world) != last);
    }
    assert_eq!(incarnation(&world), before.1, "its disk has lost nothing");
    // Restore the disk from three boots ago.
    world.machines[2].up = None;
    world.machines[2].disk = image;
    let last = start(&world);
    world.start(2, None);
    world.run_until(|world| start(world) != last);
    assert_ne!(incarnation(&world), before.1);
    assert_eq!(world.machines[2].stopped, None);
}

/// The first node never joined, so it has no earlier bootstrap state that lists its peers.
#[test]
#[ignore = "slow"]
fn readmitted_first_node_finds_its_cluster_after_a_crash() {
    let mut world = World::resting(3, 3);
    let image = world.machines[0].disk.image(5);
    world.restart(0);
    world.run_until(|world| world.serves(0));
    put_back(&mut world, 0, image);
    world.start(0, None);
    world.run_within(8000, |world| world.topology(0).is_none());
    world.restart(0);
    let (_, cluster) = world.machines[0].up.as_ref().unwrap();
    assert!(cluster.topology().is_none() && cluster.cluster_id().is_some());
    assert_eq!(cluster.addresses().len(), 2);
    world.run_within(8000, |world| world.serves(0));
}

/// Invariants 1, 7 and 10: the disk has lost acknowledged writes and the dots that it assigned.
#[test]
#[ignore = "slow"]
fn cluster_2_stale_disk_serves_nothing_before_readmission() {
    for was_restarted_since in [true, false] {
        let mut world = World::complete(8, 3);
        let image = world.machines[2].disk.image(5);
        if was_restarted_since {
            world.restart(2);
            world.run_within(2000, |world| world.serves(2));
        }
        let written = write_at_both(&world, 2, 0);
        put_back(&mut world, 2, image);
        world.start(2, None);
        until_it_tells(&mut world, &written);
    }
}

/// disk-mark-1: the node has assigned no dot since the copy, so only the watermarks reveal the
/// loss.
#[test]
#[ignore = "slow"]
fn stale_disk_that_only_replicated_writes_is_detected() {
    let mut world = World::complete(9, 3);
    let image = world.machines[2].disk.image(5);
    let written = write_at_both(&world, 0, 2);
    put_back(&mut world, 2, image);
    world.start(2, None);
    until_it_tells(&mut world, &written);
}

/// Writes a key on one machine and replicates it to another.
pub(super) fn write_at_both(world: &World, minter: usize, other: usize) -> ReplicaRecord {
    world.write(minter, "key", put());
    let written = world.found(minter, "key").unwrap();
    let store = store_request(written.record.clone());
    let stored = world.asked_by(minter, other, "key", store);
    assert!(matches!(stored, PeerReply::Stored(_)), "{stored:?}");
    written
}

/// Stops a machine and replaces its disk.
pub(super) fn put_back(world: &mut World, at: usize, disk: FaultyDisk) {
    world.machines[at].up = None;
    world.machines[at].disk = disk;
}

/// Waits until the third machine returns the written value. Until then it may refuse, but must not
/// return anything else.
fn until_it_tells(world: &mut World, written: &ReplicaRecord) {
    world.run_within(8000, |world| {
        if !world.serves(0) {
            return false;
        }
        match world.asked_by(0, 2, "key", ReplicaRequest::Read) {
            PeerReply::Found(found) => assert_eq!(found.as_ref(), Some(written)),
            PeerReply::Failed(_) => return false,
            other => panic!("{other:?}"),
        }
        true
    });
}

/// older-1: all watermarks are lost, but the dots that the node assigned still reveal the loss.
#[test]
#[ignore = "slow"]
fn stale_disk_is_detected_when_all_nodes_restart_together() {
    let mut world = World::complete(10, 3);
    let image = world.machines[2].disk.image(5);
    let written = write_at_both(&world, 2, 0);
    put_back(&mut world, 2, image);
    for machine in &mut world.machines[..3] {
        machine.up = None;
    }
    for at in 0..3 {
        world.start(at, None);
    }
    until_it_tells(&mut world, &written);
}

/// older-1: several peers respond, but only one knows of the write that the copy lacks.
#[test]
#[ignore = "slow"]
fn copied_directory_waits_for_the_only_peer_with_evidence() {
    let mut world = World::complete(13, 3);
    let copy = world.machines[2].disk.copied(5);
    let written = write_at_both(&world, 0, 2);
    world.machines[0].up = None;
    put_back(&mut world, 2, copy);
    world.start(2, None);
    world.run_steps(4000);
    assert!(!world.serves(2), "it was taken for whole");
    world.start(0, None);
    until_it_tells(&mut world, &written);
}

/// Stops the machines, cleanly or by a crash, copies their disks file by file, and restarts them.
/// Returns how many detected the copy.
fn copy_disks(world: &mut World, in_order: bool, vouched: bool) -> usize {
    let guests = |world: &World| {
        let topology = world.topology(0).unwrap();
        [0, 1, 2].map(|at| topology.node(world.id(at)).unwrap().guest)
    };
    let before = guests(world);
    for machine in &mut world.machines[..3] {
        let (node, cluster) = machine.up.take().unwrap();
        drop(cluster);
        if in_order {
            node.close().unwrap();
        }
    }
    for at in 0..3 {
        let seed = world.random.next_u64();
        world.machines[at].disk = world.machines[at].disk.copied(seed);
        if vouched {
            let member = OfflineMember::open(&world.config(at).engine).unwrap();
            assert!(member.is_copied());
            member.vouch().unwrap();
        }
        world.start(at, None);
    }
    world.run_steps(6000);
    let serving = (0..3).filter(|&at| world.serves(at)).count();
    assert!(serving == 0 || guests(world) == before);
    serving
}

#[test]
#[ignore = "slow"]
fn cluster_resumes_from_complete_copies_of_all_disks() {
    let mut world = World::complete(14, 3);
    write_at_both(&world, 0, 2);
    assert_eq!(copy_disks(&mut world, true, false), 3);
    assert_eq!(copy_disks(&mut world, false, true), 3);
    assert_eq!(copy_disks(&mut world, false, false), 0, "nobody could know");
    // The nodes have waited without discarding anything.
    assert_eq!(copy_disks(&mut world, false, true), 3);
}

/// In a cluster of two, the first node is the sole voter, so no other node could readmit it.
#[test]
fn sole_voter_stops_on_a_stale_disk() {
    let mut world = World::of(11, 2);
    world.run_until(|world| {
        let mut partitions = world.topology(0).unwrap().partitions().iter();
        partitions.all(|one| one.replicas.len() == 2 && one.transition.is_none())
    });
    let image = world.machines[0].disk.image(5);
    write_at_both(&world, 0, 1);
    put_back(&mut world, 0, image);
    world.start(0, None);
    world.run_within(8000, |world| world.machines[0].stopped.is_some());
    assert_eq!(world.machines[0].stopped, Some(StopReason::StaleSoleVoter));
}

/// The Raft configuration on the disk is as stale as the rest of it.
#[test]
#[ignore = "slow"]
fn former_sole_voter_with_a_stale_disk_is_readmitted() {
    let mut world = World::of(16, 2);
    let copy = world.machines[0].disk.copied(5);
    world.grow(3);
    world.run_until(World::is_complete);
    let written = write_at_both(&world, 0, 2);
    put_back(&mut world, 0, copy);
    world.start(0, None);
    world.run_within(8000, |world| {
        let read = || world.asked_by(1, 0, "key", ReplicaRequest::Read);
        world.serves(0)
            && matches!(read(), PeerReply::Found(found) if found.as_ref() == Some(&written))
    });
}

#[test]
fn cluster_2_two_processes_from_one_disk_do_not_both_run() {
    let mut world = World::of(4, 3);
    let copy = world.machines[2].disk.image(5);
    let at = world.add_machine();
    world.machines[at].disk = copy;
    world.start(at, None);
    world.run_within(8000, |world| {
        world
            .machines
            .iter()
            .any(|machine| machine.stopped.is_some())
    });
    let stopped = world.machines.iter().filter(|one| one.stopped.is_some());
    assert_eq!(stopped.count(), 1);
}

/// Both have the same generation, so the transport cannot tell them apart.
#[test]
#[ignore = "slow"]
fn cluster_2_one_of_two_copies_started_in_the_same_second_survives() {
    for steps_between in [0, 20, 150] {
        let mut world = World::resting(4, 3);
        world.machines[2].up.take().unwrap().0.close().unwrap();
        let copies = [5, 6].map(|seed| {
            let at = world.add_machine();
            world.machines[at].disk = world.machines[2].disk.image(seed);
            world.start(at, None);
            world.run_steps(steps_between);
            at
        });
        world.run_steps(6000);
        let goes_on = |&&at: &&usize| world.serves(at) && world.machines[at].stopped.is_none();
        assert_eq!(copies.iter().filter(goes_on).count(), 1, "{steps_between}");
    }
}
