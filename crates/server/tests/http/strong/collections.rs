//! Collections over HTTP: how the routes for values treat them, their snapshots and their limits.

use super::*;

impl Strong {
    async fn put_part(&mut self, key: &str, kind: &str, offset: usize, elements: Value) -> Answer {
        let body =
            json!({"type": kind, "offset": offset, "elements": elements, "encoding": "utf8"});
        let path = format!("/collections/{key}");
        self.call("PUT", &path, &[], &body.to_string()).await
    }

    /// Reads all parts of a collection, and returns their values.
    async fn members(&mut self, key: &str, query: &str) -> Vec<String> {
        let mut members = Vec::new();
        loop {
            let offset = members.len();
            let path = format!("/collections/{key}?encoding=utf8&offset={offset}&{query}");
            let part = ok(self.get(&path).await);
            let elements = part["elements"].as_array().unwrap();
            members.extend(elements.iter().map(|one| text(&one["value"])));
            if part["length"] == members.len() {
                return members;
            }
            assert!(!elements.is_empty());
        }
    }
}

fn values(values: &[impl AsRef<str>]) -> Value {
    Value::from_iter(values.iter().map(|one| json!({"value": one.as_ref()})))
}

#[tokio::test]
async fn routes_for_values_name_the_type_and_never_show_the_head() {
    let (_server, mut strong) = standalone(json!({})).await;
    let mut watch = strong.watch("").await;
    let field = json!([{"field": "name", "value": "Ada"}]);
    ok(strong.put_part("user", "hash", 0, field).await);

    for path in ["/raw/user", "/kv/user", "/counters/user"] {
        let refused = strong.get(path).await;
        assert_eq!(refused.code(), "WRONG_TYPE");
        assert!(text(&refused.json()["detail"]).contains("hash"), "{path}");
    }
    assert_eq!(strong.post("/counters/user", json!({})).await.status, 409);
    let get = json!([{"op": "get", "key": "user"}]);
    let batch = strong.post("/batch", json!({"items": get})).await.json();
    assert_eq!(batch["results"][0]["code"], "WRONG_TYPE", "{batch}");

    let scanned = ok(strong.get("/kv").await)["items"][0].take();
    let listed = ok(strong.get("/kv?keys_only=true").await)["items"][0].take();
    let read = ok(strong.txn(json!({"then": get})).await)["results"][0].take();
    for entry in [scanned, listed, read, watch.events(1).await.remove(0)] {
        assert!(
            entry["type"] == "hash" && entry["value"].is_null(),
            "{entry}"
        );
    }

    strong.put("user", "plain").await;
    assert_eq!(strong.value("user").await.as_deref(), Some("plain"));
    assert_eq!(strong.get("/collections/user").await.code(), "WRONG_TYPE");
    ok(strong.put_part("user", "set", 0, values(&["a"])).await);
    ok(strong.delete("/kv/user").await);
    assert_eq!(strong.get("/collections/user").await.status, 404);
}

#[tokio::test]
async fn snapshot_keeps_the_elements_of_a_collection_that_is_replaced() {
    let (_server, mut strong) = standalone(json!({"shards": 2})).await;
    let old = Vec::from_iter((0..300).map(|number| format!("{number:0200}")));
    ok(strong.put_part("log", "list", 0, values(&old)).await);
    let cut = text(&ok(strong.get("/kv?snapshot=true").await)["watch_cursor"]);
    ok(strong.put_part("log", "list", 0, values(&["new"])).await);
    assert_eq!(strong.members("log", &format!("as_of={cut}")).await, old);
    assert_eq!(strong.members("log", "").await, ["new"]);
}

#[tokio::test]
async fn elements_count_towards_the_limits_of_the_namespace() {
    let (_server, mut strong) =
        standalone(json!({"value_len_max": 500, "bytes_max": 200_000})).await;
    let large = values(&["x".repeat(501)]);
    let refused = strong.put_part("log", "list", 0, large).await;
    assert_refused(&refused, 413, "VALUE_TOO_LARGE");
    let many = values(&vec!["x".repeat(500); 500]);
    ok(strong.put_part("log", "list", 0, many).await);
    let mut patience = Patience::new();
    for key in 0.. {
        let answer = (strong.put_part(&format!("{key}"), "set", 0, values(&["a"]))).await;
        if answer.status != 200 {
            return assert_eq!(answer.code(), "QUOTA_EXCEEDED");
        }
        patience.pause().await;
    }
}
