//! Bad input gets a clear error, and changes nothing.

use std::time::Duration;

use ringwood_server::{Limits, ServerConfig};
use serde_json::json;

use crate::client::Client;
use crate::{Running, config_with, started};

/// Like [`started`], with large values turned off.
async fn started_without_large_values() -> (Running, Client) {
    let mut config = ServerConfig::default();
    config.limits.object_len = config.limits.value_len as u64;
    let server = Running::with(config).await;
    let client = Client::connect(server.address).await;
    (server, client)
}

fn hasty() -> ServerConfig {
    config_with(Limits {
        head_timeout: Duration::from_millis(300),
        body_timeout: Duration::from_millis(300),
        idle_timeout: Duration::from_secs(600),
        ..Limits::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_is_rejected_if_altered_or_used_for_another_range() {
    let (_server, mut client) = started().await;
    for n in 0..10 {
        client.put(&format!("/kv/{n}"), b"x").await;
    }
    let page = client.get("/v1/kv?limit=3").await.json();
    let cursor = page["cursor"].as_str().unwrap().to_owned();
    let other = client
        .get(&format!("/v1/kv?limit=3&prefix=1&cursor={cursor}"))
        .await;
    assert_eq!(other.code(), "CURSOR_INVALID");
    let mut changed = cursor.clone().into_bytes();
    let middle = changed.len() / 2;
    changed[middle] = if changed[middle] == b'A' { b'B' } else { b'A' };
    let changed = String::from_utf8(changed).unwrap();
    assert_eq!(
        client
            .get(&format!("/v1/kv?limit=3&cursor={changed}"))
            .await
            .code(),
        "CURSOR_INVALID"
    );
    client.create_namespace(&json!({"name": "other"})).await;
    let elsewhere = client
        .get(&format!("/v1/namespaces/other/kv?limit=3&cursor={cursor}"))
        .await;
    assert_eq!(elsewhere.code(), "CURSOR_INVALID");
    assert_eq!(
        client
            .get(&format!("/v1/kv?limit=3&cursor={cursor}"))
            .await
            .status,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn values_and_bodies_are_accepted_only_up_to_their_size_limits() {
    let (_server, mut client) = started_without_large_values().await;
    let limit = 1 << 20;
    for (len, status) in [(limit - 1, 204), (limit, 204), (limit + 1, 413)] {
        let answer = client.put("/kv/large", &vec![b'x'; len]).await;
        assert_eq!(answer.status, status, "{len}");
    }
    assert_eq!(client.get("/kv/large").await.body.len(), limit);
    let mut client = Client::connect(_server.address).await;
    let answer = client.put("/kv/large", &vec![b'x'; 4 * limit]).await;
    let expected = (413, "VALUE_TOO_LARGE".to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected, "the client gets to read why");

    let value = |len: usize| json!({"value": "x".repeat(len), "encoding": "utf8"});
    let mut client = Client::connect(_server.address).await;
    for (len, status) in [(limit, 200), (limit + 1, 413)] {
        let answer = client.json("PUT", "/v1/kv/large", &value(len)).await;
        assert_eq!(answer.status, status, "{len}");
    }
    let mut client = Client::connect(_server.address).await;
    let answer = client
        .call("POST", "/v1/batch", &[], &vec![b' '; (8 << 20) + 1])
        .await;
    assert_eq!(answer.code(), "BODY_TOO_LARGE");
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_a_bad_head_is_rejected_before_its_body_arrives() {
    let (server, _client) = started_without_large_values().await;
    for (head, code) in [
        ("Content-Length: 4194304", "VALUE_TOO_LARGE"),
        (
            "Transfer-Encoding: chunked\r\nContent-Encoding: gzip",
            "CONTENT_ENCODING_UNSUPPORTED",
        ),
    ] {
        let mut client = Client::connect(server.address).await;
        let request = format!("PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n{head}\r\n\r\n");
        client.send(request.as_bytes()).await;
        let answer = tokio::time::timeout(Duration::from_secs(3), client.answer(false)).await;
        assert_eq!(answer.expect("it waits for the body").code(), code);
    }
    let mut client = Client::connect(server.address).await;
    client
        .send(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2097152\r\n\r\n")
        .await;
    assert_eq!(client.answer(false).await.status, 413);
    client.send(&vec![b'x'; 2 << 20]).await;
    assert_eq!(
        client.get("/kv/a").await.status,
        404,
        "and the connection goes on"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn value_size_limit_applies_to_chunked_bodies() {
    let (server, mut client) = started_without_large_values().await;
    let head = b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
    client.send(head).await;
    client.send(b"5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n").await;
    assert_eq!(client.answer(false).await.status, 204);
    assert_eq!(client.get("/kv/a").await.body, b"hello world");
    client.send(head).await;
    let chunk = [&b"40000\r\n"[..], &[b'x'; 0x40000], b"\r\n"].concat();
    for _ in 0..5 {
        client.try_send(&chunk).await;
    }
    client.try_send(b"0\r\n\r\n").await;
    assert_eq!(client.answer(false).await.code(), "VALUE_TOO_LARGE");
    let mut client = Client::connect(server.address).await;
    assert_eq!(client.get("/kv/a").await.body, b"hello world");
}

#[tokio::test(flavor = "multi_thread")]
async fn put_with_a_truncated_body_is_not_applied() {
    let (server, mut client) = started().await;
    client.put("/kv/a", b"before").await;
    client
        .send(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\nhalf")
        .await;
    client.finish_sending().await;
    let expected = (400, "BODY_INCOMPLETE".to_owned(), "not_applied".to_owned());
    assert_eq!(client.answer(false).await.refusal(), expected);
    let mut client = Client::connect(server.address).await;
    let head = b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n";
    client.send(head).await;
    drop(client);
    let mut client = Client::connect(server.address).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(client.get("/kv/a").await.body, b"before");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_http2_header_block_closes_the_connection() {
    let server = Running::with(hasty()).await;
    let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // First a header block that never ends, then one whose last frame arrives a byte at a time.
    let headers = b"\0\0\x01\x01\0\0\0\0\x01\x82";
    let continuation = b"\0\x0f\x00\x09\0\0\0\0\x01";
    for (begun, more) in [
        (&headers[..], &b""[..]),
        (&[&headers[..], continuation].concat()[..], b"\0"),
    ] {
        let mut client = Client::connect(server.address).await;
        client.send(start).await;
        client.send(begun).await;
        let began = tokio::time::Instant::now();
        while !client.has_ended().await {
            client.try_send(more).await;
            assert!(began.elapsed() < Duration::from_secs(5), "{more:?}");
            tokio::time::sleep(Duration::from_millis(40)).await;
        }
    }
    let mut client = crate::client::Http2::connect(server.address).await;
    for _ in 0..3 {
        let answer = client.call("GET", "http://localhost/kv/a", &[], b"").await;
        assert_eq!(answer.status(), 404);
        tokio::time::sleep(Duration::from_millis(350)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_head_and_slow_body_time_out_before_an_idle_connection() {
    let server = Running::with(hasty()).await;
    let mut body = Client::connect(server.address).await;
    body.send(b"PUT /kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\n")
        .await;
    let mut head = Client::connect(server.address).await;
    let mut idle = Client::connect(server.address).await;
    for _ in 0..20 {
        body.try_send(b"x").await;
        head.try_send(b"G").await;
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
    let expected = (408, "BODY_TIMEOUT".to_owned(), "not_applied".to_owned());
    assert_eq!(body.answer(false).await.refusal(), expected);
    assert!(
        head.is_closed_within(Duration::from_secs(1)).await,
        "slow head"
    );
    assert_eq!(
        idle.get("/kv/a").await.status,
        404,
        "silence is allowed for longer"
    );
}

/// The client resets an HTTP/2 stream with the code `NO_ERROR`.
#[tokio::test(flavor = "multi_thread")]
async fn put_whose_http2_stream_is_reset_is_not_applied() {
    let (server, mut client) = started().await;
    assert_eq!(client.put("/kv/a", b"before").await.status, 204);
    let literal = |name: &str, value: &str| {
        let text =
            |text: &str| [&[u8::try_from(text.len()).unwrap()][..], text.as_bytes()].concat();
        [&[0][..], &text(name), &text(value)].concat()
    };
    let head = [
        literal(":method", "PUT"),
        literal(":path", "/kv/a"),
        literal(":scheme", "http"),
        literal(":authority", "localhost"),
    ];
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let len = u8::try_from(payload.len()).unwrap();
        [&[0, 0, len, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let mut cut = Client::connect(server.address).await;
    cut.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    cut.send(&frame(4, 0, 0, b"")).await;
    cut.send(&[frame(1, 4, 1, &head.concat()), frame(0, 0, 1, b"aft")].concat())
        .await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    cut.send(&frame(3, 0, 1, &[0; 4])).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(client.get("/kv/a").await.body, b"before");
}
