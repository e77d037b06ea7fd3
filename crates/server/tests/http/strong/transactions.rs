//! Transactions: atomicity across shards, and limits.

use super::*;

fn put(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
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
