//! Replicated range scans on several nodes.

use std::collections::BTreeSet;

use ringwood_server::ServerConfig;

use crate::client::Client;
use crate::cluster::cluster;

/// Returns all keys of a range. Each page is requested from a different node.
async fn keys(nodes: &mut [Client], query: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    for at in 0.. {
        let node = &mut nodes[at % 2];
        let page = node.get(&format!("/v1/kv?{query}{cursor}")).await;
        assert_eq!(page.status, 200, "{page:?}");
        let page = page.json();
        let items = page["items"].as_array().unwrap().iter();
        keys.extend(items.map(|item| item["key"].as_str().unwrap().to_owned()));
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_continues_on_any_node_and_tolerates_the_loss_of_one() {
    let mut members = cluster(3, ServerConfig::default()).await;
    let mut a = members[0].client().await;
    let mut expected = BTreeSet::new();
    for number in 0..40 {
        let key = format!("key-{number}");
        let stored = a.put(&format!("/kv/{key}"), key.as_bytes()).await;
        assert_eq!(stored.status, 204, "{stored:?}");
        expected.insert(key);
    }
    for number in [3, 17, 38] {
        let key = format!("key-{number}");
        a.delete(&format!("/kv/{key}")).await;
        expected.remove(&key);
    }
    let expected: Vec<String> = expected.into_iter().collect();
    let backwards: Vec<String> = expected.iter().rev().cloned().collect();
    let mut nodes = [a, members[1].client().await];
    for limit in [1, 7, 37, 100] {
        let found = keys(&mut nodes, &format!("limit={limit}&keys_only=true")).await;
        assert_eq!(found, expected, "pages of {limit}");
    }
    assert_eq!(keys(&mut nodes, "limit=7&reverse=true").await, backwards);
    let ones = keys(&mut nodes, "limit=3&prefix=key-1").await;
    assert_eq!(ones.len(), 10);
    let page = nodes[1]
        .get("/v1/kv?prefix=key-2&encoding=utf8")
        .await
        .json();
    assert_eq!(page["items"][0]["value"], "key-2");

    // The node that issued the cursor is gone.
    let page = nodes[0].get("/v1/kv?limit=30&keys_only=true").await.json();
    assert_eq!(page["items"].as_array().unwrap().len(), 30);
    members[0].cut_off().await;
    let cursor = page["cursor"].as_str().unwrap();
    let rest = format!("/v1/kv?limit=30&keys_only=true&cursor={cursor}");
    let mut c = members[2].client().await;
    for node in [&mut nodes[1], &mut c] {
        let rest = node.get(&rest).await.json();
        let found = rest["items"].as_array().unwrap().iter();
        let found: Vec<_> = found.map(|item| item["key"].as_str().unwrap()).collect();
        assert_eq!(found, expected[30..]);
    }
    let strict = c.get("/v1/kv?r=3").await;
    assert_eq!(strict.code(), "INSUFFICIENT_REPLICAS", "{strict:?}");
    members[1].cut_off().await;
    let refused = c.get("/v1/kv").await;
    assert_eq!(refused.code(), "INSUFFICIENT_REPLICAS", "{refused:?}");
    let detail = refused.json()["detail"].to_string();
    assert!(
        detail.contains("of 3 replicas") && detail.contains("n2: unreachable"),
        "{detail}"
    );
    let one = c.get("/v1/kv?r=1").await;
    assert_eq!(one.status, 200, "{one:?}");
}
