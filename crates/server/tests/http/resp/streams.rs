//! Streams: blocking reads on one node and on several, and the quota.

use serde_json::json;

use super::blocking::{BLOCKED, block, select};
use super::*;
use crate::members::Whole;

#[tokio::test]
async fn every_blocked_reader_gets_the_entries_after_its_start() {
    let (server, mut redis) = start(config()).await;
    let addresses = (server.address, server.resp_address);
    redis.expect(&[("XADD s 1 f old", "1-0")]).await;
    let readers = [
        block(addresses, "XREAD BLOCK 0 STREAMS s $", 1).await,
        block(addresses, "XREAD BLOCK 0 STREAMS missing s + 1", 2).await,
    ];
    let exchanges = [
        ("XREAD BLOCK 20 STREAMS s $", "nil"),
        ("FLUSHDB", "OK"),
        ("MULTI", "OK"),
        ("XREAD BLOCK 0 STREAMS s $", "QUEUED"),
        ("XADD s 2 f a", "QUEUED"),
        ("XADD s 3 f b", "QUEUED"),
        ("EXEC", "[nil 2-0 3-0]"),
    ];
    redis.expect(&exchanges).await;
    for mut reader in readers {
        assert_eq!(reader.reply().await, "[[s [[2-0 [f a]] [3-0 [f b]]]]]");
    }
    redis.call("HELLO 3").await;
    redis
        .expect(&[("XREAD BLOCK 0 STREAMS s +", "{s [[3-0 [f b]]]}")])
        .await;
}

#[tokio::test]
async fn consumers_share_the_entries_and_a_disconnected_one_takes_nothing() {
    let (server, mut redis) = start(config()).await;
    let namespace = json!({"name": "redis", "policy": {"mode": "strong", "history_seconds": 0}});
    Client::connect(server.address)
        .await
        .create_namespace(&namespace)
        .await;
    let addresses = (server.address, server.resp_address);
    let read = |name: &str| format!("XREADGROUP GROUP g {name} COUNT 1 BLOCK 0 STREAMS s >");
    redis
        .expect(&[("XGROUP CREATE s g $ MKSTREAM", "OK")])
        .await;
    let gone = block(addresses, &read("gone"), 1).await;
    let mut first = block(addresses, &read("a"), 2).await;
    let mut second = block(addresses, &read("b"), 3).await;
    drop(gone);
    until_metric(server.address, BLOCKED, |blocked| blocked == 2).await;

    redis
        .expect(&[("XADD s 1 f v", "1-0"), ("XADD s 2 f v", "2-0")])
        .await;
    let mut replies = [first.reply().await, second.reply().await];
    replies.sort();
    assert_eq!(replies, ["[[s [[1-0 [f v]]]]]", "[[s [[2-0 [f v]]]]]"]);
    redis
        .expect(&[("XPENDING s g", "[2 1-0 2-0 [[a 1] [b 1]]]")])
        .await;

    let waiting = [
        block(addresses, &read("a"), 1).await,
        block(addresses, &read("b"), 2).await,
    ];
    redis.expect(&[("XGROUP DESTROY s g", "1")]).await;
    for mut consumer in waiting {
        assert!(consumer.reply().await.starts_with("-NOGROUP"));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn entry_wakes_a_consumer_of_several_shards_on_any_node() {
    const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let nodes = Whole::three_with_shards(config(), config(), 2).await;
    let mut producer = select(&nodes[0]).await;
    for key in KEYS {
        producer
            .expect(&[(&format!("XGROUP CREATE {key} g $ MKSTREAM"), "OK")])
            .await;
    }
    let (keys, ids) = (KEYS.join(" "), " >".repeat(KEYS.len()));
    for (node, key) in nodes.iter().zip(KEYS) {
        let mut consumer = select(node).await;
        consumer
            .write(encode(&format!(
                "XREADGROUP GROUP g c BLOCK 0 STREAMS {keys}{ids}"
            )))
            .await;
        until_metric(node.address, BLOCKED, |blocked| blocked == 1).await;
        producer
            .expect(&[(&format!("XADD {key} 1 f v"), "1-0")])
            .await;
        assert_eq!(consumer.reply().await, format!("[[{key} [[1-0 [f v]]]]]"));
        producer.expect(&[(&format!("XACK {key} g 1"), "1")]).await;
    }
}

#[tokio::test]
async fn stream_at_the_quota_refuses_entries_and_can_be_acknowledged_and_trimmed() {
    let (server, mut redis) = start(config()).await;
    let namespace = json!({"name": "redis", "policy": {"mode": "strong", "bytes_max": 50_000}});
    Client::connect(server.address)
        .await
        .create_namespace(&namespace)
        .await;
    let exchanges = [
        ("XADD s 1 f v", "1-0"),
        ("XGROUP CREATE s g 0", "OK"),
        ("XREADGROUP GROUP g c STREAMS s >", "[[s [[1-0 [f v]]]]]"),
    ];
    redis.expect(&exchanges).await;
    let (add, mut len) = (format!("XADD s * f {}", "v".repeat(10_000)), 1);
    let fill = async {
        while !redis.call(&add).await.starts_with("-OOM") {
            len += 1;
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, fill).await.unwrap();
    redis.expect(&[("XACK s g 1", "1")]).await;
    redis
        .expect(&[("XTRIM s MAXLEN 0", &format!("{len}"))])
        .await;
}
