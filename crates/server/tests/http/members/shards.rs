//! The shards of strong namespaces as operators see them: growth, departure, an accepted loss and quotas.

use super::*;

/// Creates the namespace `locks` with two shards, and stores eight keys in it.
async fn fill(node: &Whole) {
    let mut client = Client::connect(node.address).await;
    let body = json!({"name": "locks", "policy": {"mode": "strong", "shards": 2}});
    client.create_namespace(&body).await;
    for number in 0..8 {
        until_ok(node, "PUT", number).await;
    }
}

/// Repeats a request for a key until the shard has a leader, and returns the key's revision.
async fn until_ok(node: &Whole, method: &str, number: u8) -> u64 {
    let (until, path) = (
        Instant::now() + PATIENCE,
        format!("/v1/namespaces/locks/raw/{number}"),
    );
    loop {
        let mut client = Client::connect(node.address).await;
        let answer = match method {
            "PUT" => client.put(&path, b"held").await,
            _ => client.get(&path).await,
        };
        if answer.status < 300 {
            return answer
                .header("etag")
                .unwrap()
                .trim_matches('"')
                .parse()
                .unwrap();
        }
        assert!(
            answer.status >= 500 && Instant::now() < until,
            "{}",
            answer.json()
        );
        sleep(Duration::from_millis(20)).await;
    }
}

/// Returns a cluster that has grown from one node with data to two, with two replicas.
async fn grown() -> (Whole, Whole) {
    let first = Whole::start("n1", None).await;
    first.must("settings", json!({"replicas": 2})).await;
    fill(&first).await;
    let second = Whole::start("n2", Some(&first)).await;
    let is_whole = |now: &Value| now["partitions_under_replicated"] == 0 && now["moves"] == 0;
    first.until(is_whole).await;
    for shard in first.get("/shards").await["shards"].as_array().unwrap() {
        assert_eq!(shard["voters"], json!(["n1", "n2"]), "{shard}");
    }
    (first, second)
}

#[tokio::test]
#[ignore = "slow"]
async fn node_leaves_only_after_its_shards_have_moved() {
    let (first, second) = grown().await;
    second
        .must("leave", json!({"node": "n1", "fewer": true}))
        .await;
    assert_eq!(first.stopped().await, StopReason::Removed);
    drop(first);
    for number in 0..8 {
        until_ok(&second, "GET", number).await;
    }
    assert_eq!(second.get("").await["shards"]["leaders"], json!({"n2": 2}));
    let metrics = Client::connect(second.address).await.get("/metrics").await;
    let metrics = String::from_utf8(metrics.body).unwrap();
    assert!(metrics.contains("ringwood_strong_keys{namespace=\"locks\"} 8\n"));
}

#[tokio::test]
async fn accepted_loss_continues_stuck_shards_in_a_later_generation() {
    let (first, second) = grown().await;
    drop(second);
    let times = json!({"gossip_interval": 0.02, "suspicion_threshold": 0.1, "down_threshold": 0.2});
    first.must("settings", times).await;
    first.until(|now| now["nodes"]["down"] == 1).await;
    assert_eq!(first.get("").await["shards"]["stuck"], 0, "n2 may return");
    first
        .must("remove", json!({"node": "n2", "fewer": true}))
        .await;
    first.until(|now| now["shards"]["stuck"] == 2).await;

    first.must("accept-loss", json!({})).await;
    for number in 0..8 {
        assert_eq!(until_ok(&first, "GET", number).await >> 48, 0);
        assert_eq!(until_ok(&first, "PUT", number).await >> 48, 1);
    }
    first.until(|now| now["nodes"]["removed"] == 1).await;
}

/// Each of the two nodes has one shard, so a node sees the other shard's size only in a report.
#[tokio::test]
async fn quota_of_all_shards_refuses_growth_until_a_delete_frees_space() {
    let first = Whole::start("n1", None).await;
    first.must("settings", json!({"replicas": 1})).await;
    let _second = Whole::start("n2", Some(&first)).await;
    first.must("rebalance", json!({})).await;
    first.until(|now| now["moves"] == 0).await;
    fill(&first).await;
    let leaders = first.get("").await["shards"]["leaders"].take();
    assert_eq!(leaders, json!({"n1": 1, "n2": 1}));

    let (mut client, path) = (Client::connect(first.address).await, "/v1/namespaces/locks");
    let large = format!("{path}/raw/large");
    assert_eq!(client.put(&large, &vec![0; 100_000]).await.status, 204);
    let quota = json!({"bytes_max": 100_000});
    assert_eq!(client.json("PUT", path, &quota).await.status, 200);
    let until = Instant::now() + PATIENCE;
    let mut paths = (0..).map(|number| format!("{path}/raw/new/{number}"));
    for is_full in [true, false] {
        // So many keys in a row reach both shards.
        let mut streak = 0;
        while streak < 32 {
            let answer = client.put(&paths.next().unwrap(), b"x").await;
            assert!(answer.status == 204 || answer.code() == "QUOTA_EXCEEDED");
            streak += 1;
            if (answer.status != 204) != is_full {
                streak = 0;
                assert!(Instant::now() < until);
                sleep(Duration::from_millis(20)).await;
            }
        }
        assert!(client.delete(&large).await.status < 300);
    }
}
