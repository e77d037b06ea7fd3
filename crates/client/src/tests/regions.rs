//! The preference for one region, and the failover to another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use serde_json::json;

use super::mock::{Mock, Reply, Seen, until};
use crate::{Client, ClientBuilder, Code, Outcome, Routing};

/// One node in each of the regions `eu` and `us`, and a load balancer in `eu`. Every key has the
/// name of the responding region as its value.
struct Regions {
    eu: Mock,
    us: Mock,
    balancer: Mock,
    /// While this is set, `eu` and its balancer close every connection.
    is_eu_down: Arc<AtomicBool>,
}

impl Regions {
    /// Starts the mocks. `eu_write` is the reply of the node in `eu` to every write.
    async fn start(eu_write: Reply) -> Self {
        let is_eu_down = Arc::<AtomicBool>::default();
        let is_down = Arc::clone(&is_eu_down);
        let eu = Mock::start(move |request| match &*request.method {
            _ if is_down.load(SeqCst) => Reply::Close,
            "GET" => Reply::value("eu").with("ringwood-node", "c/0"),
            _ => eu_write.clone(),
        });
        let us = Mock::start(|request| match &*request.method {
            "GET" => Reply::value("us").with("ringwood-node", "c/1"),
            _ => Reply::stored(),
        });
        let (eu, us) = (eu.await, us.await);
        let ring = json!({
            "cluster": "c", "epoch": 1, "seed": "42", "region": "eu", "partitions": [[0, 1]],
            "nodes": [
                { "id": "0", "address": eu.address, "region": "eu" },
                { "id": "1", "address": us.address, "region": "us" },
            ],
            "namespaces": [{ "name": "default", "routing": "whole-key" }],
        });
        let is_down = Arc::clone(&is_eu_down);
        let balancer = Mock::start(move |request: &Seen| match &*request.path {
            _ if is_down.load(SeqCst) => Reply::Close,
            "/v1/cluster/ring" => Reply::json(&ring),
            _ => Reply::value("eu"),
        });
        Self {
            balancer: balancer.await,
            eu,
            us,
            is_eu_down,
        }
    }

    fn builder(&self) -> ClientBuilder {
        let builder = Client::builder([&self.balancer.address]).idempotency_keys(false);
        builder.hedge_after(Duration::MAX)
    }

    async fn connect(&self) -> Client {
        let client = self.builder().connect().await.unwrap();
        until(async || client.direct_addresses().len() == 2).await;
        client
    }
}

async fn serving_region(client: &Client) -> bytes::Bytes {
    let entry = client.default_namespace().get("k").await;
    entry.unwrap().unwrap().value
}

#[tokio::test]
async fn client_stays_in_the_region_of_its_address_fails_over_and_returns() {
    let regions = Regions::start(Reply::stored()).await;
    let client = regions.connect().await;
    for _ in 0..20 {
        assert_eq!(serving_region(&client).await, "eu");
    }
    regions.is_eu_down.store(true, SeqCst);
    assert_eq!(serving_region(&client).await, "us");
    regions.is_eu_down.store(false, SeqCst);
    until(async || serving_region(&client).await == "eu").await;
}

#[tokio::test]
async fn configured_region_serves_from_the_first_request() {
    let regions = Regions::start(Reply::stored()).await;
    let client = regions.builder().region("us").connect().await.unwrap();
    for _ in 0..20 {
        assert_eq!(serving_region(&client).await, "us");
    }
}

#[tokio::test]
async fn error_of_a_live_node_is_retried_in_the_same_region() {
    let busy = Reply::problem(Code::Overloaded, Outcome::NotApplied);
    let regions = Regions::start(busy).await;
    let kv = regions.connect().await.default_namespace();
    tokio::select! {
        result = kv.put("k", "v").into_future() => panic!("the put ended: {result:?}"),
        () = until(async || regions.eu.writes().len() >= 3) => {}
    }
    assert!(regions.us.writes().is_empty());
}

#[tokio::test]
async fn retry_1_increment_with_an_unknown_outcome_is_not_repeated_in_another_region() {
    let regions = Regions::start(Reply::Close).await;
    let counter = regions.connect().await.default_namespace().counter("hits");
    let error = counter.increment(1).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(regions.eu.writes().len(), 1);
    assert!(regions.us.writes().is_empty());
}

#[tokio::test]
async fn failover_leaves_a_cut_off_node_only_for_one_of_its_region() {
    let node = |region: &'static str, write: Reply| {
        Mock::start(move |request| match &*request.method {
            "GET" => Reply::json(&json!({ "region": region })),
            _ => write.clone(),
        })
    };
    let no_quorum = Reply::problem(Code::InsufficientReplicas, Outcome::Unknown);
    let cut_off = node("eu", no_quorum).await;
    let remote = node("us", Reply::stored()).await;
    let silent = Mock::start(|_| Reply::Hang).await;
    let local = node("eu", Reply::stored()).await;
    let addresses = [&cut_off, &remote, &silent, &local].map(|one| &one.address);
    for (count, is_stored) in [(2, false), (4, true)] {
        let builder = Client::builder(&addresses[..count]).routing(Routing::Failover);
        let builder = builder
            .idempotency_keys(false)
            .timeout(Duration::from_secs(60));
        let app = builder.build().unwrap().namespace("app");
        app.put("k", "v").await.unwrap_err();
        assert_eq!(app.put("k", "v").await.is_ok(), is_stored);
    }
    assert_eq!((remote.writes().len(), local.writes().len()), (0, 1));
}

#[tokio::test]
async fn failover_stays_on_a_live_node_that_is_slow_to_report_its_region() {
    let slow = Mock::start(|request| match (&*request.method, &*request.path) {
        (_, "/v1/cluster/ring") => Reply::Hang,
        ("GET", _) => Reply::value("alive"),
        _ => Reply::problem(Code::DeadlineExceeded, Outcome::Unknown),
    });
    let remote = Mock::start(|request| match &*request.method {
        "GET" => Reply::json(&json!({ "region": "us" })),
        _ => Reply::stored(),
    });
    let (slow, remote) = (slow.await, remote.await);
    let builder = Client::builder([&slow.address, &remote.address]).routing(Routing::Failover);
    let builder = builder
        .idempotency_keys(false)
        .timeout(Duration::from_secs(60));
    let app = builder.build().unwrap().namespace("app");
    for _ in 0..2 {
        app.put("k", "v").await.unwrap_err();
    }
    assert_eq!((slow.writes().len(), remote.writes().len()), (2, 0));
}
