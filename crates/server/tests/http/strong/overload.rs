//! The load of other clients ends no lease, lock or watch.

use ringwood_server::ServerConfig;

use super::*;

#[tokio::test]
async fn exhausted_request_quota_spares_keep_alives_releases_and_watches() {
    let (_server, mut strong) = standalone(json!({"requests_per_second": 5})).await;
    let lease = strong.grant("k", 900).await;
    let token = text(&ok(strong.post("/locks/k", json!({"lease": lease})).await)["token"]);
    let mut watch = strong.watch("key=k").await;
    let items = vec![json!({"op": "put", "key": "other", "value": ""}); 1500];
    ok(strong.post("/batch", json!({"items": items})).await);
    assert_eq!(strong.get("/kv/k").await.code(), "RATE_LIMITED");

    ok(strong
        .post(&format!("/leases/{lease}/keep-alive"), json!({}))
        .await);
    for release in [
        format!("/locks/k?token={token}"),
        format!("/leases/{lease}"),
    ] {
        ok(strong.delete(&release).await);
        // A write that releases nothing cannot bypass the quota.
        assert_refused(&strong.delete(&release).await, 429, "RATE_LIMITED");
    }
    assert_eq!(watch.events(1).await[0]["op"], "delete");
}

#[tokio::test]
async fn keep_alives_have_their_own_limit_on_requests_in_flight() {
    let mut config = ServerConfig::default();
    config.limits.requests = 1;
    let server = Running::with(config).await;
    let mut strong = Strong::create(server.address, "s", json!({})).await;
    let path = format!("/leases/{}", strong.grant("k", 900).await);
    let keep_alive = format!("{path}/keep-alive");
    let begin = async |line: &str| {
        let mut slow = Client::connect(server.address).await;
        let headers = "Host: localhost\r\nContent-Length: 5\r\nExpect: 100-continue";
        slow.send(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
            .await;
        assert_eq!(slow.answer(true).await.status, 100);
        slow
    };
    let _put = begin("PUT /kv/a").await;
    assert_eq!(strong.get(&path).await.code(), "OVERLOADED");
    ok(strong.post(&keep_alive, json!({})).await);
    let _other = begin(&format!("POST /v1/namespaces/s{keep_alive}")).await;
    assert_eq!(
        strong.post(&keep_alive, json!({})).await.code(),
        "OVERLOADED"
    );
}
