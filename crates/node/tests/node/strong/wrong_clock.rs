//! Expiry in a strong namespace while one of three nodes is down and another has a wrong clock.

use ringwood_strong::model::{Idempotency, Put};

use super::*;
use crate::world::START;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn put_for_an_hour(key: &'static str) -> Request {
    let put = Put {
        key: key.into(),
        expiry: Expiry::After { millis: HOUR_MS },
        ..Put::default()
    };
    Request::Transact(Transaction::of(Operation::Put { put }))
}

fn increment_once() -> Request {
    let (key, by, expiry) = ("count".into(), 1, Expiry::Never);
    let mut transaction = Transaction::of(Operation::Increment { key, by, expiry });
    let (key, fingerprint) = ("request".into(), 1);
    transaction.idempotency = Some(Idempotency { key, fingerprint });
    Request::Transact(transaction)
}

/// Advances the wall clocks and the monotonic clocks of all machines.
fn pass(world: &StrongWorld, millis: u64) {
    for machine in &world.cluster.machines {
        machine.clock.advance(Duration::from_millis(millis));
    }
}

#[test]
#[ignore = "slow"]
fn majority_1_preferred_leader_that_restarts_a_day_ahead_deletes_nothing() {
    let (mut world, fast) = resting_shard();
    world.call(fast, put_for_an_hour("old")).unwrap();
    world.call(fast, increment_once()).unwrap();
    world.run_millis(3000);
    world.cluster.machines[(fast + 1) % 3].up = None;
    world.cluster.machines[fast].clock.set_wall(START + DAY_MS);
    world.restart(fast);
    world.run_millis(15_000);
    assert!(value(world.call(fast, get("old"))).is_some());
    world.call(fast, increment_once()).unwrap();
    assert_eq!(value(world.call(fast, get("count"))).unwrap(), "1");

    // The other node still knows the time of the third, so it leads and keeps TTLs exact.
    world.call(fast, put_for_an_hour("new")).unwrap();
    pass(&world, HOUR_MS);
    for key in ["old", "new"] {
        assert_eq!(value(world.call(fast, get(key))), None, "{key}");
    }
}

/// Both running nodes restart, so neither can tell which of their clocks is wrong.
#[test]
#[ignore = "slow"]
fn majority_1_2_keys_outlive_a_dispute_and_expire_once_the_third_node_decides_it() {
    // The leader's clock is wrong in two of these cases, whichever node leads.
    for (wrong, wall) in [(0, 0), (1, 0), (0, 2 * DAY_MS), (1, 2 * DAY_MS)] {
        let mut world = StrongWorld::new(3, 1);
        let put = Put {
            key: "old".into(),
            expiry: Expiry::At {
                time: START + DAY_MS + HOUR_MS,
            },
            ..Put::default()
        };
        let put = Transaction::of(Operation::Put { put });
        world.call(0, Request::Transact(put)).unwrap();
        for (at, machine) in world.cluster.machines.iter_mut().enumerate() {
            machine.up = None;
            let wall = if at == wrong { wall } else { DAY_MS };
            machine.clock.set_wall(START + wall);
        }
        (0..2).for_each(|at| world.restart(at));
        world.run_millis(8000);
        world.call(0, put_for_an_hour("new")).unwrap();
        world.call(0, increment_once()).unwrap();

        world.restart(2);
        world.run_millis(15_000);
        world.call(0, increment_once()).unwrap();
        assert_eq!(value(world.call(0, get("count"))).unwrap(), "1");
        pass(&world, HOUR_MS - 10_000);
        for key in ["old", "new"] {
            assert!(value(world.call(0, get(key))).is_some(), "{key}, {wall}");
        }

        // The group rests, and no read triggers the deletion.
        world.run_until(all_rest);
        pass(&world, DAY_MS + 20_000);
        world.run_until(|world| world.hosts[0].statuses()[0].usage.keys == 1);
    }
}
