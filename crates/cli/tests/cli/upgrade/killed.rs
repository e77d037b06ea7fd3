//! The fixtures of killed clusters of the releases 0.18.0 and 0.19.0.
//!
//! `fixtures/make-killed.sh` wrote them. Both hold their upgrade. The namespace `dropped` is in the trash,
//! `past` keeps two versions of `key`, and `range.json` has the response to a read of etcd's key. A restore
//! from `backups` was filling the replacement of `pending`. `n3` was killed first, and the other nodes have
//! hints for it: `key/0` to `key/7` are `new`, and `deleted` is deleted. They were killed just after a write
//! of `last` to `past`.

use std::fs;
use std::path::Path;

use ringwood_testkit::http;
use serde_json::Value;

use super::hold::state;
use super::{NODES, get_json, serves, start_copy, unpack};
use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must};

#[test]
#[ignore = "slow"]
fn upgrade_2_stopped_cluster_of_release_0_18_0_upgrades_without_its_dead_member() {
    let directory = tempfile::tempdir().unwrap();
    let (nodes, peers) = start_survivors("killed-0.18.0.tar.gz", directory.path());
    // The hold at 0.18.0 is lifted, and the dead member keeps the cluster at the floor.
    assert_eq!(state(&nodes[0]), (false, 17));
    let has_warned = |node: &Server| node.log().contains("lifting the upgrade hold");
    assert!(nodes.iter().any(has_warned));

    let _returned = return_dead_member(directory.path(), &peers, &nodes[0]);
    wait_until("the upgrade ends", || state(&nodes[0]) == (false, 18));
}

#[test]
#[ignore = "slow"]
fn cluster_of_release_0_19_0_keeps_its_hold_and_all_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let (nodes, peers) = start_survivors("killed-0.19.0.tar.gz", directory.path());
    let _returned = return_dead_member(directory.path(), &peers, &nodes[0]);
    assert_eq!(state(&nodes[0]), (true, 17));
}

/// Starts `n1` and `n2`, and checks their data. Returns them with the peer addresses of all three nodes.
fn start_survivors(fixture: &str, directory: &Path) -> ([Server; 2], [String; 3]) {
    unpack(fixture, directory);
    let peers = NODES.map(|_| free_address());
    let etcd = free_address();
    let nodes = [
        start_copy(directory, &peers, 0, &["--etcd-listen", &etcd]),
        start_copy(directory, &peers, 1, &[]),
    ];
    wait_until("the majority serves", || nodes.iter().all(serves));
    let node = &nodes[0];
    await_output(node, "get key/7", "new");
    await_output(node, "get -n past last", "logged");
    // The versions are listed from the newest to the oldest, and each line begins with the revision.
    let versions = must(node, "versions -n past key").out;
    let (first, _) = versions.lines().last().unwrap().split_once('\t').unwrap();
    await_output(
        node,
        &format!("get -n past key --revision {first}"),
        "first",
    );
    check_etcd(&etcd, directory);

    must(node, "namespace undrop dropped");
    await_output(node, "get -n dropped key", "trashed");

    // The job names the directory in which the fixture was made, so it fails and changes nothing.
    await_output(node, "get -n pending key", "later");
    (nodes, peers)
}

/// Starts `n3`, and waits until it has the writes that it missed. Then restores the old backup.
fn return_dead_member(directory: &Path, peers: &[String], survivor: &Server) -> Server {
    let node = start_copy(directory, peers, 2, &[]);
    for number in 0..8 {
        await_output(&node, &format!("get key/{number} --consistency all"), "new");
    }
    assert_eq!(node.run(&["get", "deleted", "--consistency=all"]).code, 3);

    wait_until("the unfinished restore fails", || {
        get_json(survivor, "/v1/backups/status")["jobs"][0]["state"] == "failed"
    });
    await_output(survivor, "get -n pending key", "later");
    let target = format!("file://{}", directory.join("backups").display());
    must(survivor, &format!("restore {target} -n pending --as saved"));
    await_output(survivor, "get -n saved key", "saved");
    node
}

fn check_etcd(address: &str, directory: &Path) {
    let url = format!("http://{address}");
    let range = || http::call("POST", &url, "/v3/kv/range", r#"{"key":"a2V5"}"#);
    wait_until("the port serves", || range().is_ok());
    let found: Value = serde_json::from_str(&range().unwrap()).unwrap();
    let stored = fs::read_to_string(directory.join("range.json")).unwrap();
    let stored: Value = serde_json::from_str(&stored).unwrap();
    assert!(stored["kvs"].is_array());
    assert_eq!(found["kvs"], stored["kvs"]);
}

/// Repeats a command until its output contains `expected`. A shard may still be electing its leader.
fn await_output(node: &Server, command: &str, expected: &str) {
    let words = Vec::from_iter(command.split(' '));
    wait_until(command, || node.run(&words).out.contains(expected));
}
