//! Watches: order, resumption, bad cursors, slow clients, and the ways in which a stream ends.

use http_body_util::BodyExt;
use ringwood_server::{ServerConfig, Tokens};

use super::*;
use crate::client::Http2;
use crate::config_with_tokens;

#[tokio::test]
async fn watch_delivers_each_change_of_its_keys_once_and_resumes_from_a_cursor() {
    let (_server, mut strong) = standalone(json!({})).await;
    strong.put("p/before", "").await;
    let (mut prefix, mut key) = (
        strong.watch("prefix=p/").await,
        strong.watch("key=p/a").await,
    );
    let first = strong.put("p/a", "1").await;
    let expected = json!({
        "op": "put", "key": "p/a", "value": "1", "encoding": "utf8",
        "revision": first.to_string(), "create_revision": first.to_string(), "version_count": 1,
    });
    assert_eq!(prefix.events(1).await, [expected]);
    let cursor = prefix.cursor.clone();
    strong.put("q", "").await;
    let both = json!([{"op": "delete", "key": "p/a"}, {"op": "put", "key": "p/ab", "value": "2"}]);
    let revision = ok(strong.txn(json!({"then": both})).await)["revision"].take();

    let mut resumed = strong.watch(&format!("prefix=p/&cursor={cursor}")).await;
    for watch in [&mut prefix, &mut resumed] {
        let events = watch.events(2).await;
        assert_eq!(column(&events, "key"), json!(["p/a", "p/ab"]));
        assert_eq!(column(&events, "cause"), json!(["requested", null]));
        assert_eq!(column(&events, "revision"), json!([revision, revision]));
    }
    strong.put("p/a", "3").await;
    assert_eq!(
        column(&key.events(3).await, "value"),
        json!(["1", null, "3"])
    );
}

#[tokio::test]
async fn watch_from_a_scan_misses_no_change_in_any_shard() {
    let (_server, mut strong) = standalone(json!({"shards": 4})).await;
    strong.put("listed", "").await;
    let cursor = text(&ok(strong.get("/kv").await)["watch_cursor"]);
    let keys: Vec<String> = (10..30).map(|n| n.to_string()).collect();
    for key in &keys {
        strong.put(key, "").await;
    }
    let mut watch = strong.watch(&format!("cursor={cursor}")).await;
    let mut events = watch.events(keys.len()).await;
    events.sort_by_key(|event| text(&event["key"]));
    assert_eq!(column(&events, "key"), json!(keys));
}

#[tokio::test]
async fn invalid_watch_is_refused_before_the_stream_starts() {
    let (server, mut strong) = standalone(json!({})).await;
    let cursor = strong.watch("").await.cursor;
    let other = Strong::create(server.address, "other", json!({})).await;
    let foreign = other.watch("").await.cursor;
    for (query, code) in [
        ("key=a&prefix=a", "PARAMETER_INVALID"),
        ("start=a", "PARAMETER_INVALID"),
        ("key=", "KEY_EMPTY"),
        ("key64=!", "KEY_INVALID"),
        ("cursor=", "CURSOR_INVALID"),
        (
            &format!("cursor={}", &cursor[..cursor.len() - 2]),
            "CURSOR_INVALID",
        ),
        (&format!("cursor={foreign}"), "CURSOR_INVALID"),
    ] {
        assert_eq!(strong.get(&format!("/watch?{query}")).await.code(), code);
    }
    assert_eq!(strong.call("HEAD", "/watch", &[], "").await.status, 200);
    let mut bare = Strong::create(server.address, "bare", json!({"history_seconds": 0})).await;
    assert_eq!(bare.get("/watch").await.code(), "OTHER_KIND");
}

#[tokio::test]
async fn cursor_behind_the_history_is_reported_as_compacted() {
    let (server, mut strong) = standalone(json!({"history_seconds": 1})).await;
    // This watcher stops reading in the middle of its second line.
    let mut client = Http2::with_window(server.address, 1 << 10).await;
    let uri = "http://localhost/v1/namespaces/s/watch";
    let mut stalled = client.call("GET", uri, &[], b"").await.into_body();
    stalled.frame().await.unwrap().unwrap();
    strong.put("big", &"x".repeat(64 << 10)).await;
    stalled.frame().await.unwrap().unwrap();
    strong.put("missed", "").await;

    let path = format!("/watch?cursor={}", strong.watch("").await.cursor);
    let mut patience = Patience::new();
    loop {
        strong.put("a", "").await;
        let answer = strong.another().await.get(&path).await;
        if answer.status != 200 {
            answer.assert_problem(410, "HISTORY_COMPACTED");
            break;
        }
        patience.check();
        sleep(Duration::from_millis(100)).await;
    }
    let rest = stalled.collect().await.unwrap().to_bytes();
    let last = str::from_utf8(&rest).unwrap().lines().last().unwrap();
    let last: Value = serde_json::from_str(last).unwrap();
    assert_eq!(last["error"]["code"], "HISTORY_COMPACTED");

    let cursor = text(&ok(strong.get("/kv").await)["watch_cursor"]);
    strong.watch(&format!("cursor={cursor}")).await;
}

