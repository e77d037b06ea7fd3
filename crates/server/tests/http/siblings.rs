//! Concurrent writes over HTTP: siblings, counters and sets.

use ringwood_server::ServerConfig;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::cluster::cluster;
use crate::started;

const CARTS: &str = "/v1/namespaces/carts/raw/ada";

async fn make(client: &mut Client, name: &str, conflicts: &str) {
    let body = json!({ "name": name, "policy": { "conflicts": conflicts } });
    client.create_namespace(&body).await;
}

async fn put(client: &mut Client, value: &[u8], context: Option<&str>) -> Answer {
    let headers: Vec<_> = context
        .iter()
        .map(|one| ("Ringwood-Context", *one))
        .collect();
    client.call("PUT", CARTS, &headers, value).await
}

fn values(found: &Value) -> Vec<&str> {
    let values = found["values"].as_array().unwrap().iter();
    values.map(|one| one["value"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn errors_name_their_parameter_or_reason() {
    let (_server, mut client) = started().await;
    make(&mut client, "tags", "or-set").await;
    let strong = json!({ "name": "s", "policy": { "mode": "strong", "shards": 2 } });
    client.create_namespace(&strong).await;
    for (request, body, expected) in [
        ("GET default/watch", "", "needs_strong"),
        ("GET default/sets/a", "", "needs_sets"),
        ("GET tags/counters/a", "", "needs_counters"),
        ("PUT tags/raw/a", "1", "stores_sets"),
        (
            "PUT s/kv/a",
            r#"{"value":"","context":"x"}"#,
            "needs_eventual",
        ),
        ("PUT default/raw/a?lease=1", "1", "lease"),
        ("POST s/leases", r#"{"ttl":30}"#, "for_key"),
        ("PUT s", r#"{"bytes_max":0}"#, "bytes_max"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let path = format!("/v1/namespaces/{path}");
        let headers = [("Content-Type", "application/json")];
        let answer = client.call(method, &path, &headers, body.as_bytes()).await;
        let field = match answer.code().as_str() {
            "PARAMETER_INVALID" | "NAMESPACE_INVALID" => "parameter",
            _ => "reason",
        };
        assert_eq!(answer.json()[field], expected, "{request}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn siblings_are_told_apart_from_values_and_resolved_with_their_context() {
    let (_server, mut client) = started().await;
    make(&mut client, "carts", "siblings").await;
    for value in [b"milk", b"beer"] {
        assert_eq!(put(&mut client, value, None).await.status, 204);
    }
    let raw = client.get(CARTS).await;
    raw.assert_problem(409, "SIBLINGS");
    assert_eq!(raw.json()["values"].as_array().unwrap().len(), 2);
    let found = client
        .get("/v1/namespaces/carts/kv/ada?encoding=utf8")
        .await;
    let found = found.json();
    assert_eq!(values(&found), ["beer", "milk"]);
    let context = found["context"].as_str().unwrap();
    assert_eq!(raw.header("ringwood-context"), Some(context));
    let page = client
        .get("/v1/namespaces/carts/kv?encoding=utf8")
        .await
        .json();
    assert_eq!(values(&page["items"][0]), ["beer", "milk"]);
    let batch = json!({ "items": [{ "op": "get", "key": "ada", "encoding": "utf8" }] });
    let batch = client
        .json("POST", "/v1/namespaces/carts/batch", &batch)
        .await
        .json();
    assert_eq!(values(&batch["results"][0]), ["beer", "milk"]);
    // A value that was written after the read is kept.
    put(&mut client, b"eggs", None).await;
    assert_eq!(
        put(&mut client, b"milk, beer", Some(context)).await.status,
        204
    );
    let found = client
        .get("/v1/namespaces/carts/kv/ada?encoding=utf8")
        .await
        .json();
    assert_eq!(values(&found), ["milk, beer", "eggs"]);
    let context = found["context"].as_str().unwrap();
    let resolved = put(&mut client, b"all", Some(context)).await;
    assert_eq!(client.get(CARTS).await.body, b"all");
    let context = resolved.header("ringwood-context").unwrap().to_owned();
    put(&mut client, b"more", Some(&context)).await;
    assert_eq!(
        client.get(CARTS).await.body,
        b"more",
        "an answer's context covers what was written"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_removes_what_its_client_has_seen() {
    let (_server, mut client) = started().await;
    make(&mut client, "carts", "siblings").await;
    let first = put(&mut client, b"seen", None).await;
    put(&mut client, b"unseen", None).await;
    let context = [(
        "Ringwood-Context",
        first.header("ringwood-context").unwrap(),
    )];
    assert_eq!(
        client.call("DELETE", CARTS, &context, b"").await.status,
        204
    );
    assert_eq!(client.get(CARTS).await.body, b"unseen");
    assert_eq!(client.delete(CARTS).await.status, 204);
    assert_eq!(client.get(CARTS).await.code(), "KEY_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread")]
async fn contexts_that_were_not_given_out_for_a_key_are_refused() {
    let (_server, mut client) = started().await;
    make(&mut client, "carts", "siblings").await;
    let stored = put(&mut client, b"value", None).await;
    let good = stored.header("ringwood-context").unwrap().to_owned();
    let of_lww = client.put("/kv/ada", b"value").await;
    let (text, tag) = good.split_once('.').unwrap();
    let long = format!("{}.{tag}", "A".repeat(40_000));
    let forged = format!("{}{tag}", text.replace('A', "B") + ".");
    for bad in [
        "",
        ".",
        text,
        &good[..good.len() - 1],
        &long,
        &forged,
        of_lww.header("ringwood-context").unwrap(),
    ] {
        let refused = put(&mut client, b"never", Some(bad)).await;
        assert_eq!(
            refused.refusal(),
            (400, "CONTEXT_INVALID".into(), "not_applied".into()),
            "{}",
            bad.len()
        );
    }
    let headers = [("Ringwood-Context", &good[..])];
    let elsewhere = "/v1/namespaces/carts/raw/bob";
    let refused = client.call("PUT", elsewhere, &headers, b"never").await;
    assert_eq!(refused.code(), "CONTEXT_INVALID");
    assert_eq!(client.get(CARTS).await.body, b"value");
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_count_and_sets_have_elements() {
    let (_server, mut client) = started().await;
    let (counter, set) = ("/v1/counters/hits", "/v1/sets/tags");
    assert_eq!(client.get(counter).await.code(), "KEY_NOT_FOUND");
    assert_eq!(client.get(set).await.code(), "KEY_NOT_FOUND");
    assert_eq!(
        client
            .json("POST", counter, &json!({ "by": 5 }))
            .await
            .json(),
        json!({ "value": 5 })
    );
    assert_eq!(
        client.call("POST", counter, &[], b"").await.json(),
        json!({ "value": 6 })
    );
    for _ in 0..3 {
        let once = json!({ "by": -2, "id": "once" });
        assert_eq!(
            client.json("POST", counter, &once).await.json(),
            json!({ "value": 4 })
        );
    }
    assert_eq!(client.get(counter).await.json(), json!({ "value": 4 }));
    let text = client.get("/v1/namespaces/counters/raw/hits").await;
    assert_eq!(text.body, b"4");
    client.put("/v1/namespaces/counters/raw/hits", b"40").await;
    assert_eq!(client.get(counter).await.json(), json!({ "value": 40 }));
    assert_eq!(client.delete(counter).await.status, 200);
    assert_eq!(client.get(counter).await.code(), "KEY_NOT_FOUND");

    let added = client
        .json("POST", set, &json!({ "add": ["b", "a", "c"] }))
        .await
        .json();
    assert_eq!(added["elements"], json!(["a", "b", "c"]));
    client.json("POST", set, &json!({ "add": ["a"] })).await;
    let remove = json!({ "remove": ["a", "b"], "context": added["context"] });
    let left = client.json("POST", set, &remove).await.json();
    assert_eq!(
        left["elements"],
        json!(["a", "c"]),
        "a was added again since"
    );
    client
        .json("POST", set, &json!({ "remove": ["a", "c"] }))
        .await;
    assert_eq!(client.get(set).await.code(), "KEY_NOT_FOUND");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_keeps_values_of_its_kind() {
    let (_server, mut client) = started().await;
    make(&mut client, "numbers", "g-counter").await;
    make(&mut client, "tags", "g-set").await;
    let by = |by: i64| json!({ "by": by });
    for (path, body) in [
        ("/v1/namespaces/default/counters/a", by(1)),
        ("/v1/namespaces/tags/counters/a", by(1)),
        ("/v1/namespaces/numbers/counters/a", by(-1)),
        ("/v1/namespaces/numbers/sets/a", json!({ "add": ["x"] })),
        ("/v1/namespaces/tags/sets/a", json!({ "remove": ["x"] })),
    ] {
        assert_eq!(
            client.json("POST", path, &body).await.code(),
            "OTHER_KIND",
            "{path}"
        );
    }
    let text = client.put("/v1/namespaces/numbers/raw/a", b"many").await;
    assert_eq!(text.code(), "OTHER_KIND");
    let lone = client.put("/v1/namespaces/tags/raw/a", b"").await;
    assert_eq!(lone.code(), "OTHER_KIND");
    let body = json!({ "name": "n", "policy": { "conflicts": "or-set", "routing": "braces" } });
    let refused = client.json("POST", "/v1/namespaces", &body).await;
    assert_eq!(refused.code(), "NAMESPACE_INVALID");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_grows_or_counts_does_not_expire() {
    let (_server, mut client) = started().await;
    make(&mut client, "numbers", "pn-counter").await;
    make(&mut client, "tags", "g-set").await;
    make(&mut client, "labels", "or-set").await;
    let refused = (409, "OTHER_KIND".into(), "not_applied".into());
    for path in [
        "/v1/namespaces/numbers/raw/a?ttl=9",
        "/v1/namespaces/tags/raw/a%00x?ttl=9",
    ] {
        assert_eq!(client.put(path, b"5").await.refusal(), refused, "{path}");
        let body = json!({ "value": "NQ==", "ttl": 9 });
        let path = path.replace("/raw/", "/kv/").replace("?ttl=9", "");
        let told = client.json("PUT", &path, &body).await.refusal();
        assert_eq!(told, refused, "{path}");
        assert_eq!(client.get(&path).await.code(), "KEY_NOT_FOUND", "{path}");
        let forever = client.put(&format!("{path}?ttl=never"), b"5").await;
        assert_eq!(forever.status, 200, "{path}: {forever:?}");
    }
    let set = "/v1/namespaces/labels/sets/a";
    client
        .json("POST", set, &json!({ "add": ["x", "y"] }))
        .await;
    let put = client
        .put("/v1/namespaces/labels/raw/a%00x?ttl=1", b"")
        .await;
    assert_eq!(put.status, 204);
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    assert_eq!(client.get(set).await.json()["elements"], json!(["y"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_set_that_is_refused_does_nothing() {
    let (_server, mut client) = started().await;
    make(&mut client, "growing", "g-set").await;
    for (set, change, code) in [
        (
            "/v1/sets/a",
            json!({ "add": ["x", "y".repeat(66_000)], "remove": ["old"] }),
            "KEY_TOO_LARGE",
        ),
        (
            "/v1/sets/a",
            json!({ "add": ["x"], "remove": ["old"], "context": "none" }),
            "CONTEXT_INVALID",
        ),
        (
            "/v1/namespaces/growing/sets/a",
            json!({ "add": ["x"], "remove": ["old"] }),
            "OTHER_KIND",
        ),
    ] {
        client.json("POST", set, &json!({ "add": ["old"] })).await;
        let refused = client.json("POST", set, &change).await;
        assert_eq!(refused.code(), code, "{refused:?}");
        assert_eq!(refused.refusal().2, "not_applied", "{code}");
        let left = client.get(set).await.json();
        assert_eq!(left["elements"], json!(["old"]), "{code}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_that_cannot_count_so_far_says_so_and_stays() {
    let (_server, mut client) = started().await;
    make(&mut client, "growing", "g-counter").await;
    let refused = |code: &str| (409, code.to_owned(), "not_applied".to_owned());
    let (path, raw) = ("/v1/counters/a", "/v1/namespaces/counters/raw/a");
    for (first, next) in [(i64::MAX, 1), (i64::MIN, -1)] {
        client.put(raw, b"0").await;
        client.json("POST", path, &json!({ "by": first })).await;
        let beyond = client.json("POST", path, &json!({ "by": next })).await;
        assert_eq!(beyond.refusal(), refused("COUNTER_OVERFLOW"));
        assert_eq!(beyond.json()["retryable"], false);
        assert_eq!(beyond.header("retry-after"), None);
        assert_eq!(client.get(path).await.json(), json!({ "value": first }));
    }
    // The change from the minimum to the maximum does not fit in one increment.
    let far = client.put(raw, i64::MAX.to_string().as_bytes()).await;
    assert_eq!(far.refusal(), refused("COUNTER_OVERFLOW"));
    assert_eq!(client.get(path).await.json(), json!({ "value": i64::MIN }));

    let raw = "/v1/namespaces/growing/raw/a";
    assert_eq!(client.put(raw, b"5").await.status, 204);
    assert_eq!(client.put(raw, b"4").await.refusal(), refused("OTHER_KIND"));
    assert_eq!(client.get(raw).await.body, b"5");
}

/// Clients write concurrently, each through a different node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_keep_and_count_what_each_of_them_was_told() {
    let members = cluster(3, ServerConfig::default()).await;
    for member in &members {
        let node = &member.running.node;
        for (name, conflicts) in [
            ("carts", ringwood_node::ConflictPolicy::Siblings),
            ("counters", ringwood_node::ConflictPolicy::PnCounter),
        ] {
            let policy = ringwood_node::Policy {
                conflicts,
                ..ringwood_node::Policy::default()
            };
            node.namespace_admin().create(name, policy).unwrap();
        }
    }
    let writes = members.iter().enumerate().map(|(at, member)| async move {
        let mut client = member.client().await;
        assert_eq!(
            put(&mut client, at.to_string().as_bytes(), None)
                .await
                .status,
            204
        );
        for _ in 0..20 {
            let counted = client.json("POST", "/v1/counters/hits", &json!({})).await;
            assert_eq!(counted.status, 200, "{counted:?}");
        }
    });
    futures_join(writes).await;
    for member in &members {
        let mut client = member.client().await;
        let found = client
            .get("/v1/namespaces/carts/kv/ada?encoding=utf8")
            .await
            .json();
        let mut found = values(&found);
        found.sort_unstable();
        assert_eq!(found, ["0", "1", "2"]);
        assert_eq!(
            client.get("/v1/counters/hits").await.json(),
            json!({ "value": 60 })
        );
    }
}

async fn futures_join<F: Future<Output = ()>>(all: impl Iterator<Item = F>) {
    let mut all: Vec<_> = all.map(Box::pin).collect();
    std::future::poll_fn(|context| {
        all.retain_mut(|one| one.as_mut().poll(context).is_pending());
        match all.is_empty() {
            true => std::task::Poll::Ready(()),
            false => std::task::Poll::Pending,
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_that_names_its_actor_is_counted_by_no_other() {
    let (_server, mut client) = started().await;
    let counter = "/v1/counters/hits";
    let first = client.json("POST", counter, &json!({ "by": 0 })).await;
    let actor = first.header("ringwood-actor").unwrap();
    for _ in 0..2 {
        client
            .json("POST", counter, &json!({ "id": "one", "actor": actor }))
            .await;
    }
    let gone = client
        .json("POST", counter, &json!({ "id": "two", "actor": "7" }))
        .await;
    assert_eq!(gone.refusal(), (409, "ACTOR_GONE".into(), "unknown".into()));
    assert_eq!(client.get(counter).await.json(), json!({ "value": 1 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_knows_of_a_count_with_an_id_while_its_actor_is_away() {
    let mut members = cluster(3, ServerConfig::default()).await;
    for member in &members {
        make(&mut member.client().await, "counters", "pn-counter").await;
    }
    let counter = "/v1/counters/hits";
    let mut client = members[2].client().await;
    let first = client.json("POST", counter, &json!({ "by": 0 })).await;
    let count = json!({ "id": "one", "actor": first.header("ringwood-actor") });
    assert_eq!(client.json("POST", counter, &count).await.status, 200);
    members[2].cut_off().await;
    let mut client = members[0].client().await;
    assert_eq!(
        client.json("POST", counter, &count).await.refusal(),
        (503, "INSUFFICIENT_REPLICAS".into(), "unknown".into())
    );
    assert_eq!(client.get(counter).await.json(), json!({ "value": 1 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_too_long_for_a_context_is_counted_and_has_one_for_each_part() {
    let (_server, mut client) = started().await;
    let set = "/v1/sets/long";
    let elements: Vec<_> = (0..=1024).map(|at| format!("{at:04}")).collect();
    for some in elements.chunks(256) {
        let added = client.json("POST", set, &json!({ "add": some })).await;
        assert_eq!(added.json()["context"].is_null(), some.len() == 1);
    }
    let metrics = String::from_utf8(client.get("/metrics").await.body).unwrap();
    assert!(metrics.contains("\nringwood_contexts_withheld_total 1\n"));

    let first = client.get(&format!("{set}?limit=1000")).await.json();
    assert!(first["context"].is_string());
    let rest = format!("{set}?cursor={}", first["cursor"].as_str().unwrap());
    let context = client.get(&rest).await.json()["context"].take();
    client.json("POST", set, &json!({ "add": ["1024"] })).await;
    let remove = json!({ "remove": ["0000", "1023", "1024"], "context": context });
    let left = client.json("POST", set, &remove).await.json();
    let has = |one: &str| left["elements"].as_array().unwrap().contains(&one.into());
    // "0000" is on another page, "1023" was read, and "1024" was added again after the read.
    assert_eq!(["0000", "1023", "1024"].map(has), [true, false, true]);
}
