//! Streamed puts and gets, against a server that breaks its connections at chosen points.

use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex};

use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::mock::{Mock, Reply, closed_port};
use crate::{Client, Code, ErrorKind, Namespace, Outcome, Routing, blocking};

const LEN: usize = 3 << 20;

fn app(addresses: &[&str]) -> Namespace {
    let builder = Client::builder(addresses).routing(Routing::Failover);
    builder.build().unwrap().namespace("app")
}

/// Returns a value that differs for each version and has no short period.
fn value(version: u8) -> Vec<u8> {
    let mut value = vec![0; LEN];
    fastrand::Rng::with_seed(version.into()).fill(&mut value);
    value
}

/// Starts a server that passes each connection to `serve`, with its number and the request's head.
pub(super) async fn raw_server<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(u8, String, BufReader<TcpStream>) -> F + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for number in 0..=u8::MAX {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            tokio::spawn(serve(number, head, stream));
        }
    });
    address
}

/// Serves at most 1 MiB on each of the first two connections. It ignores `If-Match`, as a faulty
/// proxy might, and `version_of` gives the version for the number of a connection.
async fn breaking_server(version_of: fn(u8) -> u8) -> String {
    raw_server(move |number, head, mut stream| async move {
        let version = version_of(number);
        let range = head
            .lines()
            .find_map(|line| line.strip_prefix("range: bytes="));
        let first: Option<usize> =
            range.map(|range| range.split('-').next().unwrap().parse().unwrap());
        let status = first.map_or("200 OK".to_owned(), |first| {
            format!(
                "206 Partial\r\ncontent-range: bytes {first}-{}/{LEN}",
                LEN - 1
            )
        });
        let body = value(version).split_off(first.unwrap_or(0));
        let head = format!(
            "HTTP/1.1 {status}\r\nringwood-replicas: 1/1\r\nconnection: close\r\n\
             etag: \"{version}\"\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        let sent = if number < 2 { 1 << 20 } else { body.len() };
        let _ = stream
            .write_all(&[head.as_bytes(), &body[..sent]].concat())
            .await;
    })
    .await
}

#[tokio::test]
async fn download_resumes_where_its_connection_broke() {
    for (first, expected) in [(0, value(1)), (1000, value(1).split_off(1000))] {
        let app = app(&[&breaking_server(|_| 1).await]);
        let mut stream = app.get_stream("k").range(first..).await.unwrap().unwrap();
        assert_eq!(
            (stream.size(), stream.range()),
            (LEN as u64, first..LEN as u64)
        );
        let mut read = Vec::new();
        stream.read_to_end(&mut read).await.unwrap();
        assert!(read == expected);
    }
}

#[tokio::test]
async fn download_1_replaced_value_ends_a_stream_and_restarts_a_get() {
    let replaced = |number| if number == 0 { 1 } else { 2 };
    let streamed = app(&[&breaking_server(replaced).await]);
    let mut stream = streamed.get_stream("k").await.unwrap().unwrap();
    let mut read = Vec::new();
    let error = stream.read_to_end(&mut read).await.unwrap_err();
    assert!(
        error
            .downcast::<crate::Error>()
            .unwrap()
            .is(Code::PreconditionFailed)
    );
    assert!(read == value(1)[..1 << 20]);
    assert!(stream.read(&mut [0]).await.is_err());

    let loaded = app(&[&breaking_server(replaced).await]).get("k").await;
    assert!(loaded.unwrap().unwrap().value == value(2));
}

#[tokio::test]
async fn upload_that_is_rejected_before_its_transfer_is_retried() {
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&received);
    let server = raw_server(move |number, head, mut stream| {
        let log = Arc::clone(&log);
        async move {
            assert!(head.contains("expect: 100-continue"), "{head}");
            if number == 0 {
                return;
            }
            stream
                .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")
                .await
                .unwrap();
            let mut body = vec![0; LEN];
            stream.read_exact(&mut body).await.unwrap();
            *log.lock().unwrap() = body;
            let stored = b"HTTP/1.1 204 No Content\r\nringwood-replicas: 1/1\r\n\r\n";
            stream.write_all(stored).await.unwrap();
        }
    });
    let (_socket, closed) = closed_port();
    let app = app(&[&closed, &server.await]);
    let put = app.put_stream("k", Cursor::new(value(1))).size(LEN as u64);
    put.await.unwrap();
    assert!(*received.lock().unwrap() == value(1));
}

#[tokio::test]
async fn upload_body_1_failed_or_misdeclared_reader_completes_no_request() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("bad sector"))
        }
    }
    let mock = Mock::for_writes("eventual", Vec::new()).await;
    let app = app(&[&mock.address]);
    let whole = || Cursor::new(value(1));
    for put in [
        app.put_stream("k", blocking::source(Read::chain(whole(), Broken))),
        app.put_stream("k", whole()).size(LEN as u64 + 1),
        app.put_stream("k", whole()).size(LEN as u64 - 1),
        app.put_stream("k", whole()).size(2 << 20),
        app.put_stream("k", &b"short"[..]).size(6),
    ] {
        let error = put.await.unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Source, Outcome::NotApplied)
        );
    }
    app.put_stream("k", whole()).await.unwrap();
    assert_eq!(mock.writes().len(), 1);
}

#[tokio::test]
async fn upload_without_a_response_has_an_unknown_outcome() {
    let mock = Mock::for_writes("eventual", vec![Reply::Close; 3]).await;
    let app = app(&[&mock.address]);
    let streamed = app
        .put_stream("k", Cursor::new(value(1)))
        .idempotent()
        .await;
    let in_memory = app.put("k", value(1)).await;
    for error in [streamed.unwrap_err(), in_memory.unwrap_err()] {
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
    assert_eq!(mock.writes().len(), 2);
    app.put("k", value(1)).idempotent().await.unwrap();
    assert_eq!(mock.writes().len(), 4);
}

#[tokio::test]
async fn scan_reports_the_size_of_a_large_value_and_loads_it_for_a_merge() {
    let large = json!({ "encoding": "none", "size": 5, "version": "v2" });
    let small = json!({ "encoding": "utf8", "value": "small", "version": "v1" });
    let page = json!({ "items": [{ "key": "k", "values": [large, small] }], "cursor": null });
    let script = move |seen: &super::mock::Seen| match seen.path.ends_with("/raw/k?version=v2") {
        true => Reply::value("large"),
        false => Reply::json(&page),
    };
    let app = app(&[&Mock::start(script).await.address]);
    let entries = app.scan().await.unwrap().entries;
    assert_eq!(
        (entries[0].omitted_size, entries[1].omitted_size),
        (Some(5), None)
    );
    assert!(entries[0].loaded().unwrap_err().is(Code::ValueTooLarge));
    let merged = app
        .scan()
        .merge(|all| [&all[0].value[..], &all[1].value].concat());
    let merged = merged.await.unwrap().entries;
    assert_eq!(merged[0].loaded().unwrap(), "largesmall");
}
