//! The details of a scope: watches, cursors, leases, idempotency keys, and the reports that it sees.

use ringwood_api::json::{Role as ApiRole, TokenBody};

use super::*;
use crate::config_with_tokens;
use crate::members::{self, Whole};

fn keys(items: &Value) -> Vec<String> {
    let items = items.as_array().unwrap().iter();
    items.map(|item| text(&item["key"])).collect()
}

#[tokio::test]
async fn watch_of_all_keys_delivers_only_those_of_the_scope() {
    let secured = Secured::start().await;
    let (mut watcher, mut root) = (secured.tenant("a").await, secured.user(ROOT).await);
    assert_eq!(
        watcher.get(&format!("{STRONG_PATH}/watch")).await.status,
        200
    );
    for key in ["a", "a.", "a0", "a/1", "b/1", "a/2"] {
        root.put(key).await;
    }
    let mut seen = Vec::new();
    while seen.last().is_none_or(|key| key != "a/2") {
        seen.extend(keys(&watcher.line().await["events"]));
    }
    assert_eq!(seen, ["a/1", "a/2"]);
}

#[tokio::test]
async fn cursor_and_range_token_of_another_tenant_are_useless() {
    let secured = Secured::start().await;
    let (mut a, mut b) = (secured.tenant("a").await, secured.tenant("b").await);
    b.put("b/1").await;
    b.put("b/2").await;
    let (scan, txn) = (
        format!("{STRONG_PATH}/kv?limit=1"),
        format!("{STRONG_PATH}/txn"),
    );
    let page = b.ok("GET", &scan, Value::Null).await;
    let next = format!("{scan}&cursor={}", text(&page["cursor"]));
    assert_eq!(a.get(&next).await.code(), "CURSOR_INVALID");
    assert_eq!(
        keys(&b.ok("GET", &next, Value::Null).await["items"]),
        ["b/2"]
    );
    let unchanged = json!({"if": [{"range": page["range_token"]}]});
    assert_eq!(
        a.call("POST", &txn, unchanged.clone()).await.code(),
        "FORBIDDEN"
    );
    assert_eq!(b.ok("POST", &txn, unchanged).await["succeeded"], true);
}

#[tokio::test]
async fn lease_belongs_to_its_prefix_and_its_grant_can_be_retried() {
    let secured = Secured::start().await;
    let (mut a, mut b) = (secured.tenant("a").await, secured.tenant("b").await);
    let leases = format!("{STRONG_PATH}/leases");
    let grant = async |user: &mut User| {
        let retry = [("Idempotency-Key", "once")];
        user.send("POST", &leases, &retry, &json!({"ttl": 600}))
            .await;
        text(&user.client.answer(false).await.json()["lease"])
    };
    let (of_a, of_b) = (grant(&mut a).await, grant(&mut b).await);
    assert_ne!(of_a, of_b);
    assert_eq!(grant(&mut a).await, of_a);
    // A new token for the same prefix takes over the lease, and so can an unlimited one.
    let path = format!("{leases}/{of_a}");
    for token in [
        &secured.issue("next", Role::Writer, Some((STRONG, "a/"))),
        ROOT,
    ] {
        assert_eq!(secured.user(token).await.get(&path).await.status, 200);
    }
    let chosen = a
        .call("POST", &leases, json!({"ttl": 600, "id": "7"}))
        .await;
    assert_eq!(
        chosen.refusal(),
        (403, "FORBIDDEN".into(), "not_applied".into())
    );
}

/// An idempotency key determines the id of a lease, so a dropped namespace reveals it for its successor.
#[tokio::test]
async fn grant_passes_over_an_id_that_is_taken() {
    let (leases, retry) = (
        format!("{STRONG_PATH}/leases"),
        [("Idempotency-Key", "once")],
    );
    let grant = async |user: &mut User| {
        user.send("POST", &leases, &retry, &json!({"ttl": 600}))
            .await;
        text(&user.client.answer(false).await.json()["lease"])
    };
    let secured = Secured::start().await;
    let taken = grant(&mut secured.tenant("a").await).await;
    let mut root = secured.user(ROOT).await;
    root.ok("DELETE", STRONG_PATH, Value::Null).await;
    secured.create(STRONG, json!({"mode": "strong"})).await;
    let token = secured.issue("next", Role::Writer, Some((STRONG, "a/")));
    let mut tenant = secured.user(&token).await;
    tenant
        .ok("POST", &leases, json!({"ttl": 600, "id": taken}))
        .await;
    let next = grant(&mut tenant).await;
    assert_ne!(next, taken);
    assert_eq!(grant(&mut tenant).await, next);
}

