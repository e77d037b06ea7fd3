//! Everyday cluster operations: replacing a dead node, using a new namespace, and reading the status.

pub(crate) mod bundle;
mod clocks;
mod departures;
mod isolation;
mod namespace_header;
mod otel;
mod pauses;
#[cfg(target_os = "linux")]
mod seccomp;
mod sessions;
mod stopping;

use std::thread;

use ringwood_testkit::http;
use serde_json::Value;

use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must};

fn member(node: &Server, name: &str) -> Value {
    let nodes = must(node, "-o json cluster nodes").json()["nodes"].take();
    let mut nodes = nodes.as_array().unwrap().iter();
    nodes.find(|one| one["name"] == name).unwrap().clone()
}

/// Sends a request and returns its status and body.
fn send(node: &Server, method: &str, path: &str, body: &str) -> (u16, String) {
    let (status, body) = http::send(method, &node.url, path, body.as_bytes()).unwrap();
    (status, String::from_utf8(body).unwrap())
}

/// One cluster serves all steps, because starting it takes most of the time.
#[test]
#[ignore = "slow"]
fn cluster_serves_new_namespaces_and_replaces_a_node_that_has_just_died() {
    let directory = tempfile::tempdir().unwrap();
    let seed = free_address();
    let start = |name: &str, more: &[&str]| {
        let arguments = [&["--name", name], more].concat();
        Server::start_with(&directory.path().join(name), &arguments)
    };
    let join = |name| start(name, &["--peer-listen", &free_address(), "--join", &seed]);
    let first = start("n1", &["--peer-listen", &seed]);
    let mut nodes = [first, join("n2"), join("n3")];
    wait_until("all partitions have three replicas", || {
        let (_, summary) = send(&nodes[0], "GET", "/v1/cluster", "");
        let summary: Value = serde_json::from_str(&summary).unwrap();
        summary["partitions_under_replicated"] == 0 && summary["moves"] == 0
    });
    first_requests_succeed_on_every_node(&nodes);

    let refused = nodes[0].run(&["cluster", "accept-loss", "--yes"]);
    refused.assert_exit(4, "no partition is stuck");

    must(&nodes[0], "put key value");
    let spare = join("n4");
    let status = must(&spare, "cluster status");
    status.assert_stdout("no keys on this node");
    must(
        &spare,
        "cluster settings --gossip-interval=0.2 --suspicion-threshold=1 --down-threshold=8",
    );
    nodes[2].kill();
    let status = must(&spare, "status");
    status.assert_stdout("Not responding:");

    wait_until("the node is suspected", || {
        member(&spare, "n3")["state"] != "healthy"
    });
    let asked = spare.run(&["cluster", "replace", "n3", "n4"]);
    asked.assert_exit(2, "may only be cut off");
    must(&spare, "cluster replace n3 n4 --yes --wait");
    wait_until("the dead node is removed", || {
        member(&spare, "n3")["state"] == "removed"
    });
    let table = must(&spare, "cluster nodes");
    assert!(
        table.out.contains("n4") && !table.out.contains("n3"),
        "{table:?}"
    );
    assert_eq!(member(&spare, "n4")["partitions"], 256);
    assert_eq!(must(&spare, "get key").out, "value");

    nodes[0].kill();
    nodes[1].kill();
    let status = must(&spare, "status");
    status.assert_stdout("256 of 256 partitions have too few");
}

/// All nodes race to create the same namespaces, and each writes as soon as it has its response.
fn first_requests_succeed_on_every_node(nodes: &[Server]) {
    for name in ["a", "b", "c", "d"] {
        thread::scope(|scope| {
            for node in nodes {
                scope.spawn(move || {
                    let body = format!(r#"{{"name":"{name}"}}"#);
                    let created = send(node, "POST", "/v1/namespaces", &body);
                    assert!(matches!(created.0, 201 | 409), "{created:?}");
                    must(node, &format!("-n {name} put key value"));
                });
                scope.spawn(move || must(node, "counter add hits 1"));
            }
        });
    }
    assert_eq!(must(&nodes[0], "counter get hits").out.trim(), "12");
}
