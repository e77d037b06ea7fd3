//! The `slowlog` command and the option `--trace`.

use serde_json::Value;

use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must};
use crate::tokens::{guarded_with, issue};

#[test]
fn trace_goes_to_stderr_and_matches_the_slow_log() {
    let directory = tempfile::tempdir().unwrap();
    let node = Server::start_with(directory.path(), &["--set", "tracing.slow_threshold=0s"]);
    assert_eq!(must(&node, "slowlog").out, "");
    let put = must(&node, "put key value --trace");
    assert!(
        put.err.contains("put on node-") && put.err.contains("disk node-"),
        "{put:?}"
    );
    assert_eq!(must(&node, "get key --trace").out, "value");
    assert_eq!(must(&node, "get key").err, "");

    let traced: Value = serde_json::from_str(&must(&node, "-o json get key --trace").err).unwrap();
    let logged = must(&node, "-o json slowlog --limit 1").json();
    assert_eq!(logged["requests"][0], traced["trace"]);
    let id = traced["trace"]["request_id"].as_str().unwrap();
    for command in ["slowlog", "slowlog --steps -n default"] {
        assert!(must(&node, command).out.contains(id), "{command}");
    }
    must(&node, "namespace create idle");
    assert_eq!(must(&node, "slowlog -n idle").out, "");
}

#[test]
fn slow_log_names_the_client_of_another_node() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let seed = free_address();
    let flags = [
        "--peer-listen",
        &seed,
        "--partitions=8",
        "--set=tracing.slow_threshold=0s",
    ];
    let (first, root) = guarded_with(directories[0].path(), &flags);
    let token = issue(&first, &root, "billing", "--role writer");
    must(&first, &format!("--token-file {} put k v", token.display()));
    let (second, _) = guarded_with(
        directories[1].path(),
        &["--peer-listen=127.0.0.1:0", "--join", &seed],
    );
    let list = || must(&second, &format!("--token-file {} slowlog", root.display())).out;
    wait_until("the put is listed", || list().contains("billing@127.0.0.1"));
}
