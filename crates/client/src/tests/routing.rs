//! Discovery, the choice of nodes, and the fallback to a load balancer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::try_join_all;
use ringwood_types::{PartitionCount, Ring, Routing};
use serde_json::json;

use super::mock::{Mock, Reply, Seen, closed_port, until};
use crate::{Client, Code, Outcome};

const RING: &str = "/v1/cluster/ring";

/// Starts a node that identifies itself as `identity`, which is also the value of every key.
async fn node(identity: &'static str) -> Mock {
    Mock::start(move |_| Reply::value(identity).with("ringwood-node", identity)).await
}

/// Starts a load balancer for the cluster `c`, in which node `i` stores partition `i % len`.
async fn balancer(addresses: &[&str], epoch: Arc<AtomicU64>) -> Mock {
    let node = |(address, id): (_, u8)| json!({ "id": id.to_string(), "address": address });
    let mut ring = json!({
        "cluster": "c", "seed": "42",
        "nodes": Vec::from_iter(addresses.iter().zip(0..).map(node)),
        "partitions": Vec::from_iter((0..4).map(|partition| [partition % addresses.len()])),
        "namespaces": [
            { "name": "default", "routing": "whole-key" },
            { "name": "app", "routing": "whole-key", "shards": [[1, 0]] },
        ],
    });
    ring["added_later"] = true.into();
    let script = move |request: &Seen| {
        let (mut ring, epoch) = (ring.clone(), epoch.load(SeqCst));
        ring["epoch"] = epoch.into();
        match &*request.path {
            RING => Reply::json(&ring),
            "/livez" => Reply::bare(200, "ok"),
            _ if request.headers["ringwood-epoch"] == epoch.to_string() => Reply::value("balancer"),
            _ => Reply::value("balancer").with("ringwood-epoch", &epoch.to_string()),
        }
    };
    Mock::start(script).await
}

async fn connect(mock: &Mock) -> Client {
    let builder = Client::builder([&mock.address]).token("secret");
    let builder = builder.hedge_after(Duration::MAX);
    let builder = builder.connect_timeout(Duration::from_secs(3600));
    builder.connect().await.unwrap()
}

#[tokio::test]
async fn requests_go_to_the_replica_or_the_preferred_leader() {
    let nodes = [node("c/0").await, node("c/1").await];
    let addresses = [&*nodes[0].address, &*nodes[1].address];
    let client = connect(&balancer(&addresses, Arc::new(1.into())).await).await;
    until(async || client.direct_addresses().len() == 2).await;
    let ring = Ring::new(PartitionCount::new(4).unwrap(), 42);
    for key in (0..20).map(|number| format!("key{number}")) {
        let replica = ring.partition(key.as_bytes(), Routing::WholeKey).index() % 2;
        let eventual = client.default_namespace().get(&key).await.unwrap().unwrap();
        assert_eq!(eventual.value, format!("c/{replica}"));
        let strong = client.namespace("app").get(&key).await.unwrap().unwrap();
        assert_eq!(strong.value, "c/1");
    }
}

#[tokio::test]
async fn requests_move_to_the_voter_that_reports_to_lead() {
    let leader = Mock::start(|request| match &*request.path {
        "/v1/cluster/nodes/self/leadership" => Reply::json(&json!({ "shards": { "app": [0] } })),
        _ => Reply::value("leader").with("ringwood-node", "c/0"),
    });
    let (leader, preferred) = (leader.await, node("c/1").await);
    let addresses = [&*leader.address, &*preferred.address];
    let client = connect(&balancer(&addresses, Arc::new(1.into())).await).await;
    until(async || client.direct_addresses().len() == 2).await;
    let app = client.namespace("app");
    until(async || app.get("k").await.unwrap().unwrap().value == "leader").await;
}

#[tokio::test]
async fn requests_avoid_a_preferred_leader_that_reports_no_leader() {
    let voter = |identity: &'static str, write: Reply| {
        Mock::start(move |request| match &*request.method {
            "GET" => Reply::value(identity).with("ringwood-node", identity),
            _ => write.clone(),
        })
    };
    let other = voter("c/0", Reply::stored()).await;
    let cut_off = voter("c/1", Reply::problem(Code::NoLeader, Outcome::NotApplied)).await;
    let addresses = [&*other.address, &*cut_off.address];
    let client = connect(&balancer(&addresses, Arc::new(1.into())).await).await;
    until(async || client.direct_addresses().len() == 2).await;
    let app = client.namespace("app");
    app.put("k", "v").await.unwrap();
    assert_eq!(cut_off.writes().len(), 1);
    assert_eq!(app.get("k").await.unwrap().unwrap().value, "c/0");
}

#[tokio::test]
async fn endpoint_1_foreign_and_dead_addresses_get_no_token_and_delay_nothing() {
    let (other_cluster, hung) = (node("d/0").await, Mock::start(|_| Reply::Hang).await);
    let other_program = Mock::start(|_| Reply::value("welcome")).await;
    let (_socket, closed) = closed_port();
    let strangers = [&other_cluster, &other_program, &hung];
    let mut addresses = strangers.map(|mock| &*mock.address).to_vec();
    addresses.push(&closed);
    let client = connect(&balancer(&addresses, Arc::new(1.into())).await).await;
    until(async || strangers.iter().all(|one| !one.seen(|_| true).is_empty())).await;
    for key in 0..20_u8 {
        let entry = client.default_namespace().get([key]).await.unwrap();
        assert_eq!(entry.unwrap().value, "balancer");
    }
    for request in strangers.iter().flat_map(|mock| mock.seen(|_| true)) {
        assert_eq!(request.path, "/livez");
        assert!(!request.headers.contains_key("authorization"));
    }
}

#[tokio::test]
async fn endpoint_2_token_follows_only_a_response_that_accepts_plain_text() {
    for (status, is_sent) in [(200, true), (404, true), (308, false), (400, false)] {
        for connection in ["keep-alive", "close"] {
            let proxy = Mock::start(move |request| match &*request.path {
                "/livez" => Reply::bare(status, "").with("connection", connection),
                _ => Reply::value("found"),
            });
            let proxy = proxy.await;
            let builder = Client::builder([&proxy.address]).token("secret");
            let client = builder.routing(crate::Routing::Configured).build();
            let result = client.unwrap().default_namespace().get("k").await;
            let code = result.err().map(|error| error.code());
            assert_eq!(code, (!is_sent).then_some(Some(crate::Code::TlsRequired)));
            let with_token = proxy.seen(|request| request.headers.contains_key("authorization"));
            assert_eq!(with_token.len(), usize::from(is_sent), "{status}");
        }
    }
}

#[tokio::test]
async fn new_epoch_causes_one_refresh_for_all_requests() {
    let ((_socket, closed), epoch) = (closed_port(), Arc::new(AtomicU64::new(1)));
    let balancer = balancer(&[&closed], Arc::clone(&epoch)).await;
    let kv = connect(&balancer).await.default_namespace();
    epoch.store(2, SeqCst);
    let has_new_epoch =
        |request: &Seen| (request.headers.get("ringwood-epoch")).is_some_and(|epoch| epoch == "2");
    until(async || {
        let reads = (0..20_u8).map(|key| kv.get([key]).into_future());
        try_join_all(reads).await.unwrap();
        !balancer.seen(has_new_epoch).is_empty()
    })
    .await;
    assert_eq!(balancer.seen(|request| request.path == RING).len(), 2);
}
