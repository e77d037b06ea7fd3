//! Malformed, oversized and late calls, unread streams, and writes whose outcome is unknown.

use std::error::Error;

use http_body_util::{BodyExt, Full};
use prost::Message;
use ringwood_env::FaultyDisk;
use ringwood_env::faulty::{Class, FaultPlan};
use ringwood_server::{Limits, ServerConfig};

use super::start_strong;
use super::*;
use crate::{Running, config_with, disk};

const PUT: &str = "/ringwood.v1.KvService/Put";

impl Channel {
    /// Sends `body` as it is. Returns the body of the response, or the status in its head.
    pub(super) async fn raw(&self, path: &str, body: Vec<u8>) -> Result<Bytes, Status> {
        let request = Request::post(path).header("content-type", "application/grpc");
        let request = request.body(Body::new(Full::new(Bytes::from(body))));
        let response = self.clone().call(request.unwrap()).await.unwrap();
        assert_eq!(response.status(), 200);
        match Status::from_header_map(response.headers()) {
            Some(status) => Err(status),
            None => Ok(response.collect().await.unwrap().to_bytes()),
        }
    }
}

fn frame(flag: u8, message: &[u8]) -> Vec<u8> {
    let len = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[flag][..], &len, message].concat()
}

#[tokio::test]
async fn malformed_and_oversized_messages_apply_nothing() {
    let limits = Limits {
        batch_len: 1 << 10,
        value_len: 1 << 10,
        ..Limits::default()
    };
    let server = Running::with(config_with(limits)).await;
    let channel = Channel::connect(server.address).await;
    let message = put("", "a", "x").encode_to_vec();
    let good = frame(0, &message);
    for body in [
        Vec::new(),
        good[..3].to_vec(),
        good[..good.len() - 1].to_vec(),
        good.repeat(2),
        [&[0, 0xff, 0xff, 0xff, 0xff], &message[..]].concat(),
        frame(2, &message),
        frame(0, &[&message[..], &[0xff]].concat()),
    ] {
        let sent = channel.raw(PUT, body).await;
        refused(sent, Code::InvalidArgument, "MESSAGE_INVALID");
    }
    for sent in [
        channel.raw(PUT, frame(1, &message)).await,
        channel
            .with("grpc-encoding", "gzip")
            .raw(PUT, good.clone())
            .await,
        channel
            .with("content-type", "application/grpc+json")
            .raw(PUT, good.clone())
            .await,
    ] {
        let accepted = sent
            .as_ref()
            .unwrap_err()
            .metadata()
            .get("grpc-accept-encoding");
        assert_eq!(accepted.unwrap(), "identity");
        refused(sent, Code::Unimplemented, "CONTENT_ENCODING_UNSUPPORTED");
    }
    let unknown = channel.raw("/ringwood.v1.KvService/Store", good).await;
    fails(unknown, Code::Unimplemented, "ROUTE_NOT_FOUND");
    let large = channel.put(put("", "a", &"x".repeat(2 << 20))).await;
    refused(large, Code::ResourceExhausted, "BODY_TOO_LARGE");
    // The last item is malformed, so the error shows that the items were never decoded.
    let items = [[2 << 3 | 2, 0].repeat(100_000), vec![0xff]].concat();
    let many = channel.raw("/ringwood.v1.KvService/Batch", frame(0, &items));
    refused(many.await, Code::InvalidArgument, "BATCH_TOO_LARGE");
    assert!(channel.data("", "a").await.is_empty());
    wait_for_metric(server.address, "ringwood_http_body_bytes 0").await;
}

#[tokio::test]
async fn options_that_cannot_be_honoured_apply_nothing() {
    let (_server, channel) = start_strong().await;
    let invalid = (Code::InvalidArgument, "PARAMETER_INVALID");
    let other_kind = (Code::FailedPrecondition, "OTHER_KIND");
    type Mistake = fn(&mut pb::PutRequest);
    let mistakes: [(&str, Mistake, _); 9] = [
        (
            "",
            |put| put.options.get_or_insert_default().level = 9,
            invalid,
        ),
        (
            "s",
            |put| put.options.get_or_insert_default().durability = -1,
            invalid,
        ),
        (
            "",
            |put| put.options.get_or_insert_default().replicas = Some(256),
            invalid,
        ),
        ("s", |put| put.checks.push(pb::Check::default()), invalid),
        ("", |put| put.checks.push(pb::Check::default()), other_kind),
        ("", |put| put.lease_id = Some(1), other_kind),
        ("", |put| put.options = idempotent("1"), other_kind),
        (
            "",
            |put| put.ttl = Some(pb::Ttl::default()),
            (Code::InvalidArgument, "TTL_INVALID"),
        ),
        (
            "s",
            |put| put.context = "x".into(),
            (Code::InvalidArgument, "CONTEXT_INVALID"),
        ),
    ];
    for (namespace, mistake, (code, reason)) in mistakes {
        let mut request = put(namespace, "a", "x");
        mistake(&mut request);
        refused(channel.put(request).await, code, reason);
    }
    for (timeout, code, reason) in [
        ("0n", Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
        ("soon", Code::InvalidArgument, "HEADER_INVALID"),
    ] {
        let hurried = channel.with("grpc-timeout", timeout);
        refused(hurried.put(put("", "a", "x")).await, code, reason);
    }
    let quoted = channel.put(put(&"ü\n".repeat(50_000), "a", "x")).await;
    assert!(quoted.as_ref().unwrap_err().message().len() <= 1024);
    refused(quoted, Code::NotFound, "NAMESPACE_NOT_FOUND");
    for namespace in ["", "s"] {
        assert!(channel.data(namespace, "a").await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_1_write_that_misses_its_deadline_on_the_disk_is_unknown() {
    let disk = FaultyDisk::new(1);
    let server = disk::serving(&disk, ServerConfig::default());
    let channel = Channel::connect(server.address).await;
    disk::slow(&disk, Class::Writes, Duration::from_secs(1));
    let hurried = channel.with("grpc-timeout", "250m");
    // On a loaded machine, the deadline can pass before the write starts, or be noticed after it.
    for _ in 0..10 {
        let written = hurried.put(put("", "a", "x")).await;
        if matches!(&written, Err(status) if status.code() != Code::DeadlineExceeded) {
            let outcome = fails(written, Code::Unknown, "DEADLINE_EXCEEDED");
            assert_eq!(outcome.as_deref(), Some("unknown"));
            return disk.set_plan(FaultPlan::default());
        }
    }
    panic!("no write timed out on the disk");
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_stream_is_reset_and_its_channel_keeps_working() {
    let limits = Limits {
        head_timeout: Duration::from_millis(500),
        write_timeout: Duration::from_millis(500),
        answer_rate: 64 << 20,
        ..Limits::default()
    };
    let server = Running::with(config_with(limits)).await;
    let mut http = Client::connect(server.address).await;
    for key in 0..4 {
        http.put(&format!("/kv/{key}"), &vec![7; 100_000]).await;
    }
    let channel = Channel::connect(server.address).await;
    let scan = channel.kv().scan(pb::ScanRequest::default()).await;
    let mut stream = scan.unwrap().into_inner();
    wait_for_metric(server.address, "ringwood_http_answer_bytes 0").await;
    let status = next(&mut stream).await.unwrap_err();
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    let reason = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    assert_eq!(reason, Some(h2::Reason::ENHANCE_YOUR_CALM), "{status:?}");
    channel.put(put("", "a", "x")).await.unwrap();
}
