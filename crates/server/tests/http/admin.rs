//! Checkpoints and verification of a node that is serving.
#![allow(clippy::disallowed_methods)] // the test corrupts a file directly

use serde_json::json;

use crate::client::Client;
use crate::{Running, started};

const CHECKPOINT: &str = "/v1/cluster/nodes/self/checkpoint";
const VERIFY: &str = "/v1/cluster/nodes/self/verify";

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_of_a_serving_node_opens_as_an_independent_store() {
    let (_server, mut client) = started().await;
    client.put("/kv/before", b"x").await;
    let parent = tempfile::tempdir().unwrap();
    let to = parent.path().join("copy");
    let made = client.json("POST", CHECKPOINT, &json!({"to": to})).await;
    assert_eq!(
        (made.status, &made.json()["status"]),
        (200, &json!("copied"))
    );
    client.put("/kv/after", b"x").await;
    let again = client.json("POST", CHECKPOINT, &json!({"to": to})).await;
    again.assert_problem(409, "TARGET_EXISTS");

    let copy = ringwood_node::Node::open(ringwood_node::NodeConfig::new(&to)).unwrap();
    let copy = Running::over(copy, parent, Default::default());
    let mut client = Client::connect(copy.address).await;
    assert_eq!(client.get("/kv/before").await.body, b"x");
    assert_eq!(client.get("/kv/after").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_its_data_directory_and_verify_finds_a_corrupt_table() {
    let (server, mut client) = started().await;
    let node = client.get("/v1/cluster/nodes/self").await.json();
    assert_eq!(node["data_dir"], server.directory.path().to_str().unwrap());
    assert_eq!(node["state"], "ready");
    let limits = json!({
        "page_items": 10_000, "batch_items": 10_000, "batch_len": 8 << 20, "value_len": 1 << 20,
        "object_len": 5_u64 << 30,
    });
    assert_eq!(node["limits"], limits);
    assert_eq!(node["state_since"], node["started_at"]);
    for n in 0..200 {
        client.put(&format!("/kv/{n}"), &[7; 100]).await;
    }
    server.node.engine().flush().unwrap();
    let clean = client.call("POST", VERIFY, &[], b"").await.json();
    assert_eq!(
        (&clean["status"], &clean["problems"]),
        (&json!("clean"), &json!([]))
    );

    let tables = std::fs::read_dir(server.directory.path()).unwrap();
    let paths = tables.map(|entry| entry.unwrap().path());
    let table = paths
        .filter(|path| path.extension().is_some_and(|end| end == "sst"))
        .max_by_key(|path| path.metadata().unwrap().len())
        .expect("a flush makes one");
    let mut bytes = std::fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&table, bytes).unwrap();
    let damaged = client.call("POST", VERIFY, &[], b"").await;
    assert_eq!(damaged.status, 200, "it was looked at");
    let report = damaged.json();
    assert_eq!(report["status"], "damaged");
    assert_eq!(report["problems"][0]["file"], table.to_str().unwrap());
    assert!(report["problems"][0]["offset"].is_u64());
    assert_eq!(client.put("/kv/go", b"on").await.status, 204);
}
