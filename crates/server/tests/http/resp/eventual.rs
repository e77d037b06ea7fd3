//! Redis commands in eventual namespaces.

use serde_json::json;

use super::*;

async fn create(server: &Running, name: &str, policy: serde_json::Value) -> Client {
    let mut http = Client::connect(server.address).await;
    let body = json!({"name": name, "policy": policy});
    http.create_namespace(&body).await;
    http
}

#[tokio::test]
async fn commands_without_ordering_work_and_the_others_say_why() {
    let (server, mut redis) = start(config()).await;
    let mut http = create(&server, "cache", json!({"default_ttl": 1000})).await;
    let exchanges = [
        ("SELECT cache", "OK"),
        ("MSET a 1 b 2 a 3", "OK"),
        ("MGET a missing b a", "[3 nil 2 3]"),
        ("SET c hello PXAT 4000000000000", "OK"),
        ("PEXPIRETIME c", "4000000000000"),
        ("STRLEN c", "5"),
        ("TYPE c", "string"),
        ("SET c other EX 0", "-ERR invalid expire time"),
        ("SET b gone PXAT 1", "OK"),
        ("EXISTS a b c a", "3"),
        ("DEL a b a", "1"),
        ("GET a", "nil"),
        ("SET c other nx", "-ERR SET with NX needs one order"),
        ("INCR n", "-ERR INCR needs one order"),
        ("HSET h f v", "-ERR HSET needs one order"),
        ("SET NX GET", "OK"),
    ];
    redis.expect(&exchanges).await;
    assert_eq!(http.get("/v1/namespaces/cache/raw/c").await.body, b"hello");
    let ttl: i64 = redis.call("TTL NX").await.parse().unwrap();
    assert!((1..=1000).contains(&ttl), "{ttl}");
}

#[tokio::test]
async fn siblings_are_reported_until_a_write_replaces_them_and_counters_are_refused() {
    let (server, mut redis) = start(config()).await;
    create(&server, "visits", json!({"conflicts": "pn-counter"})).await;
    let mut http = create(&server, "carts", json!({"conflicts": "siblings"})).await;
    for value in [b"milk", b"eggs"] {
        http.call("PUT", "/v1/namespaces/carts/raw/ada", &[], value)
            .await;
    }
    let exchanges = [
        ("SELECT carts", "OK"),
        ("GET ada", "-ERR concurrent writes have left 2 values"),
        ("EXISTS ada", "1"),
        ("SET ada bread", "OK"),
        ("SET ada tea", "OK"),
        ("GET ada", "tea"),
        ("DEL ada", "1"),
        ("GET ada", "nil"),
        ("SELECT visits", "OK"),
        (
            "SET page 1",
            "-ERR namespace \"visits\" stores replicated counters",
        ),
    ];
    redis.expect(&exchanges).await;
}
