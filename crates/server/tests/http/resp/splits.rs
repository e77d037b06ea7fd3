//! Namespaces whose shards split, as Redis, HTTP and SDK clients see them.

use std::cell::Cell;

use ringwood_client::admin::PolicySpec;
use ringwood_client::{Client as Sdk, Code};
use serde_json::{Value, json};

use super::blocking::block;
use super::*;
use crate::members::{self, Whole};

/// Starts a cluster of one node whose database 0 has `policy`.
async fn cluster(policy: PolicySpec) -> (Whole, Sdk, Redis) {
    let node = Whole::with(members::config("n1", None), config()).await;
    let sdk = Sdk::builder([node.address.to_string()])
        .timeout(PATIENCE)
        .build()
        .unwrap();
    sdk.create_namespace("redis", policy).await.unwrap();
    let redis = Redis::connect(node.resp_address).await;
    (node, sdk, redis)
}

async fn split(sdk: &Sdk) -> u32 {
    timeout(PATIENCE, sdk.split_namespace("redis"))
        .await
        .unwrap()
        .unwrap()
        .shards
}

async fn get(node: &Whole, path: &str) -> Value {
    Client::connect(node.address).await.get(path).await.json()
}

#[tokio::test]
async fn pipelines_apply_once_while_shards_split() {
    let (_node, sdk, mut redis) = cluster(PolicySpec::strong().auto_split()).await;
    let is_done = Cell::new(false);
    let splits = async {
        assert_eq!([split(&sdk).await, split(&sdk).await], [2, 4]);
        is_done.set(true);
    };
    let writes = async {
        for round in 1.. {
            let (count, is_last) = (&*round.to_string(), is_done.get());
            let exchanges = [
                ("INCR a", count),
                ("INCR b", count),
                ("RPUSH c x", count),
                ("RENAME c d", "OK"),
                ("RENAME d c", "OK"),
                ("EVAL return(redis.call('incr',KEYS[1])) 1 e", count),
                ("EVAL return(7) 0", "7"),
                (
                    "EVAL redis.call('rename','e','f')redis.call('rename','f','e')return(redis.call('get','a')) 1 e",
                    count,
                ),
                ("DBSIZE", "4"),
            ];
            redis.expect(&exchanges).await;
            if is_last {
                break;
            }
        }
    };
    tokio::join!(splits, writes);
}

#[tokio::test]
async fn waiters_and_watched_keys_outlast_a_conversion_and_a_split() {
    let (node, sdk, mut redis) = cluster(PolicySpec::strong()).await;
    let addresses = (node.address, node.resp_address);
    let mut popper = block(addresses, "BLPOP a b c d 0", 1).await;
    let mut reader = block(addresses, "XREAD BLOCK 0 STREAMS s $", 2).await;
    redis
        .expect(&[("WATCH w", "OK"), ("SET w 1", "OK"), ("DEL w", "1")])
        .await;
    assert!(
        sdk.split_namespace("redis")
            .await
            .unwrap_err()
            .is(Code::OtherKind)
    );
    sdk.alter_namespace("redis", PolicySpec::new().auto_split())
        .await
        .unwrap();
    redis.expect(&[("EVAL return(1) 2 a b", "1")]).await;
    assert_eq!(split(&sdk).await, 2);
    redis
        .expect(&[("MULTI", "OK"), ("SET w 2", "QUEUED"), ("EXEC", "nil")])
        .await;
    redis
        .expect(&[("RPUSH d x", "1"), ("XADD s 1-1 f v", "1-1")])
        .await;
    assert_eq!(popper.reply().await, "[d x]");
    assert_eq!(reader.reply().await, "[[s [[1-1 [f v]]]]]");

    let (mut http, undo) = (
        Client::connect(node.address).await,
        json!({"auto_split": false}),
    );
    let refused = http.json("PUT", "/v1/namespaces/redis", &undo).await;
    refused.assert_problem(422, "NAMESPACE_INVALID");
}

