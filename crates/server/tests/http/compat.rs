//! The additional forms of the `/api/v1` routes.

use serde_json::json;

use crate::started;

#[tokio::test]
async fn batch_stores_entries_and_range_lists_their_keys() {
    let (_server, mut client) = started().await;
    let entries = json!({"entries": [
        {"key": "a", "value": "b25l"},
        {"key": "b", "value": "two", "encoding": "utf8", "ttl": 60},
        {"key64": "_w", "value": ""},
        {"key": "c", "value": "!"},
    ]});
    let reply = client
        .json("POST", "/api/v1/kv/batch", &entries)
        .await
        .json();
    assert_eq!(reply["succeeded"], 3, "{reply}");
    assert_eq!(reply["results"][3]["code"], "BASE64_INVALID");
    assert_eq!(client.get("/kv/a").await.body, b"one");

    let page = client.get("/api/v1/kv/range?limit=2").await.json();
    assert_eq!(page["keys"], json!(["a", "b"]));
    assert_eq!([&page["total"], &page["limit"]], [2, 2]);
    assert!(page["items"][1]["ttl"].is_u64());
    assert!(page["cursor"].is_string());
    let page = client.get("/api/v1/keys?start=b").await.json();
    assert_eq!(page["keys"], json!(["b", null]));
    assert_eq!([&page["total"], &page["limit"]], [2, 100]);
    assert!(client.get("/v1/kv").await.json().get("keys").is_none());
}

#[tokio::test]
async fn batch_needs_exactly_one_valid_list() {
    let (_server, mut client) = started().await;
    for body in [
        json!({}),
        json!({"items": [], "entries": []}),
        json!({"entries": [{"key": "a"}]}),
        json!({"entries": [{"key": "a", "value": "", "tll": 1}]}),
    ] {
        let answer = client.json("POST", "/api/v1/kv/batch", &body).await;
        assert_eq!(answer.code(), "JSON_INVALID", "{body}");
    }
}

#[tokio::test]
async fn delete_reports_its_tombstone_and_a_miss_names_its_key() {
    let (_server, mut client) = started().await;
    for path in ["/api/v1/keys/a%22b", "/api/v1/kv/a%22b"] {
        client.put(path, b"x").await;
        let deleted = client.delete(path).await.json();
        assert_eq!(deleted["deleted"], true);
        assert_eq!(
            deleted["tombstone_version"],
            deleted["version"].as_str().unwrap()
        );
        let missing = client.get(path).await;
        assert_eq!(missing.code(), "KEY_NOT_FOUND");
        let body = missing.json();
        assert_eq!([&body["error"], &body["key"]], ["Key not found", "a\"b"]);
    }
    assert_eq!(client.get("/api/v1/keys/%ff").await.json()["key64"], "_w");
}
