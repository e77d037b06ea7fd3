//! Schedules of recovery points, and restores to a time.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use ringwood_api::human::exact_time;
use serde_json::Value;

use super::cluster::start_cluster;
use super::{Site, delete_keys, entries, files, get, put_keys, status_page};
use crate::cluster::wait_until;
use crate::support::{Server, flip, set_clock};

const SCHEDULE: &str = "backup schedule URL --every 200ms --keep-for 1h";

fn now() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    since_epoch.as_millis().try_into().unwrap()
}

fn status(node: &Server) -> Value {
    get(node, "/v1/backups/status")
}

/// Waits for a point with all writes so far.
fn await_point(node: &Server) {
    let began = now();
    wait_until("a point is taken", || {
        status(node)["points"]["newest_at"].as_u64() > Some(began)
    });
}

/// Like [`await_point`], and returns the time of the point. On a busy machine, a gap may follow it.
fn time_of_next_point(site: &Site, node: &Server) -> u64 {
    await_point(node);
    let planned = site.json(node, "restore URL --overwrite --dry-run");
    planned["restores_to"].as_u64().unwrap()
}

#[test]
fn invalid_schedules_and_times_are_refused() {
    let site = Site::new();
    let node = site.node("one");
    for (arguments, code, expected) in [
        ("--every 50ms --keep-for 1h", 2, "at least 100 ms"),
        ("--every 2h --keep-for 1h", 2, "at least as long"),
        ("--every 10s --keep-for 30", 2, "needs a unit"),
        ("--every 1500ms", 2, "whole number of seconds"),
        ("--every 1s --keep-for 1h --keep 2", 2, "cannot be used"),
    ] {
        let command = format!("backup schedule URL {arguments}");
        site.fails(&node, &command, code, expected);
    }
    site.fails(&node, "restore URL --to 14:05", 2, "not a valid time");
    assert_eq!(status(&node)["schedule"], Value::Null);
}

#[test]
#[ignore = "slow"]
fn standalone_node_restores_each_moment_across_a_restart_and_a_rollback() {
    let site = Site::new();
    let mut node = site.node("one");
    put_keys(&node, "default", 0..50, 10);
    let too_early = now();
    site.run(&node, SCHEDULE);
    put_keys(&node, "default", 40..60, 20);
    delete_keys(&node, 0..5);
    let good = entries(&node, "default");
    let good_at = time_of_next_point(&site, &node);
    node.kill();
    node.restart();
    delete_keys(&node, 5..45);
    let bad = entries(&node, "default");
    let bad_at = time_of_next_point(&site, &node);
    assert_eq!(status(&node)["jobs"].as_array().unwrap().len(), 1);

    let copy = site.run(
        &node,
        &format!("restore URL --to {good_at} -n default --as copy"),
    );
    assert_eq!(entries(&node, "copy"), good);
    let planned = site.json(
        &node,
        &format!("restore URL --to {good_at} --overwrite --dry-run"),
    );
    assert_eq!(planned["restores_to"], good_at);
    let end = exact_time(good_at);
    let line = format!("the restore returns to the state of {end}, and may lack the writes");
    assert!(copy.err.starts_with(&line), "{copy:?}");
    let refused = node.run(&site.words(&format!("restore URL --to {too_early} --overwrite --yes")));
    let from = site.json(&node, "backup list URL")["windows"][0]["from"].as_u64();
    let from = exact_time(from.unwrap());
    assert!(
        refused.code != 0 && refused.err.contains(&from[..19]),
        "{refused:?}"
    );

    for (time, expected) in [(good_at, &good), (bad_at, &bad)] {
        site.run(&node, &format!("restore URL --to {time} --overwrite --yes"));
        assert_eq!(entries(&node, "default"), *expected);
    }
    put_keys(&node, "default", 100..110, 10);
    await_point(&node);
    site.run(&node, "backup create URL");
    site.run(&node, "backup verify URL");
    put_keys(&node, "default", 110..120, 10);
    await_point(&node);
    let other = site.node("other");
    site.run(&other, "restore URL");
    assert_eq!(entries(&other, "default"), entries(&node, "default"));

    site.run(&node, "backup schedule --off");
    let objects = files(&site.path("target/points"));
    let largest = objects
        .iter()
        .max_by_key(|path| path.metadata().unwrap().len());
    flip(largest.unwrap(), 20);
    // The request finds damage to the newest point, and the job finds all other damage.
    let verify = node.run(&site.words("backup verify URL"));
    assert!(
        verify.code != 0 && verify.err.contains("corrupt"),
        "{verify:?}"
    );
}

#[test]
#[ignore = "slow"]
fn backup_before_a_rollback_keeps_the_writes_since_the_last_point() {
    let site = Site::new();
    let node = site.node("one");
    put_keys(&node, "default", 0..10, 10);
    site.run(&node, "backup schedule URL --every 1h --keep-for 1d");
    put_keys(&node, "default", 10..20, 10);
    let (before, time) = (entries(&node, "default"), now());
    let id = site.back_up(&node);
    let restore = "restore URL -n default --overwrite --keep-tokens --yes";
    site.run(&node, &format!("{restore} --to {time}"));
    assert_eq!(entries(&node, "default").len(), 10);
    site.run(&node, &format!("{restore} --id {id}"));
    assert_eq!(entries(&node, "default"), before);
}

