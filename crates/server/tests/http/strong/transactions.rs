//! Transactions: conditions, branches, atomicity across shards, and invalid bodies.

use super::*;

fn put(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
}

#[tokio::test]
async fn operations_run_in_order_and_report_their_results() {
    let (_server, mut strong) = standalone(json!({})).await;
    strong.put("old/1", "").await;
    strong.put("old/2", "").await;
    let then = json!([
        put("n", "40"),
        {"op": "increment", "key": "n", "by": 2},
        {"op": "get", "key": "n"},
        {"op": "delete_range", "prefix": "old/"},
        {"op": "delete", "key64": "_w"},
        {"op": "get", "key": "old/1"},
    ]);
    let reply = ok(strong.txn(json!({"then": then})).await);
    let revision = &reply["revision"];
    let expected = json!([
        {"status": "stored", "key": "n", "revision": revision},
        {"status": "incremented", "key": "n", "revision": revision, "total": 42},
        {"status": "found", "key": "n", "value": "42", "encoding": "utf8",
         "revision": revision, "create_revision": revision},
        {"status": "deleted", "deleted": 2},
        {"status": "deleted", "key64": "_w", "deleted": 0},
        {"status": "missing", "key": "old/1"},
    ]);
    assert_eq!(
        (&reply["succeeded"], &reply["results"]),
        (&json!(true), &expected)
    );
    assert_eq!(ok(strong.txn(json!({})).await)["succeeded"], true);
}

#[tokio::test]
async fn failed_condition_is_named_and_selects_the_else_branch() {
    let (_server, mut strong) = standalone(json!({})).await;
    let created = strong.put("a", "first").await.to_string();
    let current = strong.put("a", "m").await.to_string();
    for (mut condition, holds) in [
        (json!({"revision": current}), true),
        (json!({"revision": created}), false),
        (json!({"revision": created, "is": "greater"}), true),
        (json!({"create_revision": created}), true),
        (
            json!({"create_revision": created, "is": "not_equal"}),
            false,
        ),
        (json!({"exists": false}), false),
        (json!({"value": "z", "is": "less"}), true),
        (json!({"value": "bQ==", "encoding": "base64"}), true),
        (json!({"lease": "7"}), false),
    ] {
        condition["key"] = "a".into();
        let body = json!({
            "if": [{"key": "none", "revision": "0"}, condition],
            "then": [put("branch", "then")],
            "else": [put("branch", "else"), {"op": "get", "key": "a"}],
        });
        let reply = ok(strong.txn(body).await);
        assert_eq!(reply["succeeded"], holds, "{condition}");
        let branch = strong.value("branch").await.unwrap();
        assert_eq!(branch, if holds { "then" } else { "else" });
        if !holds {
            assert_eq!(reply["failed"], 1);
            assert_eq!(reply["results"][1]["revision"], current);
        }
    }
}

#[tokio::test]
async fn transaction_across_shards_applies_everywhere_or_nowhere() {
    let (_server, mut strong) = standalone(json!({"shards": 8})).await;
    strong.put("word", "five").await;
    let increments = (0..20).map(|n| json!({"op": "increment", "key": format!("n/{n}")}));
    let increments: Vec<Value> = increments.collect();
    let count = async |strong: &mut Strong| {
        let page = ok(strong.get("/kv?prefix=n/&encoding=utf8").await);
        column(page["items"].as_array().unwrap(), "value")
    };

    let failing = [
        &increments[..],
        &[json!({"op": "increment", "key": "word"})],
    ]
    .concat();
    let answer = strong.txn(json!({"then": failing})).await;
    assert_refused(&answer, 409, "NOT_AN_INTEGER");
    let guarded = json!({"if": [{"key": "word", "exists": false}], "then": increments});
    assert_eq!(ok(strong.txn(guarded).await)["failed"], 0);
    let with_else = json!({"then": increments, "else": [put("a", "")]});
    assert_refused(&strong.txn(with_else).await, 422, "TRANSACTION_INVALID");
    assert_eq!(count(&mut strong).await, json!([]));

    let (once, body) = ([("Idempotency-Key", "t")], json!({"then": increments}));
    for replayed in [None, Some("true")] {
        let answer = strong.call("POST", "/txn", &once, &body.to_string()).await;
        assert_eq!(answer.header("idempotent-replayed"), replayed);
        assert_eq!(ok(answer)["results"][19]["total"], 1);
    }
    assert_eq!(count(&mut strong).await, json!(vec!["1"; 20]));
    let clear = json!({"then": [{"op": "delete_range", "start": "n/", "end": "o"}]});
    assert_eq!(ok(strong.txn(clear).await)["results"][0]["deleted"], 20);
}

