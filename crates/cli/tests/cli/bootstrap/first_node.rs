//! The first node of a cluster, which has no `--join`, starts with an empty disk.

use std::fs;
use std::path::Path;

use super::{code, status, wait_for_one_cluster};
use crate::cluster::{free_address, is_replicated, wait_until};
use crate::support::{Server, must, ringwood, run, small_dev};

/// Starts `n1` without `--join`, and `n2` and `n3` with it. Does not wait for them.
fn start_three(directory: &Path) -> [Server; 3] {
    let seed = free_address();
    let start = |name: &str, flags: &[&str]| {
        let flags = [&["--name", name, "--partitions=8"], flags].concat();
        Server::spawn(small_dev(&directory.join(name), &flags))
    };
    let mut first = start("n1", &["--peer-listen", &seed]);
    // The test kit has run `ringwood init`.
    wipe(&mut first, directory);
    first.begin_restart();
    let join = |name| start(name, &["--peer-listen", &free_address(), "--join", &seed]);
    [first, join("n2"), join("n3")]
}

/// Returns three nodes that all hold the key `k`.
fn cluster_with_a_key(directory: &Path) -> [Server; 3] {
    let nodes = start_three(directory);
    wait_for_one_cluster(&nodes);
    wait_until("all replicas are in place", || is_replicated(&nodes[1]));
    must(&nodes[0], "put k v --consistency all");
    nodes
}

fn wipe(first: &mut Server, directory: &Path) {
    first.kill();
    // The process may have been killed before it created the directory.
    fs::remove_dir_all(directory.join("n1")).unwrap_or_default();
}

/// Waits until the node reports that it waits for other nodes, and checks that it does not serve.
fn assert_waits(node: &Server) {
    wait_until("the node waits or serves", || {
        node.log().contains("ringwood init") || code(node, "/readyz") == 200
    });
    assert_eq!((code(node, "/livez"), code(node, "/readyz")), (200, 503));
    assert_eq!(code(node, "/kv/k"), 503);
}

#[test]
#[ignore = "slow"]
fn bootstrap_4_first_node_with_an_empty_disk_rejoins_its_running_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with_a_key(directory.path());
    wipe(&mut nodes[0], directory.path());
    nodes[0].restart();
    let cluster = |node| status(node)["cluster"]["cluster"].take();
    wait_until("the node reports its cluster", || {
        cluster(&nodes[0]).is_string()
    });
    assert_eq!(cluster(&nodes[0]), cluster(&nodes[1]));
    wait_until("the key is readable", || {
        nodes[0].run(&["get", "k"]).out == "v"
    });
}

#[test]
#[ignore = "slow"]
fn bootstrap_4_first_node_with_an_empty_disk_does_not_serve_until_its_cluster_returns() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with_a_key(directory.path());
    wipe(&mut nodes[0], directory.path());
    nodes[1..].iter_mut().for_each(Server::kill);
    nodes[0].begin_restart();
    assert_waits(&nodes[0]);
    nodes[1..].iter_mut().for_each(Server::begin_restart);
    wait_for_one_cluster(&nodes);
    wait_until("the key is readable", || {
        nodes[0].run(&["get", "k"]).out == "v"
    });
}

#[test]
fn init_lets_a_waiting_node_found_a_cluster_and_does_not_outlive_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("n1");
    let init = || run(ringwood(&["init"]).arg(&data));
    let mut node = Server::start_with(&data, &["--peer-listen", &free_address(), "--partitions=8"]);
    init().assert_exit(2, "already holds a store");
    wipe(&mut node, directory.path());
    node.begin_restart();
    assert_waits(&node);
    let refused = node.run(&["get", "k"]);
    refused.assert_exit(5, "run `ringwood init DIR`");
    assert!(!refused.err.contains("try again"), "{refused:?}");
    init().assert_ok();
    node.wait_until_ready();
    must(&node, "put k v");
    assert!(!data.join("NEW_CLUSTER").exists());
}