#[tokio::test]
async fn routing_changes_until_the_first_split_and_new_databases_have_hash_tags() {
    let (node, sdk, mut redis) = cluster(PolicySpec::strong().auto_split()).await;
    let keys = Vec::from_iter((0..20).map(|number| format!("{{tag}}{number}"))).join(" ");
    let count = format!("EVAL return(redis.call('exists',unpack(KEYS))) 20 {keys}");
    redis.call(&format!("MSET {keys}")).await;
    let mut popper = block(
        (node.address, node.resp_address),
        "BLPOP {a}1 {b}1 {c}1 0",
        1,
    )
    .await;
    let reroute = |name, routing| sdk.alter_namespace(name, PolicySpec::new().routing(routing));
    reroute("redis", "braces").await.unwrap();
    assert_eq!(split(&sdk).await, 2);
    redis
        .expect(&[
            (&count, "10"),
            ("RPUSH {c}1 x", "1"),
            ("SELECT 1", "OK"),
            ("SET k v", "OK"),
        ])
        .await;
    assert_eq!(popper.reply().await, "[{c}1 x]");
    until_metric(
        node.address,
        "ringwood_resp_cross_shard_scripts_total",
        |count| count == 0,
    )
    .await;
    for name in ["redis", "default"] {
        assert!(
            reroute(name, "before:/")
                .await
                .unwrap_err()
                .is(Code::NamespaceInvalid)
        );
    }
    assert_eq!(
        get(&node, "/v1/namespaces/redis-1").await["policy"]["routing"],
        "braces"
    );
}

#[tokio::test]
async fn ring_keeps_a_power_of_two_and_status_reports_the_limit() {
    let policy = PolicySpec::strong()
        .auto_split()
        .shards_max(3)
        .split_bytes(1024);
    let (node, sdk, mut redis) = cluster(policy).await;
    let pairs = Vec::from_iter((0..200).map(|key| format!("k{key} {key:0100}")));
    redis
        .expect(&[(&format!("MSET {}", pairs.join(" ")), "OK")])
        .await;
    node.until(|now| now["shards"]["outgrown"][0]["shards_max"] == 3)
        .await;
    until_metric(
        node.address,
        r#"ringwood_strong_keys{namespace="redis"}"#,
        |keys| keys == 200,
    )
    .await;
    assert_eq!(sdk.split_namespace("redis").await.unwrap().skipped.len(), 3);
    let ring = get(&node, "/v1/cluster/ring").await;
    assert_eq!(ring["namespaces"][1]["shards"], json!([[0], [0], [0], [0]]));
    let led = get(&node, "/v1/cluster/nodes/self/leadership").await;
    assert_eq!(led["shards"], json!({"redis": [0, 1, 2, 3]}));
}

#[tokio::test]
async fn scans_and_snapshots_continue_across_a_range_split() {
    let (node, sdk, mut redis) = cluster(PolicySpec::strong().key_ranges()).await;
    assert_eq!(split(&sdk).await, 1);
    redis
        .expect(&[("MSET a 1 b 2 c 3", "OK"), ("RPUSH d x", "1")])
        .await;
    let page = redis.call("SCAN 0 COUNT 1").await;
    let cursor = page[1..].strip_suffix(" [a]]").unwrap();
    let pinned = get(&node, "/v1/namespaces/redis/kv?snapshot=true&limit=1").await;
    assert_eq!(split(&sdk).await, 2);
    redis
        .expect(&[
            (&format!("SCAN {cursor}"), "[0 [b c d]]"),
            ("RPUSH d y", "2"),
        ])
        .await;
    let (list, cut) = (
        "/v1/namespaces/redis/collections/d",
        pinned["watch_cursor"].as_str().unwrap(),
    );
    assert_eq!(get(&node, list).await["length"], 2);
    assert_eq!(
        get(&node, &format!("{list}?as_of={cut}")).await["length"],
        1
    );
    let ring = get(&node, "/v1/cluster/ring").await;
    assert_eq!(
        ring["namespaces"][1],
        json!({"name": "redis", "routing": "", "shards": []})
    );
}
