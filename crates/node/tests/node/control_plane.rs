//! The control plane: bootstrap, joining, lost disks, moves and clocks.

mod auto_rebalance;
mod coordinators;
mod departures;
mod empty_disks;
mod feature_gate;
mod floor;
mod maintenance;
mod protections;
mod regions;
mod sole_voter;
mod space;
mod stale_disks;
mod upgrade_hold;

use std::ops::Bound::Unbounded;
use std::time::Duration;

use ringwood_control::topology::{Command, NodeState, Refused, TargetPlacement};
use ringwood_env::faulty::FaultyDisk;
use ringwood_lsm::ReadOptions;
use ringwood_node::{JoinRequest, JoinResponse, NodeError, Payload, PeerReply};
use ringwood_protocol::quorum;
use ringwood_types::{Hlc, NodeId, RecordHead, Routing};

use self::stale_disks::write_at_both;
use crate::builders::{mint_request, put_payload, store_request};
use crate::cluster_world::{Packet, Stepped, World, site};
use crate::world::START;

#[test]
#[ignore = "slow"]
fn nodes_join_and_missing_replicas_are_placed() {
    let world = World::complete(1, 3);
    let views: Vec<_> = (0..3)
        .map(|at| {
            let (node, _) = world.machines[at].up.as_ref().unwrap();
            node.view().unwrap().ring()
        })
        .collect();
    assert!(views.iter().all(|ring| *ring == views[0]));
}

pub(crate) fn put() -> Payload {
    put_payload("value".into(), None)
}

#[test]
#[ignore = "slow"]
fn returning_node_is_repaired_and_tombstones_are_purged() {
    let mut world = World::complete(7, 3);
    world.write(0, "stays", put());
    world.write(0, "goes", put());
    world.machines[2].up = None;
    world.write(1, "missed", put());
    world.write(0, "goes", Payload::Delete);
    world.restart(2);
    world.run_within(2000, |world| world.serves(2));
    let has = |world: &World, key, of| world.found(2, key) == world.found(of, key);
    world.run_until(|world| {
        // The tombstone may have been purged already, if all replicas have reported their status.
        let goes = world.found(2, "goes");
        let is_gone =
            goes.is_none_or(|found| RecordHead::decode(&found.record).unwrap().is_tombstone());
        has(world, "stays", 0) && has(world, "missed", 1) && is_gone
    });
    assert!(world.found(2, "missed").is_some() && world.found(2, "stays").is_some());
    // The tombstone stays for as long as a replica may lack it.
    world.run_within(400_000, |world| {
        (0..3).all(|at| world.found(at, "goes").is_none())
    });
    assert!(world.found(2, "missed").is_some());
}

