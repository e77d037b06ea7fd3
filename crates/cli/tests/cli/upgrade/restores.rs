//! The fixture of release 0.17.0, with node format 12 and metadata format 13.
//!
//! `fixtures/make-restores.sh` wrote it. A restore has replaced `default`, and another one was filling the
//! hidden successor of `pending` when the nodes stopped. `shop` is protected, and is the second tenant
//! with that name. The leases in `leases` were idle for 40 seconds, and a split has moved some of them.
//! Upgrades are held. `n2` was killed.

use std::fs;
use std::net::TcpStream;

use serde_json::Value;

use super::{NODES, redis_reply, serves, start_copy, unpack};
use crate::cluster::{free_address, get_when_available, wait_until};
use crate::support::{Server, must};

#[test]
#[ignore = "slow"]
fn a_cluster_of_release_0_17_0_keeps_its_restores_tenants_and_leases() {
    let directory = tempfile::tempdir().unwrap();
    unpack("restores-0.17.0.tar.gz", directory.path());
    let (peers, redis) = (NODES.map(|_| free_address()), free_address());
    let file = |name| format!("{}/{name}.token", directory.path().display());
    let start = |at, flags: &[&str]| start_copy(directory.path(), &peers, at, flags);
    // The restore cannot end while the first node is alone.
    let node = start(0, &[]);
    wait_until("the hidden namespace is listed", || {
        has_hidden_namespace(&node)
    });
    let _second = start(1, &[]);
    let _secured = start(
        2,
        &["--token-file", &file("admin"), "--resp-listen", &redis],
    );
    wait_until("the first node serves", || serves(&node));

    check_leases(&node);
    check_restores(&node);

    let token = fs::read_to_string(file("shop")).unwrap();
    let call = format!("AUTH {}\r\nSELECT shop\r\nFCALL owner 0", token.trim());
    wait_until("the tenant's function runs", || {
        TcpStream::connect(&redis).is_ok() && redis_reply(&redis, &call) == "+OK +OK present"
    });
    let dropped = node.run(&["namespace", "drop", "shop", "--yes"]);
    dropped.assert_stderr("protected");
    assert_eq!(read(&node, "trash")["period"], 0);
    must(&node, "cluster settings --trash-period 1d");
    wait_until("the hold is lifted, and the upgrade ends", || {
        super::hold::state(&node) == (false, 18)
    });
}

fn check_leases(node: &Server) {
    let early = (1..=8).map(|number| format!("early/{number}"));
    for key in early.chain(["late".to_owned()]) {
        let entry = read(node, &format!("namespaces/leases/kv/{key}"));
        let id = entry["lease"].as_str().unwrap();
        let lease = read(node, &format!("namespaces/leases/leases/{id}"));
        // Without its checkpoint, the lease would have its whole hour again.
        let remaining = lease["remaining_ms"].as_u64().unwrap();
        assert!(
            lease["keys"] == 1 && remaining < 3_570_000,
            "{key}: {lease}"
        );
    }
    // A watch continues from the ended scan.
    let cursor = value(node, "default", "cursor");
    must(node, "put -n leases after scan");
    let watch = format!("watch -n leases after --limit 1 --cursor={cursor}");
    must(node, &watch).assert_stdout("scan");
}

fn check_restores(node: &Server) {
    assert_eq!(value(node, "default", "key"), "saved");
    // The backup is not part of the fixture, so the unfinished restore fails and changes nothing.
    wait_until("the hidden namespace is discarded", || {
        !has_hidden_namespace(node)
    });
    let job = node.run(&["backup", "status", "-o", "json"]).json()["jobs"][0].take();
    assert!(job["state"] == "failed" && job["staged"] == true, "{job}");
    assert_eq!(value(node, "pending", "key"), "later");
}

fn has_hidden_namespace(node: &Server) -> bool {
    let listed = read(node, "cluster/shards");
    let mut shards = listed["shards"].as_array().unwrap().iter();
    shards.any(|shard| shard["namespace"] == "pending~staged")
}

fn value(node: &Server, namespace: &str, key: &str) -> String {
    let entry = read(
        node,
        &format!("namespaces/{namespace}/kv/{key}?encoding=utf8"),
    );
    entry["value"].as_str().unwrap().to_owned()
}

/// Repeats a request until it succeeds, because the node may be starting or a shard may have no leader.
fn read(node: &Server, path: &str) -> Value {
    get_when_available(node, &format!("/v1/{path}"))
}
