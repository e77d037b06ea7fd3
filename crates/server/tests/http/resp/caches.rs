//! Namespaces that evict keys at their quota.

use serde_json::{Value, json};

use super::*;

async fn cache(mut policy: Value) -> (Running, Client, Redis) {
    let (server, redis) = start(patient_config()).await;
    let mut http = Client::connect(server.address).await;
    (policy["mode"], policy["evict"]) = ("strong".into(), true.into());
    http.create_namespace(&json!({"name": "redis", "policy": policy}))
        .await;
    (server, http, redis)
}

/// Stores `count` values of 1,000 bytes.
async fn fill(redis: &mut Redis, prefix: &str, count: u32, options: &str) {
    for number in 0..count {
        redis
            .expect(&[(
                &format!("SET {prefix}{number} {number:01000}{options}"),
                "OK",
            )])
            .await;
    }
}

async fn until_reply(redis: &mut Redis, command: &str, expected: &str) {
    let poll = async {
        while redis.call(command).await != expected {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, poll).await.expect(command);
}

#[tokio::test]
async fn reads_protect_old_keys_and_the_shards_share_the_quota() {
    let (_server, mut http, mut redis) =
        cache(json!({"shards": 4, "routing": "braces", "bytes_max": 20_500})).await;
    // The first eviction shows that the leaders note uses.
    fill(&mut redis, "first", 21, "").await;
    until_reply(&mut redis, "DBSIZE", "20").await;
    redis.call("FLUSHDB").await;
    fill(&mut redis, "hot", 3, "").await;
    fill(&mut redis, "cold", 17, "").await;
    sleep(Duration::from_millis(5)).await;
    redis.call("GET hot0").await;
    redis.call("STRLEN hot1").await;
    http.get("/v1/namespaces/redis/raw/hot2").await;
    fill(&mut redis, "{one-shard}", 17, "").await;
    until_reply(&mut redis, "DBSIZE", "20").await;
    redis
        .expect(&[("EXISTS hot0 hot1 hot2", "3"), ("KEYS cold*", "[]")])
        .await;
}

#[tokio::test]
async fn volatile_cache_evicts_only_keys_with_a_ttl() {
    let (_server, _, mut redis) = cache(json!({"evict_volatile": true, "bytes_max": 1500})).await;
    fill(&mut redis, "kept", 2, "").await;
    fill(&mut redis, "session", 3, " EX 9000").await;
    until_reply(&mut redis, "KEYS *", "[kept0 kept1]").await;
    redis
        .expect(&[(
            "CONFIG GET maxmemory-policy",
            "[maxmemory-policy volatile-lru]",
        )])
        .await;
}

#[tokio::test]
async fn upload_into_a_full_cache_evicts_an_older_large_value() {
    let (_server, mut http, mut redis) = cache(json!({"bytes_max": 3_000_000})).await;
    for key in ["c", "b", "a"] {
        let path = format!("/v1/namespaces/redis/raw/{key}");
        let stored = http.call("PUT", &path, &[], &vec![b'x'; 1_200_000]).await;
        assert!(stored.status < 300);
    }
    until_reply(&mut redis, "KEYS *", "[a b]").await;
}
