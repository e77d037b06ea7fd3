//! The end of a token also ends its open connections, streams and waits.

use ringwood_proto::v1 as pb;

use super::*;
use crate::resp::encode;

/// The lifetime of the token that expires, in milliseconds.
const LIFETIME: u64 = 300_000;

/// Opens every kind of long-lived request with `token`, calls `end`, and expects all of them to fail.
async fn ends_all_requests(secured: &Secured, token: &str, end: impl FnOnce()) {
    let (observer, bearer) = (
        secured.issue("observer", Role::Admin, None),
        format!("Bearer {token}"),
    );
    let mut holder = secured.user(&observer).await;
    let (lock, held) = (format!("{STRONG_PATH}/locks/lock"), holder.lease().await);
    holder.ok("POST", &lock, json!({"lease": held})).await;
    // The scan has more data than its flow-control window and the server's buffers.
    let value = json!({"value": "v".repeat(64 << 10), "encoding": "utf8"});
    for key in 0..16 {
        holder
            .ok("PUT", &format!("/v1/kv/{key}"), value.clone())
            .await;
    }

    let (mut idle, mut watcher) = (secured.user(token).await, secured.user(token).await);
    assert_eq!(idle.get("/kv/missing").await.status, 404);
    assert_eq!(
        watcher
            .get(&format!("{STRONG_PATH}/watch?key=k"))
            .await
            .status,
        200
    );
    let mut waiter = secured.user(token).await;
    let wait = json!({"lease": waiter.lease().await, "wait_ms": 60_000});
    waiter.send("POST", &lock, &[], &wait).await;
    let (mut idle_redis, mut blocked) = (secured.redis(token).await, secured.redis(token).await);
    blocked.write(encode("BLPOP list 0")).await;
    let mut channel = Http2::with_window(secured.server.address, 1 << 10).await;
    let headers = [("authorization", &*bearer)];
    let watch = pb::WatchRequest {
        namespace: STRONG.into(),
        ..Default::default()
    };
    let watch = grpc(
        &mut channel,
        "/ringwood.v1.WatchService/Watch",
        &headers,
        &watch.encode_to_vec(),
    )
    .await;
    let scan = pb::ScanRequest {
        page_size: 1,
        ..Default::default()
    };
    let scan = grpc(
        &mut channel,
        "/ringwood.v1.KvService/Scan",
        &headers,
        &scan.encode_to_vec(),
    )
    .await;
    secured
        .until_metric(&observer, "ringwood_http_waiters 3")
        .await;
    secured
        .until_metric(&observer, "ringwood_resp_connections_blocked 1")
        .await;

    end();
    assert_eq!(
        waiter.client.answer(false).await.refusal(),
        (401, "UNAUTHORIZED".into(), "unknown".into())
    );
    assert!(blocked.reply().await.starts_with("-NOAUTH"));
    let last = loop {
        if let Some(error) = watcher.line().await.get("error") {
            break error.clone();
        }
    };
    assert_eq!(last["code"], "UNAUTHORIZED");
    assert_eq!(grpc_status(watch).await, tonic::Code::Unauthenticated);
    assert_eq!(grpc_status(scan).await, tonic::Code::Unauthenticated);
    assert_eq!(idle.get("/kv/0").await.code(), "UNAUTHORIZED");
    idle_redis.fails("GET k", "NOAUTH").await;

    // The waits that have ended take neither the lock nor an element.
    holder
        .ok(
            "DELETE",
            &format!("{STRONG_PATH}/leases/{held}"),
            Value::Null,
        )
        .await;
    let exchanges = [
        ("RPUSH list x", "1"),
        ("LLEN list", "1"),
        ("EXISTS lock", "0"),
    ];
    secured.redis(&observer).await.expect(&exchanges).await;
}

#[tokio::test]
async fn access_2_revocation_ends_all_requests() {
    let secured = Secured::start().await;
    let token = secured.issue("writer", Role::Writer, None);
    ends_all_requests(&secured, &token, || secured.revoke("writer")).await;
}

#[tokio::test]
async fn access_2_removal_from_the_token_file_ends_all_requests() {
    let secured = Secured::start().await;
    let other = Tokens::parse(b"fedcba9876543210").unwrap();
    ends_all_requests(&secured, ROOT, || assert!(secured.file.replace(&other))).await;
}

#[tokio::test]
async fn access_2_expiry_ends_all_requests() {
    let secured = Secured::start().await;
    let expires_at = Some(secured.server.node.now() + LIFETIME);
    let token = secured.issue_until("writer", Role::Writer, None, expires_at);
    ends_all_requests(&secured, &token, || {
        secured.clock.0.store(LIFETIME, Relaxed)
    })
    .await;
}

#[tokio::test]
async fn token_of_a_dropped_namespace_does_not_open_its_successor() {
    let secured = Secured::start().await;
    let mut tenant = secured.tenant("a").await;
    tenant.put("a/1").await;
    secured
        .user(ROOT)
        .await
        .ok("DELETE", STRONG_PATH, Value::Null)
        .await;
    secured.create(STRONG, json!({"mode": "strong"})).await;
    assert_eq!(tenant.get(&format!("{STRONG_PATH}/kv")).await.status, 401);
}
