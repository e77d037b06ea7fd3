//! Gets, puts, conditions, counters, retries, scans and batches in a strong namespace.

use ringwood_server::ServerConfig;

use super::*;

#[tokio::test]
async fn value_has_its_revision_as_entity_tag_and_survives_a_restart() {
    let (server, mut strong) = standalone(json!({})).await;
    let created = strong.put("a", "one").await;
    let typed = [("Content-Type", "text/plain")];
    let stored = strong.call("PUT", "/raw/a?ttl=900", &typed, "two").await;
    assert!(revision(&stored) > created);
    let (_, directory) = server.stop().await;
    let server = Running::in_directory(directory, ServerConfig::default()).await;
    let mut strong = Strong::connect(server.address, "s").await;

    let raw = strong.get("/raw/a").await;
    assert_eq!(
        (&raw.body[..], revision(&raw)),
        (&b"two"[..], revision(&stored))
    );
    assert_eq!(raw.header("content-type"), Some("text/plain"));
    let expires_at = stored.header("ringwood-expires-at");
    assert!(expires_at.is_some() && raw.header("ringwood-expires-at") == expires_at);
    let entry = ok(strong.get("/kv/a?encoding=utf8").await);
    assert_eq!(entry["create_revision"], created.to_string());
    assert_eq!(entry["revision"], revision(&raw).to_string());
    assert_eq!(entry["version"], entry["revision"]);

    let current = tag(revision(&raw));
    let cached = [("If-None-Match", &*current)];
    assert_eq!(strong.call("GET", "/raw/a", &cached, "").await.status, 304);
    let range = [("Range", "bytes=1-"), ("If-Range", &*current)];
    assert_eq!(strong.call("GET", "/raw/a", &range, "").await.body, b"wo");

    let deleted = ok(strong.delete("/kv/a").await);
    assert_eq!(deleted["status"], "deleted");
    assert_eq!(strong.value("a").await, None);
    assert!(strong.put("a", "three").await > text(&deleted["revision"]).parse().unwrap());
}

#[tokio::test]
async fn conditional_write_applies_only_if_its_precondition_holds() {
    let (_server, mut strong) = standalone(json!({"shards": 4})).await;
    let (absent, present) = ([("If-None-Match", "*")], [("If-Match", "*")]);
    let missing = strong.call("PUT", "/raw/a", &present, "zero").await;
    assert_refused(&missing, 412, "PRECONDITION_FAILED");
    let first = tag(revision(&strong.call("PUT", "/raw/a", &absent, "1").await));
    let second = strong
        .call("PUT", "/kv/a", &[("If-Match", &first)], "2")
        .await;
    let second = format!("{}", ok(second)["revision"]);
    for (method, path, header) in [
        ("PUT", "/raw/a", absent[0]),
        ("PUT", "/raw/a", ("If-Match", &*first)),
        ("PUT", "/kv/a", ("If-None-Match", &*second)),
        ("DELETE", "/raw/a", ("If-Match", &*first)),
        ("DELETE", "/counters/a", ("If-Match", &*first)),
        ("POST", "/counters/a", ("If-Match", &*first)),
    ] {
        let answer = strong.call(method, path, &[header], "").await;
        assert_refused(&answer, 412, "PRECONDITION_FAILED");
        assert_eq!(strong.value("a").await.unwrap(), "2");
    }
    let current = [("If-Match", &*second)];
    assert_eq!(
        strong.call("DELETE", "/raw/a", &current, "").await.status,
        204
    );
    assert_eq!(strong.value("a").await, None);
}

#[tokio::test]
async fn malformed_write_options_get_their_own_errors_and_change_nothing() {
    let (_server, mut strong) = standalone(json!({})).await;
    let current = strong.put("a", "kept").await;
    let (future, unquoted) = (tag(current + 1_000_000), current.to_string());
    let (weak, two) = (
        format!("W/{}", tag(current)),
        format!("{0}, {0}", tag(current)),
    );
    let long = "k".repeat(256);
    for (header, status, code) in [
        (("If-Match", &*future), 422, "FUTURE_REVISION"),
        (("If-Match", &*unquoted), 400, "REVISION_INVALID"),
        (("If-Match", &*weak), 400, "REVISION_INVALID"),
        (("If-Match", ""), 400, "REVISION_INVALID"),
        (("If-Match", "\"\""), 400, "REVISION_INVALID"),
        (("If-Match", "\"-1\""), 400, "REVISION_INVALID"),
        (
            ("If-Match", "\"18446744073709551616\""),
            400,
            "REVISION_INVALID",
        ),
        (("If-None-Match", "\"abc\""), 400, "REVISION_INVALID"),
        (("If-Match", &*two), 400, "HEADER_INVALID"),
        (("If-Unmodified-Since", "now"), 422, "CONDITION_UNSUPPORTED"),
        (("Idempotency-Key", ""), 400, "HEADER_INVALID"),
        (("Idempotency-Key", &*long), 400, "HEADER_INVALID"),
        (("Ringwood-Context", "AgEA"), 400, "CONTEXT_INVALID"),
        (("Ringwood-Consistency", "all"), 400, "PARAMETER_INVALID"),
    ] {
        let answer = strong.call("PUT", "/raw/a", &[header], "lost").await;
        assert_refused(&answer, status, code);
    }
    for (path, status, code) in [
        ("/raw/a?ttl=0", 422, "TTL_INVALID"),
        ("/raw/a?lease=x", 400, "LEASE_INVALID"),
        ("/raw/a?lease=7", 404, "LEASE_NOT_FOUND"),
        ("/raw/a?read=stale", 400, "PARAMETER_INVALID"),
        ("/raw/", 400, "KEY_EMPTY"),
    ] {
        assert_refused(&strong.call("PUT", path, &[], "lost").await, status, code);
    }
    for path in ["/batch", "/txn"] {
        let answer = strong.call("POST", path, &[("If-Match", "*")], "{}").await;
        assert_refused(&answer, 422, "CONDITION_UNSUPPORTED");
    }
    assert_eq!(revision(&strong.get("/raw/a").await), current);
}

