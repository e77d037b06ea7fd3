//! Large values over HTTP and the Redis protocol.

use http_body_util::BodyExt;
use ringwood_node::large::{Manifest, chunk_key};
use ringwood_node::{Consistency, KeyReply, Node, Reply, Request};
use ringwood_server::ServerConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Running;
use crate::client::{Answer, Client, Http2, request};
use crate::resp::{self, Redis};

/// The size of the test values, which spans several chunks and ends within one.
pub(crate) const LEN: usize = (5 << 19) + 77;
const VIDEO: [(&str, &str); 1] = [("Content-Type", "video/mp4")];

/// Returns `LEN` bytes that differ with `seed` and from chunk to chunk.
pub(crate) fn value(seed: u8) -> Vec<u8> {
    let period = Vec::from_iter((0..251).map(|byte: u8| byte ^ seed));
    period.repeat(LEN / 251 + 1)[..LEN].to_vec()
}

/// Starts a node with the namespace `n`, and returns the path of its key `k`.
async fn start(config: ServerConfig, policy: Value) -> (Running, Client, &'static str) {
    let server = Running::with(config).await;
    let mut client = Client::connect(server.address).await;
    let body = json!({"name": "n", "policy": policy});
    client.create_namespace(&body).await;
    (server, client, "/v1/namespaces/n/raw/k")
}

#[track_caller]
fn stored(answer: Answer) -> Answer {
    assert_eq!(answer.status, 204, "{}", answer.json());
    answer
}

#[track_caller]
fn refused(answer: &Answer, status: u16, code: &str) {
    let expected = (status, code.to_owned(), "not_applied".to_owned());
    assert_eq!(answer.refusal(), expected, "{}", answer.json());
}

/// Sends the head of a put, and no body.
async fn begin_put(server: &Running, path: &str, headers: &str) -> Client {
    let mut client = Client::connect(server.address).await;
    let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n");
    client.send(head.as_bytes()).await;
    client
}

