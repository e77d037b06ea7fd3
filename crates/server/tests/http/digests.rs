//! Request bodies are verified against `Content-Digest` and its relatives.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use serde_json::json;
use sha2::{Digest, Sha256, Sha512};

use crate::client::{Answer, Client, Http2};
use crate::{Running, large, started};

const MISMATCH: &str = "DIGEST_MISMATCH";
const INVALID: &str = "HEADER_INVALID";

fn digest<D: Digest>(body: &[u8]) -> String {
    STANDARD.encode(D::digest(body))
}

fn content_digest(body: &[u8]) -> String {
    format!("sha-256=:{}:", digest::<Sha256>(body))
}

/// Returns each way to state the digest of `body`.
fn fields(body: &[u8]) -> [(&'static str, String); 6] {
    let (sha512, md5) = (digest::<Sha512>(body), digest::<Md5>(body));
    [
        ("Content-Digest", content_digest(body)),
        (
            "Content-Digest",
            format!("crc32c=:AAAAAA==:, sha-512=:{sha512}:;a=1"),
        ),
        ("Content-Digest", format!("md5=:{md5}:")),
        ("Repr-Digest", content_digest(body)),
        ("Digest", format!("SHA-512={sha512}")),
        ("Content-MD5", md5),
    ]
}

#[track_caller]
fn assert_refused(answer: &Answer, code: &str) {
    assert_eq!(answer.status, 400);
    let expected = (400, code.to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected);
}

/// Sends a chunked put. Each line of `headers` and `trailers` ends with CRLF.
async fn put_chunked(
    server: &Running,
    path: &str,
    (headers, trailers): (&str, &str),
    body: &[u8],
) -> Answer {
    let mut client = Client::connect(server.address).await;
    let head = format!(
        "PUT {path} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n{headers}\r\n{:x}\r\n",
        body.len()
    );
    let end = format!("\r\n0\r\n{trailers}\r\n");
    let request = [head.as_bytes(), body, end.as_bytes()].concat();
    client.send(&request).await;
    client.answer(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_is_accepted_only_with_its_own_digest() {
    let (_server, mut client) = started().await;
    let item = r#"{"items":[{"op":"put","key":"batch","value":"dg=="}]}"#;
    for (method, path, body, result) in [
        ("PUT", "/kv/raw", "value", "/kv/raw"),
        ("PUT", "/kv/empty", "", "/kv/empty"),
        ("PUT", "/v1/kv/json", r#"{"value":"dg=="}"#, "/kv/json"),
        ("POST", "/v1/batch", item, "/kv/batch"),
        (
            "POST",
            "/v1/namespaces",
            r#"{"name":"n"}"#,
            "/v1/namespaces/n",
        ),
    ] {
        let json = ("Content-Type", "application/json");
        for (name, wrong) in fields(b"other") {
            let headers = [json, (name, &*wrong)];
            let answer = client.call(method, path, &headers, body.as_bytes()).await;
            assert_refused(&answer, MISMATCH);
        }
        assert_eq!(client.get(result).await.status, 404, "{path}");

        let right = fields(body.as_bytes());
        let mut headers = Vec::from_iter(right.iter().map(|(name, text)| (*name, &**text)));
        headers.push(json);
        let answer = client.call(method, path, &headers, body.as_bytes()).await;
        assert!(answer.status < 300, "{path}: {}", answer.json());
        assert_eq!(client.get(result).await.status, 200, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_digest_of_a_request_must_be_valid_and_match() {
    let (server, mut client) = started().await;
    let (right, wrong) = (content_digest(b"v"), content_digest(b"w"));
    let hexadecimal = "9e3669d19b675bd57058fd4664205d2a";
    for (headers, code) in [
        (
            vec![("Content-Digest", &*right), ("Content-Digest", &*wrong)],
            MISMATCH,
        ),
        (
            vec![("Content-Digest", &*right), ("Repr-Digest", &*wrong)],
            MISMATCH,
        ),
        (vec![("Content-Digest", "crc32c=:AAAAAA==:")], INVALID),
        (vec![("Content-Digest", "sha-256=:AAAA:")], INVALID),
        (vec![("Content-Digest", "sha-256")], INVALID),
        (vec![("Content-MD5", hexadecimal)], INVALID),
    ] {
        assert_refused(&client.call("PUT", "/kv/k", &headers, b"v").await, code);
    }

    let (announced, trailer) = (
        "Trailer: content-digest\r\n",
        format!("Content-Digest: {right}\r\n"),
    );
    for (headers, body, code) in [(announced, b"w", MISMATCH), ("", b"v", INVALID)] {
        let answer = put_chunked(&server, "/kv/k", (headers, &trailer), body).await;
        assert_refused(&answer, code);
    }
    let mut multiplexed = Http2::connect(server.address).await;
    let (uri, headers) = ("http://localhost/kv/k", [("content-digest", &*right)]);
    assert_eq!(
        multiplexed.call("PUT", uri, &headers, b"w").await.status(),
        400
    );
    assert_eq!(client.get("/kv/k").await.status, 404);

    assert_eq!(
        multiplexed.call("PUT", uri, &headers, b"v").await.status(),
        204
    );
    let answer = put_chunked(&server, "/kv/k", (announced, &trailer), b"v").await;
    assert_eq!(answer.status, 204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn large_value_2_upload_with_a_wrong_digest_leaves_the_old_value() {
    let (server, mut client) = started().await;
    let value = large::value(1);
    let (right, wrong) = (content_digest(&value), content_digest(b"other"));
    for mode in ["eventual", "strong"] {
        let namespace = json!({"name": mode, "policy": {"mode": mode}});
        client.create_namespace(&namespace).await;
        let path = &format!("/v1/namespaces/{mode}/raw/k");
        assert_eq!(client.put(path, b"old").await.status, 204);
        let headers = [("Content-Digest", &*wrong)];
        assert_refused(&client.call("PUT", path, &headers, &value).await, MISMATCH);
        let header = format!("Content-Digest: {wrong}\r\n");
        let answer = put_chunked(&server, path, (&header, ""), &value).await;
        assert_refused(&answer, MISMATCH);
        assert_eq!(client.get(path).await.body, b"old");

        let header = format!("Content-Digest: {right}\r\n");
        let answer = put_chunked(&server, path, (&header, ""), &value).await;
        assert_eq!(answer.status, 204);
        assert!(client.get(path).await.body == value);
    }
}
