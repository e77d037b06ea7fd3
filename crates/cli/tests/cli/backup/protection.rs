//! Mass deletions leave events, and a protected namespace refuses those that delete all its keys.

use ringwood_testkit::http;
use serde_json::json;

use super::{Site, get, put_keys};
use crate::cluster::{free_address, start_nodes, wait_until};
use crate::support::Server;
use crate::upgrade::redis_reply;

const SCRIPT: &str = r#"EVAL "return redis.call('flushdb')" 0"#;
const TRANSACTION: &str = "MULTI\r\nSET k changed\r\nFLUSHDB ASYNC\r\nEXEC";

/// Starts a node, and returns it with a function that sends Redis commands.
pub(super) fn start(site: &Site) -> (Server, impl Fn(&str) -> String + use<>) {
    let address = free_address();
    let node = Server::start_with(
        &site.path("data"),
        &["--resp-listen", &address, "--partitions=8"],
    );
    (node, move |commands: &str| redis_reply(&address, commands))
}

/// Deletes the keys of database 0 from `start` on, and returns the HTTP status.
fn delete_from(node: &Server, start: &str) -> u16 {
    let body = json!({"then": [{"op": "delete_range", "start": start}]}).to_string();
    http::send(
        "POST",
        &node.url,
        "/v1/namespaces/redis/txn",
        body.as_bytes(),
    )
    .unwrap()
    .0
}

/// Returns the messages of the deletion events, newest first.
pub(super) fn deletions(node: &Server) -> Vec<String> {
    let reply = get(node, "/v1/cluster/events");
    let events = reply["events"].as_array().unwrap().iter();
    let deletions = events.filter(|event| event["kind"] == "deletion");
    Vec::from_iter(deletions.map(|event| event["message"].as_str().unwrap().to_owned()))
}

#[test]
fn each_mass_deletion_leaves_an_event_and_a_log_line() {
    let site = Site::new();
    let (node, redis) = start(&site);
    let expect = |text: &str| {
        let events = deletions(&node);
        assert!(
            events.iter().any(|one| one.starts_with(text)),
            "{text}: {events:?}"
        );
        wait_until("the log has the line", || node.log().contains(text));
    };
    assert_eq!(redis("SET k v\r\nFLUSHALL"), "+OK +OK");
    expect("FLUSHALL of namespace redis by anonymous from 127.0.0.1");
    assert_eq!(redis("SET k v\r\nFLUSHDB\r\nDBSIZE"), "+OK +OK :0");
    expect("FLUSHDB of namespace redis by");
    assert_eq!(redis(SCRIPT), "+OK");
    expect("FLUSHDB of namespace redis in a script by");
    site.run(&node, "namespace create wide --mode strong --shards 4");
    redis(&format!("SELECT wide\r\n{TRANSACTION}"));
    expect("FLUSHDB of namespace wide by");
    redis("FUNCTION FLUSH\r\nSET key/1 v");
    expect("FUNCTION FLUSH by");
    assert_eq!(delete_from(&node, "key/"), 200);
    expect("Range delete in namespace redis by");
    put_keys(&node, "default", 0..100, 1);
    site.run(&node, "delete --prefix key/ --yes");
    expect("Batch of 100 or more deletes in namespace default by");
    site.run(&node, "namespace drop wide --yes");
    expect("Drop of namespace wide by");
    site.back_up(&node);
    site.back_up(&node);
    site.run(&node, "backup prune URL --keep 1");
    expect("Prune of backups in file://");

    let before = deletions(&node);
    assert!(!before.concat().contains("key/"));
    redis(&format!(
        "FLUSHDB never\r\nWATCH k\r\nSET k v\r\n{TRANSACTION}"
    ));
    assert_eq!(delete_from(&node, "z"), 200);
    site.run(&node, "backup prune URL --keep 1");
    assert_eq!(deletions(&node), before, "these requests deleted nothing");
}

#[test]
fn protected_namespace_refuses_drop_flush_and_overwrite() {
    let site = Site::new();
    let (mut node, redis) = start(&site);
    redis("SET k v\r\nSELECT 1\r\nSET k v");
    site.run(&node, "namespace set redis-1 --protected true");
    assert!(redis("FLUSHALL").contains("NAMESPACE_PROTECTED"));
    site.run(&node, "namespace set redis --protected true");
    site.back_up(&node);
    node.kill();
    node.restart();

    for command in ["FLUSHDB", SCRIPT, TRANSACTION] {
        let reply = redis(command);
        assert!(
            reply.contains("(NAMESPACE_PROTECTED, not applied)"),
            "{reply}"
        );
    }
    for command in [
        "namespace drop redis",
        "-n redis delete --all",
        "restore URL --overwrite",
    ] {
        site.fails(&node, &format!("{command} --yes"), 4, "--protected false");
    }
    assert_eq!(
        ["", "\0", "z"].map(|start| delete_from(&node, start)),
        [409, 409, 200]
    );
    assert_eq!(
        (redis("GET k"), deletions(&node)),
        ("v".to_owned(), Vec::new())
    );

    site.run(&node, "namespace set redis --protected false");
    assert_eq!(redis("FLUSHDB"), "+OK");
    site.run(&node, "restore URL -n redis --overwrite --yes");
    assert_eq!(
        get(&node, "/v1/namespaces/redis")["policy"]["protected"],
        true
    );
}

#[test]
fn protection_applies_on_every_member() {
    let site = Site::new();
    let [first, second] = start_nodes(site.directory.path(), "8", &[]);
    site.run(&first, "namespace create shop --protected true");
    let drop = || second.run(&["namespace", "drop", "shop", "--yes"]);
    wait_until("the drop is refused", || {
        drop().err.contains("is protected")
    });
    site.run(&first, "namespace set shop --protected false");
    wait_until("the drop succeeds", || drop().code == 0);
    wait_until("the other node lists the drop", || {
        !deletions(&first).is_empty()
    });
}
