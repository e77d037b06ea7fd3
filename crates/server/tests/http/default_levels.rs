//! The default consistency levels of a namespace.

use ringwood_server::ServerConfig;
use serde_json::{Value, json};

use crate::client::Client;
use crate::cluster::{Member, cluster};

const TOO_FEW: &str = "INSUFFICIENT_REPLICAS";

/// Starts three replicas with a namespace for each conflict policy, and cuts off `down` of them.
async fn degraded(read: &str, write: &str, down: usize) -> (Vec<Member>, Client) {
    let mut members = cluster(3, ServerConfig::default()).await;
    for name in ["lww", "siblings", "pn-counter", "or-set"] {
        let policy =
            json!({"conflicts": name, "read_consistency": read, "write_consistency": write});
        for member in &members {
            let policy = serde_json::from_value(policy.clone()).unwrap();
            let admin = member.running.node.namespace_admin();
            admin.create(name, policy).unwrap();
        }
    }
    for member in &mut members[3 - down..] {
        member.cut_off().await;
    }
    let client = members[0].client().await;
    (members, client)
}

/// Sends `METHOD path` below `/v1/namespaces`, and returns `ok` or the error code. For a batch, it
/// returns the result of the first item.
async fn result(client: &mut Client, request: &str, body: &Value) -> String {
    let (method, path) = request.split_once(' ').unwrap();
    let path = format!("/v1/namespaces/{path}");
    let answer = match body {
        Value::Null => client.call(method, &path, &[], b"").await,
        body => client.json(method, &path, body).await,
    };
    match answer.status {
        200 if path.contains("batch") => {
            let code = answer.json()["results"][0]["code"].take();
            code.as_str().unwrap_or("ok").to_owned()
        }
        200 | 204 | 404 => "ok".to_owned(),
        _ => answer.code(),
    }
}

fn batch(op: &str) -> Value {
    json!({"items": [{"op": op, "key": "k"}]})
}

/// Returns a request for every operation except the delete of a counter.
fn operations() -> [(&'static str, Value); 13] {
    [
        ("PUT lww/raw/k", json!(1)),
        ("PUT siblings/kv/k", json!({"value": ""})),
        ("GET lww/raw/k", Value::Null),
        ("GET siblings/kv/k", Value::Null),
        ("GET lww/kv", Value::Null),
        ("POST lww/batch", batch("get")),
        ("POST lww/batch", batch("delete")),
        ("DELETE lww/raw/k", Value::Null),
        ("DELETE siblings/kv/k", Value::Null),
        ("POST pn-counter/counters/k", json!({})),
        ("GET pn-counter/counters/k", Value::Null),
        ("POST or-set/sets/k", json!({"add": ["a"], "remove": ["b"]})),
        ("GET or-set/sets/k", Value::Null),
    ]
}

#[tokio::test]
async fn namespace_at_one_serves_every_operation_with_one_replica() {
    let (_members, mut client) = degraded("one", "one", 2).await;
    for (request, body) in operations() {
        assert_eq!(result(&mut client, request, &body).await, "ok", "{request}");
        let explicit = format!("{request}?r=2&w=2");
        let explicit = result(&mut client, &explicit, &body).await;
        assert_eq!(explicit, TOO_FEW, "{request}");
    }
    assert_eq!(client.get("/kv/k").await.code(), TOO_FEW);

    // The delete of a counter must find every acknowledged increment.
    for (request, body) in [
        ("DELETE pn-counter/counters/k", Value::Null),
        ("DELETE pn-counter/kv/k", Value::Null),
        ("POST pn-counter/batch", batch("delete")),
    ] {
        assert_eq!(
            result(&mut client, request, &body).await,
            TOO_FEW,
            "{request}"
        );
        let explicit = format!("{request}?r=1");
        assert_eq!(
            result(&mut client, &explicit, &body).await,
            "ok",
            "{request}"
        );
    }
}

#[tokio::test]
async fn read_and_write_levels_apply_separately() {
    let (_members, mut client) = degraded("one", "all", 1).await;
    for (request, expected) in [
        ("GET lww/raw/k", "ok"),
        ("DELETE lww/raw/k", TOO_FEW),
        ("DELETE lww/raw/k?w=2", "ok"),
    ] {
        assert_eq!(result(&mut client, request, &Value::Null).await, expected);
    }
}
