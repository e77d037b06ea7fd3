//! Clock skew: one clock out of three is wrong.

mod standalone;

use std::time::Duration;

use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{
    ClusterInput, ConflictPolicy, Consistency, DEFAULT_NAMESPACE, KeyReply, Payload, PeerReply,
    Request, StableClocks, StatusRequest,
};
use ringwood_protocol::quorum::Failure;
use ringwood_types::{Hlc, Routing};

use crate::builders::{get_request, increment_request, policy_with, put_payload, put_request};
use crate::cluster_world::{Stepped, World};
use crate::replicated::Call;
use crate::world::{START, expiring_put, key_reply};

const HOUR_MS: u64 = 3_600_000;

impl World {
    /// Returns the reply that a client gets from the node at `at`.
    fn request(&self, at: usize, request: Request) -> KeyReply {
        let call = Call::start(self.node(at), Consistency::default(), request, self.now, 9);
        let mut call = call.unwrap();
        while let Some(sent) = call.next_request() {
            let to = sent.to;
            call.deliver_with(sent, |request| match self.node_of(to) {
                Some(_) => self.exchange(at, self.machine(to), request),
                None => PeerReply::Failed(Failure::Unreachable),
            });
        }
        key_reply(call.outcome.unwrap()).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn clocks_2_ttl_uses_the_time_of_the_majority() {
    for (wrong, others) in [(START + HOUR_MS / 2, START), (START, START + HOUR_MS / 2)] {
        let mut world = World::resting(24, 3);
        for (machine, wall) in world.machines.iter().zip([others, wrong, others]) {
            machine.clock.set_wall(wall);
        }
        world.run_steps(3000);
        world.restart(1);
        world.run_within(2000, |world| world.serves(1));
        let namespace = || world.node(1).namespace(DEFAULT_NAMESPACE).unwrap();
        let put = expiring_put("key", "value", 60);
        let stored = world.request(1, put_request(namespace(), put));
        let KeyReply::Stored { deadline, .. } = stored else {
            panic!("{stored:?}")
        };
        assert_eq!(deadline, Some(others + 60_000));
        let found = world.request(1, get_request(namespace(), "key".into()));
        assert!(matches!(found, KeyReply::Entry(_)), "{found:?}");
    }
}

#[test]
#[ignore = "slow"]
fn majority_3_slow_node_hides_what_has_expired_for_the_others() {
    let mut world = World::resting(24, 3);
    put_for_a_minute(&world);
    for machine in &world.machines[1..] {
        machine.clock.set_wall(START + 600_000);
    }
    world.run_steps(3000);
    let namespace = world.node(0).namespace(DEFAULT_NAMESPACE).unwrap();
    let found = world.request(0, get_request(namespace, "key".into()));
    assert!(matches!(found, KeyReply::Missing { .. }), "{found:?}");
    assert_eq!(world.node(0).token_time(), START + 600_000);
}

#[test]
fn majority_3_slow_sole_replica_hides_what_has_expired_for_the_others() {
    let mut world = World::of(24, 1);
    world.coordinators.extend([1, 2]);
    world.grow(2);
    let third = world.add_machine();
    world.join(third, 0).unwrap();
    world.run_until(|world| world.node_count(0) == 3 && world.serves(third));
    world.write(0, "key", put_payload("value".into(), Some(START + 60_000)));
    for machine in &world.machines[1..] {
        machine.clock.set_wall(START + 600_000);
    }
    world.run_seconds(12);
    let namespace = world.node(0).namespace(DEFAULT_NAMESPACE).unwrap();
    let (node, get) = (world.node(0), get_request(namespace, "key".into()));
    let found = key_reply(node.execute(node.now(), Consistency::default(), get).wait());
    assert!(matches!(found, Ok(KeyReply::Missing { .. })), "{found:?}");
}

/// Stops all nodes, and restarts the first two with these times.
fn restart_two(world: &mut World, walls: [u64; 2]) {
    world.machines.iter_mut().for_each(|one| one.up = None);
    for (at, wall) in walls.into_iter().enumerate() {
        world.machines[at].clock.set_wall(wall);
        world.start(at, None);
    }
    world.run_until(|world| world.serves(0) && world.serves(1));
}

/// Writes a key with a TTL of one minute through the first node, and returns its expiry time.
fn put_for_a_minute(world: &World) -> Option<u64> {
    let request = put_request(
        world.node(0).namespace(DEFAULT_NAMESPACE).unwrap(),
        expiring_put("key", "value", 60),
    );
    match world.request(0, request) {
        KeyReply::Stored { deadline, .. } => deadline,
        other => panic!("{other:?}"),
    }
}

/// Returns a cluster with an expiring key, whose first node is an hour ahead of the only other one
/// that runs.
fn expiring_key_on_a_fast_node() -> World {
    let mut world = World::resting(24, 3);
    put_for_a_minute(&world);
    restart_two(&mut world, [START + HOUR_MS, START]);
    world
}

#[test]
#[ignore = "slow"]
fn majority_1_fast_node_with_one_peer_does_not_hide_a_live_value() {
    let world = expiring_key_on_a_fast_node();
    let namespace = world.node(0).namespace(DEFAULT_NAMESPACE).unwrap();
    let key = "key".into();
    let found = world.request(0, Request::Get { namespace, key });
    assert!(matches!(found, KeyReply::Entry(_)), "{found:?}");
}

#[test]
#[ignore = "slow"]
fn majority_1_fast_node_with_one_peer_does_not_purge_a_live_value() {
    let world = expiring_key_on_a_fast_node();
    let node = world.node(0);
    let (partition, _) = node.view().unwrap().route(b"key", Routing::WholeKey);
    let (partitions, disk) = (vec![partition], 0);
    let status = node.streaming().status(&StatusRequest { partitions, disk });
    let status = status.unwrap().statuses.remove(0);
    let stable = StableClocks {
        epoch: status.epoch,
        seen: status.seen.clone(),
        horizon: Hlc::at(START + HOUR_MS),
        settled: status.seen,
        expired_by: u64::MAX,
    };
    let purge = || node.streaming().purge(node.now(), partition, &stable, None);
    assert_eq!(purge().unwrap().keys, 0);
    world.machines[0].clock.advance(Duration::from_secs(61));
    assert_eq!(purge().unwrap().keys, 1);
}

#[test]
fn majority_1_compaction_on_a_fast_sole_replica_keeps_a_live_value() {
    let mut world = World::of(24, 1);
    world.coordinators.insert(1);
    world.grow(2);
    world.run_seconds(2);
    let payload = put_payload("value".into(), Some(START + 60_000));
    world.write(0, "key", payload);
    let (clock, engine) = (&world.machines[0].clock, world.node(0).engine());
    clock.set_wall(START + HOUR_MS / 2);
    for is_live in [true, false] {
        engine.keyspace("data").unwrap().compact().unwrap();
        assert_eq!(world.found(0, "key").is_some(), is_live);
        clock.advance(Duration::from_secs(61));
    }
}

#[test]
#[ignore = "slow"]
fn majority_1_fast_node_with_one_peer_keeps_its_hints() {
    let mut world = World::resting(24, 3);
    world.machines[2].up = None;
    put_for_a_minute(&world);
    restart_two(&mut world, [START + 500 * HOUR_MS, START]);
    let node = world.node(0);
    node.maintenance().sweep(node.now());
    assert_eq!(node.hints().backlog().count, 1);
}

#[test]
#[ignore = "slow"]
fn majority_1_fast_node_with_one_peer_counts_a_retried_increment_once() {
    // The fast node is the origin of the increment in one of these cases.
    for walls in [[START + 2 * HOUR_MS, START], [START, START + 2 * HOUR_MS]] {
        let mut world = World::of(24, 2);
        let policy = policy_with(ConflictPolicy::PnCounter);
        let (_, first) = world.machines[0].up.as_ref().unwrap();
        let create = first
            .commands()
            .create_namespace("counts", &policy)
            .unwrap();
        world.propose(0, create).unwrap().unwrap();
        world.run_seconds(20);
        let count = |world: &World| {
            let increment = increment_request(
                world.node(0).namespace("counts").unwrap(),
                "key".into(),
                1,
                Some("id".into()),
            );
            match world.request(0, increment) {
                KeyReply::Entry(entry) => entry.value().escape_ascii().to_string(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(count(&world), "1");
        restart_two(&mut world, walls);
        assert_eq!(count(&world), "1");
    }
}

#[test]
#[ignore = "slow"]
fn majority_2_slow_node_with_one_peer_does_not_shorten_a_ttl() {
    let mut world = World::resting(24, 3);
    restart_two(&mut world, [START, START + HOUR_MS]);
    assert_eq!(put_for_a_minute(&world), Some(START + HOUR_MS + 60_000));
}

/// Found by the simulator: the node rejected all writes of its peers and was never rebuilt.
#[test]
#[ignore = "slow"]
fn clocks_3_store_created_hours_behind_follows_the_corrected_clock() {
    let mut world = World::resting(24, 3);
    world.machines[2].up = None;
    world.machines[2].disk = FaultyDisk::new(1);
    world.machines[2].clock.set_wall(START - 3 * HOUR_MS);
    world.join(2, 0).unwrap();
    for wall in [START, START + 3 * HOUR_MS] {
        world.machines[2].clock.set_wall(wall);
        world.run_steps(2000);
        assert_eq!(world.node(2).engine().now(), START, "as far as the others");
    }
}

#[test]
#[ignore = "slow"]
fn clocks_3_another_wrong_clock_does_not_confirm_a_jump() {
    let mut world = World::resting(24, 3);
    world.machines[1].clock.set_wall(START + 9 * HOUR_MS);
    world.restart(1);
    world.machines[2].clock.set_wall(START + 3 * HOUR_MS);
    world.run_steps(3000);
    assert_eq!(world.node(2).engine().now(), START);
}

/// Found by the simulator: hints for a key with a future timestamp are rejected until a repair has
/// fetched the key, and the repair waited for those hints.
#[test]
#[ignore = "slow"]
fn continuing_hints_do_not_delay_the_repair_of_a_gap() {
    let mut world = World::resting(24, 3);
    world.run_steps(3000);
    world.write(0, "key", Payload::Delete);
    let (partition, _) = world
        .node(1)
        .view()
        .unwrap()
        .route(b"key", Routing::WholeKey);
    for step in 0..200 {
        let is_gap = step % 2 == 1;
        world.handle(1, ClusterInput::HintsReceived { partition, is_gap });
        world.step();
    }
    assert!(world.found(1, "key").is_some());
}

/// Found by the simulator: generations come from the clock, and the node stopped at every start
/// until the clock had caught up.
#[test]
#[ignore = "slow"]
fn starts_2_stale_disk_overtakes_a_boot_whose_clock_was_ahead() {
    let mut world = World::resting(24, 3);
    let older = world.machines[2].disk.image(1);
    world.machines[2].clock.set_wall(START + HOUR_MS);
    world.restart(2);
    world.run_steps(1000);
    world.machines[2].clock.set_wall(START);
    world.machines[2].disk = older;
    for _ in 0..2 {
        world.machines[2].stopped = None;
        world.restart(2);
        world.run_steps(3000);
    }
    assert_eq!(world.machines[2].stopped, None);
    assert!(world.serves(2));
}

/// The store's time can be ahead at a start. A stale disk would not know by how much, and would
/// mistake that start for a later one.
#[test]
#[ignore = "slow"]
fn starts_2_generations_use_the_system_clock() {
    let mut world = World::resting(24, 3);
    let right = START + HOUR_MS / 2;
    world.machines[1].clock.set_wall(right + 5000);
    assert_eq!(world.node(1).engine().now(), right + 5000);
    world.machines[1].up.take().unwrap().0.close().unwrap();
    world.machines[1].clock.set_wall(right);
    world.start(1, None);
    let (_, cluster) = world.machines[1].up.as_ref().unwrap();
    assert_eq!(cluster.generation(), right / 1000);
}