/// The stream's flow-control window holds less than one value, so the server cannot send more.
#[tokio::test]
async fn watcher_that_does_not_read_holds_one_line_and_loses_nothing() {
    const VALUES: usize = 24;
    const VALUE_LEN: usize = 64 << 10;
    let (server, mut strong) = standalone(json!({})).await;
    let mut client = Http2::with_window(server.address, 1 << 10).await;
    let uri = "http://localhost/v1/namespaces/s/watch?encoding=utf8";
    let mut body = client.call("GET", uri, &[], b"").await.into_body();
    for n in 0..VALUES {
        strong.put(&format!("{n:02}"), &"x".repeat(VALUE_LEN)).await;
    }
    let held = metric(server.address, "ringwood_http_answer_bytes").await;
    assert!(held < 6 * VALUE_LEN as u64, "{held}");

    let (mut keys, mut line) = (Vec::new(), Vec::new());
    while keys.len() < VALUES {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        line.extend_from_slice(&data);
        if line.ends_with(b"\n") {
            let line: Value = serde_json::from_slice(&std::mem::take(&mut line)).unwrap();
            let events = line["events"].as_array().unwrap();
            keys.extend(events.iter().map(|event| text(&event["key"])));
        }
    }
    assert_eq!(keys, Vec::from_iter((0..VALUES).map(|n| format!("{n:02}"))));
}

#[tokio::test]
async fn watcher_that_never_reads_is_disconnected_and_a_quiet_one_is_not() {
    let mut config = ServerConfig::default();
    config.limits.write_timeout = Duration::from_millis(100);
    config.limits.head_timeout = Duration::from_millis(100);
    config.limits.idle_timeout = Duration::from_millis(100);
    config.limits.answer_rate = u32::MAX;
    let server = Running::with(config).await;
    // Each request has a new connection, because idle ones are closed.
    let strong = Strong::create(server.address, "s", json!({})).await;
    let mut quiet = strong.watch("key=quiet").await;
    let mut client = Http2::with_window(server.address, 1 << 10).await;
    let uri = "http://localhost/v1/namespaces/s/watch?key=big";
    let _unread = client.call("GET", uri, &[], b"").await;
    strong
        .another()
        .await
        .put("big", &"x".repeat(64 << 10))
        .await;
    let mut patience = Patience::new();
    while metric(server.address, "ringwood_http_waiters").await > 1 {
        patience.pause().await;
    }
    strong.another().await.put("quiet", "1").await;
    assert_eq!(quiet.events(1).await[0]["value"], "1");
}

#[tokio::test]
async fn stream_ends_with_its_reason_when_the_namespace_is_dropped_or_the_server_stops() {
    let (server, strong) = standalone(json!({})).await;
    let mut dropped = Strong::create(server.address, "dropped", json!({})).await;
    let (mut first, mut second) = (dropped.watch("").await, strong.watch("").await);
    ok(dropped.delete("").await);
    assert_eq!(first.end().await, "NAMESPACE_NOT_FOUND");

    let (cut, directory) = server.stop().await;
    assert_eq!((cut, &*second.end().await), (0, "UNAVAILABLE"));
    let server = Running::in_directory(directory, ServerConfig::default()).await;
    let mut strong = Strong::connect(server.address, "s").await;
    strong.put("after", "").await;
    let mut resumed = strong.watch(&format!("cursor={}", second.cursor)).await;
    assert_eq!(resumed.events(1).await[0]["key"], "after");
}

