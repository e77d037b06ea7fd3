//! Clock skew: one clock out of three is wrong.

use std::time::Duration;

use ringwood_env::faulty::FaultyDisk;
use ringwood_node::{
    ClusterInput, Consistency, Coordinator, DEFAULT_NAMESPACE, Effect, Execution, KeyReply, Node,
    Payload, PeerRequest, Put, Reply, Request, Ttl,
};
use ringwood_types::Routing;

use crate::cluster_world::World;
use crate::world::{START, put};

const HOUR_MS: u64 = 3_600_000;

impl World {
    fn node(&self, at: usize) -> &Node {
        &self.machines[at].up.as_ref().unwrap().0
    }

    /// Returns the reply that a client gets from the node at `at`.
    fn request(&self, at: usize, request: Request) -> KeyReply {
        let node = self.node(at);
        let Execution::ReplicatedKey(step) =
            node.execute(node.now(), Consistency::default(), request)
        else {
            panic!("it has replicas")
        };
        let mut coordinator = step.begin(self.now, self.now.after(Duration::from_secs(9)));
        loop {
            match coordinator.poll_effect().unwrap() {
                Effect::Send {
                    to,
                    tag,
                    request: PeerRequest::Key(asked),
                } => {
                    let reply = self.asked_by(at, self.machine(to), "key", asked.request);
                    coordinator.on_reply(self.now, tag, reply);
                }
                Effect::Reply(Ok(Reply::Key(reply))) => return reply,
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn clocks_2_ttl_uses_the_time_of_the_majority() {
    for (wrong, others) in [(START + HOUR_MS / 2, START), (START, START + HOUR_MS / 2)] {
        let mut world = World::of(24, 3);
        world.steps(8000, World::at_rest);
        for (machine, wall) in world.machines.iter().zip([others, wrong, others]) {
            machine.clock.set_wall(wall);
        }
        (0..3000).for_each(|_| world.step());
        world.restart(1);
        world.steps(2000, |world| world.serves(1));
        let namespace = || world.node(1).namespace(DEFAULT_NAMESPACE).unwrap();
        let put = Put {
            ttl: Ttl::Seconds(60),
            ..put("key", "value")
        };
        let stored = world.request(
            1,
            Request::Put {
                namespace: namespace(),
                put,
                durability: None,
            },
        );
        let KeyReply::Stored { deadline, .. } = stored else {
            panic!("{stored:?}")
        };
        assert_eq!(deadline, Some(others + 60_000));
        let found = world.request(
            1,
            Request::Get {
                namespace: namespace(),
                key: "key".into(),
            },
        );
        assert!(matches!(found, KeyReply::Entry(_)), "{found:?}");
    }
}

/// Found by the simulator: the node rejected all writes of its peers and was never rebuilt.
#[test]
fn clocks_3_store_created_hours_behind_follows_the_corrected_clock() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::at_rest);
    world.machines[2].up = None;
    world.machines[2].disk = FaultyDisk::new(1);
    world.machines[2].clock.set_wall(START - 3 * HOUR_MS);
    world.join(2, 0).unwrap();
    for wall in [START, START + 3 * HOUR_MS] {
        world.machines[2].clock.set_wall(wall);
        (0..2000).for_each(|_| world.step());
        assert_eq!(world.node(2).engine().now(), START, "as far as the others");
    }
}

#[test]
fn clocks_3_another_wrong_clock_does_not_confirm_a_jump() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::at_rest);
    world.machines[1].clock.set_wall(START + 9 * HOUR_MS);
    world.restart(1);
    world.machines[2].clock.set_wall(START + 3 * HOUR_MS);
    (0..3000).for_each(|_| world.step());
    assert_eq!(world.node(2).engine().now(), START);
}

/// Found by the simulator: hints for a key with a future timestamp are rejected until a repair has
/// fetched the key, and the repair waited for those hints.
#[test]
fn continuing_hints_do_not_delay_the_repair_of_a_gap() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::at_rest);
    (0..3000).for_each(|_| world.step());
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
fn starts_2_stale_disk_overtakes_a_boot_whose_clock_was_ahead() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::at_rest);
    let older = world.machines[2].disk.image(1);
    world.machines[2].clock.set_wall(START + HOUR_MS);
    world.restart(2);
    (0..1000).for_each(|_| world.step());
    world.machines[2].clock.set_wall(START);
    world.machines[2].disk = older;
    for _ in 0..2 {
        world.machines[2].stopped = None;
        world.restart(2);
        (0..3000).for_each(|_| world.step());
    }
    assert_eq!(world.machines[2].stopped, None);
    assert!(world.serves(2));
}

/// The store's time can be ahead at a start. A stale disk would not know by how much, and would
/// mistake that start for a later one.
#[test]
fn starts_2_generations_use_the_system_clock() {
    let mut world = World::of(24, 3);
    world.steps(8000, World::at_rest);
    let right = START + HOUR_MS / 2;
    world.machines[1].clock.set_wall(right + 5000);
    assert_eq!(world.node(1).engine().now(), right + 5000);
    world.machines[1].up.take().unwrap().0.close().unwrap();
    world.machines[1].clock.set_wall(right);
    world.start(1, None);
    let (_, cluster) = world.machines[1].up.as_ref().unwrap();
    assert_eq!(cluster.generation(), right / 1000);
}
