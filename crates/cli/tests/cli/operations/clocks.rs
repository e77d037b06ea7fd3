//! Nodes whose clocks are wrong, and the expiry of hash fields outside the Redis protocol.

use std::path::Path;

use ringwood_env::{Clock, SystemClock};
use ringwood_testkit::http;

use crate::cluster::{free_address, start_nodes, wait_until};
use crate::support::{Server, must, set_clock};
use crate::tokens::{guarded_with, issue};
use crate::upgrade::redis_reply;

const YEAR_MS: i64 = 365 * 86_400_000;

/// Restarts a node in `directory` with its clock off by `millis`.
fn restart_off_by(node: &mut Server, directory: &Path, millis: i64) {
    node.kill();
    set_clock(directory, SystemClock.wall().saturating_add_signed(millis));
    node.restart();
}

#[test]
#[ignore = "slow"]
fn start_a_year_ahead_hides_keys_but_deletes_nothing() {
    let (directory, mut node) = Server::temporary();
    must(&node, "namespace create locks --mode strong");
    must(&node, "namespace create dropped");
    must(&node, "-n dropped put key value");
    must(&node, "namespace drop dropped --yes");
    for namespace in ["default", "locks"] {
        must(&node, &format!("-n {namespace} put old value --ttl 1d"));
    }
    let check = |node: &Server, has_old: bool| {
        for namespace in ["default", "locks"] {
            let exists = |key| node.run(&["-n", namespace, "get", key]).code == 0;
            must(node, &format!("-n {namespace} put new value --ttl 1s"));
            wait_until("the new key has expired", || !exists("new"));
            assert_eq!(exists("old"), has_old, "{namespace}");
            let keys = must(node, &format!("-n {namespace} scan")).out;
            assert_eq!(keys.contains("old"), has_old, "{namespace}: {keys}");
        }
        must(node, "compact");
    };
    restart_off_by(&mut node, directory.path(), YEAR_MS);
    check(&node, false);
    restart_off_by(&mut node, directory.path(), 0);
    must(&node, "get old");
    check(&node, true);
    must(&node, "namespace undrop dropped");
}

#[test]
#[ignore = "slow"]
fn slow_member_refuses_expired_keys_and_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let (single, root) = guarded_with(directory.path(), &[]);
    drop(single);
    let root_flag = ["--token-file", root.to_str().unwrap()];
    let [first, _second, mut slow] = start_nodes(directory.path(), "8", &root_flag);
    let run = |node: &Server, token: &Path, words: &[&str]| {
        node.run(&[&["--token-file", token.to_str().unwrap()], words].concat())
    };
    restart_off_by(&mut slow, directory.path(), -600_000);
    wait_until("the key is written", || {
        run(&first, &root, &["put", "key", "value", "--ttl", "2s"]).code == 0
    });
    let token = issue(&first, &root, "brief", "--role reader --expires 2s");
    wait_until("the key has expired", || {
        run(&first, &root, &["get", "key"]).code == 3
    });
    wait_until("the token has expired", || {
        (run(&first, &token, &["get", "key"]).err).contains("expired")
    });
    wait_until("the slow node refuses the token", || {
        (run(&slow, &token, &["get", "key"]).err).contains("expired")
    });
    wait_until("the slow node hides the key", || {
        run(&slow, &root, &["get", "key"]).code == 3
    });
}

#[test]
fn http_and_exports_leave_out_expired_fields() {
    let directory = tempfile::tempdir().unwrap();
    let redis = free_address();
    let node = Server::start_with(&directory.path().join("data"), &["--resp-listen", &redis]);
    // The first part of the export has only expired fields.
    let names = Vec::from_iter((0..1200).map(|n| format!("gone{n}"))).join(" ");
    let pairs = names.replace(' ', " v ");
    redis_reply(&redis, &format!("HSET hash {pairs} v kept v"));
    redis_reply(&redis, &format!("HPEXPIRE hash 200 FIELDS 1200 {names}"));
    wait_until("the fields have expired", || {
        redis_reply(&redis, "HLEN hash") == ":1"
    });
    let path = "/v1/namespaces/redis/collections/hash?encoding=utf8&offset=1100&limit=1000";
    let part = http::ask(&node.url, path).unwrap();
    assert!(!part.to_string().contains("gone"), "{part}");
    let listed = part["elements"].as_array().unwrap().len() as u64;
    assert_eq!(listed + part["expired"].as_u64().unwrap(), 101);

    let lines = must(&node, "-n redis export ndjson").out;
    assert!(!lines.contains("expires_at"), "{lines}");
    assert_eq!(redis_reply(&redis, "FLUSHALL"), "+OK");
    node.run_with(&["-n", "redis", "import", "ndjson"], lines.as_bytes())
        .assert_ok();
    assert_eq!(redis_reply(&redis, "HGETALL hash"), "kept v");
}
