//! The classic style of responses, as a node's default and by header.

use ringwood_server::{ApiStyle, ServerConfig};
use serde_json::{Value, json};

use crate::client::Client;
use crate::{Running, started};

const STYLE: &str = "Ringwood-Api-Style";

async fn classic_node() -> (Running, Client) {
    let server = Running::with(ServerConfig {
        api_style: ApiStyle::Classic,
        ..ServerConfig::default()
    })
    .await;
    let client = Client::connect(server.address).await;
    (server, client)
}

#[track_caller]
fn assert_fields(reply: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(reply.get(name), Some(value), "{name} in {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn api_routes_have_the_classic_shapes() {
    let (_server, mut client) = classic_node().await;
    let node = client.get("/v1/cluster/nodes").await.json()["nodes"][0]["name"].take();
    for path in ["/api/v1/kv/a", "/api/v1/keys/a"] {
        let body = json!({"value": "b25l", "ttl": 600});
        let put = client.json("PUT", path, &body).await.json();
        assert_fields(
            &put,
            &json!({"key": "a", "status": "success", "replicas": [node]}),
        );
        let version = put["version"].as_u64().unwrap();
        let entry = json!({"key": "a", "value": "b25l", "version": version});
        let got = client.get(path).await.json();
        assert_fields(&got, &entry);
        let time = got["expires_at"].as_str().unwrap();
        assert!(
            got["ttl"].is_u64() && time.len() == 20 && time.ends_with('Z'),
            "{got}"
        );
        let page = client.get("/api/v1/kv/range?limit=5").await.json();
        assert_fields(&page, &json!({"total": 1, "limit": 5}));
        assert_fields(&page["keys"][0], &entry);
        let deleted = client.delete(path).await.json();
        assert_fields(&deleted, &json!({"key": "a", "deleted": true}));
        assert!(deleted["tombstone_version"].as_u64() > Some(version));
        let missing = client.get(path).await;
        assert_eq!(missing.status, 404);
        assert_fields(
            &missing.json(),
            &json!({"error": "KEY_NOT_FOUND", "key": "a"}),
        );
    }
    assert_eq!(client.put("/kv/a", b"\xff").await.status, 200);
    let binary = client.get("/v1/kv/a").await.json();
    assert_fields(
        &binary,
        &json!({"value": "/w==", "encoding": "base64", "ttl": null}),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn text_values_have_growing_versions_in_both_modes() {
    let (_server, mut client) = classic_node().await;
    let strong = json!({"name": "s", "policy": {"mode": "strong"}});
    client.create_namespace(&strong).await;
    for path in ["/v1/kv/a", "/v1/namespaces/s/kv/a"] {
        let mut last = 0;
        for value in ["text", "not base64!", "ä"] {
            let put = client
                .json("PUT", path, &json!({"value": value}))
                .await
                .json();
            assert_eq!(put["status"], "ok");
            let version = put["version"].as_u64().unwrap();
            assert!(last < version && version < 1 << 53, "{put}");
            assert_fields(
                &client.get(path).await.json(),
                &json!({"value": value, "version": version}),
            );
            last = client.delete(path).await.json()["version"]
                .as_u64()
                .unwrap();
            assert!(last > version);
        }
        assert_eq!(client.get(path).await.json()["error"], "KEY_NOT_FOUND");
        let level = [("X-Consistency-Level", "one")];
        assert_eq!(client.call("PUT", path, &level, b"v").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn header_overrides_the_default_and_sdks_get_native_responses() {
    let ((_classic, mut classic), (_native, mut native)) = (classic_node().await, started().await);
    for client in [&mut classic, &mut native] {
        for path in ["/kv/a", "/v1/kv/a"] {
            let refused = client.call("PUT", path, &[(STYLE, "old")], b"v").await;
            refused.assert_problem(400, "HEADER_INVALID");
        }
        assert_eq!(client.get("/kv/a").await.status, 404);
        for (header, is_classic) in [
            ((STYLE, "Classic"), true),
            ((STYLE, "native"), false),
            (("Ringwood-Timeout-Ms", "60000"), false),
            (("Ringwood-Epoch", "0"), false),
        ] {
            let put = client.call("PUT", "/kv/a", &[header], b"v").await;
            assert_eq!(put.status, if is_classic { 200 } else { 204 });
            let got = client.call("GET", "/v1/kv/a", &[header], b"").await.json();
            assert_eq!(got["version"].is_u64(), is_classic, "{header:?}");
        }
    }
}
