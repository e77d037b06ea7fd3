//! A strong namespace on three nodes, as its clients see contention and the loss of nodes.

use std::cell::RefCell;

use futures_util::future::join_all;
use ringwood_server::ServerConfig;

use super::*;
use crate::members::Whole;

/// Starts three nodes with the strong namespace `s`. The last two give up on a request early.
async fn three_nodes() -> Vec<Whole> {
    let mut hasty = ServerConfig::default();
    hasty.limits.request_timeout = Duration::from_secs(1);
    Whole::three_with_shards(ServerConfig::default(), hasty, 4).await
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
#[ignore = "slow"]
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

#[tokio::test]
#[ignore = "slow"]
async fn contenders_on_all_nodes_take_turns_at_a_lock_across_repeated_requests() {
    const CLIENTS: usize = 6;
    let nodes = three_nodes().await;
    let holders = &RefCell::new(Vec::new());
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        let mut strong = Strong::connect(nodes[client % 3].address, "s").await;
        let grant = json!({"ttl": 900, "for_key": "l"});
        let granted = settle(&mut strong, "POST", "/leases", &client.to_string(), grant).await;
        let request = json!({"lease": granted["lease"], "wait_ms": 50});
        clients.push((client, strong, request));
    }
    let contend = |(client, mut strong, request): (usize, Strong, Value)| async move {
        let mut patience = Patience::new();
        while holders.borrow().len() < 10 * CLIENTS {
            patience.check();
            let answer = strong.post("/locks/l", request.clone()).await;
            if answer.status == 200 {
                holders.borrow_mut().push(client);
                sleep(Duration::from_millis(10)).await;
                let path = format!("/locks/l?token={}", text(&answer.json()["token"]));
                settle(&mut strong, "DELETE", &path, &path, Value::Null).await;
            }
        }
    };
    join_all(clients.into_iter().map(contend)).await;
    let mut turns = [0; CLIENTS];
    for client in holders.take() {
        turns[client] += 1;
    }
    // An election can cost a client some of its ten turns.
    assert!(turns.iter().all(|&count| count >= 6), "{turns:?}");
}
