//! Requests and streams leave a frozen node, but not a slow one, and never repeat an unsafe write.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::large::raw_server;
use super::mock::{Mock, Reply, until};
use crate::{Client, Routing};

/// Well above the time of a failover, and below the silence that ends a watch.
const LIMIT: Duration = Duration::from_secs(6);

fn client(first: &str, second: &Mock) -> Client {
    let builder = Client::builder([first, &second.address]).routing(Routing::Failover);
    builder
        .hedge_after(Duration::MAX)
        .timeout(Duration::from_secs(600))
        .build()
        .unwrap()
}

/// Starts a node that freezes when it receives a write.
async fn freezing_on_write() -> Mock {
    let is_frozen = AtomicBool::new(false);
    Mock::start(move |request| {
        is_frozen.fetch_or(request.method != "GET", SeqCst);
        match is_frozen.load(SeqCst) {
            true => Reply::Hang,
            false => Reply::bare(200, "ok"),
        }
    })
    .await
}

/// Starts a node that freezes after it has sent the start of one response.
async fn freezing_after(start: &'static str) -> String {
    raw_server(move |number, _, mut stream| async move {
        if number == 0 {
            stream.write_all(start.as_bytes()).await.unwrap();
        }
        pending().await
    })
    .await
}

#[tokio::test]
async fn write_is_not_sent_to_a_frozen_node() {
    let frozen = Mock::start(|_| Reply::Hang).await;
    let live = Mock::for_writes("eventual", Vec::new()).await;
    let put = client(&frozen.address, &live)
        .default_namespace()
        .put("k", "v");
    timeout(LIMIT, put).await.unwrap().unwrap();
    assert_eq!((frozen.writes().len(), live.writes().len()), (0, 1));
}

#[tokio::test]
async fn retry_1_strong_write_leaves_a_node_that_freezes() {
    let (frozen, live) = (
        freezing_on_write().await,
        Mock::for_writes("strong", Vec::new()).await,
    );
    let put = client(&frozen.address, &live)
        .namespace("app")
        .put("k", "v");
    timeout(LIMIT, put).await.unwrap().unwrap();
    let key = |node: &Mock| node.writes()[0].headers["idempotency-key"].clone();
    assert_eq!(key(&frozen), key(&live));
}

#[tokio::test]
async fn retry_1_eventual_write_waits_for_a_node_that_freezes_while_later_ones_leave() {
    let (frozen, live) = (
        freezing_on_write().await,
        Mock::for_writes("eventual", Vec::new()).await,
    );
    let client = client(&frozen.address, &live);
    let first = tokio::spawn(client.namespace("app").put("first", "v").into_future());
    let has_left = until(async || client.current_address().ends_with(&live.address));
    timeout(LIMIT, has_left).await.unwrap();
    client.namespace("app").put("later", "v").await.unwrap();
    assert!(timeout(Duration::from_millis(200), first).await.is_err());
    assert_eq!((frozen.writes().len(), live.writes().len()), (1, 1));
}

#[tokio::test]
async fn slow_read_stays_on_a_node_that_answers_pings() {
    let slow = Mock::start(|request| match &*request.path {
        "/livez" => Reply::bare(200, "ok"),
        _ => Reply::Hang,
    });
    let (slow, other) = (slow.await, Mock::start(|_| Reply::value("v")).await);
    let get = client(&slow.address, &other).default_namespace().get("k");
    let get = tokio::spawn(get.into_future());
    until(async || get.is_finished() || slow.seen(|one| one.path == "/livez").len() > 2).await;
    assert!(!get.is_finished());
}

#[tokio::test]
async fn watch_leaves_a_node_that_freezes() {
    let frozen = freezing_after(
        "HTTP/1.1 200 OK\r\nx-request-id: 1\r\ncontent-type: application/x-ndjson\r\n\r\n\
         {\"events\":[],\"cursor\":\"a\"}\n",
    );
    let live = Mock::start(|_| {
        let line = Reply::bare(200, "{\"events\":[],\"cursor\":\"b\"}\n");
        line.with("x-request-id", "1")
            .with("content-type", "application/x-ndjson")
    });
    let app = client(&frozen.await, &live.await).namespace("app");
    let mut watcher = app.watch_prefix("").await.unwrap();
    for cursor in ["a", "b"] {
        let changes = timeout(LIMIT, watcher.next()).await.unwrap();
        assert_eq!(changes.unwrap().unwrap().cursor, cursor);
    }
}

#[tokio::test]
async fn download_leaves_a_node_that_freezes() {
    let frozen = freezing_after(
        "HTTP/1.1 200 OK\r\nringwood-replicas: 1/1\r\netag: \"1\"\r\ncontent-length: 2000000\r\n\r\n",
    );
    let live = Mock::start(|_| Reply::value(&"x".repeat(2_000_000)).with("etag", "\"1\""));
    let get = client(&frozen.await, &live.await)
        .default_namespace()
        .get("k");
    let entry = timeout(LIMIT, get).await.unwrap().unwrap();
    assert_eq!(entry.unwrap().value.len(), 2_000_000);
}