#[tokio::test]
async fn read_modes_are_validated_and_reported() {
    let (_server, mut strong) = standalone(json!({})).await;
    let current = strong.put("a", "1").await;
    for (query, level) in [
        ("", "quorum"),
        ("read=leader", "quorum"),
        ("read=follower", "quorum"),
        ("read=stale", "one"),
        ("r=1", "one"),
        ("max_stale_ms=500", "one"),
        (&format!("min_revision={current}"), "one"),
    ] {
        let answer = strong.get(&format!("/raw/a?{query}")).await;
        assert_eq!(answer.body, b"1", "{query}");
        assert_eq!(answer.header("ringwood-replicas"), Some(level), "{query}");
    }
    for (query, code) in [
        ("read=any", "PARAMETER_INVALID"),
        ("read=leader&max_stale_ms=5", "PARAMETER_INVALID"),
        ("min_revision=1.5", "REVISION_INVALID"),
        ("min_revision=99999999999", "FUTURE_REVISION"),
        ("lease=1", "PARAMETER_INVALID"),
    ] {
        assert_eq!(strong.get(&format!("/raw/a?{query}")).await.code(), code);
    }
}

#[tokio::test]
async fn eventual_namespace_rejects_the_operations_of_strong_ones() {
    let server = Running::start().await;
    let mut eventual = Strong::connect(server.address, "default").await;
    for path in ["/txn", "/leases", "/locks/a"] {
        assert_refused(&eventual.post(path, json!({})).await, 409, "OTHER_KIND");
    }
    assert_eq!(eventual.get("/watch").await.code(), "OTHER_KIND");
    let stale = eventual.get("/raw/a?read=stale").await;
    assert_eq!(stale.code(), "PARAMETER_INVALID");
    assert!(text(&stale.json()["detail"]).contains("in a strong namespace"));
}

#[tokio::test]
async fn unknown_namespace_is_not_treated_as_eventual() {
    let server = Running::start().await;
    let mut missing = Strong::connect(server.address, "none").await;
    assert_refused(&missing.txn(json!({})).await, 404, "NAMESPACE_NOT_FOUND");
    for path in ["/raw/a?read=leader", "/kv?snapshot=true"] {
        assert_eq!(missing.get(path).await.code(), "NAMESPACE_NOT_FOUND");
    }
}

#[tokio::test]
async fn counter_is_a_decimal_value_that_cannot_overflow() {
    let (_server, mut strong) = standalone(json!({})).await;
    assert_eq!(strong.get("/counters/n").await.code(), "KEY_NOT_FOUND");
    assert_eq!(ok(strong.post("/counters/n", json!({})).await)["value"], 1);
    let lowered = strong.post("/counters/n", json!({"by": -6})).await;
    assert_eq!(ok(lowered)["value"], -5);
    assert_eq!(strong.value("n").await.unwrap(), "-5");
    let too_low = strong.post("/counters/n", json!({"by": i64::MIN})).await;
    assert_refused(&too_low, 409, "COUNTER_OVERFLOW");
    assert_eq!(ok(strong.get("/counters/n").await)["value"], -5);
    strong.put("word", "five").await;
    let word = strong.post("/counters/word", json!({})).await;
    assert_refused(&word, 409, "NOT_AN_INTEGER");
    assert_eq!(strong.get("/counters/word").await.code(), "NOT_AN_INTEGER");
    let set = strong.post("/sets/n", json!({"add": ["x"]})).await;
    assert_refused(&set, 409, "OTHER_KIND");
}

