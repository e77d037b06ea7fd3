//! The `slowlog` command and the option `--trace`.

use serde_json::Value;

use crate::support::{Server, must};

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
