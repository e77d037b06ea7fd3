//! Tests with nodes that are sick but not dead: slow, hung or full disks, and cut links.

use std::time::Duration;

use ringwood_protocol::scripted::Stepped;
use ringwood_strong::client::{Request, Response, WatchCursor, WatchPage, WatchRequest};
use ringwood_strong::driver::{ClientId, Driver, Input};
use ringwood_strong::model::{KeyRange, NewLease, Operation, ReadMode, Transaction};

use super::world::{Host, StrongWorld, get, put, value};
use super::{all_rest, has_preferred_leaders, resting_shard};

const SLOW_SYNC: Duration = Duration::from_millis(600);

fn watch(world: &mut StrongWorld, at: usize, cursor: Option<WatchCursor>) -> ClientId {
    let request = WatchRequest {
        range: KeyRange::ALL,
        cursor,
        len_max: 1000,
        wait: Duration::from_secs(4),
    };
    world.start(at, Request::Watch(request))
}

fn page(world: &mut StrongWorld, id: ClientId) -> WatchPage {
    match world.finish(id) {
        Ok(Response::Events(page)) => page,
        other => panic!("{other:?}"),
    }
}

fn present_cursor(world: &mut StrongWorld, at: usize) -> Option<WatchCursor> {
    let id = watch(world, at, None);
    Some(page(world, id).cursor)
}

/// Checks that the request `id` ends within `millis`.
#[track_caller]
fn assert_ends_within(world: &mut StrongWorld, id: ClientId, millis: u128) {
    let took = world.run_until(|world| world.outcomes.contains_key(&id));
    assert!(took.as_millis() <= millis, "took {took:?}");
}

/// Checks that `request` succeeds within `millis`.
#[track_caller]
fn assert_served_within(world: &mut StrongWorld, at: usize, request: Request, millis: u128) {
    let id = world.start(at, request);
    assert_ends_within(world, id, millis);
    world.finish(id).unwrap();
}

fn elections(world: &StrongWorld) -> u64 {
    let statuses = world.hosts.iter().flat_map(Host::statuses);
    statuses.map(|status| status.elections_won).sum()
}

/// Starts ten puts per second for `seconds`, and ignores their outcomes.
fn write_for(world: &mut StrongWorld, seconds: u32) {
    for _ in 0..10 * seconds {
        world.start(0, put("load", "1"));
        world.run_millis(100);
    }
}

fn cut_links(world: &StrongWorld) -> usize {
    let drivers = world.hosts.iter().flat_map(|host| host.drivers().next());
    drivers.map(|driver| driver.cut_links().count()).sum()
}

#[test]
#[ignore = "slow"]
fn watch_and_read_leave_a_follower_whose_disk_hangs() {
    let (mut world, leader) = resting_shard();
    let follower = (leader + 1) % 3;
    let mut cursor = present_cursor(&mut world, follower);
    world.hosts[follower].is_stalled = true;
    for millis in [500, 50, 50] {
        let id = watch(&mut world, follower, cursor);
        world.call(leader, put("a", "2")).unwrap();
        assert_ends_within(&mut world, id, millis);
        let page = page(&mut world, id);
        assert_eq!(page.events.len(), 1);
        cursor = Some(page.cursor);
        world.run_millis(4000);
    }
    let mode = ReadMode::Stale {
        max_stale_ms: Some(100),
        min_revision: Default::default(),
    };
    let key = "a".into();
    assert_served_within(&mut world, follower, Request::Get { key, mode }, 50);
}

#[test]
#[ignore = "slow"]
fn watch_continues_when_a_full_follower_has_dropped_its_history() {
    let (mut world, leader) = resting_shard();
    let follower = (leader + 1) % 3;
    let cursor = present_cursor(&mut world, follower);
    world.call(leader, put("a", "2")).unwrap();
    world.run_millis(1000);
    world.fill_disk(follower);
    world.run_until(|world| {
        let status = &world.hosts[follower].statuses()[0];
        status.floor == status.last
    });
    let id = watch(&mut world, follower, cursor);
    let first = page(&mut world, id);
    assert_eq!(first.events.len(), 1);

    let id = watch(&mut world, follower, Some(first.cursor));
    world.call(leader, put("a", "3")).unwrap();
    assert_ends_within(&mut world, id, 600);
    assert_eq!(page(&mut world, id).events.len(), 1);
}

