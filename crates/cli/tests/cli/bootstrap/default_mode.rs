//! `--default-mode`: it decides the mode of `default` in a new store or cluster, and nowhere else.

use ringwood_testkit::http;

use super::{Trio, wait_for_one_cluster};
use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must, ringwood, run};

const STRONG: &str = "--default-mode=strong";

#[track_caller]
fn assert_mode(node: &Server, mode: &str) {
    let namespace = http::ask(&node.url, "/v1/namespaces/default").unwrap();
    assert_eq!(namespace["policy"]["mode"], mode);
}

fn wait_for_value(node: &Server) {
    wait_until("the key is read", || node.run(&["get", "k"]).out == "v");
}

#[test]
fn strong_default_stays_without_the_flag_and_reaches_a_joining_node() {
    let directory = tempfile::tempdir().unwrap();
    let [data, second_data] = ["n1", "n2"].map(|name| directory.path().join(name));
    let mut node = Server::start_with(&data, &[STRONG, "--partitions=8"]);
    must(&node, "put k v --if-absent");
    node.run(&["put", "k", "w", "--if-absent"])
        .assert_exit(4, "PRECONDITION_FAILED");
    for command in ["expire k 1h", "lock nightly -- true", "counter add n"] {
        must(&node, command);
    }
    node.run(&["counter", "delete", "n", "--idempotency-key=once"])
        .assert_exit(1, "is eventual");
    for path in [
        "/kv/k",
        "/kv/k?read=leader",
        "/v1/kv/k",
        "/api/v1/kv/k",
        "/api/v1/keys",
    ] {
        http::call("GET", &node.url, path, "").unwrap();
    }
    node.kill();
    run(ringwood(&["verify"]).arg(&data)).assert_ok();

    let seed = free_address();
    let _first = Server::start_with(&data, &["--peer-listen", &seed]);
    let second = Server::start_with(
        &second_data,
        &["--peer-listen=127.0.0.1:0", "--join", &seed],
    );
    assert_mode(&second, "strong");
    wait_for_value(&second);
}

#[test]
fn flag_changes_neither_an_existing_store_nor_the_cluster_that_a_node_joins() {
    let directory = tempfile::tempdir().unwrap();
    let [data, second_data] = ["n1", "n2"].map(|name| directory.path().join(name));
    let mut node = Server::start_with(&data, &["--partitions=8"]);
    must(&node, "put k v");
    node.kill();

    let seed = free_address();
    let first = Server::start_with(&data, &[STRONG, "--peer-listen", &seed]);
    let second = Server::start_with(
        &second_data,
        &[STRONG, "--peer-listen=127.0.0.1:0", "--join", &seed],
    );
    for node in [&first, &second] {
        assert_mode(node, "eventual");
        wait_for_value(node);
        wait_until("the node warns", || node.log().contains("stays eventual"));
    }
}

#[test]
#[ignore = "slow"]
fn founders_replicate_a_strong_default() {
    let trio = Trio::new();
    let mut nodes =
        [0, 1, 2].map(|at| trio.start_at(at, &trio.peers[at], &[STRONG, "--partitions=8"]));
    wait_for_one_cluster(&nodes);
    wait_until("the key is written", || {
        nodes[0].run(&["put", "k", "v"]).code == 0
    });
    nodes[0].kill();
    for node in &nodes[1..] {
        assert_mode(node, "strong");
        wait_for_value(node);
    }
}

#[test]
fn restore_changes_the_mode_of_a_default_with_data_only_with_overwrite() {
    let directory = tempfile::tempdir().unwrap();
    let target = |mode| format!("file://{}/{mode}-backup", directory.path().display());
    let [strong, eventual] = ["strong", "eventual"].map(|mode| {
        let node = Server::start_with(
            &directory.path().join(mode),
            &["--default-mode", mode, "--partitions=8"],
        );
        must(&node, &format!("put k {mode}"));
        node.run(&["backup", "create", &target(mode)]).assert_ok();
        node
    });
    for (mut node, mode) in [(eventual, "strong"), (strong, "eventual")] {
        node.run(&["restore", &target(mode)])
            .assert_stderr("NAMESPACE_NOT_EMPTY");
        node.run(&["restore", &target(mode), "--overwrite", "--yes"])
            .assert_ok();
        node.kill();
        node.restart();
        assert_mode(&node, mode);
        assert_eq!(must(&node, "get k").out, mode);
    }
}
