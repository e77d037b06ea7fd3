//! Conditional reads on the replicated path and over HTTP/2, and the idempotency keys of the SDK.

use serde_json::json;

use crate::Running;
use crate::client::{Client, Http2};

const VALUE: &[u8] = b"0123456789";

/// Starts a server that has [`VALUE`] under the key `a`, and returns its entity tag too.
async fn started() -> (Running, Client, String) {
    let server = Running::start().await;
    let mut client = Client::connect(server.address).await;
    let stored = client.put("/kv/a", VALUE).await;
    (server, client, stored.header("etag").unwrap().to_owned())
}

#[tokio::test]
async fn plain_read_has_the_same_response_as_a_conditional_one() {
    let (_server, mut client, _) = started().await;
    // Reads of these namespaces take the replicated path, even on a standalone node.
    client
        .create_namespace(&json!({"name": "s", "policy": {"mode": "strong"}}))
        .await;
    client
        .create_namespace(&json!({"name": "m", "policy": {"conflicts": "siblings"}}))
        .await;
    let (id, long) = (("X-Request-Id", "same"), vec![7; 20_000]);
    for namespace in ["s", "m"] {
        for (key, query, headers, value) in [
            ("untyped", "", &[][..], VALUE),
            ("typed", "", &[("Content-Type", "text/csv")][..], VALUE),
            ("expiring", "?ttl=600", &[][..], VALUE),
            ("empty", "", &[][..], &b""[..]),
            ("long", "", &[][..], &long[..]),
        ] {
            let path = format!("/v1/namespaces/{namespace}/raw/{key}");
            let stored = client
                .call("PUT", &format!("{path}{query}"), headers, value)
                .await;
            assert_eq!(stored.status, 204, "{path}");
            let mut plain = client.call("GET", &path, &[id], b"").await;
            let mut other = client
                .call("GET", &path, &[id, ("If-Match", "*")], b"")
                .await;
            plain.headers.remove("date");
            other.headers.remove("date");
            assert_eq!((plain.status, &plain.body[..]), (200, value), "{path}");
            assert_eq!(plain.headers, other.headers, "{path}");
        }
    }
}

#[tokio::test]
async fn not_modified_has_no_false_content_length() {
    let (server, _, tag) = started().await;
    let mut client = Http2::connect(server.address).await;
    let known = [("if-none-match", &*tag)];
    let answer = client
        .call("HEAD", "http://localhost/kv/a", &known, b"")
        .await;
    assert_eq!(answer.status(), 304);
    assert_eq!(answer.headers().get("content-length"), None);
}

#[tokio::test]
async fn only_an_explicit_key_of_the_rust_client_is_the_id_of_an_increment() {
    let server = Running::start().await;
    let builder = ringwood_client::Client::builder([format!("http://{}", server.address)]);
    let counters = builder.build().unwrap().namespace("counters");
    let mut client = Client::connect(server.address).await;
    let hex = "0123456789abcdef0123456789abcdef";
    for _ in 0..2 {
        let headers = [("Idempotency-Key", "rw-auto:1")];
        for (method, path) in [("POST", "/v1/counters/a"), ("PUT", "/kv/a")] {
            let answer = client.call(method, path, &headers, b"").await;
            assert_eq!(answer.header("ringwood-ignored"), None, "{path}");
        }
    }
    for _ in 0..2 {
        let raw = counters.request(ringwood_client::Method::Post, "counters");
        raw.key("a").idempotency_key(hex).await.unwrap();
        let counted = counters
            .counter("a")
            .increment(1)
            .idempotency_key(hex)
            .await;
        assert_eq!(counted.unwrap().value, 3);
    }
}
