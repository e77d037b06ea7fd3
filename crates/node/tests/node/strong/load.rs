//! Long commands and idle watchers must not burden the other work of a lane.

use std::time::Duration;

use ringwood_protocol::scripted::Stepped;
use ringwood_strong::client::{Request, Response, ScanRequest, WatchCursor, WatchRequest};
use ringwood_strong::driver::{Driver, Input};
use ringwood_strong::model::{Error, KeyRange, Operation, ReadMode, Scan, Transaction};

use super::world::{Host, StrongWorld, get, put, value};
use super::{all_rest, has_preferred_leaders, resting_shard};

fn release_jobs(world: &mut StrongWorld, at: usize) {
    let jobs = world.hosts[at].held_jobs.take().unwrap();
    assert_eq!(jobs.len(), 1);
    for job in jobs {
        world.input(at, Input::JobDone(job.run()));
    }
}

#[test]
#[ignore = "slow"]
fn large_write_is_evaluated_and_decoded_by_jobs_and_causes_no_election() {
    let (mut world, leader) = resting_shard();
    let (follower, before) = ((leader + 1) % 3, world.hosts[leader].statuses().remove(0));
    for at in [leader, follower] {
        world.hosts[at].held_jobs = Some(Vec::new());
    }
    let puts = (0..4200).map(|n| Operation::put(n.to_string().into(), "".into()));
    let large = Transaction {
        then: puts.collect(),
        ..Transaction::default()
    };
    let id = world.start(leader, Request::Transact(large));
    // A read of this length would count as a hung disk.
    world.run_millis(4300);
    let job = &mut world.hosts[leader].held_jobs.as_mut().unwrap()[0];
    assert!(job.bulk_work().is_some() && job.demote().is_none());
    assert_eq!(value(world.call(follower, get("7"))), None);
    assert!(!world.hosts[leader].drivers().any(Driver::has_stalled_disk));
    release_jobs(&mut world, leader);
    world.finish(id).unwrap();

    world.run_millis(1500);
    assert_eq!(world.hosts[follower].statuses()[0].applied, before.applied);
    release_jobs(&mut world, follower);
    world.run_millis(500);
    for status in world.hosts.iter().flat_map(Host::statuses) {
        assert_eq!((status.term, status.usage.keys), (before.term, 4201));
    }
}

#[test]
fn starved_scans_are_no_stalled_disk_and_hold_up_only_other_bulk_reads() {
    let scan = |limit| {
        Request::Scan(ScanRequest {
            scan: Scan {
                range: KeyRange::ALL,
                reverse: false,
                keys_only: false,
                limit,
                len_max: 1000,
            },
            mode: ReadMode::Leader,
            cursor: None,
            snapshot: false,
        })
    };
    let mut world = StrongWorld::with_lanes(&[1], 1);
    world.call(0, put("a", "1")).unwrap();
    world.hosts[0].held_jobs = Some(Vec::new());
    let scans = Vec::from_iter((0..40).map(|_| world.start(0, scan(1000))));
    world.run_millis(50);
    let mut starved = world.hosts[0].held_jobs.take().unwrap();
    for job in &mut starved {
        world.input(0, Input::JobDemoted(job.demote().unwrap()));
    }
    world.run_millis(4100);
    world.call(0, scan(10)).unwrap();
    assert!(!world.hosts[0].drivers().any(Driver::has_stalled_disk));
    assert_eq!(world.call(0, scan(1000)), Err(Error::Overloaded));
    for job in starved {
        world.input(0, Input::JobDone(job.run()));
    }
    for id in scans {
        world.finish(id).unwrap();
    }
}

fn watch(n: usize, cursor: Option<WatchCursor>) -> Request {
    Request::Watch(WatchRequest {
        range: KeyRange::prefix(format!("{n}-").into()),
        cursor,
        len_max: 1000,
        wait: Duration::from_secs(3),
    })
}

#[test]
#[ignore = "slow"]
fn idle_watchers_send_nothing_and_a_write_wakes_only_its_own() {
    let mut world = StrongWorld::new(4, 8);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    let at = (0..4)
        .find(|&at| world.hosts[at].groups().count() < 8)
        .unwrap();
    let Ok(Response::Events(page)) = world.call(at, watch(0, None)) else {
        panic!("the watch has not started");
    };
    let start = |world: &mut StrongWorld, watchers: usize| {
        Vec::from_iter((0..watchers).map(|n| world.start(at, watch(n, Some(page.cursor.clone())))))
    };
    // The first round starts the subscription.
    let [_, few, many] = [2, 2, 400].map(|watchers| {
        let before = world.hosts[at].frame_bytes;
        for id in start(&mut world, watchers) {
            assert_eq!(world.finish(id), Ok(Response::Events(page.clone())));
        }
        world.hosts[at].frame_bytes - before
    });
    assert!(many < few + few / 4, "{few} and {many} bytes");

    let ids = start(&mut world, 400);
    world.call(at, put("17-a", "v")).unwrap();
    world.run_millis(200);
    assert!(world.outcomes.keys().eq([&ids[17]]));
}
