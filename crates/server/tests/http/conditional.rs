//! Preconditions, byte ranges and caching (RFC 9110, sections 13 and 14).

use serde_json::json;

use crate::Running;
use crate::client::{Client, Http2};

const VALUE: &[u8] = b"0123456789";
const DATE: &str = "Sat, 01 Jan 2000 00:00:00 GMT";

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
async fn preconditions_of_a_read_apply_in_order() {
    let (_server, mut client, tag) = started().await;
    let (tag, old) = (tag.as_str(), "\"old\"");
    let (weak, list) = (format!("W/{tag}"), format!("{old} ,, {tag}"));
    for (headers, status) in [
        (&[("If-Match", tag)][..], 200),
        (&[("If-Match", "*")], 200),
        (&[("If-Match", &list)], 200),
        (&[("If-Match", old), ("If-Match", tag)], 200),
        (&[("If-Match", old)], 412),
        (&[("If-Match", &weak)], 412),
        (&[("If-Match", "\"a,*,b\"")], 412),
        (&[("If-Match", old), ("If-None-Match", tag)], 412),
        (&[("If-Match", tag), ("If-None-Match", tag)], 304),
        (&[("If-None-Match", "*")], 304),
        (&[("If-None-Match", &weak)], 304),
        (&[("If-None-Match", &list)], 304),
        (&[("If-None-Match", old), ("If-None-Match", tag)], 304),
        (&[("If-None-Match", "\"a,*,b\"")], 200),
        (&[("If-Unmodified-Since", DATE)], 200),
        (&[("If-Modified-Since", DATE)], 200),
    ] {
        for path in ["/kv/a", "/v1/kv/a"] {
            for method in ["GET", "HEAD"] {
                let answer = client.call(method, path, headers, b"").await;
                assert_eq!(answer.status, status, "{method} {path} {headers:?}");
            }
        }
        let missing = client.call("GET", "/kv/none", headers, b"").await;
        assert_eq!(missing.status, 404, "{headers:?}");
    }
}

#[tokio::test]
async fn resource_without_a_version_matches_only_the_wildcard() {
    let (_server, mut client, tag) = started().await;
    for (header, status) in [
        (("If-Match", "*"), 200),
        (("If-Match", &*tag), 412),
        (("If-None-Match", "*"), 304),
        (("If-None-Match", &*tag), 200),
    ] {
        let answer = client.call("GET", "/v1/kv", &[header], b"").await;
        assert_eq!(answer.status, status, "{header:?}");
    }
}