#[tokio::test]
async fn idempotency_key_replays_the_first_result_and_rejects_another_request() {
    let (_server, mut strong) = standalone(json!({})).await;
    let once = [("Idempotency-Key", "once")];
    for replayed in [None, Some("true")] {
        let answer = strong.call("POST", "/counters/n?ttl=900", &once, "").await;
        assert_eq!(answer.header("idempotent-replayed"), replayed);
        assert_eq!(ok(answer)["value"], 1);
        let with_id = strong.post("/counters/m", json!({"id": "x"})).await;
        assert_eq!(ok(with_id)["value"], 1);
    }
    let other = strong.call("PUT", "/raw/n", &once, "9").await;
    assert_refused(&other, 422, "IDEMPOTENCY_KEY_REUSED");
    assert_eq!(strong.value("n").await.unwrap(), "1");

    // A retry of a refused write stays refused, although its precondition holds by then.
    let guarded = [("Idempotency-Key", "guarded"), ("If-None-Match", "*")];
    for _ in 0..2 {
        let answer = strong.call("PUT", "/raw/n", &guarded, "9").await;
        assert_refused(&answer, 412, "PRECONDITION_FAILED");
        strong.delete("/raw/n").await;
    }
}

#[tokio::test]
async fn batch_items_fail_alone_and_scans_merge_the_shards() {
    let (_server, mut strong) = standalone(json!({"shards": 4, "value_len_max": 8})).await;
    let keys: Vec<String> = (10..40).map(|n| format!("k/{n}")).collect();
    let puts = keys
        .iter()
        .map(|key| json!({"op": "put", "key": key, "value": key}));
    let others = [
        json!({"op": "put", "key": "k/big", "value": "123456789"}),
        json!({"op": "put", "key": "k/ttl", "value": "", "ttl": 0}),
        json!({"op": "get", "key": ""}),
        json!({"op": "get", "key": "k/10"}),
        json!({"op": "delete", "key": "other"}),
        json!({"op": "get", "key": "other"}),
    ];
    let body = json!({"items": Vec::from_iter(puts.chain(others))});
    let report = ok(strong.post("/batch?encoding=utf8", body).await);
    let last = &report["results"].as_array().unwrap()[keys.len()..];
    let codes = json!(["VALUE_TOO_LARGE", "TTL_INVALID", "KEY_EMPTY"]);
    assert_eq!(column(&last[..3], "code"), codes);
    let statuses = json!(["found", "deleted", "missing"]);
    assert_eq!(column(&last[3..], "status"), statuses);
    assert_eq!(
        (&last[3]["value"], &report["failed"]),
        (&json!("k/10"), &json!(3))
    );
    let empty = ok(strong.post("/batch", json!({"items": []})).await);
    assert_eq!(empty["succeeded"], 0);

    assert_eq!(scan(&mut strong, "prefix=k/&limit=7", None).await, keys);
    let mut reversed = scan(&mut strong, "start=k/20&end=k/30&limit=3&reverse", None).await;
    reversed.reverse();
    assert_eq!(reversed, keys[10..20]);
    assert!(
        scan(&mut strong, "prefix=k/&start=x", None)
            .await
            .is_empty()
    );
    let cursor = text(&ok(strong.get("/kv?limit=1").await)["cursor"]);
    for (query, code) in [
        ("start=b&end=a", "RANGE_INVERTED"),
        ("limit=10001", "PARAMETER_INVALID"),
        ("cursor=nonsense", "CURSOR_INVALID"),
        (&format!("prefix=x&cursor={cursor}"), "CURSOR_INVALID"),
    ] {
        assert_eq!(strong.get(&format!("/kv?{query}")).await.code(), code);
    }
}

#[tokio::test]
async fn snapshot_scan_ignores_later_writes() {
    let (_server, mut strong) = standalone(json!({"shards": 4})).await;
    for key in ["a", "b", "c", "d"] {
        strong.put(key, "").await;
    }
    let query = "snapshot=true&limit=1";
    let first = ok(strong.get(&format!("/kv?{query}")).await);
    strong.delete("/raw/c").await;
    strong.put("e", "").await;
    let rest = scan(&mut strong, query, Some(text(&first["cursor"]))).await;
    assert_eq!(rest, ["b", "c", "d"]);
}

#[tokio::test]
async fn full_namespace_refuses_puts_and_accepts_deletes() {
    let (_server, mut strong) = standalone(json!({"bytes_max": 1000})).await;
    let (value, mut patience) = ("x".repeat(600), Patience::new());
    for n in 0.. {
        let answer = strong.call("PUT", &format!("/raw/{n}"), &[], &value).await;
        if answer.status != 204 {
            assert_refused(&answer, 507, "QUOTA_EXCEEDED");
            assert_eq!(strong.value(&n.to_string()).await, None);
            break;
        }
        patience.pause().await;
    }
    assert_eq!(strong.delete("/raw/0").await.status, 204);
}

/// Returns the keys of all pages from `cursor` on.
async fn scan(strong: &mut Strong, query: &str, mut cursor: Option<String>) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let from = cursor.map_or_else(String::new, |cursor| format!("&cursor={cursor}"));
        let page = ok(strong.get(&format!("/kv?{query}{from}")).await);
        let items = page["items"].as_array().unwrap();
        keys.extend(items.iter().map(|item| text(&item["key"])));
        cursor = page["cursor"].as_str().map(str::to_owned);
        if cursor.is_none() {
            return keys;
        }
    }
}