#[tokio::test]
async fn token_1_stream_ends_when_its_token_is_removed() {
    let (old, new) = ("0123456789abcdef", "fedcba9876543210");
    let tokens = Tokens::parse(old.as_bytes()).unwrap();
    let config = config_with_tokens(tokens.clone());
    let server = Running::with(config).await;
    let send = async |token: &str, method: &str, path: &str, body: &str| {
        let mut client = Client::connect(server.address).await;
        let bearer = format!("Bearer {token}");
        let headers = [("Authorization", &*bearer)];
        let answer = client.call(method, path, &headers, body.as_bytes()).await;
        assert!(answer.status < 300, "{answer:?}");
        client
    };
    let namespace = r#"{"name":"s","policy":{"mode":"strong"}}"#;
    send(old, "POST", "/v1/namespaces", namespace).await;
    let mut watch = Watch {
        client: send(old, "GET", "/v1/namespaces/s/watch", "").await,
        cursor: String::new(),
        unread: Vec::new(),
    };
    tokens.replace(&Tokens::parse(new.as_bytes()).unwrap());
    send(new, "PUT", "/v1/namespaces/s/raw/secret", "").await;
    assert_eq!(
        (&*watch.end().await, watch.unread.len()),
        ("UNAUTHORIZED", 0)
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn restore_that_replaces_the_namespace_tells_its_watchers_to_scan_again() {
    let (server, _) = standalone(json!({})).await;
    let strong = Strong::create(server.address, "replaced", json!({"shards": 2})).await;
    let target = tempfile::tempdir().unwrap();
    let url = format!("file://{}/backups", target.path().display());
    let client = &mut crate::client::Client::connect(server.address).await;
    crate::backup::run_job(client, "/v1/backups", json!({"url": url})).await;
    let mut watch = strong.watch("").await;
    let restore = json!({"url": url, "namespace": "replaced", "overwrite": true});
    crate::backup::run_job(client, "/v1/backups/restore", restore).await;
    assert_eq!(watch.end().await, "HISTORY_COMPACTED");
    let resumed = format!("/v1/namespaces/replaced/watch?cursor={}", watch.cursor);
    assert_eq!(client.get(&resumed).await.code(), "HISTORY_COMPACTED");
}

#[tokio::test]
async fn event_has_the_whole_value_after_a_partial_change_of_a_redis_string() {
    let server = Running::with(crate::resp::config()).await;
    let mut strong = Strong::create(server.address, "redis", json!({"history_seconds": 0})).await;
    let mut redis = crate::resp::Redis::connect(server.resp_address).await;
    let value = "x".repeat(20_000);
    // Without history, these strings are stored in chunks.
    for key in ["a", "b"] {
        assert_eq!(redis.call(&format!("APPEND {key} {value}")).await, "20000");
        assert_eq!(strong.value(key).await.unwrap(), value);
    }
    ok(strong
        .call("PUT", "", &[], r#"{"history_seconds":300}"#)
        .await);
    let mut watch = strong.watch("").await;
    for (command, end) in [
        ("APPEND a y", "y"),
        ("SETRANGE a 20000 z", "z"),
        ("EXPIRE b 9999", ""),
    ] {
        redis.call(command).await;
        let found = text(&watch.events(1).await[0]["value"]);
        assert_eq!(found.strip_prefix(&value), Some(end), "{command}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn strings_1_live_and_late_watches_get_each_value_of_a_chunked_string() {
    let server = Running::with(crate::resp::config()).await;
    let strong = Strong::create(server.address, "redis", json!({})).await;
    let mut redis = crate::resp::Redis::connect(server.resp_address).await;
    let mut live = strong.watch("key=a").await;
    let mut value = "x".repeat(200_000);
    redis.call(&format!("SET a {value}")).await;
    live.events(1).await;
    let cursor = live.cursor.clone();
    let mut values = Vec::new();
    for (step, letter) in ('a'..='l').enumerate() {
        let part = letter.to_string().repeat(1 + step * 1777 % 5000);
        let offset = match step % 3 {
            0 => value.len(),
            _ => 195_000 + step * 3001 % 5000,
        };
        value.replace_range(offset..value.len().min(offset + part.len()), &part);
        redis.call(&format!("SETRANGE a {offset} {part}")).await;
        assert!(text(&live.events(1).await[0]["value"]) == value, "{step}");
        values.push(value.clone());
    }
    let logged = metric(
        server.address,
        r#"ringwood_strong_history_bytes{namespace="redis"}"#,
    )
    .await;
    assert!((400_000..700_000).contains(&logged), "{logged}");
    // The string moves, outgrows the limit for plain values, changes again and disappears.
    for command in [
        "RENAME a b",
        "SETRANGE b 2000000 y",
        "SETRANGE b 0 y",
        "DEL b",
    ] {
        redis.call(command).await;
        // Writes of this size make the shard store its state.
        for key in 0..3 {
            redis.call(&format!("SET {key} {}", value.repeat(4))).await;
        }
        let mut late = strong.watch(&format!("key=a&cursor={cursor}")).await;
        for (event, value) in late.events(values.len()).await.iter().zip(&values) {
            assert!(text(&event["value"]) == *value, "{command}");
        }
    }
}
