//! The lines that the gate writes: their targets, and outcomes other than plain success.
//!
//! The matrix checks that every request has a line.

use super::*;
use crate::resp::encode;

/// Returns the given fields of each line of `principal`.
fn columns(lines: &[Value], principal: &str, fields: &[&str]) -> Value {
    let own = lines.iter().filter(|line| line["principal"] == principal);
    let row = |line: &Value| Value::from_iter(fields.iter().map(|field| line[field].clone()));
    own.map(row).collect()
}

#[tokio::test]
async fn access_3_line_has_the_keys_and_the_true_outcome() {
    let secured = Secured::start().await;
    let mut tenant = secured.tenant("a").await;
    tenant.put("a/1").await;
    let (txn, batch) = (format!("{STRONG_PATH}/txn"), format!("{STRONG_PATH}/batch"));
    let (absent, delete) = (
        json!([{"key": "a/1", "exists": false}]),
        json!([{"op": "delete", "key": "a/2"}]),
    );
    tenant
        .ok("POST", &txn, json!({"if": absent, "then": delete}))
        .await;
    tenant
        .ok("POST", &txn, json!({"if": absent, "else": delete}))
        .await;
    let invalid = json!({"op": "put", "key": "a/3", "value": "", "ttl": 0});
    tenant
        .ok("POST", &batch, json!({"items": [delete[0], invalid]}))
        .await;
    tenant
        .call(
            "PUT",
            "/v1/namespaces/other/raw/b%0A1",
            json!("secret value"),
        )
        .await;
    tenant.call("DELETE", "/kv/a/1", Value::Null).await;
    tenant.get(&format!("{STRONG_PATH}/raw/b/1")).await;
    tenant
        .get(&format!("{STRONG_PATH}/raw/a/1?unknown=1"))
        .await;
    tenant.get(&format!("{STRONG_PATH}/kv")).await;
    let lines = secured.audit_lines().await;
    let expected = json!([
        ["put", STRONG, ["a/1"], "ok", null],
        [
            "txn",
            STRONG,
            ["a/1", "a/2"],
            "failed",
            "PRECONDITION_FAILED"
        ],
        [
            "txn",
            STRONG,
            ["a/1", "a/2"],
            "applied",
            "PRECONDITION_FAILED"
        ],
        ["batch", STRONG, ["a/2", "a/3"], "partial", null],
        ["put", "other", ["b\n1"], "denied", "FORBIDDEN"],
        ["delete", "default", ["a/1"], "denied", "FORBIDDEN"],
        ["get", STRONG, ["b/1"], "denied", "FORBIDDEN"],
        ["get", STRONG, ["a/1"], "failed", "PARAMETER_INVALID"],
        ["scan", STRONG, [], "ok", null],
    ]);
    let fields = ["operation", "namespace", "keys", "outcome", "code"];
    assert_eq!(columns(&lines, "a", &fields), expected);
    assert_eq!(lines.last().unwrap()["ranges"], json!([{"prefix": "a/"}]));
    assert!(!Value::from(lines).to_string().contains("secret value"));
}

#[tokio::test]
async fn access_3_transfer_of_a_large_value_is_authorized_and_has_one_line() {
    let secured = Secured::start().await;
    let mut tenant = secured.tenant("a").await;
    let value = json!("x".repeat(2 << 20));
    for key in ["a/1", "b/1"] {
        let path = format!("{STRONG_PATH}/raw/{key}");
        tenant.call("PUT", &path, value.clone()).await;
        tenant.get(&path).await;
    }
    let lines = secured.audit_lines().await;
    let expected = json!([
        ["put", ["a/1"], null],
        ["get", ["a/1"], null],
        ["put", ["b/1"], "FORBIDDEN"],
        ["get", ["b/1"], "FORBIDDEN"],
    ]);
    assert_eq!(
        columns(&lines, "a", &["operation", "keys", "code"]),
        expected
    );
}

#[tokio::test]
async fn access_3_each_redis_command_has_its_own_outcome() {
    let secured = Secured::start().await;
    let token = secured.issue("writer", Role::Writer, None);
    let mut redis = secured.redis(&token).await;
    let exchanges = [
        ("SET k v", "OK"),
        ("LPOP k", "-WRONGTYPE"),
        ("MULTI", "OK"),
        ("DEL k j", "QUEUED"),
        ("EXEC", "[1]"),
        ("WATCH k", "OK"),
        ("SET k v", "OK"),
        ("MULTI", "OK"),
        ("DEL k", "QUEUED"),
        ("EXEC", "nil"),
    ];
    redis.expect(&exchanges).await;
    // The client abandons this command.
    redis.write(encode("BLPOP list 0")).await;
    secured
        .until_metric(ROOT, "ringwood_resp_connections_blocked 1")
        .await;
    drop(redis);
    secured
        .until_metric(ROOT, "ringwood_resp_connections 0")
        .await;
    let expected = json!([
        ["auth", [], "ok"],
        ["set", ["k"], "ok"],
        ["lpop", ["k"], "failed"],
        ["multi", [], "ok"],
        ["del", ["k", "j"], "ok"],
        ["exec", [], "ok"],
        ["watch", ["k"], "ok"],
        ["set", ["k"], "ok"],
        ["multi", [], "ok"],
        ["del", ["k"], "failed"],
        ["exec", ["k"], "ok"],
        ["blpop", ["list"], "unknown"],
    ]);
    let lines = secured.audit_lines().await;
    assert_eq!(
        columns(&lines, "writer", &["command", "keys", "outcome"]),
        expected
    );
}

