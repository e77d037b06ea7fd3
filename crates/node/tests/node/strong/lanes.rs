//! Tests of the division of groups among lanes. The other tests run several lanes too.

use ringwood_node::Strong;
use ringwood_protocol::scripted::Stepped;
use ringwood_strong::client::{Request, Response, WatchRequest};
use ringwood_strong::model::{KeyRange, Operation, Transaction};

use super::world::{StrongWorld, get, put, value};
use super::{all_rest, has_preferred_leaders};

const KEYS: usize = 32;

fn resting_shards(nodes: usize) -> StrongWorld {
    let mut world = StrongWorld::new(nodes, 8);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    world
}

/// Returns a transaction across all shards that gives each key its name as the value.
fn put_all() -> Request {
    let write = |n| Operation::put(format!("key{n}").into(), format!("key{n}").into());
    let mut transaction = Transaction::of(write(0));
    transaction.then.extend((1..KEYS).map(write));
    Request::Transact(transaction)
}

fn assert_reads_all(world: &mut StrongWorld, at: usize) {
    let ids = Vec::from_iter((0..KEYS).map(|n| world.start(at, get(&format!("key{n}")))));
    for (n, id) in ids.into_iter().enumerate() {
        assert_eq!(value(world.finish(id)), Some(format!("key{n}")));
    }
}

#[test]
fn lanes_1_shards_spread_evenly_after_each_restart_with_another_count() {
    let mut world = StrongWorld::new(1, 8);
    world.call(0, put_all()).unwrap();
    for count in [4, 1, 8] {
        world.restart_with(0, count);
        world.run_until(|world| world.hosts[0].leads() == 8);
        assert_reads_all(&mut world, 0);
        let host = &world.hosts[0];
        assert!(host.drivers().all(|one| one.groups().count() == 8 / count));
        let report = Strong::merge_reports(host.lanes.iter().map(|lane| lane.strong.report()));
        let copies = report.unwrap().copies;
        assert!(copies.iter().map(|copy| copy.group.shard).eq(0..8));
    }
}

#[test]
#[ignore = "slow"]
fn lanes_2_responses_reach_their_callers_between_nodes_with_different_counts() {
    let mut world = resting_shards(4);
    world.call(0, put_all()).unwrap();
    (0..4).for_each(|at| assert_reads_all(&mut world, at));
}

#[test]
#[ignore = "slow"]
fn watch_receives_the_events_of_all_lanes() {
    let mut world = resting_shards(4);
    let watch = |cursor| {
        Request::Watch(WatchRequest {
            range: KeyRange::ALL,
            cursor,
            len_max: 1000,
            wait: std::time::Duration::from_secs(4),
        })
    };
    let Ok(Response::Events(mut page)) = world.call(0, watch(None)) else {
        panic!("the watch has not started");
    };
    for n in 0..KEYS {
        let id = world.start(0, watch(Some(page.cursor)));
        world.call(1, put(&format!("key{n}"), "v")).unwrap();
        page = match world.finish(id) {
            Ok(Response::Events(page)) if page.events.len() == 1 => page,
            other => panic!("{other:?}"),
        };
    }
}

#[test]
#[ignore = "slow"]
fn only_the_first_lane_of_an_idle_node_wakes() {
    let mut world = resting_shards(3);
    world.run_millis(3000);
    for lane in &mut world.hosts[0].lanes {
        lane.turns = 0;
    }
    world.run_millis(2000);
    let turns = world.hosts[0].lanes.iter().map(|lane| lane.turns);
    assert_eq!(Vec::from_iter(turns), [20, 0, 0]);
}

#[test]
#[ignore = "slow"]
fn lanes_4_groups_of_a_blocked_lane_elect_other_leaders() {
    let mut world = resting_shards(3);
    world.call(0, put_all()).unwrap();
    for lane in 0..world.hosts[0].lanes.len() {
        world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
        world.hosts[0].lanes[lane].is_blocked = true;
        assert_reads_all(&mut world, 1);
        world.hosts[0].lanes[lane].is_blocked = false;
        assert_reads_all(&mut world, 0);
    }
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
#[should_panic(expected = "TimedOut")]
fn heartbeats_despite_a_blocked_lane_leave_its_groups_unavailable() {
    use ringwood_strong::injected_bugs::{Plant, plant};

    plant(Some(Plant::BlockedLaneIgnored));
    let result = std::panic::catch_unwind(lanes_4_groups_of_a_blocked_lane_elect_other_leaders);
    plant(None);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
