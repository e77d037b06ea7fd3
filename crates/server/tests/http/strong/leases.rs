//! Leases, locks with fencing tokens, and keys that expire.

use ringwood_server::ServerConfig;

use super::*;
use crate::client::request;

#[tokio::test]
async fn key_cannot_use_the_lease_of_another_shard() {
    let (_server, mut strong) = standalone(json!({"shards": 8})).await;
    ok(strong
        .post("/leases", json!({"ttl": 900, "id": "42"}))
        .await);
    // Seven of eight keys belong to another shard than the lease.
    for n in 0.. {
        let path = format!("/raw/{n}?lease=42");
        let answer = strong.call("PUT", &path, &[], "").await;
        if answer.status != 204 {
            assert_refused(&answer, 422, "LEASE_OF_OTHER_SHARD");
            break;
        }
        assert!(n < 100);
    }
}

#[tokio::test]
async fn lock_passes_to_a_waiter_and_fences_the_earlier_holder() {
    let (server, mut strong) = standalone(json!({"shards": 4})).await;
    let (first, second) = (strong.grant("l", 900).await, strong.grant("l", 900).await);
    let request = json!({"lease": first, "value": "first", "encoding": "utf8"});
    let token = text(&ok(strong.post("/locks/l", request.clone()).await)["token"]);
    assert_eq!(ok(strong.post("/locks/l", request).await)["token"], token);
    assert_eq!(strong.value("l").await.unwrap(), "first");
    let impatient = json!({"lease": second, "wait_ms": 20});
    assert_refused(&strong.post("/locks/l", impatient).await, 409, "LOCK_HELD");

    let (mut other, patient) = (
        strong.another().await,
        json!({"lease": second, "wait_ms": 60_000}),
    );
    let waiter = tokio::spawn(async move { other.post("/locks/l", patient).await });
    let mut patience = Patience::new();
    while metric(server.address, "ringwood_http_waiters").await == 0 {
        patience.pause().await;
    }
    let fenced = json!({
        "if": [{"key": "l", "create_revision": token}],
        "then": [{"op": "increment", "key": "guarded"}],
    });
    assert_eq!(ok(strong.txn(fenced.clone()).await)["succeeded"], true);
    let release = format!("/locks/l?token={token}");
    ok(strong.delete(&release).await);
    let next = text(&ok(waiter.await.unwrap())["token"]);
    assert!(next.parse::<u64>().unwrap() > token.parse().unwrap());
    assert_eq!(ok(strong.txn(fenced).await)["succeeded"], false);
    assert_refused(&strong.delete(&release).await, 412, "PRECONDITION_FAILED");
    assert_eq!(ok(strong.get("/kv/l").await)["create_revision"], next);
}

#[tokio::test]
async fn expiry_of_a_key_and_of_a_lease_is_reported_and_releases_the_lock() {
    let (_server, mut strong) = standalone(json!({})).await;
    let mut watch = strong.watch("").await;
    // A stalled machine can let the lease expire before it is used.
    let short = loop {
        let lease = strong.grant("l", 1).await;
        let answer = strong.post("/locks/l", json!({"lease": lease})).await;
        if answer.status == 200 {
            break lease;
        }
        assert_refused(&answer, 404, "LEASE_NOT_FOUND");
    };
    strong.put("t?ttl=1", "").await;
    let mut causes = watch.events(4).await;
    causes.retain(|event| event["op"] == "delete");
    causes.sort_by_key(|event| text(&event["key"]));
    assert_eq!(column(&causes, "cause"), json!(["lease_ended", "expired"]));
    assert_eq!(strong.value("t").await, None);
    let late = strong
        .call("PUT", &format!("/raw/a?lease={short}"), &[], "")
        .await;
    assert_refused(&late, 404, "LEASE_NOT_FOUND");
    let next = json!({"lease": strong.grant("l", 900).await});
    ok(strong.post("/locks/l", next).await);
}

#[tokio::test]
async fn waiters_have_their_own_limit_and_do_not_keep_out_writes() {
    let mut config = ServerConfig::default();
    config.limits.requests = 1;
    let server = Running::with(config).await;
    let mut strong = Strong::create(server.address, "s", json!({})).await;
    let mut watch = strong.watch("key=a").await;
    assert_eq!(strong.get("/watch").await.code(), "OVERLOADED");
    let lock = strong.post("/locks/a", json!({"lease": "1"})).await;
    assert_refused(&lock, 503, "OVERLOADED");
    strong.put("a", "1").await;
    assert_eq!(watch.events(1).await[0]["value"], "1");

    // The server notices that the client has gone when it sends further lines.
    drop(watch);
    let mut patience = Patience::new();
    while metric(server.address, "ringwood_http_waiters").await > 0 {
        strong.put("a", "2").await;
        patience.pause().await;
    }
}

#[tokio::test]
async fn lock_request_ends_with_its_connection_and_keeps_pipelined_requests() {
    let (server, mut strong) = standalone(json!({})).await;
    let until_waiters = async |count| {
        let mut patience = Patience::new();
        while metric(server.address, "ringwood_http_waiters").await != count {
            patience.pause().await;
        }
    };
    strong.put("l", "held").await;
    let (mut gone, mut next) = (strong.another().await, strong.another().await);
    for (waiter, count) in [(&mut gone, 1), (&mut next, 2)] {
        let body = json!({"lease": strong.grant("l", 900).await, "wait_ms": 20_000}).to_string();
        let lock = request("POST", "/v1/namespaces/s/locks/l", &[], body.as_bytes());
        waiter.client.send(&lock).await;
        until_waiters(count).await;
        let get = request("GET", "/v1/namespaces/s/kv/l", &[], b"");
        waiter.client.send(&get).await;
    }
    gone.client.finish_sending().await;
    assert!(gone.client.try_answer(false).await.is_none());
    strong.delete("/raw/l").await;
    let locked = ok(next.client.answer(false).await);
    let entry = ok(next.client.answer(false).await);
    assert_eq!(entry["create_revision"], locked["token"]);
}
