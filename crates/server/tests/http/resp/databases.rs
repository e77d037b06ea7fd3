//! Databases and their namespaces, `FLUSHALL`, and `SCAN`.

use serde_json::{Value, json};

use super::{Redis, config, start};
use crate::Running;
use crate::client::Client;

async fn create(server: &Running, name: &str, policy: Value) {
    let namespace = json!({"name": name, "policy": policy});
    let mut http = Client::connect(server.address).await;
    http.create_namespace(&namespace).await;
}

#[tokio::test]
async fn databases_are_namespaces_and_flushall_clears_only_its_own() {
    let (server, mut redis) = start(config()).await;
    create(&server, "redis-2", json!({"mode": "strong"})).await;
    create(&server, "app", json!({"mode": "strong"})).await;
    redis.fails("SELECT missing", "ERR").await;
    let databases = ["0", "1", "2", "app"];
    for database in databases {
        let (select, set) = (format!("SELECT {database}"), format!("SET k {database}"));
        redis.expect(&[(&select, "OK"), (&set, "OK")]).await;
    }
    let mut http = Client::connect(server.address).await;
    assert_eq!(http.get("/v1/namespaces/redis/raw/k").await.body, b"0");
    assert_eq!(http.get("/v1/namespaces/redis-1/raw/k").await.body, b"1");

    redis.expect(&[("FLUSHALL ASYNC", "OK")]).await;
    for (database, value) in databases.into_iter().zip(["nil", "nil", "2", "app"]) {
        let select = format!("SELECT {database}");
        redis.expect(&[(&select, "OK"), ("GET k", value)]).await;
    }
}

#[tokio::test]
async fn dropped_database_is_created_again_and_fails_a_watch() {
    let (server, mut redis) = start(config()).await;
    redis.expect(&[("SET k v", "OK"), ("WATCH k", "OK")]).await;
    let mut http = Client::connect(server.address).await;
    assert_eq!(http.delete("/v1/namespaces/redis").await.status, 200);
    let exchanges = [
        ("GET k", "nil"),
        ("SET k v", "OK"),
        ("MULTI", "OK"),
        ("DEL k", "QUEUED"),
        ("EXEC", "nil"),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn scan_continues_on_any_connection_and_rejects_an_unknown_cursor() {
    let (server, _) = start(config()).await;
    create(&server, "shards", json!({"mode": "strong", "shards": 4})).await;
    for database in ["0", "shards", "default"] {
        let mut pool = Vec::new();
        for _ in 0..2 {
            let mut redis = Redis::connect(server.resp_address).await;
            redis.expect(&[(&format!("SELECT {database}"), "OK")]).await;
            pool.push(redis);
        }
        let sets: Vec<_> = (10..40).map(|n| format!("SET k{n} v")).collect();
        let sets: Vec<_> = sets.iter().map(|set| (set.as_str(), "OK")).collect();
        pool[0].expect(&sets).await;

        let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
        for turn in 0.. {
            let scan = format!("SCAN {cursor} MATCH k?5 COUNT 7 TYPE string");
            let reply = pool[turn % 2].call(&scan).await.replace(['[', ']'], "");
            let mut words = reply.split_whitespace().map(str::to_owned);
            cursor = words.next().unwrap();
            keys.extend(words);
            if cursor.parse::<u64>().expect(&reply) == 0 {
                break;
            }
        }
        assert_eq!(keys, ["k15", "k25", "k35"], "{database}");
        let exchanges = [
            ("SCAN 0 COUNT 100 TYPE hash", "[0 []]"),
            ("SCAN 12345", "-ERR invalid cursor"),
        ];
        pool[0].expect(&exchanges).await;
    }
}
