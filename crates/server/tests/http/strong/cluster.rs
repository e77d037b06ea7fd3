//! A strong namespace on three nodes, as its clients see the loss of one node and then of a majority.

use ringwood_server::ServerConfig;

use super::*;
use crate::members::{Whole, config};

/// Starts three nodes with the strong namespace `s`, and waits until each shard has three voters.
async fn three_nodes() -> Vec<Whole> {
    let mut hasty = ServerConfig::default();
    hasty.limits.request_timeout = Duration::from_secs(1);
    let mut nodes = vec![Whole::start("n1", None).await];
    for name in ["n2", "n3"] {
        nodes.push(Whole::with(config(name, Some(&nodes[0])), hasty.clone()).await);
    }
    nodes[0].must("rebalance", json!({})).await;
    let is_settled = |now: &Value| now["partitions_under_replicated"] == 0 && now["moves"] == 0;
    nodes[0].until(is_settled).await;
    Strong::create(nodes[0].address, "s", json!({"shards": 4})).await;
    nodes[0].until(is_settled).await;
    nodes
}

/// Repeats a request until it has a final result, as the manual tells clients to.
async fn settle(strong: &mut Strong, method: &str, path: &str, id: &str, body: Value) -> Value {
    let mut patience = Patience::new();
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    loop {
        let answer = strong
            .call(method, path, &[("Idempotency-Key", id)], &body)
            .await;
        let may_change = answer.status == 404 && answer.code() == "NAMESPACE_NOT_FOUND";
        if answer.json()["retryable"] != true && !may_change {
            return ok(answer);
        }
        patience.pause().await;
    }
}

/// Adds 1 to each of eight keys, which belong to several shards.
async fn increment_all(strong: &mut Strong, id: &str) -> Value {
    let then = (0..8).map(|n| json!({"op": "increment", "key": format!("n/{n}")}));
    let body = json!({"then": Vec::from_iter(then)});
    let reply = settle(strong, "POST", "/txn", id, body).await;
    column(reply["results"].as_array().unwrap(), "total")
}

#[tokio::test]
async fn any_node_serves_every_request_until_a_majority_is_lost() {
    let mut nodes = three_nodes().await;
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(Strong::connect(node.address, "s").await);
    }
    let page = settle(&mut clients[0], "GET", "/kv", "", Value::Null).await;
    for (at, total) in (0..3).zip(1..) {
        let totals = increment_all(&mut clients[at], &format!("through {at}")).await;
        assert_eq!(totals, json!(vec![total; 8]));
        for mode in ["leader", "follower"] {
            let (reader, path) = (
                &mut clients[(at + 1) % 3],
                format!("/counters/n/7?read={mode}"),
            );
            assert_eq!(
                settle(reader, "GET", &path, "", Value::Null).await["value"],
                total
            );
        }
    }

    drop(nodes.remove(0));
    let replayed = increment_all(&mut clients[1], "through 0").await;
    assert_eq!(replayed, json!(vec![1; 8]));
    assert_eq!(
        increment_all(&mut clients[1], "without n1").await,
        json!(vec![4; 8])
    );
    // The cursor comes from the node that is gone.
    let cursor = format!("cursor={}", text(&page["watch_cursor"]));
    let mut events = clients[2].watch(&cursor).await.events(32).await;
    events.retain(|event| event["key"] == "n/3");
    assert_eq!(column(&events, "value"), json!(["1", "2", "3", "4"]));

    drop(nodes.remove(0));
    let (last, mut patience) = (&mut clients[2], Patience::new());
    loop {
        // A leader can append a write until it notices that it has no majority.
        let (status, code, outcome) = last.call("PUT", "/raw/late", &[], "").await.refusal();
        match (status, &*code, &*outcome) {
            (503, "NO_LEADER", "not_applied") => break,
            (503, "WRITE_UNCONFIRMED", "unknown") | (504, _, "not_applied") => patience.check(),
            other => panic!("{other:?}"),
        }
    }
    let (fresh, bounded, stale) = (
        last.get("/raw/n/3").await,
        last.get("/raw/n/3?max_stale_ms=100").await,
        last.get("/raw/n/3?read=stale").await,
    );
    assert!(
        fresh.status >= 503 && bounded.status >= 503,
        "{fresh:?} {bounded:?}"
    );
    assert_eq!(stale.body, b"4");
}