#[test]
#[ignore = "slow"]
fn repairs_continue_when_status_responses_are_lost() {
    let mut world = World::complete(9, 3);
    world.restart(2);
    world.run_within(2000, |world| world.serves(2));
    world.words_lost = 100;
    world.run_within(20_000, |world| {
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
    world.run_within(1000, |world| {
        world.machines.iter().all(|machine| {
            let (node, _) = machine.up.as_ref().unwrap();
            ["a", "b", "c"]
                .iter()
                .all(|name| node.namespace(name).is_ok())
        })
    });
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
    world.run_until(|world| world.serves(2));
    let (node, _) = world.machines[2].up.as_ref().unwrap();
    let found = node.namespace("made meanwhile").map(drop);
    assert!(matches!(found, Err(NodeError::NoSuchNamespace { .. })));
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
    world.run_within(2000, |world| world.node_count(2) == 3);
    let state = |world: &World| world.topology(0).unwrap().node(old).unwrap().state;
    assert_eq!(state(&world), NodeState::Joined);
}

/// A join request times out, the retry is accepted, and then the first request arrives.
#[test]
#[ignore = "slow"]
fn cluster_3_delayed_join_request_stops_no_node() {
    let mut world = World::of(7, 3);
    let join = JoinRequest(site(2).to_new_node(world.id(2), 99));
    world.network.send(2, 0, Packet::Join(0, join));
    world.run_steps(3000);
    assert!((0..3).all(|at| world.serves(at)));
    assert!(
        world
            .joined
            .values()
            .all(|one| !matches!(one, JoinResponse::Accepted(_)))
    );
}

/// A node is marked as permanently failed, and returns with an intact disk.
#[test]
#[ignore = "slow"]
fn permanently_failed_node_is_not_treated_as_stale() {
    let mut world = World::resting(21, 4);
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
    world.run_within(40_000, |world| {
        let mut partitions = world.topology(0).unwrap().partitions().iter();
        partitions.all(|one| one.replica(me).is_none()) && world.is_complete()
    });
    let start = world.topology(0).unwrap().node(me).unwrap().start;
    world.start(2, None);
    world.run_until(|world| world.topology(0).unwrap().node(me).unwrap().start != start);
    assert_eq!(guest(&world), before, "its disk has lost nothing");
}

/// Runs the moves of a rebalance without any faults.
#[test]
#[ignore = "slow"]
fn moves_without_faults_lose_no_data() {
    let mut world = World::resting(22, 4);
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
        let store = store_request(record);
        let stored = world.serve(world.machine(to), "key", store);
        assert!(matches!(stored, PeerReply::Stored(_)), "{stored:?}");
    }
    let plan = |world: &mut World, nodes: [NodeId; 3]| {
        let wanted = vec![ringwood_control::topology::TargetPlacement {
            partition,
            nodes: nodes.to_vec(),
        }];
        let based_on = world.topology(0).unwrap().layout();
        world
            .propose(0, Command::ApplyPlan { based_on, wanted })
            .unwrap()
            .unwrap();
        world.run_within(8000, |world| {
            let one = at(world);
            one.transition.is_none() && nodes.iter().all(|&node| one.replica(node).is_some())
        });
    };
    plan(&mut world, [b, c, d]);
    world.run_within(8000, |world| {
        let settled = |one: &ringwood_control::topology::RetiredIncarnation| {
            matches!(
                one.stage,
                ringwood_control::topology::RetirementStage::Settled { .. }
            )
        };
        at(world).gone.iter().any(settled)
    });
    plan(&mut world, [a, c, d]);
    world.run_within(20_000, World::at_rest);
    plan(&mut world, [a, b, c]);
    world.run_within(20_000, World::at_rest);
    for node in [a, b, c] {
        assert!(world.found(world.machine(node), "key").is_some());
    }
}

#[test]
#[ignore = "slow"]
fn replicas_with_equal_seen_clocks_stream_no_chunks() {
    let mut world = World::of(31, 3);
    world.run_within(8000, World::is_complete);
    let written = write_at_both(&world, 0, 1);
    world.pages = 0;
    for at in 0..3 {
        world.restart(at);
    }
    world.run_within(8000, |world| {
        let mut all = world.machines.iter().flat_map(|one| &one.up);
        all.all(|(_, cluster)| cluster.repair_age(world.now).is_some())
    });
    assert_eq!(world.found(2, "key"), Some(written));
    // One partition of 64. A boot counts its unused counters as seen, so the second replica lacks
    // dots too.
    assert!((1..=4).contains(&world.pages), "{}", world.pages);
}

#[test]
#[ignore = "slow"]
fn data_of_a_cancelled_move_is_cleaned_up_across_a_restart() {
    for restarts in [false, true] {
        let mut world = World::of(32, 4);
        world.run_within(8000, World::is_complete);
        let topology = world.topology(0).unwrap();
        let partition = topology.ring().partition(b"key", Routing::WholeKey);
        let mut nodes = topology.partition(partition).unwrap().intended();
        let (from, based_on) = (world.machine(nodes[0]), topology.layout());
        let to = (0..4).find(|&at| !nodes.contains(&world.id(at))).unwrap();
        nodes[0] = world.id(to);
        world.run_steps(100);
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
        world.run_within(2000, holds);
        world
            .propose(to, Command::Cancel { from: None })
            .unwrap()
            .unwrap();
        world.words_lost = 0;
        if restarts {
            world.machines[from].up = None;
            world.restart(to);
            world.run_steps(4000);
            assert!(
                world.serves(to) && holds(&world),
                "it may be needed while a replica is away"
            );
            world.restart(from);
        }
        world.run_until(|world| !holds(world) && world.serves(from));
        assert!(world.found(from, "key").is_some());
    }
}

#[test]
#[ignore = "slow"]
fn no_node_is_marked_failed_after_an_hour_without_a_voter_majority() {
    let mut world = World::resting(33, 3);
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
    world.run_within(20_000, |world| {
        world.serves(1) && world.serves(2) && world.at_rest()
    });
    world.run_within(20_000, |world| {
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
#[ignore = "slow"]
fn tombstone_is_kept_while_a_read_may_miss_it() {
    let mut world = World::of(23, 3);
    world.run_within(8000, World::is_complete);
    // From here on all three replicas respond.
    let complete = world.now;
    world.run_within(60_000, |world| !world.purges.is_empty());
    let waited = world.now.since(complete);
    assert!(waited.as_secs() >= 20, "{waited:?}");
}

/// clocks-1
#[test]
#[ignore = "slow"]
fn node_with_a_clock_ahead_assigns_no_versions() {
    let mut world = World::of(24, 3);
    world.run_within(8000, World::is_complete);
    let epoch = |world: &World, at| world.topology(at).unwrap().epoch();
    world.run_within(100, |world| epoch(world, 1) == epoch(world, 0));
    let mint = || mint_request(put(), Hlc::from_bits(u64::MAX));
    let minted = |world: &World, at| matches!(world.serve(at, "key", mint()), PeerReply::Minted(_));
    let lead = |world: &World| world.machines[1].up.as_ref().unwrap().0.clock_lead();
    assert!(minted(&world, 1) && lead(&world) == Duration::ZERO);
    world.machines[1].clock.set_wall(START + 3_000_000);
    // This is long before the node samples its peers again.
    world.run_within(30, |world| lead(world) >= Duration::from_secs(2000));
    let refused = world.serve(1, "key", mint());
    let beyond = quorum::Failure::AboveLimit(Hlc::from_bits(u64::MAX));
    assert_eq!(refused, PeerReply::Failed(beyond));
    assert!(minted(&world, 0) && minted(&world, 2));

    // The same holds right after a start, when the node may not know its skew yet.
    world.restart(1);
    world.run_within(2000, |world| world.serves(1));
    assert!(!minted(&world, 1));
    for at in [0, 2] {
        world.machines[at].clock.set_wall(START + 3_000_000);
    }
    world.run_until(|world| minted(world, 1));
}

/// A permanently failed node reports no status, neither of its replicas nor of moves in progress.
#[test]
#[ignore = "slow"]
fn no_move_waits_for_a_dead_node() {
    for (count, leaves) in [(3, None), (5, Some(4))] {
        let mut world = World::resting(28, count);
        let ids: Vec<NodeId> = (0..count).map(|at| world.id(at)).collect();
        world.machines[2].up = None;
        if let Some(at) = leaves {
            let (node, fewer) = (ids[at], false);
            let leave = Command::Leave { node, fewer };
            world.propose(0, leave).unwrap().unwrap();
            world.run_steps(400);
        }
        let (node, by_operator, fewer) = (ids[2], true, true);
        let failed = Command::MarkPermanentlyFailed { node, by_operator };
        world.propose(0, failed).unwrap().unwrap();
        let remove = Command::Remove { node, fewer };
        world.propose(0, remove).unwrap().unwrap();
        world.run_within(20_000, |world| {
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
#[ignore = "slow"]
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
    world.run_within(1000, |world| world.serves(0));
    world.join(second, 0).unwrap();
    world.run_within(8000, |world| {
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
