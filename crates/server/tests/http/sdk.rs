//! The Rust SDK against a real server, and the headers that the server offers for it.

mod changes;
mod eventual;
mod past;
mod positions;
#[path = "../../../client/examples/quick_start.rs"]
#[allow(dead_code, reason = "the test does not call `main`")]
mod quick_start;
mod strong;

use std::time::Duration;

use ringwood_client::admin::PolicySpec;
use ringwood_client::blocking::{self, Wait};
use ringwood_client::{Client, Code, Method, Outcome, Routing};
use serde_json::{Value, json};

use crate::Running;
use crate::members::Whole;

/// Starts a server, and connects a client that has a cache.
async fn start() -> (Running, Client) {
    let server = Running::start().await;
    let builder = Client::builder([server.address.to_string()]).cache_bytes(1 << 20);
    let builder = builder.timeout(Duration::from_secs(60));
    (server, builder.connect().await.unwrap())
}

#[tokio::test]
async fn quick_start_runs_and_is_the_one_in_the_manual() {
    let (server, client) = start().await;
    quick_start::run(&server.address.to_string()).await.unwrap();
    let moved = client.namespace("jobs").get("running/7").await.unwrap();
    assert_eq!(moved.unwrap().value, "resize photos");
    let example = include_str!("../../../client/examples/quick_start.rs");
    let (_header, code) = example.split_once("\n\n").unwrap();
    assert!(include_str!("../../../../docs/clients/rust.md").contains(code));
}

#[tokio::test]
async fn blocking_calls_work_without_a_runtime() {
    let server = Running::start().await;
    let address = server.address.to_string();
    let keys = tokio::task::spawn_blocking(move || {
        let kv = Client::connect(address).wait().unwrap().default_namespace();
        kv.put("a", "1").wait().unwrap();
        Vec::from_iter(blocking::iter(kv.scan().stream()).map(|entry| entry.unwrap().key))
    });
    assert_eq!(keys.await.unwrap(), ["a"]);
}

#[tokio::test]
async fn member_reports_its_ring_its_epoch_and_its_identity() {
    let node = Whole::start("n1", None).await;
    let builder = Client::builder([node.address.to_string()]).routing(Routing::Failover);
    let client = builder.build().unwrap();
    let policy = PolicySpec::strong().shards(2);
    client.create_namespace("app", policy).await.unwrap();
    let request = client.request(Method::Get, "/v1/cluster/ring");
    let response = request.header("ringwood-epoch", "0").await.unwrap();
    let ring: Value = response.json().unwrap();
    let epoch: u64 = response.header("ringwood-epoch").unwrap().parse().unwrap();
    assert!((1..=epoch).contains(&ring["epoch"].as_u64().unwrap()));
    assert_eq!(ring["partitions"], json!(vec![[0]; 8]));
    assert_eq!(ring["namespaces"][0]["shards"], json!([[0], [0]]));
    let one_shard = PolicySpec::strong();
    let single = client.create_namespace("single", one_shard).await.unwrap();
    single.put("k", "v").await.unwrap();
    let leadership = client.request(Method::Get, "/v1/cluster/nodes/self/leadership");
    let leadership: Value = leadership.await.unwrap().json().unwrap();
    assert_eq!(leadership["shards"]["single"], json!([0]));
    let live = client.request(Method::Get, "/livez").text().await.unwrap();
    let [cluster, id] = [&ring["cluster"], &ring["nodes"][0]["id"]].map(|id| id.as_str().unwrap());
    assert_eq!(
        live.header("ringwood-node").unwrap(),
        format!("{cluster}/{id}")
    );
    assert_eq!(live.header("ringwood-epoch"), None);
}

#[tokio::test]
async fn zero_or_invalid_timeout_applies_nothing() {
    let server = Running::start().await;
    // Without a timeout of its own, the client leaves the header alone.
    let builder = Client::builder([server.address.to_string()]).timeout(Duration::MAX);
    let client = builder.retry(false).build().unwrap();
    for (timeout, code) in [("0", Code::DeadlineExceeded), ("-1", Code::HeaderInvalid)] {
        for method in [Method::Put, Method::Get] {
            let request = client.request(method, "/kv/k");
            let request = request.header("ringwood-timeout-ms", timeout);
            let error = request.await.unwrap_err();
            assert_eq!(
                (error.code(), error.outcome()),
                (Some(code), Outcome::NotApplied)
            );
        }
    }
    assert_eq!(client.default_namespace().get("k").await.unwrap(), None);
}
