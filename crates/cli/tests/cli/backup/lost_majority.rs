//! The runbook for a cluster that has lost a majority of its voters.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::cluster::{start_cluster, start_cluster_with};
use super::{Site, batch, entries_from, get, key, put_keys};
use crate::cluster::{get_when_available, is_replicated, wait_until};
use crate::large;
use crate::support::{Ran, Server, ringwood, run};

const KEYS: usize = 200;
const NAMESPACES: [&str; 3] = ["default", "strong", "carts"];

/// Runs a command without a server, in the directory of the site.
fn offline(site: &Site, command: &str) -> Ran {
    run(ringwood(&site.words(command)).current_dir(site.path("")))
}

/// Stores small and large values in both modes, with siblings and split shards.
fn fill(site: &Site, node: &Server) {
    site.run(node, "namespace create strong --mode strong --shards auto");
    site.run(node, "namespace create carts --conflicts siblings");
    for (seed, namespace) in (0..).zip(NAMESPACES) {
        put_keys(node, namespace, 0..KEYS, 10);
        let put = ["-n", namespace, "put", "large"];
        node.run_with(&put, &large::value(seed)).assert_ok();
    }
    put_keys(node, "carts", 0..KEYS, 20);
    site.run(node, "namespace split strong");
    site.run(node, "namespace split strong");
}

/// Returns each key with its value or its siblings.
///
/// A page ends before the first key whose partition still lacks its second replica. One successful page
/// therefore does not show that the next one is available.
fn contents(node: &Server) -> Vec<Value> {
    let read = |namespace| {
        let found = entries_from(namespace, |path| get_when_available(node, path)).into_iter();
        found.map(move |(key, entry)| json!([namespace, key, entry["value"], entry["values"]]))
    };
    NAMESPACES.into_iter().flat_map(read).collect()
}

#[track_caller]
fn assert_contents(node: &Server, expected: &[Value]) {
    assert_eq!(contents(node), expected);
    for (seed, namespace) in (0..).zip(NAMESPACES) {
        let is_whole = large::values(node, namespace, "large") == [large::value(seed)];
        assert!(is_whole, "{namespace}");
    }
}

/// Returns up to ten keys of which both n0 and n1 have a replica.
fn shared_keys(site: &Site, node: &Server, namespace: &str) -> Vec<String> {
    let is_shared = |key: &String| {
        let place = site.run(node, &format!("-o json -n {namespace} cluster where {key}"));
        place.out.contains(r#""n0""#) && place.out.contains(r#""n1""#)
    };
    (0..KEYS).map(key).filter(is_shared).take(10).collect()
}

#[test]
#[ignore = "slow"]
fn two_survivors_of_four_keep_all_keys_and_all_deletes() {
    let site = Site::new();
    let mut nodes = start_cluster_with(&site, "n", 4, |_| " --partitions=16".to_owned());
    fill(&site, &nodes[0]);
    let before = contents(&nodes[0]);
    wait_until("no hints are waiting", || {
        (nodes.iter()).all(|node| get(node, "/v1/cluster")["hints_waiting"] == 0)
    });
    let shared = ["default", "strong"].map(|name| (name, shared_keys(&site, &nodes[0], name)));
    // Of the survivors, only n1 has these deletes. The hints for n0 are lost with n2.
    nodes[0].kill();
    for (namespace, keys) in shared {
        let delete = |key| json!({ "op": "delete", "key": key });
        batch(&nodes[2], namespace, keys.iter().map(delete));
    }
    let expected = contents(&nodes[1]);
    assert!(expected.len() <= before.len() - 10);
    nodes.iter_mut().skip(1).for_each(Server::kill);
    for name in ["n2", "n3"] {
        fs::remove_dir_all(site.path(name)).unwrap();
    }

    let recover = |options: &str| offline(&site, &format!("recover --data-dir {options}"));
    recover("n0 --add-to plan").assert_ok();
    recover("n0 --apply plan --without n2,n3 --yes").assert_exit(2, "the plan lacks n1");
    recover("n1 --add-to plan").assert_ok();
    for name in ["n0", "n1"] {
        let applied = recover(&format!("{name} --apply plan --without n2,n3 --yes"));
        applied.assert_exit(0, "a copy of every partition and shard");
    }
    nodes[..2].iter_mut().for_each(Server::begin_restart);
    for node in &nodes[..2] {
        site.run(node, "health --wait 90s");
    }
    wait_until("the loss is accepted", || {
        nodes[0].run(&["cluster", "accept-loss", "--yes"]).code == 0
    });
    assert_contents(&nodes[0], &expected);

    nodes[2..].iter_mut().for_each(Server::restart);
    wait_until("all replicas are rebuilt", || is_replicated(&nodes[3]));
    assert_contents(&nodes[3], &expected);
}

#[test]
#[ignore = "slow"]
fn recovery_of_one_node_reports_the_data_that_it_leaves_out() {
    let site = Site::new();
    drop(start_cluster(&site, "n", 4));
    offline(
        &site,
        "recover --data-dir n1 --region default --add-to plan",
    )
    .assert_ok();
    let apply = "recover --data-dir n1 --region default --apply plan --without n0,n2,n3";
    offline(&site, apply).assert_exit(2, "no copy of 64 partitions");
    let recovered = offline(&site, "recover --data-dir n0 --yes");
    recovered.assert_exit(0, "lacks 64 of 256 partitions");
    recovered.assert_stderr("--add-to");
}

#[test]
fn plan_refuses_a_copied_directory_until_it_is_vouched_for() {
    let site = Site::new();
    drop(start_cluster(&site, "n", 1));
    let mut copy = Command::new("cp");
    run(copy.args(["-r", "n0", "copy"]).current_dir(site.path(""))).assert_ok();
    let add = "recover --data-dir copy --region default --add-to plan";
    offline(&site, add).assert_exit(1, "the data directory is a copy");
    offline(&site, "vouch copy").assert_ok();
    offline(&site, add).assert_ok();
}
