//! Parked connections, and the hot key cache.

use std::time::Duration;

use ringwood_node::{ConflictPolicy, Policy};
use ringwood_server::ServerConfig;
use tokio::time::sleep;

use crate::Running;
use crate::client::{Client, request};

#[tokio::test]
async fn connection_keeps_its_place_in_the_input_across_pauses() {
    let mut config = ServerConfig::default();
    // This is also the interval at which an idle connection may park.
    config.limits.request_timeout = Duration::from_millis(50);
    let server = Running::with(config).await;
    let mut client = Client::connect(server.address).await;
    let get = request("GET", "/kv/absent", &[], b"");
    // The body of this refused request must not be taken for a request.
    let refused = request(
        "PUT",
        "/kv/k?unknown=1",
        &[],
        &request("GET", "/metrics", &[], b""),
    );
    let (head, body) = refused.split_at(refused.len() - request("GET", "/metrics", &[], b"").len());
    for (input, status) in [
        ([&get[..], &get[..9]].concat(), 404),
        (get[9..].to_vec(), 404),
        (head.to_vec(), 400),
        ([body, &get[..]].concat(), 404),
    ] {
        client.send(&input).await;
        assert_eq!(client.answer(false).await.status, status);
        sleep(Duration::from_millis(300)).await;
    }
    assert_eq!(server.stop().await.0, 0);
}

#[tokio::test]
async fn hot_2_cached_value_ends_with_its_namespace() {
    let server = Running::start().await;
    let (mut client, admin) = (
        Client::connect(server.address).await,
        server.node.namespace_admin(),
    );
    // Only a namespace with siblings has a coordinator on a standalone node.
    let policy = || Policy {
        conflicts: ConflictPolicy::Siblings,
        ..Policy::default()
    };
    admin.create("hot", policy()).unwrap();
    let key = "/v1/namespaces/hot/raw/k";
    let stale = format!("{key}?max_stale_ms=60000");
    assert_eq!(client.put(key, b"old").await.status, 204);
    assert_eq!(client.get(&stale).await.body, b"old");
    assert_eq!(client.delete(key).await.status, 204);
    assert_eq!(client.get(key).await.status, 404);
    assert_eq!(client.get(&stale).await.body, b"old");
    for bad in ["x", "&min_revision=1", "&read=leader"] {
        assert_eq!(
            client.get(&format!("{stale}{bad}")).await.code(),
            "PARAMETER_INVALID"
        );
    }
    admin.remove("hot").unwrap();
    assert_eq!(client.get(&stale).await.code(), "NAMESPACE_NOT_FOUND");
    admin.create("hot", policy()).unwrap();
    assert_eq!(client.get(&stale).await.code(), "KEY_NOT_FOUND");
}