#[tokio::test]
async fn access_3_abandoned_call_has_an_unknown_outcome() {
    let secured = Secured::start().await;
    let (mut root, token) = (
        secured.user(ROOT).await,
        secured.issue("writer", Role::Writer, None),
    );
    let (lock, held) = (format!("{STRONG_PATH}/locks/k"), root.lease().await);
    root.ok("POST", &lock, json!({"lease": held})).await;
    let body = json!({"lease": root.lease().await, "wait_ms": 60_000}).to_string();
    let mut connection = Http2::connect(secured.server.address).await;
    let (uri, bearer) = (format!("http://localhost{lock}"), format!("Bearer {token}"));
    let headers = [("authorization", &*bearer)];
    tokio::select! {
        _ = connection.call("POST", &uri, &headers, body.as_bytes()) => panic!("the lock is held"),
        () = secured.until_metric(ROOT, "ringwood_http_waiters 1") => {}
    }
    secured.until_metric(ROOT, "ringwood_http_waiters 0").await;
    let lines = secured.audit_lines().await;
    let found = columns(&lines, "writer", &["operation", "keys", "outcome"]);
    assert_eq!(found, json!([["lock_acquire", ["k"], "unknown"]]));
}

#[tokio::test]
async fn access_4_line_names_the_backup_or_the_token_but_no_credential() {
    let secured = Secured::start().await;
    let mut admin = secured
        .user(&secured.issue("admin", Role::Admin, None))
        .await;
    let mut reader = secured
        .user(&secured.issue("reader", Role::Reader, None))
        .await;
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file://{}", directory.path().display());
    admin
        .call(
            "POST",
            "/v1/backups",
            json!({"url": "file://key:hunter2@/backups"}),
        )
        .await;
    let job = admin
        .call("POST", "/v1/backups", json!({"url": url}))
        .await
        .json();
    reader
        .call("POST", "/v1/backups/prune", json!({"url": url}))
        .await;
    reader.call("DELETE", "/v1/tokens/admin", Value::Null).await;
    reader.call("POST", "/v1/tokens", json!("malformed")).await;
    let lines = secured.audit_lines().await;
    let expected = json!([["invalid URL", null], [url, text(&job["backup"])]]);
    assert_eq!(columns(&lines, "admin", &["target", "backup"]), expected);
    let expected = json!([[url, "denied"], ["admin", "denied"], [null, "denied"]]);
    assert_eq!(columns(&lines, "reader", &["target", "outcome"]), expected);
    assert!(!Value::from(lines).to_string().contains("hunter2"));
}

#[tokio::test]
async fn access_3_line_of_a_read_of_the_past_names_its_moment() {
    let secured = Secured::start().await;
    let policy = json!({"keep_versions_seconds": 600});
    secured
        .user(ROOT)
        .await
        .ok("PUT", STRONG_PATH, policy)
        .await;
    let mut tenant = secured.tenant("a").await;
    tenant.put("a/1").await;
    let page = tenant
        .ok("GET", &format!("{STRONG_PATH}/kv?at=0s"), Value::Null)
        .await;
    let at = ringwood_api::human::exact_time(page["at"].as_u64().unwrap());
    tenant.get(&format!("{STRONG_PATH}/raw/a/1?at={at}")).await;
    let early = "2020-01-01T00:00:00.000Z";
    let revert = json!({"prefix": "a/", "to": early});
    tenant
        .call("POST", &format!("{STRONG_PATH}/revert"), revert)
        .await;
    let lines = secured.audit_lines().await;
    let expected = json!([["put", null], ["scan", at], ["get", at], ["revert", early]]);
    assert_eq!(columns(&lines, "a", &["operation", "at"]), expected);
    assert_eq!(lines.last().unwrap()["ranges"], json!([{"prefix": "a/"}]));
}

#[tokio::test]
async fn access_3_line_of_an_undrop_shows_a_replacement() {
    let secured = Secured::start().await;
    secured.create("shop", json!({})).await;
    let mut root = secured.user(ROOT).await;
    root.ok("DELETE", "/v1/namespaces/shop", Value::Null).await;
    secured.create("shop", json!({})).await;
    for body in [json!({"replace": true}), json!({"as": "spare"})] {
        root.ok("POST", "/v1/trash/shop/undrop", body).await;
    }
    let lines = secured.audit_lines().await;
    let undrops = lines
        .iter()
        .filter(|line| line["operation"] == "namespace_undrop");
    let marks: Value = undrops.map(|line| line["replace"].clone()).collect();
    assert_eq!(marks, json!(["true", null]));
}