#[test]
#[ignore = "slow"]
fn damage_to_an_older_chain_is_not_blamed_on_the_newest_point() {
    let site = Site::new();
    let node = site.node("one");
    put_keys(&node, "default", 0..10, 10);
    site.run(&node, SCHEDULE);
    let older = site.backups(&node).remove(0);
    site.run(&node, SCHEDULE);
    put_keys(&node, "default", 10..20, 10);
    await_point(&node);
    site.run(&node, "backup schedule --off");
    let records = files(&site.path(&format!("target/points/{older}/records")));
    flip(&records[0], 20);
    let verify = site.fails(&node, "backup verify URL", 1, "is intact, but");
    assert!(verify.err.contains(&older), "{verify:?}");
    site.run(&node, "restore URL -n default --as copy");
    assert_eq!(entries(&node, "copy"), entries(&node, "default"));
}

#[test]
#[ignore = "slow"]
fn points_survive_the_leader_and_restore_a_cluster_of_another_size() {
    let site = Site::new();
    let mut nodes = start_cluster(&site, "n", 3);
    site.run(&nodes[0], "namespace create s --mode strong --shards 4");
    let write = |node: &Server, numbers: std::ops::Range<usize>, len| {
        put_keys(node, "default", numbers.clone(), len);
        put_keys(node, "s", numbers, len);
    };
    let contents = |node: &Server| ["default", "s"].map(|name| entries(node, name).len());
    write(&nodes[0], 0..40, 10);
    site.run(&nodes[0], SCHEDULE);
    await_point(&nodes[0]);
    let epoch = |node: &Server| get(node, "/v1/cluster")["epoch"].as_u64().unwrap();
    let (before, began) = (epoch(&nodes[0]), now());
    for round in 0..6 {
        write(&nodes[1], 40 + round..41 + round, 10);
        await_point(&nodes[round % 3]);
    }
    // The ledger is stored after the first point, and then once a minute.
    let stores = 2 + (now() - began) / 60_000;
    assert!(
        epoch(&nodes[0]) <= before + stores,
        "points change the metadata"
    );

    let leader = get(&nodes[0], "/v1/cluster")["leader"].take();
    drop(nodes.remove(leader.as_str().unwrap()[1..].parse().unwrap()));
    write(&nodes[0], 46..50, 10);
    delete_keys(&nodes[0], 0..10);
    let good_at = time_of_next_point(&site, &nodes[0]);
    write(&nodes[1], 0..70, 30);
    await_point(&nodes[1]);
    assert_eq!(status(&nodes[1])["jobs"].as_array().unwrap().len(), 1);
    drop(nodes);

    let one = site.node("one");
    site.run(&one, &format!("restore URL --to {good_at}"));
    assert_eq!(contents(&one), [40, 50]);
    assert_eq!(
        entries(&one, "s")[&super::key(20)]["value"],
        super::value(20, 10)
    );
    site.run(&one, "restore URL --overwrite --yes");
    assert_eq!(contents(&one), [70, 70]);
}

#[test]
#[ignore = "slow"]
fn points_continue_after_the_target_was_missing() {
    let site = Site::new();
    let node = site.node("one");
    put_keys(&node, "default", 0..20, 10);
    site.run(&node, SCHEDULE);
    await_point(&node);
    fs::rename(site.path("target"), site.path("away")).unwrap();
    fs::write(site.path("target"), "").unwrap();
    wait_until("the failure is reported", || {
        status(&node)["points"]["problem"].is_string()
    });
    delete_keys(&node, 0..10);
    site.run(&node, "compact");
    assert!(
        site.run(&node, "backup status")
            .out
            .contains("retrying after")
    );
    fs::remove_file(site.path("target")).unwrap();
    fs::rename(site.path("away"), site.path("target")).unwrap();

    let time = time_of_next_point(&site, &node);
    let status = status(&node);
    assert_eq!(status["points"]["problem"], Value::Null);
    assert_eq!(status["jobs"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(
        node.log().matches("cannot take a recovery point").count(),
        1
    );
    assert!(status_page(&site, &node).contains("last point 2"));
    site.run(
        &node,
        &format!("restore URL --to {time} -n default --as copy"),
    );
    assert_eq!(entries(&node, "copy"), entries(&node, "default"));
}

#[test]
#[ignore = "slow"]
fn points_after_a_clock_correction_have_the_keys_that_the_wrong_clock_hid() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let site = Site::new();
    let mut node = site.node("one");
    let restart_at = |node: &mut Server, time| {
        node.kill();
        set_clock(site.directory.path(), time);
        node.restart();
    };
    site.run(&node, "put hidden value --ttl 1d");
    // The base of the chain is taken while the key is hidden.
    restart_at(&mut node, now() + YEAR_MS);
    site.run(&node, SCHEDULE);
    await_point(&node);

    restart_at(&mut node, now());
    site.run(&node, "put later value");
    let present = now()..now() + YEAR_MS / 2;
    wait_until("a point is taken by the correct clock", || {
        let newest = status(&node)["points"]["newest_at"].as_u64();
        newest.is_some_and(|at| present.contains(&at))
    });
    site.run(&node, "restore URL -n default --as copy");
    for key in ["hidden", "later"] {
        assert_eq!(site.run(&node, &format!("-n copy get {key}")).out, "value");
    }
}
