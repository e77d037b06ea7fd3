//! The control plane: bootstrap, joining, boot registration, stale and lost disks, voters and
//! clocks.

mod auto_rebalance;
mod coordinators;
mod empty_disks;
mod feature_gate;
mod sole_voter;

use std::ops::Bound::Unbounded;
use std::time::Duration;

use ringwood_env::Random;
use ringwood_env::faulty::FaultyDisk;
use ringwood_lsm::ReadOptions;
use ringwood_node::{
    JoinRequest, JoinResponse, NodeError, OfflineMember, Payload, PeerReply, ReplicaRecord,
    ReplicaRequest, StopReason,
};
use ringwood_protocol::quorum;
use ringwood_protocol::topology::{Command, NodeState, Refused, TargetPlacement};
use ringwood_types::{Hlc, NodeId, RecordHead, Routing};

use crate::cluster_world::{Packet, World, site};
use crate::world::START;

#[test]
fn nodes_join_and_missing_replicas_are_placed() {
    let mut world = World::of(1, 3);
    world.steps(4000, World::is_complete);
    let views: Vec<_> = (0..3)
        .map(|at| {
            let (node, _) = world.machines[at].up.as_ref().unwrap();
            node.view().unwrap().ring()
        })
        .collect();
    assert!(views.iter().all(|ring| *ring == views[0]));
}

pub(crate) fn put() -> Payload {
    Payload::Put {
        value: "value".into(),
        content_type: String::new(),
        deadline: None,
    }
}

#[test]
fn returning_node_is_repaired_and_tombstones_are_purged() {
    let mut world = World::of(7, 3);
    world.steps(4000, World::is_complete);
    world.write(0, "stays", put());
    world.write(0, "goes", put());
    world.machines[2].up = None;
    world.write(1, "missed", put());
    world.write(0, "goes", Payload::Delete);
    world.restart(2);
    world.steps(2000, |world| world.serves(2));
    let has = |world: &World, key, of| world.found(2, key) == world.found(of, key);
    world.steps(4000, |world| {
        // The tombstone may have been purged already, if all replicas have reported their status.
        let goes = world.found(2, "goes");
        let is_gone =
            goes.is_none_or(|found| RecordHead::decode(&found.record).unwrap().is_tombstone());
        has(world, "stays", 0) && has(world, "missed", 1) && is_gone
    });
    assert!(world.found(2, "missed").is_some() && world.found(2, "stays").is_some());
    // The tombstone stays for as long as a replica may lack it.
    world.steps(400_000, |world| {
        (0..3).all(|at| world.found(at, "goes").is_none())
    });
    assert!(world.found(2, "missed").is_some());
}

#[test]
fn repairs_continue_when_status_responses_are_lost() {
    let mut world = World::of(9, 3);
    world.steps(4000, World::is_complete);
    world.restart(2);
    world.steps(2000, |world| world.serves(2));
    world.words_lost = 100;
    world.steps(20_000, |world| {
        let (_, cluster) = world.machines[2].up.as_ref().unwrap();
        cluster.repair_age(world.now).is_some()
    });
    assert_eq!(world.words_lost, 0);
}

#[test]
fn cluster_1_any_member_can_commit_commands() {
    let mut world = World::of(2, 3);
    for (at, name) in ["a", "b", "c"].into_iter().enumerate() {
        let policy = b"{}".to_vec().into();
        let command = Command::CreateNamespace {
            name: name.into(),
            policy,
        };
        let made = world.propose(at, command.clone()).unwrap().unwrap();
        assert!(made.namespace.is_some());
        let again = world.propose(at, command).unwrap();
        assert!(matches!(again, Err(Refused::NamespaceExists { .. })));
    }
    world.steps(1000, |world| {
        world.machines.iter().all(|machine| {
            let (node, _) = machine.up.as_ref().unwrap();
            ["a", "b", "c"]
                .iter()
                .all(|name| node.namespace(name).is_ok())
        })
    });
}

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
        world.steps(2000, |world| start(world) != last);
    }
    assert_eq!(incarnation(&world), before.1, "its disk has lost nothing");
    // Restore the disk from three boots ago.
    world.machines[2].up = None;
    world.machines[2].disk = image;
    let last = start(&world);
    world.start(2, None);
    world.steps(4000, |world| start(world) != last);
    assert_ne!(incarnation(&world), before.1);
    assert_eq!(world.machines[2].stopped, None);
}

