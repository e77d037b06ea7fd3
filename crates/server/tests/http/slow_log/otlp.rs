//! The export of spans, to a mock collector on loopback.

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use ringwood_service::trace::{OtlpEndpoint, OtlpOptions};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::*;

/// Starts a collector that responds with `status`, and a server that exports to it.
async fn start(status: u16, sample_one_in: u32) -> (Running, UnboundedReceiver<Vec<Span>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, batches) = unbounded_channel();
    let collect = move |request: Request<Incoming>| {
        let sender = sender.clone();
        async move {
            assert_eq!(request.uri().path(), "/v1/traces");
            assert_eq!(request.headers()["content-type"], "application/x-protobuf");
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let message = ExportTraceServiceRequest::decode(body).unwrap();
            sender
                .send(message.resource_spans[0].scope_spans[0].spans.clone())
                .unwrap();
            Response::builder().status(status).body(String::new())
        }
    };
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let service = service_fn(collect.clone());
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
        }
    });
    let mut config = resp::config();
    config.tracing.otlp_endpoint = Some(url.parse().unwrap());
    config.tracing.sample_one_in = sample_one_in;
    (Running::with(config).await, batches)
}

#[tokio::test]
async fn only_a_sampled_parent_gets_spans() {
    let (server, mut batches) = start(200, 0).await;
    let mut client = Client::connect(server.address).await;
    assert_eq!(client.put("/kv/secret", b"secret").await.status, 204);
    for (byte, flags) in [("aa", "00"), ("bb", "01")] {
        let parent = format!("00-{}-{}-{flags}", byte.repeat(16), "cc".repeat(8));
        let headers = [("traceparent", parent.as_str())];
        assert_eq!(
            client
                .call("PUT", "/kv/secret", &headers, b"secret")
                .await
                .status,
            204
        );
    }
    let spans = timeout(PATIENCE, batches.recv()).await.unwrap().unwrap();
    assert!(
        spans.iter().all(|span| span.trace_id == [0xbb; 16]),
        "{spans:?}"
    );
    let [put, disk] =
        ["put", "disk"].map(|name| spans.iter().find(|span| span.name == name).unwrap());
    assert_eq!(put.parent_span_id, [0xcc; 8]);
    assert_eq!(disk.parent_span_id, put.span_id);
    assert!(put.start_time_unix_nano <= disk.start_time_unix_nano);
    assert!(disk.end_time_unix_nano <= put.end_time_unix_nano);
    assert!(!format!("{spans:?}").contains("secret"));
}

#[tokio::test]
async fn redis_command_starts_a_trace_whose_loss_is_counted() {
    let (server, mut batches) = start(503, 1).await;
    let mut redis = Redis::connect(server.resp_address).await;
    assert_eq!(redis.call("SET k v").await, "OK");
    let spans = timeout(PATIENCE, batches.recv()).await.unwrap().unwrap();
    assert!(
        spans
            .iter()
            .any(|span| span.name == "set" && span.parent_span_id.is_empty())
    );
    let mut client = Client::connect(server.address).await;
    let counted = async {
        let line = "\nringwood_traces_dropped_total 1\n";
        while !String::from_utf8_lossy(&client.get("/metrics").await.body).contains(line) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, counted).await.unwrap();
}

#[tokio::test]
async fn grpc_export_counts_only_a_refused_call_as_lost() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, mut names) = unbounded_channel();
    let collect = service_fn(move |request: Request<Incoming>| {
        let sender = sender.clone();
        async move {
            assert!(request.uri().path().ends_with(".v1.TraceService/Export"));
            let body = request.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body[..5], (body.len() as u64 - 5).to_be_bytes()[3..]);
            let mut message = ExportTraceServiceRequest::decode(&body[5..]).unwrap();
            let name = message.resource_spans[0].scope_spans[0]
                .spans
                .pop()
                .unwrap()
                .name;
            sender.send(name.clone()).unwrap();
            match name.as_str() {
                "del" => Response::builder()
                    .header("grpc-status", 16)
                    .body(String::new()),
                _ => Response::builder().body("\0".repeat(5)),
            }
        }
    });
    tokio::spawn(async move {
        let socket = TokioIo::new(listener.accept().await.unwrap().0);
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(socket, collect)
            .await
    });
    let mut config = resp::config();
    let options = OtlpOptions {
        is_grpc: true,
        ..OtlpOptions::default()
    };
    config.tracing.otlp_endpoint = Some(OtlpEndpoint::new(&url, &options).unwrap());
    config.tracing.sample_one_in = 1;
    let server = Running::with(config).await;
    let mut redis = Redis::connect(server.resp_address).await;
    for name in ["incr", "del", "decr"] {
        redis.call(&format!("{name} k")).await;
        assert_eq!(
            timeout(PATIENCE, names.recv()).await.unwrap().unwrap(),
            name
        );
    }
    let page = Client::connect(server.address).await.get("/metrics").await;
    assert!(String::from_utf8_lossy(&page.body).contains("\nringwood_traces_dropped_total 1\n"));
}
