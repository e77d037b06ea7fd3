//! A standalone node that starts far ahead of its last write.

use ringwood_node::reset_clock;

use crate::builders::scan_all;
use crate::world::{START, World, expiring_put};

const HOUR: u64 = 3600;
const YEAR_MS: u64 = 365 * 24 * HOUR * 1000;

/// Returns a node whose key `old` lasts two days, after a start a year ahead.
fn started_a_year_ahead() -> World {
    let mut world = World::with(|config| config.engine.threads = 0);
    world
        .put("default", expiring_put("old", "value", 48 * 3600))
        .unwrap();
    restart_at(&mut world, START + YEAR_MS);
    world
}

fn restart_at(world: &mut World, wall: u64) {
    world.stop();
    world.clock.set_wall(wall);
    world.start();
    run(world, 0);
}

/// Runs the node for `seconds`, and then compacts its data.
fn run(world: &World, seconds: u64) {
    world.pass(seconds);
    let node = world.node();
    node.maintenance().sweep(node.now());
    node.engine().flush().unwrap();
    node.engine().keyspace("data").unwrap().compact().unwrap();
}

fn is_confirmed(world: &World) -> bool {
    let time = world.node().majority_time();
    time.confirmed == time.reached
}

#[test]
fn keys_are_hidden_and_return_when_the_clock_is_corrected() {
    for restarts in [false, true] {
        let mut world = started_a_year_ahead();
        run(&world, HOUR);
        assert_eq!(world.get("default", "old"), None);
        assert_eq!(world.keys("default", scan_all(10)).len(), 0);

        let right = START + HOUR * 1000;
        match restarts {
            true => restart_at(&mut world, right),
            false => world.clock.set_wall(right),
        }
        assert!(world.get("default", "old").is_some());
        world.set_for("default", "new", "value", 60);
        world.pass(66);
        assert_eq!(world.get("default", "new"), None);
    }
}

#[test]
fn new_keys_expire_and_free_their_space_before_the_time_is_confirmed() {
    let world = started_a_year_ahead();
    world.set_for("default", "new", "value", 60);
    run(&world, 61);
    assert_eq!(world.get("default", "new"), None);
    world.clock.set_wall(START + 61_000);
    assert_eq!(world.keys("default", scan_all(10)), ["old"]);
}

#[test]
fn a_day_of_running_time_confirms_the_clock_but_not_a_later_leap() {
    let mut world = started_a_year_ahead();
    run(&world, 23 * HOUR);
    let later = world.node().now() + YEAR_MS;
    restart_at(&mut world, later);
    assert!(world.node().majority_time().confirmed < START + YEAR_MS);
    run(&world, HOUR);
    let confirmed = world.node().majority_time().confirmed;
    assert_eq!(confirmed, START + YEAR_MS + 24 * HOUR * 1000);

    run(&world, 0);
    run(&world, 23 * HOUR);
    assert!(!is_confirmed(&world));
    run(&world, HOUR);
    assert!(is_confirmed(&world));
}

#[test]
fn corrected_clock_ends_the_period_so_that_the_next_leap_starts_anew() {
    let mut world = started_a_year_ahead();
    restart_at(&mut world, START);
    run(&world, 24 * HOUR);
    restart_at(&mut world, START + YEAR_MS);
    run(&world, HOUR);
    restart_at(&mut world, START + 25 * HOUR * 1000);
    assert!(world.get("default", "old").is_some());
}

#[test]
fn reset_clock_confirms_the_clock() {
    let mut world = started_a_year_ahead();
    world.stop();
    reset_clock(&world.config.engine).unwrap();
    world.start();
    assert!(is_confirmed(&world));
}