/// The first node never joined, so it has no earlier bootstrap state that lists its peers.
#[test]
fn readmitted_first_node_finds_its_cluster_after_a_crash() {
    let mut world = World::of(3, 3);
    world.steps(8000, World::at_rest);
    let image = world.machines[0].disk.image(5);
    world.restart(0);
    world.steps(4000, |world| world.serves(0));
    put_back(&mut world, 0, image);
    world.start(0, None);
    world.steps(8000, |world| world.topology(0).is_none());
    world.restart(0);
    let (_, cluster) = world.machines[0].up.as_ref().unwrap();
    assert!(cluster.topology().is_none() && cluster.cluster_id().is_some());
    assert_eq!(cluster.addresses().len(), 2);
    world.steps(8000, |world| world.serves(0));
}

/// Invariants 1, 7 and 10: the disk has lost acknowledged writes and the dots that it assigned.
#[test]
fn cluster_2_stale_disk_serves_nothing_before_readmission() {
    for was_restarted_since in [true, false] {
        let mut world = World::of(8, 3);
        world.steps(4000, World::is_complete);
        let image = world.machines[2].disk.image(5);
        if was_restarted_since {
            world.restart(2);
            world.steps(2000, |world| world.serves(2));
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
fn stale_disk_that_only_replicated_writes_is_detected() {
    let mut world = World::of(9, 3);
    world.steps(4000, World::is_complete);
    let image = world.machines[2].disk.image(5);
    let written = write_at_both(&world, 0, 2);
    put_back(&mut world, 2, image);
    world.start(2, None);
    until_it_tells(&mut world, &written);
}

/// Writes a key on one machine and replicates it to another.
fn write_at_both(world: &World, minter: usize, other: usize) -> ReplicaRecord {
    world.write(minter, "key", put());
    let written = world.found(minter, "key").unwrap();
    let store = ReplicaRequest::Store {
        record: written.record.clone(),
        deadline: None,
    };
    let stored = world.asked_by(minter, other, "key", store);
    assert!(matches!(stored, PeerReply::Stored(_)), "{stored:?}");
    written
}

/// Stops a machine and replaces its disk.
fn put_back(world: &mut World, at: usize, disk: FaultyDisk) {
    world.machines[at].up = None;
    world.machines[at].disk = disk;
}

/// Waits until the third machine returns the written value. Until then it may refuse, but must not
/// return anything else.
fn until_it_tells(world: &mut World, written: &ReplicaRecord) {
    world.steps(8000, |world| {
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
fn stale_disk_is_detected_when_all_nodes_restart_together() {
    let mut world = World::of(10, 3);
    world.steps(4000, World::is_complete);
    let image = world.machines[2].disk.image(5);
    let written = write_at_both(&world, 2, 0);
    put_back(&mut world, 2, image);
    for at in 0..3 {
        world.machines[at].up = None;
    }
    for at in 0..3 {
        world.start(at, None);
    }
    until_it_tells(&mut world, &written);
}

/// older-1: several peers respond, but only one knows of the write that the copy lacks.
#[test]
fn copied_directory_waits_for_the_only_peer_with_evidence() {
    let mut world = World::of(13, 3);
    world.steps(4000, World::is_complete);
    let copy = world.machines[2].disk.copied(5);
    let written = write_at_both(&world, 0, 2);
    world.machines[0].up = None;
    put_back(&mut world, 2, copy);
    world.start(2, None);
    (0..4000).for_each(|_| world.step());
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
    for at in 0..3 {
        let (node, cluster) = world.machines[at].up.take().unwrap();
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
    (0..6000).for_each(|_| world.step());
    let serving = (0..3).filter(|&at| world.serves(at)).count();
    assert!(serving == 0 || guests(world) == before);
    serving
}

#[test]
fn cluster_resumes_from_complete_copies_of_all_disks() {
    let mut world = World::of(14, 3);
    world.steps(4000, World::is_complete);
    write_at_both(&world, 0, 2);
    assert_eq!(copy_disks(&mut world, true, false), 3);
    assert_eq!(copy_disks(&mut world, false, true), 3);
    assert_eq!(copy_disks(&mut world, false, false), 0, "nobody could know");
    // The nodes have waited without discarding anything.
    assert_eq!(copy_disks(&mut world, false, true), 3);
}

/// A node that has not received the topology must not report an existing namespace as missing.
#[test]
fn node_without_a_topology_does_not_report_a_namespace_as_missing() {
    let mut world = World::of(12, 3);
    world.machines[2].up = None;
    world.start(2, None);
    let (node, _) = world.machines[2].up.as_ref().unwrap();
    let found = node.namespace("made meanwhile").map(drop);
    assert!(matches!(found, Err(NodeError::NoView)), "{found:?}");
    assert!(matches!(
        node.namespace_admin().list(10, None),
        Err(NodeError::NoView)
    ));
    world.steps(4000, |world| world.serves(2));
    let (node, _) = world.machines[2].up.as_ref().unwrap();
    let found = node.namespace("made meanwhile").map(drop);
    assert!(matches!(found, Err(NodeError::NoSuchNamespace { .. })));
}

/// In a cluster of two, the first node is the sole voter, so no other node could readmit it.
#[test]
fn sole_voter_stops_on_a_stale_disk() {
    let mut world = World::of(11, 2);
    world.steps(4000, |world| {
        let mut partitions = world.topology(0).unwrap().partitions().iter();
        partitions.all(|one| one.replicas.len() == 2 && one.transition.is_none())
    });
    let image = world.machines[0].disk.image(5);
    write_at_both(&world, 0, 1);
    put_back(&mut world, 0, image);
    world.start(0, None);
    world.steps(8000, |world| world.machines[0].stopped.is_some());
    assert_eq!(world.machines[0].stopped, Some(StopReason::StaleSoleVoter));
}

/// The Raft configuration on the disk is as stale as the rest of it.
#[test]
fn former_sole_voter_with_a_stale_disk_is_readmitted() {
    let mut world = World::of(16, 2);
    let copy = world.machines[0].disk.copied(5);
    world.grow(3);
    world.steps(4000, World::is_complete);
    let written = write_at_both(&world, 0, 2);
    put_back(&mut world, 0, copy);
    world.start(0, None);
    world.steps(8000, |world| {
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
    world.steps(8000, |world| {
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
fn cluster_2_one_of_two_copies_started_in_the_same_second_survives() {
    for steps_between in [0, 20, 150] {
        let mut world = World::of(4, 3);
        world.steps(8000, World::at_rest);
        world.machines[2].up.take().unwrap().0.close().unwrap();
        let copies = [5, 6].map(|seed| {
            let at = world.add_machine();
            world.machines[at].disk = world.machines[2].disk.image(seed);
            world.start(at, None);
            (0..steps_between).for_each(|_| world.step());
            at
        });
        (0..6000).for_each(|_| world.step());
        let goes_on = |&&at: &&usize| world.serves(at) && world.machines[at].stopped.is_none();
        assert_eq!(copies.iter().filter(goes_on).count(), 1, "{steps_between}");
    }
}

#[test]
fn cluster_3_lost_disk_is_replaced_but_a_running_node_is_not() {
    let mut world = World::of(5, 3);
    let (old, lives) = (world.id(2), world.id(1));
    // Start a second node as n1 while n1 is running.
    let stranger = world.add_machine();
    let refused = world.join_as(stranger, site(1), 0);
    assert_eq!(refused, Err(JoinResponse::MemberRunning(lives)));
    // n2 has lost its disk.
    world.machines[2].up = None;
    world.machines[2].disk = FaultyDisk::new(99);
    world.join(2, 0).unwrap();
    assert_eq!(world.id(2), old);
    world.steps(2000, |world| world.node_count(2) == 3);
    let state = |world: &World| world.topology(0).unwrap().node(old).unwrap().state;
    assert_eq!(state(&world), NodeState::Joined);
}

/// A join request times out, the retry is accepted, and then the first request arrives.
#[test]
fn cluster_3_delayed_join_request_stops_no_node() {
    let mut world = World::of(7, 3);
    let join = JoinRequest(site(2).to_new_node(world.id(2), 99));
    world.packets.push((2, 0, Packet::Join(0, join)));
    (0..3000).for_each(|_| world.step());
    assert!((0..3).all(|at| world.serves(at)));
    assert!(
        world
            .joined
            .values()
            .all(|one| !matches!(one, JoinResponse::Accepted(_)))
    );
}

#[test]
fn removed_node_learns_of_its_removal() {
    let mut world = World::of(6, 4);
    let gone = world.id(3);
    let by_operator = true;
    let failed = Command::MarkPermanentlyFailed {
        node: gone,
        by_operator,
    };
    world.machines[3].up = None;
    world.propose(0, failed).unwrap().unwrap();
    let remove = Command::Remove {
        node: gone,
        fewer: true,
    };
    world.propose(1, remove).unwrap().unwrap();
    world.steps(4000, |world| {
        let node = world.topology(0).unwrap().node(gone).unwrap();
        node.state == NodeState::Removed
    });
    world.start(3, None);
    // Even without contact from its peers, the node finds out when its registration is refused.
    world.steps(4000, |world| world.machines[3].stopped.is_some());
    assert_eq!(world.machines[3].stopped, Some(StopReason::Removed));
}

#[test]
fn node_that_has_left_learns_of_it_while_running() {
    let mut world = World::of(7, 4);
    world.steps(8000, World::is_complete);
    let node = world.id(3);
    let leave = Command::Leave { node, fewer: false };
    world.propose(0, leave).unwrap().unwrap();
    world.steps(20_000, |world| world.machines[3].stopped.is_some());
    assert_eq!(world.machines[3].stopped, Some(StopReason::Removed));
}

#[test]
fn metadata_group_survives_a_leave_right_after_a_crash() {
    for (dead, leaves) in [(1, 0), (1, 2), (2, 1)] {
        let mut world = World::of(7, 3);
        world.steps(8000, World::at_rest);
        let (node, failed) = (world.id(leaves), world.id(dead));
        world.machines[dead].up = None;
        let leave = Command::Leave { node, fewer: true };
        world.propose(0, leave).unwrap().unwrap();
        (0..3000).for_each(|_| world.step());
        let given_up = Command::MarkPermanentlyFailed {
            node: failed,
            by_operator: true,
        };
        let stays = 3 - dead - leaves;
        world.propose(stays, given_up).unwrap().unwrap();
        assert_eq!(voters(&world, stays), [world.id(stays)]);
        let remove = Command::Remove {
            node: failed,
            fewer: true,
        };
        world.propose(stays, remove).unwrap().unwrap();
        world.steps(20_000, |world| world.machines[leaves].stopped.is_some());
    }
}

/// The dying node has acknowledged the leave command, so the leader cannot know that it is dead.
#[test]
fn voters_1_metadata_group_survives_a_crash_right_after_a_leave() {
    for (dead, leaves) in [(1, 2), (2, 1)] {
        let mut world = World::of(7, 3);
        world.steps(8000, World::at_rest);
        let node = world.id(leaves);
        let leave = Command::Leave { node, fewer: true };
        world.propose(0, leave).unwrap().unwrap();
        world.machines[dead].up = None;
        (0..3000).for_each(|_| world.step());
        must_decide(&mut world, 0);
    }
}

#[test]
fn voters_2_permanently_failed_voter_returns_and_completes_a_majority() {
    for dies in [0, 1] {
        let mut world = World::of(7, 3);
        world.steps(8000, World::at_rest);
        let (node, by_operator) = (world.id(2), true);
        world.machines[2].up = None;
        let given_up = Command::MarkPermanentlyFailed { node, by_operator };
        world.propose(0, given_up).unwrap().unwrap();
        (0..1000).for_each(|_| world.step());
        world.machines[dies].up = None;
        world.start(2, None);
        world.steps(8000, |world| world.serves(2));
    }
}

fn voters(world: &World, at: usize) -> Vec<NodeId> {
    let (_, cluster) = world.machines[at].up.as_ref().unwrap();
    cluster.status().members.voters().to_vec()
}

/// The first node is the leader and, in a cluster of two, the sole voter.
#[test]
fn leaving_node_is_demoted_before_it_stops() {
    for (count, leaves) in [(2, 0), (2, 1), (3, 0), (3, 2), (4, 0)] {
        let mut world = World::of(7, count);
        (0..2000).for_each(|_| world.step());
        let (node, stays) = (world.id(leaves), (leaves + 1) % count);
        let leave = Command::Leave { node, fewer: true };
        world.propose(stays, leave).unwrap().unwrap();
        world.steps(20_000, |world| world.machines[leaves].stopped.is_some());
        world.machines[leaves].up = None;
        assert!(!voters(&world, stays).contains(&node));
        must_decide(&mut world, stays);
    }
}

#[track_caller]
fn must_decide(world: &mut World, at: usize) {
    let (name, policy) = ("later".into(), b"{}".to_vec().into());
    let command = Command::CreateNamespace { name, policy };
    world.propose(at, command).unwrap().unwrap();
}

/// The leaving node holds no partitions. Another voter is down, and so is its possible successor.
#[test]
fn leaving_node_stays_while_its_vote_is_needed() {
    let mut world = World::of(7, 4);
    world.steps(8000, World::at_rest);
    let node = *voters(&world, 0)
        .iter()
        .find(|&&one| one != world.id(0))
        .unwrap();
    let leaves = world.machine(node);
    let others: Vec<usize> = (0..4).filter(|&at| at != leaves).collect();
    let topology = world.topology(0).unwrap();
    let wanted = topology
        .ring()
        .partitions()
        .iter()
        .map(|partition| TargetPlacement {
            partition,
            nodes: others.iter().map(|&at| world.id(at)).collect(),
        });
    let (based_on, wanted) = (topology.layout(), wanted.collect());
    let plan = Command::ApplyPlan { based_on, wanted };
    world.propose(0, plan).unwrap().unwrap();
    world.steps(8000, |world| !world.topology(0).unwrap().holds(node));
    for &at in &others[1..] {
        world.machines[at].up = None;
    }
    let leave = Command::Leave { node, fewer: false };
    world.propose(0, leave).unwrap().unwrap();
    (0..3000).for_each(|_| world.step());
    must_decide(&mut world, 0);
    others[1..].iter().for_each(|&at| world.start(at, None));
    world.steps(8000, |world| world.machines[leaves].stopped.is_some());
}

/// A node is marked as permanently failed, and returns with an intact disk.
#[test]
fn permanently_failed_node_is_not_treated_as_stale() {
    let mut world = World::of(21, 4);
    world.steps(8000, World::at_rest);
    let me = world.id(2);
    let guest = |world: &World| world.topology(0).unwrap().node(me).unwrap().guest;
    let before = guest(&world);
    world.machines[2].up = None;
    let by_operator = true;
    let failed = Command::MarkPermanentlyFailed {
        node: me,
        by_operator,
    };
    world.propose(0, failed).unwrap().unwrap();
    world.steps(40_000, |world| {
        let mut partitions = world.topology(0).unwrap().partitions().iter();
        partitions.all(|one| one.replica(me).is_none()) && world.at_rest()
    });
    let start = world.topology(0).unwrap().node(me).unwrap().start;
    world.start(2, None);
    world.steps(4000, |world| {
        world.topology(0).unwrap().node(me).unwrap().start != start
    });
    assert_eq!(guest(&world), before, "its disk has lost nothing");
}

/// Runs the moves of a rebalance without any faults.
#[test]
fn moves_without_faults_lose_no_data() {
    let mut world = World::of(22, 4);
    world.steps(8000, World::at_rest);
    let view = world.machines[0].up.as_ref().unwrap().0.view().unwrap();
    let (partition, _) = view.route(b"key", Routing::WholeKey);
    let at = |world: &World| {
        world
            .topology(0)
            .unwrap()
            .partition(partition)
            .unwrap()
            .clone()
    };
    let replicas: Vec<NodeId> = at(&world).replicas.iter().map(|one| one.node).collect();
    let [a, b, c] = replicas[..] else { panic!() };
    let d = (0..4)
        .map(|at| world.id(at))
        .find(|one| !replicas.contains(one))
        .unwrap();
    world.write(world.machine(a), "key", put());
    let written = world.found(world.machine(a), "key").unwrap();
    for to in [b, c] {
        let record = written.record.clone();
        let store = ReplicaRequest::Store {
            record,
            deadline: None,
        };
        let stored = world.serve(world.machine(to), "key", store);
        assert!(matches!(stored, PeerReply::Stored(_)), "{stored:?}");
    }
    let plan = |world: &mut World, nodes: [NodeId; 3]| {
        let wanted = vec![ringwood_protocol::topology::TargetPlacement {
            partition,
            nodes: nodes.to_vec(),
        }];
        let based_on = world.topology(0).unwrap().layout();
        world
            .propose(0, Command::ApplyPlan { based_on, wanted })
            .unwrap()
            .unwrap();
        world.steps(8000, |world| {
            let one = at(world);
            one.transition.is_none() && nodes.iter().all(|&node| one.replica(node).is_some())
        });
    };
    plan(&mut world, [b, c, d]);
    world.steps(8000, |world| {
        let settled = |one: &ringwood_protocol::topology::RetiredIncarnation| {
            matches!(
                one.stage,
                ringwood_protocol::topology::RetirementStage::Settled { .. }
            )
        };
        at(world).gone.iter().any(settled)
    });
    plan(&mut world, [a, c, d]);
    world.steps(20_000, World::at_rest);
    plan(&mut world, [a, b, c]);
    world.steps(20_000, World::at_rest);
    for node in [a, b, c] {
        assert!(world.found(world.machine(node), "key").is_some());
    }
}

#[test]
fn replicas_with_equal_seen_clocks_stream_no_chunks() {
    let mut world = World::of(31, 3);
    world.steps(8000, World::is_complete);
    let written = write_at_both(&world, 0, 1);
    world.pages = 0;
    for at in 0..3 {
        world.restart(at);
    }
    world.steps(8000, |world| {
        let mut all = world.machines.iter().flat_map(|one| &one.up);
        all.all(|(_, cluster)| cluster.repair_age(world.now).is_some())
    });
    assert_eq!(world.found(2, "key"), Some(written));
    // One partition of 64. A boot counts its unused counters as seen, so the second replica lacks
    // dots too.
    assert!((1..=4).contains(&world.pages), "{}", world.pages);
}

#[test]
fn data_of_a_cancelled_move_is_cleaned_up_across_a_restart() {
    for restarts in [false, true] {
        let mut world = World::of(32, 4);
        world.steps(8000, World::is_complete);
        let topology = world.topology(0).unwrap();
        let partition = topology.ring().partition(b"key", Routing::WholeKey);
        let mut nodes = topology.partition(partition).unwrap().intended();
        let (from, based_on) = (world.machine(nodes[0]), topology.layout());
        let to = (0..4).find(|&at| !nodes.contains(&world.id(at))).unwrap();
        nodes[0] = world.id(to);
        (0..100).for_each(|_| world.step());
        world.write(from, "key", put());
        // This keeps the move from passing its fence.
        world.words_lost = u32::MAX;
        let wanted = vec![TargetPlacement { partition, nodes }];
        world
            .propose(from, Command::ApplyPlan { based_on, wanted })
            .unwrap()
            .unwrap();
        let holds = |world: &World| {
            let data = world.machines[to]
                .up
                .as_ref()
                .unwrap()
                .0
                .engine()
                .keyspace("data")
                .unwrap();
            let mut all = data
                .range((Unbounded, Unbounded), &ReadOptions::default())
                .unwrap();
            all.seek_to_first().unwrap();
            all.valid()
        };
        world.steps(2000, holds);
        world
            .propose(to, Command::Cancel { from: None })
            .unwrap()
            .unwrap();
        world.words_lost = 0;
        if restarts {
            world.machines[from].up = None;
            world.restart(to);
            (0..4000).for_each(|_| world.step());
            assert!(
                world.serves(to) && holds(&world),
                "it may be needed while a replica is away"
            );
            world.restart(from);
        }
        world.steps(4000, |world| !holds(world) && world.serves(from));
        assert!(world.found(from, "key").is_some());
    }
}

#[test]
fn no_node_is_marked_failed_after_an_hour_without_a_voter_majority() {
    let mut world = World::of(33, 3);
    world.steps(8000, World::at_rest);
    (world.machines[1].up, world.machines[2].up) = (None, None);
    for _ in 0..36_000 {
        world.now = world.now.after(Duration::from_millis(95));
        world.step();
    }
    let age = world.machines[0]
        .up
        .as_ref()
        .unwrap()
        .1
        .repair_age(world.now);
    assert!(
        age.is_none_or(|age| age.as_secs() >= 3600),
        "to try is not to repair"
    );
    world.write(0, "key", put());
    world.restart(1);
    world.restart(2);
    world.steps(20_000, |world| {
        world.serves(1) && world.serves(2) && world.at_rest()
    });
    world.steps(20_000, |world| {
        (1..3).all(|at| world.found(at, "key").is_some())
    });
    assert!(
        world
            .topology(0)
            .unwrap()
            .nodes()
            .all(|node| node.state == NodeState::Joined)
    );
}

/// A read may have asked one replica before the delete, and still be waiting for the others.
#[test]
fn tombstone_is_kept_while_a_read_may_miss_it() {
    let mut world = World::of(23, 3);
    world.steps(8000, World::is_complete);
    // From here on all three replicas respond.
    let complete = world.now;
    world.steps(60_000, |world| !world.purges.is_empty());
    let waited = world.now.since(complete);
    assert!(waited.as_secs() >= 20, "{waited:?}");
}

/// clocks-1
#[test]
fn node_with_a_clock_ahead_assigns_no_versions() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::is_complete);
    let epoch = |world: &World, at| world.topology(at).unwrap().epoch();
    world.steps(100, |world| epoch(world, 1) == epoch(world, 0));
    let mint = || ReplicaRequest::Mint {
        payload: put(),
        above: Hlc::ZERO,
        limit: Hlc::from_bits(u64::MAX),
    };
    let minted = |world: &World, at| matches!(world.serve(at, "key", mint()), PeerReply::Minted(_));
    let lead = |world: &World| world.machines[1].up.as_ref().unwrap().0.clock_lead();
    assert!(minted(&world, 1) && lead(&world) == Duration::ZERO);
    world.machines[1].clock.set_wall(START + 3_000_000);
    // This is long before the node samples its peers again.
    world.steps(30, |world| lead(world) >= Duration::from_secs(2000));
    let refused = world.serve(1, "key", mint());
    let beyond = quorum::Failure::AboveLimit(Hlc::from_bits(u64::MAX));
    assert_eq!(refused, PeerReply::Failed(beyond));
    assert!(minted(&world, 0) && minted(&world, 2));

    // The same holds right after a start, when the node may not know its skew yet.
    world.restart(1);
    world.steps(2000, |world| world.serves(1));
    assert!(!minted(&world, 1));
    for at in [0, 2] {
        world.machines[at].clock.set_wall(START + 3_000_000);
    }
    world.steps(4000, |world| minted(world, 1));
}

/// A permanently failed node reports no status, neither of its replicas nor of moves in progress.
#[test]
fn no_move_waits_for_a_dead_node() {
    for (count, leaves) in [(3, None), (5, Some(4))] {
        let mut world = World::of(28, count);
        world.steps(8000, World::at_rest);
        let ids: Vec<NodeId> = (0..count).map(|at| world.id(at)).collect();
        world.machines[2].up = None;
        if let Some(at) = leaves {
            let (node, fewer) = (ids[at], false);
            let leave = Command::Leave { node, fewer };
            world.propose(0, leave).unwrap().unwrap();
            (0..400).for_each(|_| world.step());
        }
        let (node, by_operator, fewer) = (ids[2], true, true);
        let failed = Command::MarkPermanentlyFailed { node, by_operator };
        world.propose(0, failed).unwrap().unwrap();
        let remove = Command::Remove { node, fewer };
        world.propose(0, remove).unwrap().unwrap();
        world.steps(20_000, |world| {
            let topology = world.topology(0).unwrap();
            let mut partitions = topology.partitions().iter();
            topology.node(ids[2]).unwrap().state == NodeState::Removed
                && partitions.all(|one| one.transition.is_none())
        });
    }
}

/// The fixture was written by a standalone `ringwood serve`: a namespace `shop`, a put of `kept`
/// and a delete of `deleted`. Never regenerate it; add another fixture for a later format.
#[test]
fn standalone_directory_becomes_the_first_node_of_a_cluster() {
    let mut world = World::new(1);
    let disk = FaultyDisk::new(1);
    disk.write_file(
        "store/CURRENT",
        include_bytes!("../fixtures/alone-1/CURRENT"),
    );
    disk.write_file(
        "store/MANIFEST-000001",
        include_bytes!("../fixtures/alone-1/MANIFEST-000001"),
    );
    disk.write_file(
        "store/000002.log",
        include_bytes!("../fixtures/alone-1/000002.log"),
    );
    (world.machines[0].disk, world.partitions) = (disk, 256);
    let second = world.add_machine();
    for machine in &world.machines {
        machine.clock.set_wall(1_798_200_000_000); // the day after it was made
    }
    world.restart(0);
    world.steps(1000, |world| world.serves(0));
    world.join(second, 0).unwrap();
    world.steps(8000, |world| {
        let partitions = world
            .topology(second)
            .map(|known| known.partitions().iter());
        partitions.is_some_and(|mut all| {
            all.all(|one| one.replicas.len() == 2 && one.transition.is_none())
        })
    });
    assert!(
        world
            .found(second, "kept")
            .unwrap()
            .record
            .ends_with(b"value")
    );
    assert_eq!(world.found(second, "deleted"), None);
    let (node, _) = world.machines[second].up.as_ref().unwrap();
    node.namespace("shop").unwrap();
}