#[test]
#[ignore = "slow"]
fn requests_leave_a_replica_whose_reads_hang() {
    for offset in [0, 1] {
        let (mut world, leader) = resting_shard();
        let sick = (leader + offset) % 3;
        let cursor = present_cursor(&mut world, sick);
        world.call(leader, put("a", "2")).unwrap();
        world.run_millis(100);
        world.hosts[sick].held_jobs = Some(Vec::new());
        for millis in [4500, 50] {
            let id = watch(&mut world, sick, cursor.clone());
            assert_ends_within(&mut world, id, millis);
            assert_eq!(page(&mut world, id).events.len(), 1);
        }
        assert!(world.hosts[sick].drivers().any(Driver::has_stalled_disk));
    }
}

#[test]
fn new_leader_reads_its_leases_in_a_job() {
    let mut world = StrongWorld::new(1, 1);
    let grant = Operation::Grant {
        lease: NewLease::At { position: 0 },
        ttl_seconds: 60,
    };
    let request = Request::Transact(Transaction::of(grant));
    for id in Vec::from_iter((0..3000).map(|_| world.start(0, request.clone()))) {
        world.finish(id).unwrap();
    }
    // Wait until the rows are stored, so that the restart does not replay them into memory.
    world.run_millis(1000);
    world.node(0).engine().flush().unwrap();
    world.restart(0);
    world.hosts[0].held_jobs = Some(Vec::new());
    world.run_until(|world| world.hosts[0].held_jobs.iter().flatten().count() > 0);
    let before = world.cluster.machines[0].disk.operations();
    for job in world.hosts[0].held_jobs.take().unwrap() {
        world.input(0, Input::JobDone(job.run()));
    }
    let reads = world.cluster.machines[0].disk.operations() - before;
    assert!(reads > 2, "{reads}");
    world.call(0, put("a", "1")).unwrap();
}

#[test]
#[ignore = "slow"]
fn follower_and_node_without_a_copy_reach_the_leader_around_a_cut_link() {
    let mut world = StrongWorld::new(4, 1);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    let (leader, before) = (world.leader(), elections(&world));
    for has_copy in [true, false] {
        let fits = |&at: &usize| at != leader && world.hosts[at].statuses().is_empty() != has_copy;
        let node = (0..4).find(fits).unwrap();
        let (there, back) = ((node, leader), (leader, node));
        for cut in [&[there][..], &[back], &[there, back]] {
            world.network.cut.extend(cut);
            assert_served_within(&mut world, node, get("a"), 2000);
            let cursor = present_cursor(&mut world, node);
            for _ in 0..20 {
                assert_served_within(&mut world, node, put("a", "2"), 100);
                world.run_millis(250);
            }
            let id = watch(&mut world, node, cursor);
            assert_eq!(page(&mut world, id).events.len(), 20);
            assert_eq!(cut_links(&world), cut.len());
            world.network.cut.clear();
            world.run_millis(300);
            assert_eq!(cut_links(&world), 0);
            // A node without a copy loses interest in the leader, so the next case starts cold.
            world.run_millis(13_000);
            assert_eq!(world.hosts[node].has_timer(), has_copy);
        }
    }
    assert_eq!(elections(&world), before);
}

#[test]
#[ignore = "slow"]
fn transaction_commits_between_leaders_whose_link_is_cut() {
    let mut world = StrongWorld::new(3, 8);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    let before = elections(&world);
    world.network.cut.extend([(0, 1), (1, 0)]);
    world.run_millis(2000);
    for at in 0..3 {
        let write = |n| Operation::put(format!("key{at}-{n}").into(), "v".into());
        let mut transaction = Transaction::of(write(0));
        transaction.then.extend((1..40).map(write));
        assert_served_within(&mut world, at, Request::Transact(transaction), 500);
        world.run_millis(4000);
    }
    assert_eq!(elections(&world), before);
}