async fn put_chunked(server: &Running, path: &str, value: &[u8]) -> Answer {
    let mut client = begin_put(server, path, "Transfer-Encoding: chunked").await;
    let size = format!("{:x}\r\n", value.len());
    let body = [size.as_bytes(), value, b"\r\n0\r\n\r\n"].concat();
    client.send(&body).await;
    client.answer(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn value_is_streamed_in_and_out_in_every_mode() {
    let modes = [
        json!({}),
        json!({"conflicts": "siblings"}),
        json!({"mode": "strong"}),
    ];
    for policy in modes {
        let (server, mut client, path) = start(ServerConfig::default(), policy).await;
        let value = value(1);
        let with_ttl = format!("{path}?ttl=1000");
        let put = stored(client.call("PUT", &with_ttl, &VIDEO, &value).await);
        let got = client.get(path).await;
        assert!(got.status == 200 && got.body == value);
        assert_eq!(got.header("etag"), put.header("etag"));
        assert_eq!(got.header("content-type"), Some("video/mp4"));
        assert!(got.header("ringwood-expires-at").is_some());
        let head = client.call("HEAD", path, &[], b"").await;
        assert_eq!(head.header("content-length"), Some(&*LEN.to_string()));
        assert_eq!(head.header("accept-ranges"), Some("bytes"));

        let etag = put.header("etag").unwrap();
        for (range, part) in [
            ("bytes=1048570-1048580", 1_048_570..1_048_581),
            ("bytes=2097152-", 2 << 20..LEN),
            ("bytes=-3", LEN - 3..LEN),
        ] {
            let headers = [("Range", range), ("If-Range", etag)];
            let got = client.call("GET", path, &headers, b"").await;
            assert!(got.status == 206 && got.body == value[part], "{range}");
        }
        for (header, status) in [
            (("Range", "bytes=9999999-"), 416),
            (("If-None-Match", etag), 304),
            (("If-Match", "\"0\""), 412),
        ] {
            assert_eq!(
                client.call("GET", path, &[header], b"").await.status,
                status
            );
        }

        let other = format!("{path}2");
        stored(put_chunked(&server, &other, &value).await);
        assert!(client.get(&other).await.body == value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_value_1_json_reports_the_size_instead_of_the_manifest() {
    for policy in [json!({}), json!({"mode": "strong"})] {
        let (server, mut client, path) = start(ServerConfig::default(), policy).await;
        stored(client.call("PUT", path, &VIDEO, &value(1)).await);
        let gets = json!({"items": [{"op": "get", "key": "k"}]});
        let batch = client.json("POST", "/v1/namespaces/n/batch", &gets).await;
        let page = client.get("/v1/namespaces/n/kv").await.json();
        let entry = client.get("/v1/namespaces/n/kv/k?encoding=utf8").await;
        for entry in [
            &entry.json(),
            &page["items"][0],
            &batch.json()["results"][0],
        ] {
            assert_eq!(entry["size"], LEN, "{entry}");
            assert_eq!(entry["content_type"], "video/mp4");
            assert!(entry["encoding"] == "none" && entry.get("value").is_none());
        }
        // A value at the limit is stored in one piece, also without a length.
        stored(put_chunked(&server, path, &vec![b'x'; 1 << 20]).await);
        let entry = client.get("/v1/namespaces/n/kv/k").await.json();
        assert!(entry["value"].is_string() && entry.get("size").is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_sibling_is_read_by_its_version() {
    let policy = json!({"conflicts": "siblings"});
    let (_server, mut client, path) = start(ServerConfig::default(), policy).await;
    stored(client.put(path, &value(1)).await);
    stored(client.put(path, b"small").await);
    let conflict = client.get(path).await.json();
    assert_eq!(conflict["values"][1]["size"], LEN, "{conflict}");
    for (at, expected) in [(0, b"small".to_vec()), (1, value(1))] {
        let version = conflict["values"][at]["version"].as_str().unwrap();
        assert!(client.get(&format!("{path}?version={version}")).await.body == expected);
    }
    let unknown = client.get(&format!("{path}?version=x")).await;
    assert_eq!(unknown.code(), "KEY_NOT_FOUND");
}

/// Deletes one chunk of the key `k` in the namespace `n`.
fn lose_chunk(node: &Node, index: u32) {
    let (namespace, levels) = (node.namespace("n").unwrap(), Consistency::default());
    let Ok(Reply::Key(KeyReply::Entry(entry))) = node.get(levels, &namespace, b"k").wait() else {
        panic!("the key has no value");
    };
    let manifest = Manifest::of(entry.content_type(), entry.value()).unwrap();
    let delete = Request::Delete {
        namespace: namespace.chunks().unwrap().clone(),
        key: chunk_key(manifest.unwrap().upload, index),
        context: None,
        durability: None,
    };
    node.execute(node.now(), levels, delete).wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_chunk_aborts_only_the_downloads_that_need_it() {
    let (server, mut client, path) = start(ServerConfig::default(), json!({})).await;
    stored(client.put(path, &value(1)).await);
    lose_chunk(&server.node, 1);
    let after = client
        .call("GET", path, &[("Range", "bytes=2097152-")], b"")
        .await;
    assert!(after.status == 206 && after.body == value(1)[2 << 20..]);
    let within = client
        .call("GET", path, &[("Range", "bytes=1048576-")], b"")
        .await;
    assert_eq!(within.code(), "CHANGED_MEANWHILE");

    let mut http2 = Http2::connect(server.address).await;
    let response = http2
        .call("GET", &format!("http://localhost{path}"), &[], b"")
        .await;
    assert_eq!(response.status(), 200);
    response.into_body().collect().await.unwrap_err();
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket
        .write_all(&request("GET", path, &[], b""))
        .await
        .unwrap();
    let mut response = Vec::new();
    socket.read_to_end(&mut response).await.unwrap();
    assert!(response.starts_with(b"HTTP/1.1 200") && response.len() < LEN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_and_watches_report_the_size() {
    let (_server, mut client, path) =
        start(ServerConfig::default(), json!({"mode": "strong"})).await;
    let page = client.get("/v1/namespaces/n/kv").await.json();
    stored(client.put(path, &value(1)).await);
    let get = json!([{"op": "get", "key": "k"}]);
    let txn = json!({"if": [{"key": "k", "value": ""}], "else": get});
    let txn = client
        .json("POST", "/v1/namespaces/n/txn", &txn)
        .await
        .json();
    assert_eq!(txn["succeeded"], false, "{txn}");
    let cursor = page["watch_cursor"].as_str().unwrap();
    let watch = format!("/v1/namespaces/n/watch?prefix=k&cursor={cursor}");
    assert_eq!(client.get(&watch).await.status, 200);
    let event = loop {
        let mut line: Value = serde_json::from_slice(&client.chunk().await).unwrap();
        if let Some(event) = line["events"].get_mut(0) {
            break event.take();
        }
    };
    for entry in [&txn["results"][0], &event] {
        assert_eq!(entry["size"], LEN, "{entry}");
        assert!(entry.get("value").is_none() && entry.get("content_type").is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_value_2_failed_upload_leaves_the_old_value() {
    let policy = json!({"value_len_max": LEN - 1});
    let (server, mut client, path) = start(ServerConfig::default(), policy).await;
    stored(client.put(path, b"old").await);
    refused(
        &put_chunked(&server, path, &value(1)).await,
        413,
        "VALUE_TOO_LARGE",
    );
    // The refusal comes instead of `100 Continue`.
    let announced = format!("Content-Length: {LEN}\r\nExpect: 100-continue");
    let mut waiting = begin_put(&server, path, &announced).await;
    refused(&waiting.answer(false).await, 413, "VALUE_TOO_LARGE");
    let mut cut = begin_put(&server, path, &format!("Content-Length: {}", LEN - 1)).await;
    cut.send(&value(1)[..LEN - 2]).await;
    cut.finish_sending().await;
    refused(&cut.answer(false).await, 400, "BODY_INCOMPLETE");
    assert_eq!(client.get(path).await.body, b"old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_upload_counts_as_one_request() {
    let policy = json!({"mode": "strong", "requests_per_second": 1});
    let (_server, mut client, path) = start(ServerConfig::default(), policy).await;
    let if_absent = [("If-None-Match", "*")];
    stored(client.call("PUT", path, &if_absent, &value(1)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strong_upload_has_conditions_and_an_idempotency_key() {
    let (server, mut client, path) =
        start(ServerConfig::default(), json!({"mode": "strong"})).await;
    let once = [("Idempotency-Key", "a"), ("If-None-Match", "*")];
    let first = stored(client.call("PUT", path, &once, &value(1)).await);
    let again = stored(client.call("PUT", path, &once, &value(1)).await);
    assert_eq!(again.header("idempotent-replayed"), Some("true"));
    assert_eq!(again.header("etag"), first.header("etag"));
    let other = client.call("PUT", path, &once, &value(2)).await;
    refused(&other, 422, "IDEMPOTENCY_KEY_REUSED");

    let announced = format!("Content-Length: {LEN}\r\nExpect: 100-continue");
    let mut early = begin_put(&server, path, &format!("{announced}\r\nIf-None-Match: *")).await;
    refused(&early.answer(false).await, 412, "PRECONDITION_FAILED");
    // The condition is checked again when the value is complete.
    let etag = first.header("etag").unwrap();
    let mut late = begin_put(&server, path, &format!("{announced}\r\nIf-Match: {etag}")).await;
    assert_eq!(late.answer(true).await.status, 100);
    assert!(client.get(path).await.body == value(1));
    stored(client.put(path, b"newer").await);
    late.send(&value(3)).await;
    refused(&late.answer(false).await, 412, "PRECONDITION_FAILED");
    assert_eq!(client.get(path).await.body, b"newer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_transfers_leave_memory_for_other_requests() {
    let mut config = ServerConfig::default();
    (config.limits.body_bytes, config.limits.answer_bytes) = (4 << 20, 6 << 20);
    let (server, mut client, path) = start(config, json!({})).await;
    stored(client.put(path, &value(1)).await);
    let (mut uploads, mut downloads) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        let mut upload = begin_put(&server, path, &format!("Content-Length: {LEN}")).await;
        upload.send(&[0; 20 << 10]).await;
        uploads.push(upload);
        let mut reader = Http2::with_window(server.address, 1000).await;
        downloads.push(tokio::spawn(async move {
            let uri = format!("http://localhost{path}");
            let _unread = reader.try_call("GET", &uri, &[], b"").await;
            std::future::pending::<()>().await;
        }));
    }
    let medium = vec![7; 1 << 20];
    for _ in 0..5 {
        stored(client.put("/kv/medium", &medium).await);
        assert!(client.get("/kv/medium").await.body == medium);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_commands_neither_return_nor_copy_a_manifest() {
    let modes = [
        json!({}),
        json!({"mode": "strong"}),
        json!({"mode": "strong", "shards": 8}),
    ];
    for policy in modes {
        let is_strong = policy["mode"] == "strong";
        let (server, mut client, path) = start(resp::config(), policy).await;
        stored(client.put(path, &value(1)).await);
        let mut redis = Redis::connect(server.resp_address).await;
        assert_eq!(redis.call("SELECT n").await, "OK");
        let mut refused = vec!["GET k", "MGET other k"];
        if is_strong {
            refused.extend([
                "APPEND k x",
                "INCR k",
                "GETDEL k",
                "GETRANGE k 0 9",
                "SETBIT k 1 1",
            ]);
            refused.extend([
                "RENAME k a",
                "RENAME k b",
                "COPY k a",
                "COPY k b",
                "SET k x GET",
            ]);
            redis
                .expect(&[("EXPIRE k 1000", "1"), ("SETNX k x", "0")])
                .await;
            redis.fails("LPUSH k x", "WRONGTYPE").await;
        }
        for command in refused {
            redis
                .fails(command, "WRONGTYPE the key holds a large value")
                .await;
        }
        let len = LEN.to_string();
        redis
            .expect(&[
                ("STRLEN k", &len),
                ("EXISTS k a b", "1"),
                ("TYPE k", "string"),
            ])
            .await;
        assert!(client.get(path).await.body == value(1));
        let overwrite = if is_strong {
            "SET k x KEEPTTL"
        } else {
            "SET k x"
        };
        redis.expect(&[(overwrite, "OK"), ("STRLEN k", "1")]).await;
        stored(client.put(path, &value(1)).await);
        redis.expect(&[("DEL k", "1"), ("EXISTS k", "0")]).await;
    }
}

#[tokio::test]
async fn upload_that_is_ahead_of_the_minimum_rate_may_pause() {
    let mut config = ServerConfig::default();
    config.limits.body_timeout = std::time::Duration::from_secs(1);
    let (value, pause) = (value(1), 3 * config.limits.body_timeout);
    let (server, mut client, path) = start(config, json!({})).await;
    let mut upload = begin_put(&server, path, &format!("Content-Length: {LEN}")).await;
    upload.send(&value[..LEN / 2]).await;
    tokio::time::sleep(pause).await;
    upload.send(&value[LEN / 2..]).await;
    stored(upload.answer(false).await);
    assert!(client.get(path).await.body == value);
}