#[tokio::test]
async fn range_token_detects_a_new_a_changed_and_a_deleted_key() {
    let (_server, mut strong) = standalone(json!({"shards": 4})).await;
    strong.put("r/1", "").await;
    for (method, key, holds) in [
        ("PUT", "outside", true),
        ("PUT", "r/2", false),
        ("PUT", "r/1", false),
        ("DELETE", "r/1", false),
    ] {
        let token = ok(strong.get("/kv?prefix=r/").await)["range_token"].take();
        strong.call(method, &format!("/raw/{key}"), &[], "").await;
        let conditions = json!([{"key": "none", "exists": false}, {"range": token}]);
        let body = json!({"if": conditions, "then": [put("x", "")]});
        let reply = ok(strong.txn(body).await);
        assert_eq!(
            reply["failed"],
            json!((!holds).then_some(1)),
            "{method} {key}"
        );
    }
    let mut other = Strong::create(strong.address, "other", json!({"shards": 4})).await;
    let foreign = ok(other.get("/kv").await)["range_token"].take();
    let answer = strong.txn(json!({"if": [{"range": foreign}]})).await;
    assert_refused(&answer, 400, "CURSOR_INVALID");
}

#[tokio::test]
async fn invalid_transaction_names_its_mistake_and_changes_nothing() {
    let (_server, mut strong) = standalone(json!({})).await;
    let mut check = async |part: &str, element: Value, code: &str| {
        let mut body = json!({"then": [put("a", "lost")], "if": [{"key": "a", "exists": false}]});
        body[part].as_array_mut().unwrap().push(element.clone());
        let answer = strong.txn(body).await;
        assert_eq!(answer.code(), code, "{element}");
        assert_eq!(answer.json()["outcome"], "not_applied");
        text(&answer.json()["detail"])
    };
    for (condition, code) in [
        (json!({"key": "a"}), "PARAMETER_INVALID"),
        (json!({"key": "a", "revision": null}), "PARAMETER_INVALID"),
        (
            json!({"key": "a", "revision": "1", "exists": true}),
            "PARAMETER_INVALID",
        ),
        (
            json!({"key": "a", "exists": true, "is": "not_equal"}),
            "PARAMETER_INVALID",
        ),
        (json!({"exists": true}), "KEY_INVALID"),
        (json!({"key": "a", "revision": 41}), "REVISION_INVALID"),
        (
            json!({"key": "a", "create_revision": ""}),
            "REVISION_INVALID",
        ),
        (json!({"key": "a", "lease": 7}), "LEASE_INVALID"),
        (json!({"range": "nonsense"}), "CURSOR_INVALID"),
    ] {
        assert!(check("if", condition, code).await.starts_with("if[1]: "));
    }
    for (operation, code) in [
        (json!({"op": "put", "key": "b"}), "PARAMETER_INVALID"),
        (
            json!({"op": "put", "key": "b", "value": "", "ttl": 0}),
            "TTL_INVALID",
        ),
        (
            json!({"op": "delete", "key": "b", "prefix": "b"}),
            "PARAMETER_INVALID",
        ),
        (
            json!({"op": "increment", "key": "b", "value": "5"}),
            "PARAMETER_INVALID",
        ),
        (json!({"op": "delete_range"}), "PARAMETER_INVALID"),
        (
            json!({"op": "delete_range", "prefix": ""}),
            "PARAMETER_INVALID",
        ),
        (
            json!({"op": "delete_range", "start": "b", "end": "a"}),
            "RANGE_INVERTED",
        ),
    ] {
        assert!(
            check("then", operation, code)
                .await
                .starts_with("then[1]: ")
        );
    }
    let future = json!({"key": "a", "revision": "99999999999"});
    check("if", future, "FUTURE_REVISION").await;
    check("if", json!({"key": "a", "rev": "1"}), "JSON_INVALID").await;
    check("if", json!({"key": "", "exists": true}), "KEY_EMPTY").await;
    check("then", json!({"op": "get", "key": ""}), "KEY_EMPTY").await;
    check("then", json!({"op": "set", "key": "b"}), "JSON_INVALID").await;
    assert_eq!(strong.value("a").await, None);
}

#[tokio::test]
async fn transaction_over_a_limit_is_refused_whole() {
    let (_server, mut strong) = standalone(json!({})).await;
    let increment = json!({"op": "increment", "key": "n"});
    let answer = strong.txn(json!({"then": vec![&increment; 10_001]})).await;
    assert_refused(&answer, 413, "TRANSACTION_TOO_LARGE");
    let reply = ok(strong.txn(json!({"then": vec![&increment; 10_000]})).await);
    assert_eq!(reply["results"][9_999]["total"], 10_000);

    // The log segments of a test node are too small for these puts.
    let value = "x".repeat(900 << 10);
    let puts = ["a", "b", "c"].map(|key| put(key, &value));
    let answer = strong.txn(json!({"then": puts})).await;
    assert_refused(&answer, 413, "TRANSACTION_TOO_LARGE");
    assert_eq!(strong.value("a").await, None);
    strong.put("big", &value).await;
    let mut reads = vec![json!({"op": "get", "key": "big"}); 10];
    reads.insert(0, increment);
    let answer = strong.txn(json!({"then": reads})).await;
    assert_refused(&answer, 413, "TRANSACTION_TOO_LARGE");
    assert_eq!(strong.value("n").await.unwrap(), "10000");
}
