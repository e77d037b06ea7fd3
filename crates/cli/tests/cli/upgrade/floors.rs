//! The fixture of release 0.20.0, with node format 15 and metadata format 16.
//!
//! `fixtures/make-floors.sh` wrote it. The cluster demands an allow-list. The namespace `locks` was undropped
//! in generation 2, between the puts of `key` and `later`. The name `purged` has the floor 0, and `n2` was killed.

use serde_json::json;

use super::{NODES, get_json, serves, start_copy, stdout, unpack};
use crate::cluster::{free_address, get_when_available, wait_until};
use crate::support::must;

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_20_0_keeps_its_demands_floors_and_renewed_shards() {
    let directory = tempfile::tempdir().unwrap();
    unpack("floors-0.20.0.tar.gz", directory.path());
    let peers = NODES.map(|_| free_address());
    let flags = ["--allow-from", "127.0.0.0/8"];
    // The third node stays down, so the demand cannot be recorded anew.
    let [node, second] = [0, 1].map(|at| start_copy(directory.path(), &peers, at, &flags));
    wait_until("two nodes serve", || serves(&node) && serves(&second));
    let summary = get_json(&node, "/v1/cluster");
    assert_eq!(summary["protections"]["demanded"], json!(["allow-list"]));

    let generation_of = |namespace: &str, key: &str| {
        let entry = get_when_available(&node, &format!("/v1/namespaces/{namespace}/kv/{key}"));
        let revision: u64 = entry["revision"].as_str().unwrap().parse().unwrap();
        revision >> 48
    };
    assert_eq!(generation_of("locks", "key"), 0);
    assert_eq!(generation_of("locks", "later"), 2);
    assert_eq!(stdout(&node, &["get", "-n", "locks", "key"]), "kept");

    must(&node, "namespace create purged --mode strong");
    wait_until("the new namespace takes a put", || {
        node.run(&["put", "-n", "purged", "key", "new"]).code == 0
    });
    assert_eq!(generation_of("purged", "key"), 1);
}
