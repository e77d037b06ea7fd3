//! `namespace promote` beside a mirror, and after histories that leave the two sides unequal.

use ringwood_testkit::http;
use serde_json::{Value, json};

use super::{Running, ask, keys};
use crate::client::proxy::Proxy;
use crate::support::{Ran, Server, must, wait_for};

fn attempt(node: &Server, words: &str) -> Ran {
    node.run(&Vec::from_iter(words.split(' ')))
}

/// Starts a node with the strong namespace `from`, which has the key `a`.
fn node_with_source() -> (tempfile::TempDir, Server) {
    let (directory, node) = Server::temporary();
    must(&node, "namespace create from --mode strong");
    must(&node, "-n from put a original");
    (directory, node)
}

/// Makes `name` a standby of the namespace `source` at `url`, without a copy.
fn set_source(node: &Server, name: &str, source: &str, uid: &Value, url: &str) {
    let role = json!({
        "state": "standby", "feeder": "mirror", "is_loading": false,
        "urls": [url], "namespace": source, "uid": uid,
    });
    let body = json!({ "expected": ask(node, &format!("{name}/role"))["current"], "role": role });
    let path = format!("/v1/namespaces/{name}/role");
    http::call("PUT", &node.url, &path, &body.to_string()).unwrap();
}

#[test]
fn promotion_ends_a_running_mirror_even_if_that_has_replace() {
    let (directory, node) = node_with_source();
    let running = Running::follow(&node, directory.path(), "from to --replace");
    must(&node, "-n from put b 2");
    attempt(&node, "namespace promote --all").assert_exit(6, "has another name");
    must(&node, "namespace promote to");
    must(&node, "-n to put own x");
    assert_eq!(running.ended().code, 4);
    assert_eq!(keys(&node, "to"), "a\nb\nown\n");
}

#[test]
fn standby_that_clients_have_written_is_compared_before_its_promotion() {
    let (directory, node) = node_with_source();
    let follow = || Running::follow(&node, directory.path(), "from to");
    follow().finish().assert_ok();
    must(&node, "-n to delete a");
    must(&node, "-n to put own x");
    drop(follow());
    attempt(&node, "namespace promote to").assert_exit(4, "only the standby has: 1");
    must(&node, "-n from put own x");
    must(&node, "namespace promote to");
    assert_eq!(keys(&node, "to"), "a\nown\n");
}

#[test]
#[ignore = "slow"]
fn switch_2_namespace_from_an_older_disk_keeps_its_own_position() {
    let (directory, node) = node_with_source();
    drop(Running::follow(&node, directory.path(), "from to"));
    // These are the roles and the keys after `to` has taken over, and has then started from a checkpoint.
    must(&node, "-n from put later 2");
    set_source(&node, "from", "to", &ask(&node, "to")["uid"], &node.url);
    must(&node, "namespace promote from");
    let _mirror = Running::follow(&node, directory.path(), "from to");
    must(&node, "-n from put next 3");
    wait_for(|| keys(&node, "to").contains("next").then_some(()));
    assert_eq!(keys(&node, "to"), "a\nlater\nnext\n");
}

#[test]
fn promotion_distrusts_the_addresses_in_the_role() {
    let (directory, node) = node_with_source();
    let url = node.url.clone();
    let other = Proxy::start(move |request| request.forward(&url));
    set_source(&node, "from", "from", &json!("other"), &other.url);
    let token = directory.path().join("token");
    std::fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    let words = ["namespace", "promote", "--all", "--from-token-file"];
    let ran = node.run(&[&words[..], &[token.to_str().unwrap()]].concat());
    assert!(other.take_requests().is_empty());
    ran.assert_exit(2, "needs --from-url");
    attempt(&node, "namespace promote from").assert_exit(4, "the standby's own cluster");
}

#[test]
fn mirror_that_fails_after_its_start_leaves_the_lag_in_place() {
    let (directory, node) = node_with_source();
    let lag = || ask(&node, "to/positions/standby")["lag_ms"].as_u64();
    let running = Running::follow(&node, directory.path(), "from to");
    wait_for(lag);
    drop(running);
    must(&node, "namespace set to --value-len-max 1");
    must(&node, "-n from put b too-long");
    let before = lag().unwrap();
    let failed = Running::start(&node, directory.path(), "from to").ended();
    failed.assert_stderr("refuses the key b");
    assert!(lag() >= Some(before), "{:?} after {before}", lag());
}