#[tokio::test]
async fn reader_cannot_use_up_an_idempotency_key_or_create_a_database() {
    let secured = Secured::start().await;
    let token = secured.issue("reader", Role::Reader, None);
    let (txn, retry) = (format!("{STRONG_PATH}/txn"), [("Idempotency-Key", "once")]);
    for (token, op) in [(&*token, "get"), (ROOT, "increment")] {
        let mut user = secured.user(token).await;
        user.send(
            "POST",
            &txn,
            &retry,
            &json!({"then": [{"op": op, "key": "k"}]}),
        )
        .await;
        assert_eq!(user.client.answer(false).await.status, 200);
    }
    let exchanges = [("SELECT 7", "OK"), ("GET k", "-NOPERM")];
    secured.redis(&token).await.expect(&exchanges).await;
    assert!(secured.server.node.namespace("redis-7").is_err());
}

#[tokio::test]
async fn redis_tenant_sees_no_other_client_and_a_refusal_aborts_its_transaction() {
    let secured = Secured::start().await;
    let token = secured.issue("a", Role::Writer, Some((STRONG, "a/")));
    let (mut root, mut tenant) = (secured.redis(ROOT).await, secured.redis(&token).await);
    assert_eq!(root.call("CLIENT LIST").await.lines().count(), 2);
    assert_eq!(tenant.call("CLIENT LIST").await.lines().count(), 1);
    let exchanges = [
        ("SET a/1 1", "OK"),
        (
            "SET b/1 1",
            "-NOPERM the token is limited to the keys that start with \"a/\"",
        ),
        ("INCR a/1", "2"),
        ("MULTI", "OK"),
        ("INCR a/1", "QUEUED"),
        ("GET b/1", "-NOPERM"),
        ("EXEC", "-EXECABORT"),
        ("WATCH b/1", "-NOPERM"),
        ("MULTI", "OK"),
        ("INCR a/1", "QUEUED"),
        ("EXEC", "nil"),
        ("GET a/1", "2"),
        ("MOVE a/1 1", "-ERR Ringwood does not support"),
        ("COPY a/1 a/2 DB 1", "-ERR"),
        ("CLIENT KILL ID 1", "0"),
    ];
    tenant.expect(&exchanges).await;
    // The keys that an earlier token has watched are checked again.
    let login = format!("AUTH {token}");
    let exchanges = [
        ("WATCH b/1", "OK"),
        (&*login, "OK"),
        ("MULTI", "OK"),
        ("EXEC", "-NOPERM"),
    ];
    root.expect(&exchanges).await;
}

#[tokio::test]
async fn only_a_monitor_sees_the_details_of_the_node() {
    let secured = Secured::start().await;
    for (role, has_details) in [(Role::Monitor, true), (Role::Writer, false)] {
        let mut user = secured
            .user(&secured.issue(role.as_str(), role, None))
            .await;
        let node = user.ok("GET", "/v1/cluster/nodes/self", Value::Null).await;
        assert_eq!(node["data_dir"] != "", has_details, "{node}");
        assert!(node["limits"]["page_items"].as_u64().unwrap() > 0);
    }
}

#[tokio::test]
async fn sdk_routes_with_a_scoped_token_by_a_ring_without_other_namespaces() {
    use ringwood_client::admin::PolicySpec;
    use ringwood_client::{Client, Code, Method};

    let config = config_with_tokens(Tokens::parse(ROOT.as_bytes()).unwrap());
    let node = Whole::with(members::config("n1", None), config).await;
    let connect = |token: &str| {
        let builder = Client::builder([node.address.to_string()]).token(token);
        builder.timeout(PATIENCE).connect()
    };
    let root = connect(ROOT).await.unwrap();
    for name in ["app", "secret"] {
        let namespace = root.create_namespace(name, PolicySpec::strong()).await;
        namespace.unwrap().put("b/k", "v").await.unwrap();
    }
    let body = TokenBody {
        name: "a".into(),
        role: ApiRole::Writer,
        namespace: Some("app".into()),
        prefix: Some("a/".into()),
        expires_in: None,
    };
    let created = root.request(Method::Post, "/v1/tokens").json(&body).await;
    let created: Value = created.unwrap().json().unwrap();
    let tenant = connect(&text(&created["token"])).await.unwrap();
    let app = tenant.namespace("app");
    app.put("a/k", "v").await.unwrap();
    assert_eq!(app.get("a/k").await.unwrap().unwrap().value, "v");
    assert_eq!(
        app.get("b/k").await.unwrap_err().code(),
        Some(Code::Forbidden)
    );
    for path in [
        "/v1/cluster/ring",
        "/v1/cluster/nodes/self/leadership",
        "/v1/namespaces",
    ] {
        let report: Value = tenant
            .request(Method::Get, path)
            .await
            .unwrap()
            .json()
            .unwrap();
        let report = report.to_string();
        assert!(
            report.contains("\"app\"") && !report.contains("secret"),
            "{report}"
        );
    }
}
