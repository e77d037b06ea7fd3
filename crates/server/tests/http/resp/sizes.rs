//! Long strings and elements, as Redis and HTTP clients see them, and the limit on reads.

use serde_json::json;

use super::cross_shard::eval;
use super::{config, patient_config, start, until_metric};
use crate::client::Client;

const RAW: &str = "/v1/namespaces/redis/raw/k";

#[tokio::test]
#[ignore = "slow"]
async fn string_above_a_log_entry_is_stored_changed_and_read_over_http() {
    let mut config = patient_config();
    config.limits.answer_bytes = 32 << 20;
    let ((server, mut redis), mut value) = (start(config).await, "0123456789".repeat(1_800_000));
    let set = format!("SET k {value}");
    value.replace_range(65_535..65_537, "ab");
    redis
        .expect(&[
            ("MULTI", "OK"),
            (&set, "QUEUED"),
            ("EXEC", "[OK]"),
            ("SETRANGE k 65535 ab", "18000000"),
            ("GET k", &value),
            ("MGET k k", "-ERR the reply would be larger than 24 MiB"),
        ])
        .await;
    let mut http = Client::connect(server.address).await;
    assert!(http.get(RAW).await.body == value.as_bytes());
    let part = http
        .call("GET", RAW, &[("Range", "bytes=65534-65537")], b"")
        .await;
    assert_eq!(part.body, b"4ab7");
    drop(redis);
    for budget in ["ringwood_http_answer_bytes", "ringwood_http_body_bytes"] {
        until_metric(server.address, budget, |len| len == 0).await;
    }
}

#[tokio::test]
async fn chunked_string_keeps_the_limit_of_its_namespace_and_moves_between_shards() {
    let (server, mut redis) = start(config()).await;
    let mut http = Client::connect(server.address).await;
    let policy =
        json!({"mode": "strong", "shards": 4, "history_seconds": 0, "value_len_max": 3_000_000});
    http.create_namespace(&json!({"name": "redis", "policy": policy}))
        .await;
    let others = format!(
        "MSET {}",
        Vec::from_iter((0..20).map(|n| format!("{n} v"))).join(" ")
    );
    redis
        .expect(&[
            ("SETRANGE k 99999 a", "100000"),
            // With keys of several shards, the receiving node changes the string.
            ("MULTI", "OK"),
            (&others, "QUEUED"),
            ("APPEND k b", "QUEUED"),
            ("EXEC", "[OK 100001]"),
            ("APPEND k c", "100002"),
        ])
        .await;
    assert!(http.get(RAW).await.body == [&[0; 99_999][..], &b"abc"[..]].concat());
    redis
        .expect(&[
            (
                "SETBIT k 24000000 1",
                "-ERR string exceeds maximum allowed size (3000000 bytes)",
            ),
            (
                &format!("SADD s {}", "m".repeat(3_000_001)),
                "-ERR string exceeds maximum allowed size (3000000 bytes)",
            ),
            ("SETBIT k 10000000 1", "0"),
            ("RENAME k 0", "OK"),
            ("RENAME 0 1", "OK"),
            ("RENAME 1 2", "OK"),
            ("BITPOS 2 1 100002", "10000000"),
            ("GETRANGE 2 99999 100001", "abc"),
        ])
        .await;
}

#[tokio::test]
async fn repeated_reads_of_a_key_do_not_add_up_to_the_limit() {
    let (_server, mut redis) = start(patient_config()).await;
    redis
        .call(&format!("SET k {}", "x".repeat(1_000_000)))
        .await;
    let replies = format!("[{}]", ["x"; 300].join(" "));
    let script = eval(
        "for i=1,300 do redis.call('getrange','k',0,0) end return 1",
        "0",
    );
    let mut exchanges = vec![("MULTI", "OK")];
    exchanges.extend([("GETRANGE k 0 0", "QUEUED"); 300]);
    exchanges.extend([("EXEC", &*replies), (&script, "1")]);
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn elements_exceed_the_limit_for_plain_values() {
    let (_server, mut redis) = start(patient_config()).await;
    let long = "0123456789".repeat(120_000);
    let member = long.repeat(3);
    let exchanges = [
        (&*format!("HSET h f {long}"), "1"),
        ("HGET h f", &*long),
        (&format!("XADD x 1-1 f {long}"), "1-1"),
        ("XRANGE x - +", &format!("[[1-1 [f {long}]]]")),
        (&format!("SADD s {member}"), "1"),
        ("SPOP s", &member),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn hash_in_parts_outlasts_its_fields_only_until_its_last_part() {
    let (server, mut redis) = start(patient_config()).await;
    assert_eq!(redis.call("DEL h").await, "0");
    let mut http = Client::connect(server.address).await;
    for (offset, more, exists) in [(0, true, "1"), (1, false, "0")] {
        let field = json!({"field": offset.to_string(), "value": "v", "expires_at": 1});
        let part = json!({"type": "hash", "encoding": "utf8", "offset": offset, "more": more, "elements": [field]});
        let headers = [("Content-Type", "application/json")];
        let path = "/v1/namespaces/redis/collections/h";
        let stored = http
            .call("PUT", path, &headers, part.to_string().as_bytes())
            .await;
        assert_eq!(stored.status, 200);
        assert_eq!(redis.call("EXISTS h").await, exists);
    }
}