#[tokio::test]
async fn range_applies_only_to_a_get_of_the_named_version() {
    let (_server, mut client, tag) = started().await;
    let (range, weak) = (("Range", "bytes=2-4"), format!("W/{tag}"));
    for (other, status) in [
        (("If-Range", &*tag), 206),
        (("If-Match", &*tag), 206),
        (("If-Match", "\"old\""), 412),
        (("If-None-Match", &*tag), 304),
        (("If-Range", "\"old\""), 200),
        (("If-Range", &*weak), 200),
        (("If-Range", DATE), 200),
        (("Range", "bytes=6-7"), 200),
    ] {
        let answer = client.call("GET", "/kv/a", &[range, other], b"").await;
        assert_eq!(answer.status, status, "{other:?}");
        match status {
            200 => assert_eq!(answer.body, VALUE),
            206 => assert_eq!(answer.body, b"234"),
            412 => assert_eq!(answer.code(), "PRECONDITION_FAILED"),
            _ => {}
        }
    }
    let head = client.call("HEAD", "/kv/a", &[range], b"").await;
    assert_eq!(
        (head.status, head.header("content-length")),
        (200, Some("10"))
    );
    client.put("/kv/empty", b"").await;
    let suffix = [("Range", "bytes=-5")];
    assert_eq!(
        client.call("GET", "/kv/empty", &suffix, b"").await.status,
        200
    );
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
async fn part_of_a_value_is_rejected_and_changes_nothing() {
    let (_server, mut client, _) = started().await;
    for range in [
        "bytes 6-9/10",
        "bytes 0-3/10",
        "bytes 0-3/*",
        "bytes 0-9/10",
        "bytes */4",
        "",
    ] {
        for (method, path) in [("PUT", "/kv/a"), ("PUT", "/v1/kv/a"), ("POST", "/v1/batch")] {
            let headers = [("Content-Range", range)];
            let (status, code, outcome) =
                client.call(method, path, &headers, b"6789").await.refusal();
            let expected = (400, "CONTENT_RANGE_UNSUPPORTED", "not_applied");
            assert_eq!((status, &*code, &*outcome), expected, "{path} {range}");
        }
    }
    assert_eq!(client.get("/kv/a").await.body, VALUE);
    let whole = [("Content-Range", "bytes 0-3/4")];
    assert_eq!(
        client.call("PUT", "/kv/a", &whole, b"6789").await.status,
        204
    );
}

#[tokio::test]
async fn compressed_body_is_rejected_with_the_accepted_coding() {
    let (_server, mut client, _) = started().await;
    let gzip = [("Content-Encoding", "gzip")];
    let answer = client.call("PUT", "/kv/a", &gzip, b"x").await;
    assert_eq!(
        (answer.status, answer.header("accept-encoding")),
        (415, Some("identity"))
    );
}

#[tokio::test]
async fn administrative_writes_reject_preconditions() {
    let (_server, mut client, _) = started().await;
    client.create_namespace(&json!({"name": "pets"})).await;
    for (method, path, body) in [
        ("PUT", "/v1/namespaces/pets", &br#"{"default_ttl":1}"#[..]),
        ("DELETE", "/v1/namespaces/pets", b""),
        ("PUT", "/v1/cluster/settings", b"{}"),
    ] {
        let answer = client
            .call(method, path, &[("If-Match", "\"old\"")], body)
            .await;
        assert_eq!(answer.code(), "CONDITION_UNSUPPORTED", "{method} {path}");
    }
    let kept = client.get("/v1/namespaces/pets").await.json();
    assert_eq!(
        (&kept["name"], &kept["policy"]["default_ttl"]),
        (&json!("pets"), &json!(null))
    );
}

#[tokio::test]
async fn caches_must_revalidate_every_read() {
    let (_server, mut client, tag) = started().await;
    for path in [
        "/kv/a",
        "/kv/none",
        "/v1/kv/a",
        "/v1/kv",
        "/v1/counters/c",
        "/readyz",
    ] {
        for headers in [
            &[][..],
            &[("Range", "bytes=0-1")],
            &[("If-None-Match", &*tag)],
        ] {
            for method in ["GET", "HEAD"] {
                let answer = client.call(method, path, headers, b"").await;
                assert_eq!(answer.header("cache-control"), Some("no-cache"), "{path}");
            }
        }
    }
}

#[tokio::test]
async fn idempotency_key_is_the_id_of_an_eventual_increment() {
    let server = Running::start().await;
    let mut client = Client::connect(server.address).await;
    let hex = "0123456789abcdef0123456789abcdef";
    for (counter, key, body, value, ignored) in [
        ("a", "one", "", 1, None),
        ("a", "one", "", 1, None),
        ("b", "one", "", 1, None),
        ("a", hex, "", 2, None),
        ("a", hex, "", 2, None),
        ("a", "one", r#"{"id":"one"}"#, 2, None),
        ("a", "two", r#"{"id":"one"}"#, 2, Some("Idempotency-Key")),
    ] {
        let (path, headers) = (
            format!("/v1/counters/{counter}"),
            [("Idempotency-Key", key)],
        );
        let answer = client.call("POST", &path, &headers, body.as_bytes()).await;
        assert_eq!(answer.json()["value"], value, "{counter} {key} {body}");
        assert_eq!(answer.header("ringwood-ignored"), ignored);
    }
}

#[tokio::test]
async fn only_an_explicit_key_of_the_rust_client_is_the_id_of_an_increment() {
    let server = Running::start().await;
    let builder = ringwood_client::Client::builder([format!("http://{}", server.address)]);
    let counters = builder.build().unwrap().namespace("counters");
    let mut client = Client::connect(server.address).await;
    let hex = "0123456789abcdef0123456789abcdef";
    for (key, ignored) in [(hex, Some("Idempotency-Key")), ("rw-auto:1", None)].repeat(2) {
        let headers = [("Idempotency-Key", key), ("Ringwood-Timeout-Ms", "9000")];
        for (method, path) in [("POST", "/v1/counters/a"), ("PUT", "/kv/a")] {
            let answer = client.call(method, path, &headers, b"").await;
            assert_eq!(answer.header("ringwood-ignored"), ignored, "{key} {path}");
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
        assert_eq!(counted.unwrap().value, 5);
    }
}

#[tokio::test]
async fn write_names_the_headers_that_had_no_effect() {
    let server = Running::start().await;
    let mut client = Client::connect(server.address).await;
    let (key, context) = ("Idempotency-Key", "Ringwood-Context");
    let strong = r#"{"name":"s","policy":{"mode":"strong"}}"#;
    let other = r#"{"name":"t","policy":{"mode":"strong"}}"#;
    let txn = r#"{"then":[{"op":"delete","key":"k"}]}"#;
    let batch = r#"{"items":[{"op":"delete","key":"k"}]}"#;
    for (method, path, body, header, is_ignored) in [
        ("PUT", "/kv/k", "", key, true),
        ("DELETE", "/v1/kv/k", "", key, true),
        ("POST", "/v1/batch", batch, key, true),
        ("POST", "/v1/batch", batch, context, true),
        ("POST", "/v1/counters/k", "", context, true),
        ("POST", "/v1/sets/k", r#"{"add":["a"]}"#, key, true),
        ("POST", "/v1/namespaces", strong, key, true),
        ("POST", "/v1/namespaces", other, key, true),
        ("PUT", "/v1/namespaces/s/raw/k", "", key, false),
        ("POST", "/v1/namespaces/t/txn", txn, key, false),
    ] {
        let answer = client
            .call(method, path, &[(header, "x")], body.as_bytes())
            .await;
        assert!(answer.status < 300, "{answer:?}");
        assert_eq!(
            answer.header("ringwood-ignored"),
            is_ignored.then_some(header),
            "{path}"
        );
    }
}

#[tokio::test]
async fn eventual_namespace_refuses_a_strong_parameter_with_any_value() {
    let server = Running::start().await;
    let mut client = Client::connect(server.address).await;
    for (method, path, cause) in [
        ("GET", "/kv/k?read=leader", "strong namespace"),
        ("GET", "/v1/kv/k?min_revision=x&read=y", "strong namespace"),
        ("GET", "/v1/counters/k?max_stale_ms=1", "strong namespace"),
        ("GET", "/v1/kv?snapshot=false", "strong namespace"),
        ("PUT", "/kv/k?lease=1", "strong namespace"),
        ("PUT", "/v1/kv/k?lease=x", "strong namespace"),
        ("POST", "/v1/counters/k?ttl=x", "not supported"),
    ] {
        let answer = client.call(method, path, &[], b"").await;
        assert_eq!(answer.code(), "PARAMETER_INVALID", "{path}");
        assert!(answer.json().to_string().contains(cause), "{answer:?}");
    }
    let too_long = "x".repeat(1000);
    let headers = [("Idempotency-Key", too_long.as_str())];
    assert_eq!(client.call("PUT", "/kv/k", &headers, b"").await.status, 204);
}
