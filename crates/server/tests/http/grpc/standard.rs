//! Health checks, reflection, access control and shutdown.

use prost::Message;
use ringwood_server::{Limits, Tokens};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::strong::{events, watch};
use super::*;
use crate::{Running, config_with, config_with_tokens};

const TOKEN: &str = "0123456789abcdef";

/// The fields of `google.protobuf.FileDescriptorSet` that name the methods.
#[derive(Message)]
struct Descriptors {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(message, repeated, tag = "6")]
    services: Vec<Named>,
}

#[derive(Message)]
struct Named {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<Method>,
}

#[derive(Message)]
struct Method {
    #[prost(string, tag = "1")]
    name: String,
}

async fn reflect(channel: &Channel, request: MessageRequest) -> Result<MessageResponse, Status> {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(request),
    };
    let mut client = ServerReflectionClient::new(channel.clone());
    let requests = futures_util::stream::iter([request]);
    let mut stream = client.server_reflection_info(requests).await?.into_inner();
    let response = next(&mut stream).await?.unwrap().message_response.unwrap();
    assert_eq!(next(&mut stream).await?, None);
    Ok(response)
}

#[tokio::test]
async fn token_1_every_method_exists_and_needs_a_token_except_health() {
    let tokens = Tokens::parse(TOKEN.as_bytes()).unwrap();
    let config = config_with_tokens(tokens.clone());
    let server = Running::with(config).await;
    let anonymous = Channel::connect(server.address).await;
    let known = anonymous.with("authorization", &format!("Bearer {TOKEN}"));
    let files = Descriptors::decode(ringwood_proto::FILE_DESCRIPTOR_SET)
        .unwrap()
        .files;
    let services = Vec::from_iter(files.into_iter().flat_map(|file| file.services));
    assert!(!services.is_empty());
    for Named { name, methods } in services {
        let service = format!("ringwood.v1.{name}");
        for Method { name } in methods {
            let path = format!("/{service}/{name}");
            let without = anonymous.raw(&path, Vec::new()).await;
            fails(without, Code::Unauthenticated, "UNAUTHORIZED");
            let empty = known.raw(&path, Vec::new()).await;
            fails(empty, Code::InvalidArgument, "MESSAGE_INVALID");
        }
        let mut health = HealthClient::new(anonymous.clone());
        let checked = health.check(HealthCheckRequest { service }).await.unwrap();
        assert_eq!(checked.get_ref().status(), ServingStatus::Serving);
    }
    let listed = reflect(&anonymous, MessageRequest::ListServices(String::new())).await;
    fails(listed, Code::Unauthenticated, "UNAUTHORIZED");
    let mut rebound = known.clone();
    rebound.host = "other.invalid";
    let written = rebound.put(put("", "a", "x")).await;
    refused(written, Code::PermissionDenied, "HOST_FORBIDDEN");

    known.create_strong().await;
    let mut stream = watch(&known, "").await;
    let other = "fedcba9876543210";
    tokens.replace(&Tokens::parse(other.as_bytes()).unwrap());
    let writer = anonymous.with("authorization", &format!("Bearer {other}"));
    writer.put(put("s", "a", "secret")).await.unwrap();
    fails(
        events(&mut stream).await,
        Code::Unauthenticated,
        "UNAUTHORIZED",
    );
}

#[tokio::test]
async fn reflection_has_the_comments_and_the_error_details() {
    let server = Running::start().await;
    let channel = Channel::connect(server.address).await;
    let find = |symbol: &str| {
        reflect(
            &channel,
            MessageRequest::FileContainingSymbol(symbol.into()),
        )
    };
    for (symbol, text) in [
        ("ringwood.v1.KvService.Get", "A missing key is not an error"),
        ("google.rpc.ErrorInfo", "RetryInfo"),
        ("google.protobuf.Duration", "nanos"),
        ("grpc.health.v1.Health", "HealthCheckRequest"),
    ] {
        let MessageResponse::FileDescriptorResponse(found) = find(symbol).await.unwrap() else {
            panic!("{symbol} has no file");
        };
        assert!(String::from_utf8_lossy(&found.file_descriptor_proto[0]).contains(text));
    }
    fails(find("missing").await, Code::NotFound, "SERVICE_NOT_FOUND");
    let older = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
    let list_services = vec![0, 0, 0, 0, 2, 7 << 3 | 2, 0];
    let listed = channel.raw(older, list_services).await.unwrap();
    assert!(String::from_utf8_lossy(&listed).contains("ringwood.v1.WatchService"));
}

#[tokio::test]
async fn idle_streams_outlast_the_timeouts_and_end_at_shutdown() {
    let short = Duration::from_millis(100);
    let limits = Limits {
        head_timeout: short,
        idle_timeout: short,
        ..Limits::default()
    };
    let server = Running::with(config_with(limits)).await;
    let channel = Channel::connect(server.address).await;
    let mut health = HealthClient::new(channel.clone());
    let states = health.watch(HealthCheckRequest::default()).await;
    let mut states = states.unwrap().into_inner();
    channel.create_strong().await;
    let mut changes = watch(&channel, "").await;
    sleep(4 * short).await;
    channel.put(put("s", "a", "x")).await.unwrap();
    assert_eq!(events(&mut changes).await.unwrap().events[0].key, "a");
    let unknown = health.check(HealthCheckRequest {
        service: "x".into(),
    });
    fails(unknown.await, Code::NotFound, "SERVICE_NOT_FOUND");

    let stopped = server.begin_stop();
    for expected in [ServingStatus::Serving, ServingStatus::NotServing] {
        assert_eq!(next(&mut states).await.unwrap().unwrap().status(), expected);
    }
    fails(next(&mut states).await, Code::Unavailable, "UNAVAILABLE");
    fails(events(&mut changes).await, Code::Unavailable, "UNAVAILABLE");
    assert_eq!(stopped.await.unwrap(), 0, "no connection had to be closed");
}
