//! The slow log and the breakdown of a request, with frozen replicas and slow disks.

mod otlp;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::FaultyDisk;
use ringwood_env::faulty::{Class, FaultPlan};
use ringwood_node::NodeConfig;
use ringwood_server::ServerConfig;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::Running;
use crate::client::Client;
use crate::disk::{serving, slow};
use crate::members::{Whole, config};
use crate::resp::{self, Redis};

pub(crate) const SLOW_LOG: &str = "/v1/cluster/slow-requests";
/// An upper bound on every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(60);
/// The delay of each write to a slow disk.
const DELAY: Duration = Duration::from_millis(300);
/// The value is "secret".
const BODY: &[u8] = br#"{"value": "c2VjcmV0"}"#;

/// Sends a put whose response does not matter, and returns its request id.
async fn put(address: SocketAddr, path: &str, timeout_ms: &str) -> String {
    let mut client = Client::connect(address).await;
    let headers = [("Ringwood-Timeout-Ms", timeout_ms)];
    let answer = client.call("PUT", path, &headers, BODY).await;
    answer.header("x-request-id").unwrap().to_owned()
}

/// Returns the entry of a request, once the node at `address` reaches all others.
async fn entry(address: SocketAddr, id: &str) -> Value {
    let mut client = Client::connect(address).await;
    let complete = async {
        loop {
            let log = client.get(SLOW_LOG).await.json();
            if log["nodes_unreachable"] == json!([]) {
                return log;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let log = timeout(PATIENCE, complete).await.unwrap();
    let mut requests = log["requests"].as_array().unwrap().iter();
    let found = requests.find(|one| one["request_id"] == id);
    found
        .unwrap_or_else(|| panic!("{id} is not in {log}"))
        .clone()
}

/// Starts two nodes that both store everything. `n2` uses `disk`.
async fn pair(disk: &FaultyDisk) -> [Whole; 2] {
    let first = Whole::start("n1", None).await;
    first.must("settings", json!({"replicas": 2})).await;
    let adjust = |store: &mut NodeConfig| {
        store.engine.path = "store".into();
        store.engine.disk = Arc::new(disk.clone());
    };
    let second =
        Whole::with_store(config("n2", Some(&first)), ServerConfig::default(), adjust).await;
    first.must("rebalance", json!({})).await;
    first
        .until(|now| now["partitions_under_replicated"] == 0 && now["moves"] == 0)
        .await;
    // A settled ring does not imply that `n2` already accepts writes.
    let mut client = Client::connect(first.address).await;
    let ready = async {
        while client.put("/v1/kv/k?w=2", BODY).await.status >= 300 {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, ready).await.unwrap();
    [first, second]
}

#[tokio::test]
async fn slow_disk_of_a_replica_differs_from_a_frozen_replica() {
    let disk = FaultyDisk::new(1);
    let [first, second] = pair(&disk).await;
    // On a busy machine, a request can wait longer for a core than for the disk.
    for attempt in 1.. {
        slow(&disk, Class::Writes, DELAY * attempt);
        let id = put(first.address, "/v1/kv/k?w=2", "9000").await;
        disk.set_plan(FaultPlan::default());
        let logged = entry(first.address, &id).await;
        if logged["cause"] == "disk n2" {
            break;
        }
        assert!(attempt < 4, "expected a slow disk: {logged}");
    }

    let frozen = second.freeze().await;
    let id = put(first.address, "/v1/kv/k?w=2", "2400").await;
    drop(frozen);
    let logged = entry(second.address, &id).await;
    assert_eq!(logged["cause"], "replica n2", "{logged}");
    assert!(
        logged["node"] == "n1" && logged["error"].is_string(),
        "{logged}"
    );
    let is_silent = |step: &Value| step["node"] == "n2" && step["unanswered"] == true;
    assert!(logged["steps"].as_array().unwrap().iter().any(is_silent));
    let mut client = Client::connect(first.address).await;
    for (node, is_empty) in [("n1", false), ("n2", true)] {
        let log = client.get(&format!("{SLOW_LOG}?node={node}")).await.json();
        assert_eq!(log["requests"].as_array().unwrap().is_empty(), is_empty);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn strong_put_names_a_frozen_leader_and_frozen_followers() {
    const KEY: &str = "/v1/namespaces/s/kv/k";
    let nodes = Whole::three_with_shards(ServerConfig::default(), ServerConfig::default(), 1).await;
    // Positions count from the leader. An election may intervene, so a case gets several attempts.
    for (sender, frozen, kind) in [(0, &[1, 2][..], "replica"), (1, &[0], "leader")] {
        for attempt in 1.. {
            for node in &nodes {
                put(node.address, KEY, "9000").await;
            }
            let mut client = Client::connect(nodes[0].address).await;
            let shards = client.get("/v1/cluster/shards").await.json();
            let leader = (1..=3).position(|n| shards["shards"][0]["leader"] == format!("n{n}"));
            let index = |position: usize| (leader.unwrap_or(0) + position) % 3;
            let (address, mut thaws) = (nodes[index(sender)].address, Vec::new());
            for &position in frozen {
                thaws.push(nodes[index(position)].freeze().await);
            }
            let id = put(address, KEY, "400").await;
            drop(thaws);
            let logged = entry(address, &id).await;
            if frozen
                .iter()
                .any(|&one| logged["cause"] == format!("{kind} n{}", index(one) + 1))
            {
                break;
            }
            assert!(attempt < 3, "expected a frozen {kind}: {logged}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_1_standalone_node_names_its_slow_disk_and_no_data() {
    let disk = FaultyDisk::new(1);
    let server = serving(&disk, resp::config());
    let mut redis = Redis::connect(server.resp_address).await;
    assert_eq!(redis.call("SET warm up").await, "OK");
    slow(&disk, Class::Writes, DELAY);
    let id = put(server.address, "/v1/kv/secret", "9000").await;
    assert_eq!(redis.call("SET secret secret").await, "OK");
    disk.set_plan(FaultPlan::default());

    let cause = format!("disk node-{}", server.node.identity().node);
    let logged = entry(server.address, &id).await;
    assert_eq!(logged["cause"], cause, "{logged}");
    assert!(logged["namespace"] == "default" && logged["operation"] == "put");
    let newest = redis.call("SLOWLOG GET 1").await;
    assert!(
        newest.contains(&format!("[SET (cause: {cause})]")),
        "{newest}"
    );
    let all = Client::connect(server.address)
        .await
        .get(SLOW_LOG)
        .await
        .json()
        .to_string();
    assert!(
        !all.contains("secret") && !all.contains("c2VjcmV0"),
        "{all}"
    );
}

#[tokio::test]
async fn redis_reads_and_resets_its_part_of_a_bounded_log() {
    let mut config = resp::config();
    (config.tracing.slow_threshold, config.tracing.slow_log_len) = (Duration::ZERO, 3);
    let server = Running::with(config).await;
    let mut redis = Redis::connect(server.resp_address).await;
    for _ in 0..5 {
        assert_eq!(redis.call("SET k v").await, "OK");
    }
    let id = put(server.address, "/v1/kv/k", "9000").await;
    assert_eq!(redis.call("SLOWLOG GET -1").await.matches("SET").count(), 2);
    let exchanges = [
        ("SLOWLOG LEN", "2"),
        ("SLOWLOG GET 0", "[]"),
        ("SLOWLOG GET -2", "-ERR count"),
        ("SLOWLOG GET 1 2", "-ERR syntax"),
        ("SLOWLOG", "-ERR wrong number"),
        ("SLOWLOG RESET", "OK"),
        ("SLOWLOG GET", "[]"),
        ("MULTI", "OK"),
        ("SLOWLOG LEN", "-ERR Command not allowed"),
    ];
    redis.expect(&exchanges).await;
    assert_eq!(entry(server.address, &id).await["protocol"], "http");
}

#[tokio::test]
async fn fast_request_is_explained_on_demand_and_is_not_logged() {
    let mut config = ServerConfig::default();
    config.tracing.slow_threshold = Duration::from_secs(3600);
    let server = Running::with(config).await;
    let mut client = Client::connect(server.address).await;
    assert_eq!(
        client.put("/kv/k", b"v").await.header("ringwood-trace"),
        None
    );
    let headers = [("Ringwood-Trace", "true"), ("traceparent", "malformed")];
    let answer = client.call("PUT", "/kv/k", &headers, b"v").await;
    let trace: Value = serde_json::from_str(answer.header("ringwood-trace").unwrap()).unwrap();
    assert!(
        trace["error"].is_null() && trace["trace_id"].is_null(),
        "{trace}"
    );
    assert!(
        trace["steps"]
            .as_array()
            .unwrap()
            .iter()
            .any(|step| step["kind"] == "disk")
    );
    assert_eq!(client.get(SLOW_LOG).await.json()["requests"], json!([]));
    for (query, status) in [
        ("limit=0", 400),
        ("limit=1001", 400),
        ("namespace=none", 404),
    ] {
        assert_eq!(
            client.get(&format!("{SLOW_LOG}?{query}")).await.status,
            status
        );
    }
}