#[test]
#[ignore = "slow"]
fn detour_moves_when_its_third_node_fails() {
    let mut world = StrongWorld::new(4, 1);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    let leader = world.leader();
    let is_outside = |host: &Host| host.statuses().is_empty();
    let node = world.hosts.iter().position(is_outside).unwrap();
    world.network.cut.extend([(node, leader), (leader, node)]);
    world.call(node, get("a")).unwrap();
    for third in (0..4).filter(|&at| at != leader && at != node) {
        world.network.isolated = [third].into();
        assert_served_within(&mut world, node, get("a"), 3000);
    }
}

#[test]
#[ignore = "slow"]
fn slow_leader_commits_on_its_followers() {
    let (mut world, leader) = resting_shard();
    world.hosts[leader].sync_time = SLOW_SYNC;
    for new in ["2", "3", "4", "5"] {
        assert_served_within(&mut world, leader, put("a", new), 50);
        assert_eq!(value(world.call(leader, get("a"))).unwrap(), new);
    }
    // The leader has not written the last entries.
    world.restart(leader);
    world.run_until(|world| world.hosts[leader].leads() == 1);
    assert_eq!(value(world.call(leader, get("a"))).unwrap(), "5");
}

#[test]
#[ignore = "slow"]
fn slow_leader_hands_over_once_and_returns_when_its_disk_recovers() {
    let (mut world, leader) = resting_shard();
    let before = elections(&world);
    world.hosts[leader].sync_time = SLOW_SYNC;
    write_for(&mut world, 5);
    assert_eq!(world.hosts[leader].leads(), 0);
    write_for(&mut world, 10);
    world.run_millis(20_000);
    assert_eq!(elections(&world), before + 1);
    world.hosts[leader].sync_time = Duration::ZERO;
    world.run_until(has_preferred_leaders);
}

#[test]
#[ignore = "slow"]
fn leader_stays_if_no_majority_is_much_faster() {
    for millis in [
        [600, 600, 600],
        [600, 200, 200],
        [600, 600, 0],
        [150, 0, 0],
        [2500; 3],
    ] {
        let (mut world, leader) = resting_shard();
        let before = elections(&world);
        for (offset, millis) in millis.into_iter().enumerate() {
            world.hosts[(leader + offset) % 3].sync_time = Duration::from_millis(millis);
        }
        write_for(&mut world, 10);
        world.run_millis(10_000);
        assert_eq!(world.hosts[leader].leads(), 1, "{millis:?}");
        assert_eq!(elections(&world), before, "{millis:?}");
    }
}

#[test]
#[ignore = "slow"]
fn election_ends_although_all_syncs_are_slow() {
    let (mut world, leader) = resting_shard();
    let before = elections(&world);
    for host in &mut world.hosts {
        host.sync_time = SLOW_SYNC;
    }
    world.network.isolated.insert(leader);
    world.run_until(|world| elections(world) > before);
    world.call((leader + 1) % 3, put("a", "2")).unwrap();
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn each_injected_bug_fails_its_test() {
    use ringwood_strong::injected_bugs::{Plant, plant};

    let cases: [(Plant, fn()); 9] = [
        (
            Plant::LeaderBlocksDriver,
            new_leader_reads_its_leases_in_a_job,
        ),
        (
            Plant::LaggingFollowerKeepsWatches,
            watch_and_read_leave_a_follower_whose_disk_hangs,
        ),
        (
            Plant::ReadNotRetriedElsewhere,
            watch_continues_when_a_full_follower_has_dropped_its_history,
        ),
        (
            Plant::HungReadsIgnored,
            requests_leave_a_replica_whose_reads_hang,
        ),
        (
            Plant::CutLinkNotBypassed,
            follower_and_node_without_a_copy_reach_the_leader_around_a_cut_link,
        ),
        (
            Plant::CutLinkNotBypassed,
            transaction_commits_between_leaders_whose_link_is_cut,
        ),
        (
            Plant::LeaderAwaitsOwnSync,
            slow_leader_commits_on_its_followers,
        ),
        (
            Plant::SlowLeaderStays,
            slow_leader_hands_over_once_and_returns_when_its_disk_recovers,
        ),
        (
            Plant::ElectionOutrunsDisks,
            election_ends_although_all_syncs_are_slow,
        ),
    ];
    for (bug, test) in cases {
        plant(Some(bug));
        let result = std::panic::catch_unwind(test);
        plant(None);
        assert!(result.is_err(), "{bug:?} was not detected");
    }
}
