//! `exists`, `expire`, `lease` and `compact`, and the estimated sizes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::SMALL_PAGES;
use crate::support::{Ran, Server, must, wait_for};

fn attempt(server: &Server, line: &str) -> Ran {
    server.run(&Vec::from_iter(line.split(' ')))
}

fn json_of(server: &Server, line: &str) -> Value {
    must(server, &format!("-o json {line}")).json()
}

/// Returns the estimated keys and bytes of a namespace.
fn size_of(server: &Server, name: &str) -> [u64; 2] {
    let list = json_of(server, "namespace list");
    let mut rows = list["namespaces"].as_array().unwrap().iter();
    let row = rows.find(|row| row["name"] == name).unwrap();
    ["estimated_keys", "estimated_bytes"].map(|field| row[field].as_u64().unwrap())
}

#[test]
fn expire_changes_only_the_ttl_and_never_creates_a_key() {
    let (_directory, mut server) = Server::temporary();
    must(&server, "namespace create s --mode strong --default-ttl 1d");
    let lease = must(&server, "-n s lease grant 1h").out;
    must(
        &server,
        &format!("-n s put k v --content-type a/b --lease {}", lease.trim()),
    );
    let first = json_of(&server, "-n s expire k 1h --idempotency-key once");
    assert!(first["expires_at"].is_u64());
    assert_eq!(
        json_of(&server, "-n s ttl k")["expires_at"],
        first["expires_at"]
    );
    must(&server, "-n s expire k never");
    assert_eq!(
        json_of(&server, "-n s expire k 1h --idempotency-key once"),
        first
    );
    let stale = format!(
        "-n s expire k 1 --if-revision {}",
        first["version"].as_str().unwrap()
    );
    attempt(&server, &stale).assert_exit(4, "has changed");
    attempt(&server, "-n s expire k 0").assert_exit(2, "at least one second");

    server.kill();
    server.restart();
    let entry = json_of(&server, "-n s get k");
    let kept = json!([entry["value"], entry["content_type"], entry["expires_at"]]);
    assert_eq!(kept, json!(["v", "a/b", null]));
    assert_eq!(json_of(&server, "-n s lease list")["leases"][0]["keys"], 1);

    must(&server, "-n s expire k 1");
    // The list does not read the key, so this waits for the sweep of the deadline index.
    wait_for(|| (json_of(&server, "-n s lease list")["leases"][0]["keys"] == 0).then_some(()));
    attempt(&server, "-n s expire k 1h").assert_exit(3, "KEY_NOT_FOUND");
    assert_eq!(attempt(&server, "-n s exists k").out, "false\n");
}

#[test]
fn lease_list_covers_all_shards_and_pages() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_with(directory.path(), SMALL_PAGES);
    must(&server, "namespace create s --mode strong --shards 4");
    let grant = |n: u32| {
        let granted = must(
            &server,
            &format!("-n s lease grant 1h --for-key k{}", n.min(6)),
        );
        granted.out.trim().parse::<u64>().unwrap()
    };
    let granted = BTreeSet::from_iter((0..17).map(grant));
    let id = grant(0);
    must(&server, &format!("-n s put k0 v --lease {id}"));
    assert_eq!(
        json_of(&server, &format!("-n s lease show {id}"))["keys"],
        1
    );
    let renewed = json_of(&server, &format!("-n s lease keep-alive {id} --once"));
    assert_eq!(renewed["remaining_ms"], 3_600_000);
    assert_eq!(
        json_of(&server, &format!("-n s lease revoke {id}"))["deleted"],
        1
    );
    attempt(&server, &format!("-n s lease keep-alive {id}")).assert_exit(3, "lease list");

    let list = json_of(&server, "-n s lease list");
    let listed = list["leases"].as_array().unwrap().iter();
    let listed = listed.map(|one| one["lease"].as_str().unwrap().parse::<u64>().unwrap());
    assert_eq!(Vec::from_iter(listed), Vec::from_iter(granted));
}

#[test]
fn exists_and_sizes_count_only_live_keys() {
    let (_directory, server) = Server::temporary();
    must(&server, "namespace create s --mode strong --shards 2");
    must(&server, "namespace create carts --conflicts siblings");
    for (name, bytes) in [("default", 4), ("s", 4), ("carts", 7)] {
        let run = |line: &str| attempt(&server, &format!("-n {name} {line}"));
        for line in ["put a one", "put a two", "put b gone", "delete b"] {
            run(line).assert_ok();
        }
        assert_eq!((run("exists a").code, run("exists b").code), (0, 3));
        wait_for(|| (size_of(&server, name) == [1, bytes]).then_some(()));
    }
    attempt(&server, "-n typo exists a").assert_exit(3, "NAMESPACE_NOT_FOUND");
}

#[test]
fn compact_frees_the_space_of_deleted_values() {
    let (_directory, server) = Server::temporary();
    let value: String = (0..20_000_u64).map(|n| (n * n * n).to_string()).collect();
    server
        .run_with(&["put", "big"], value.as_bytes())
        .assert_ok();
    must(&server, "put kept v");
    let compact = || {
        json_of(&server, "compact --all-nodes")["bytes_after"]
            .as_u64()
            .unwrap()
    };
    let full = compact();
    must(&server, "delete big");
    assert!(compact() < full / 4);
    assert_eq!(must(&server, "get kept").out, "v");
}
