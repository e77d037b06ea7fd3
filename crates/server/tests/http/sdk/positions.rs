//! Stored positions, and the reports on the lag of a standby.

use std::ops::RangeInclusive;
use std::time::Duration;

use ringwood_client::admin::PolicySpec;
use ringwood_client::{Client, Code, Method, Routing};
use ringwood_server::ServerConfig;
use serde_json::{Value, json};

use super::start;
use crate::members::Whole;

const STANDBY: &str = "/v1/namespaces/copy/positions/standby";

async fn get(client: &Client, path: &str) -> Value {
    let response = client.request(Method::Get, path).await.unwrap();
    response.json().unwrap()
}

async fn put(client: &Client, path: &str, term: &str, body: Value) -> Result<Value, Code> {
    let mut request = client.request(Method::Put, path).json(&body);
    if !term.is_empty() {
        request = request.header("ringwood-term", term);
    }
    let response = request.await.map_err(|error| error.code().unwrap())?;
    Ok(response.json().unwrap())
}

/// Makes `copy` a standby in a new term, and returns that term.
async fn follow(client: &Client, is_loading: bool) -> String {
    let path = "/v1/namespaces/copy/role";
    let role =
        json!({"state": "standby", "feeder": "mirror", "urls": [], "is_loading": is_loading});
    let body = json!({"expected": get(client, path).await["current"], "role": role});
    let term = &put(client, path, "", body).await.unwrap()["current"];
    format!("{}.{}", term["uid"].as_str().unwrap(), term["term"])
}

/// Returns the kind of the finding about the standby, and the value of its metric.
async fn report(client: &Client) -> Option<(String, f64)> {
    let findings = get(client, "/v1/cluster/findings").await;
    let kinds = findings["findings"].as_array().unwrap().iter();
    let mut kinds = kinds.filter_map(|one| one["kind"].as_str()?.strip_prefix("standby_"));
    let metrics = client
        .request(Method::Get, "/metrics")
        .text()
        .await
        .unwrap();
    let mut lines = str::from_utf8(metrics.body()).unwrap().lines();
    let name = "ringwood_standby_lag_seconds{namespace=\"copy\"} ";
    let lag = lines.find_map(|line| line.strip_prefix(name))?;
    Some((kinds.next().unwrap_or("").to_owned(), lag.parse().unwrap()))
}

/// Waits for a report, because a node may learn the role late, or fail to read the position in time.
async fn await_report(client: &Client, kind: &str, seconds: RangeInclusive<f64>) {
    let until = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        match report(client).await {
            Some((found, lag)) if found == kind && seconds.contains(&lag) => return,
            other => assert!(
                tokio::time::Instant::now() < until,
                "{other:?} instead of {kind:?}"
            ),
        }
    }
}

/// Plays two feeders through `writer`, and checks the reports of `reader`.
async fn feed_and_report(writer: &Client, reader: &Client) {
    let first = follow(writer, true).await;
    await_report(reader, "abandoned", f64::INFINITY..=f64::INFINITY).await;
    let copying = json!({"state": "a"});
    put(writer, STANDBY, &first, copying.clone()).await.unwrap();
    await_report(reader, "loading", 0.0..=60.0).await;

    assert_eq!(get(reader, STANDBY).await["state"], "a");
    let second = follow(writer, false).await;
    assert_eq!(get(reader, STANDBY).await["serial"], 1);
    let unnamed = put(writer, STANDBY, "", copying.clone()).await;
    assert_eq!(unnamed, Err(Code::ParameterInvalid));
    let late = put(writer, STANDBY, &first, copying).await;
    assert_eq!(late, Err(Code::TermEnded));
    let behind = json!({"state": "b", "lag_ms": 90_000, "after": 1});
    put(writer, STANDBY, &second, behind).await.unwrap();
    await_report(reader, "lag", 90.0..=150.0).await;

    let current = json!({"state": "c", "lag_ms": 0, "after": 2});
    put(writer, STANDBY, &second, current).await.unwrap();
    await_report(reader, "", 0.0..=60.0).await;
    let progress = &get(reader, "/v1/namespaces/copy").await["progress"];
    assert!(progress["state"].is_null(), "{progress}");
}

#[tokio::test]
async fn position_1_standby_keeps_its_position_across_terms_and_reports_its_lag() {
    let (_server, client) = start().await;
    let created = client.create_namespace("copy", PolicySpec::strong());
    created.await.unwrap();
    feed_and_report(&client, &client).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn every_member_reads_the_position_of_a_standby() {
    let config = ServerConfig::default;
    let nodes = Whole::three_with_shards(config(), config(), 1).await;
    let [writer, reader] = [0, 1].map(|at| {
        let builder = Client::builder([nodes[at].address.to_string()]);
        builder.routing(Routing::Failover).build().unwrap()
    });
    let created = writer.create_namespace("copy", PolicySpec::new());
    created.await.unwrap();
    feed_and_report(&writer, &reader).await;
}

#[tokio::test]
async fn position_2_positions_are_hidden_bounded_and_end_with_their_namespace() {
    let (_server, client) = start().await;
    let create = || client.create_namespace("copy", PolicySpec::new());
    let namespace = create().await.unwrap();
    let path = |name: &str| format!("/v1/namespaces/copy/positions/{name}");
    let store = async |name: &str, body| put(&client, &path(name), "", body).await.map(drop);
    let state = |text: &str| json!({ "state": text });
    for number in 0..64 {
        store(&number.to_string(), state("x")).await.unwrap();
    }
    assert!(namespace.scan().await.unwrap().entries.is_empty());
    assert_eq!(store("new", state("x")).await, Err(Code::ParameterInvalid));
    store("0", state("")).await.unwrap();
    assert_eq!(store("NEW", state("x")).await, Err(Code::ParameterInvalid));
    let large = "x".repeat(512 << 10);
    let too_large = store("new", state(&format!("{large}x"))).await;
    assert_eq!(too_large, Err(Code::ValueTooLarge));
    store("new", state(&large)).await.unwrap();
    assert_eq!(get(&client, &path("new")).await["state"], large);

    let after = |serial: u64| json!({"state": "y", "after": serial});
    assert_eq!(store("1", after(2)).await, Err(Code::ChangesReset));
    store("1", after(1)).await.unwrap();
    client.drop_namespace("copy").await.unwrap();
    create().await.unwrap();
    assert_eq!(get(&client, &path("1")).await, json!({"serial": 0}));
    assert_eq!(store("1", after(2)).await, Err(Code::ChangesReset));
}
