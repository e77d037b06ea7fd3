//! The expiry of keys. Transcripts cover the other normal uses of keys, scans and batches.

use serde_json::json;

use crate::started;

#[tokio::test(flavor = "multi_thread")]
async fn expired_key_is_absent_from_gets_and_scans() {
    let (_server, mut client) = started().await;
    client.put("/kv/short?ttl=1", b"x").await;
    client.put("/kv/stays?ttl=100", b"x").await;
    assert_eq!(client.get("/kv/short").await.status, 200);
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    assert_eq!(client.get("/kv/short").await.status, 404);
    let page = client.get("/v1/kv?keys_only=1").await.json();
    assert_eq!(page["items"], json!([{"key": "stays"}]));
}
