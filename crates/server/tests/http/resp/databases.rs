//! `SCAN` in each kind of database.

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
