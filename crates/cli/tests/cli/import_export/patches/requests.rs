//! The requests of `/patches` and of atomic parts, as a mirror that fails or a faulty client sends them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringwood_testkit::http;
use serde_json::{Value, json};

use super::{Mirrored, run, words};
use crate::support::must;

impl Mirrored {
    fn get(&self, path: &str) -> Value {
        http::ask(&self.node.url, &format!("/v1/namespaces/{path}")).unwrap()
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let path = format!("/v1/namespaces/{path}");
        let body = body.to_string();
        let (status, reply) = http::send(method, &self.node.url, &path, body.as_bytes()).unwrap();
        (status, serde_json::from_slice(&reply).unwrap())
    }

    /// Applies `patch` to `key` in the namespace `to`, and returns the status.
    fn apply(&self, key: &str, patch: &Value) -> u16 {
        (self.send(
            "POST",
            &format!("to/patches/{key}"),
            &json!({ "patch": patch }),
        ))
        .0
    }

    /// Runs `command` in the namespace `from`, and returns the patch of its event.
    fn patch_of(&mut self, command: &str) -> Value {
        let cursor = self.send("POST", "from/changes", &json!({})).1["cursor"].take();
        run(&mut self.from, command);
        let body = json!({ "cursor": cursor, "patches": true });
        self.send("POST", "from/changes", &body).1["events"][0]["patch"].take()
    }
}

#[test]
fn patch_1_a_missed_patch_is_refused_and_pieces_stay_hidden() {
    let mut pair = Mirrored::start("--shards 1", "--shards 4");
    pair.fill("RPUSH list", 300, |number| format!("{number:020}"));
    let whole = pair.get("from/patches/list")["patch"].take();
    run(&mut pair.to, "SET list old");
    let cursor = pair.send("POST", "to/changes", &json!({})).1["cursor"].take();

    // An interrupted copy shows nowhere, and only its own next piece continues it.
    let rows = whole["rows"].as_array().unwrap();
    let piece = |pair: &Mirrored, id, number: usize, last| {
        let mut patch = whole.clone();
        patch["rows"] = rows
            .chunks(rows.len().div_ceil(2))
            .nth(number)
            .unwrap()
            .into();
        let piece = json!({ "id": id, "number": number, "last": last });
        (pair.send(
            "POST",
            "to/patches/list",
            &json!({ "patch": patch, "piece": piece }),
        ))
        .0
    };
    assert_eq!(piece(&pair, 1, 0, false), 200);
    assert_eq!(run(&mut pair.to, "GET list").text(), "old");
    assert_eq!(run(&mut pair.to, "KEYS *").items().len(), 1);
    assert_eq!(
        run(&mut pair.to, "SCAN 0 COUNT 100").items()[1]
            .items()
            .len(),
        1
    );
    assert_eq!(must(&pair.node, "-n to keys").out, "list\n");
    let changes = pair.send("POST", "to/changes", &json!({ "cursor": cursor }));
    assert_eq!(changes.1["events"], json!([]));
    let scratch = b"list\0\xffringwood copy\xfe";
    let unused = b"other\0\xffringwood copy\xfe";
    for command in [
        [&b"SET"[..], scratch, b"v"],
        [&b"SET"[..], unused, b"v"],
        [&b"RENAME"[..], scratch, b"visible"],
    ] {
        let reply = pair.to.call_bytes(&command).unwrap();
        assert!(reply.is_error(), "scratch-2: {reply:?}");
    }
    let persisted = pair.to.call_bytes(&[&b"PERSIST"[..], scratch]).unwrap();
    assert_eq!(persisted.text(), "0");
    assert_eq!(piece(&pair, 2, 1, true), 412);
    assert_eq!(piece(&pair, 3, 0, true), 412);
    assert_eq!(piece(&pair, 1, 1, true), 200);
    assert_eq!(run(&mut pair.to, "DBSIZE").text(), "1");

    // Neither change alters the header or the size, so only the checksum shows the gap.
    let first = pair.patch_of(&format!("LSET list 0 {:020}", 1));
    let second = pair.patch_of(&format!("LSET list -1 {:020}", 2));
    let statuses = [&second, &first, &first, &second, &first].map(|one| pair.apply("list", one));
    assert_eq!(statuses, [412, 200, 200, 200, 412]);
    assert_eq!(
        run(&mut pair.to, "DUMP list"),
        run(&mut pair.from, "DUMP list")
    );

    // The header claims 2^28 elements, which no rows of this size can hold.
    let mut inflated = whole.clone();
    inflated["header"] = json!(STANDARD.encode(b"\x01\x01\x01\x01\0\0\x80\x80\x80\x80\x01"));
    assert_eq!(pair.apply("inflated", &inflated), 422);

    for (offset, more, length) in [(0, true, "300"), (1, false, "2")] {
        let part = json!({ "type": "list", "offset": offset, "more": more, "elements": [{ "value": "" }] });
        assert_eq!(
            pair.send("PUT", "to/collections/list?atomic=true", &part).0,
            200
        );
        assert_eq!(run(&mut pair.to, "LLEN list").text(), length);
    }
    assert_eq!(run(&mut pair.to, "PTTL list").text(), "-1");
}

#[test]
#[ignore = "slow"]
fn spoiled_rows_harm_no_other_key() {
    let mut pair = Mirrored::start("--shards 1", "--shards 1");
    pair.fill("RPUSH list", 300, |n| format!("{n:020}"));
    pair.fill("ZADD zset", 100, |n| format!("{n} {n:020}"));
    pair.fill("HSET hash", 100, |n| format!("f{n} {n:020}"));
    run(
        &mut pair.from,
        "HPEXPIREAT hash 4000000000000 FIELDS 2 f1 f2",
    );
    for _ in 0..40 {
        run(&mut pair.from, &format!("XADD stream * field {:050}", 0));
    }
    run(&mut pair.from, "XGROUP CREATE stream g 0");
    run(&mut pair.from, "XREADGROUP GROUP g c STREAMS stream >");
    run(&mut pair.from, "SETRANGE string 70000 end");
    run(&mut pair.from, "APPEND string more");
    let mut random = fastrand::Rng::with_seed(253);
    let mut stored = 0;
    for (key, commands) in [
        (
            "list",
            "RPUSH k a,LINSERT k BEFORE a b,LREM k 0 a,LPOP k 200",
        ),
        (
            "zset",
            "ZADD k 5 a,ZRANGE k 3 90 BYSCORE,ZREMRANGEBYRANK k 0 80",
        ),
        (
            "hash",
            "HSET k f1 a,HTTL k FIELDS 1 f2,HDEL k f2 f3,HSCAN k 0",
        ),
        (
            "stream",
            "XADD k * a b,XAUTOCLAIM k g d 0 0,XTRIM k MAXLEN 3",
        ),
        ("string", "APPEND k a,SETRANGE k 80000 b,GET k"),
    ] {
        let whole = pair.get(&format!("from/patches/{key}"))["patch"].take();
        for _ in 0..20 {
            let mut patch = whole.clone();
            // An odd checksum is adopted, so the server accepts any rows of the right size.
            patch["checksum"] = json!("1");
            let row = random.usize(..=whole["rows"].as_array().unwrap().len());
            let text = patch.pointer_mut(&format!("/rows/{row}/value")).is_some();
            let text = if text {
                &mut patch["rows"][row]["value"]
            } else {
                &mut patch["header"]
            };
            let mut bytes = STANDARD.decode(text.as_str().unwrap()).unwrap();
            let at = random.usize(..bytes.len().min(40));
            bytes[at] = random.u8(..);
            *text = json!(STANDARD.encode(bytes));
            let status = pair.apply("k", &patch);
            assert!(matches!(status, 200 | 413 | 422), "{key}: {status}");
            stored += usize::from(status == 200);
            // Any reply is right, but the node must keep its connection and list the key.
            for command in ["DUMP k", "COPY k copy REPLACE"]
                .into_iter()
                .chain(commands.split(','))
            {
                pair.to.call(&words(command)).unwrap();
            }
            pair.get("to/kv");
        }
    }
    assert!(stored > 50, "{stored}");
    assert!(!pair.node.log().contains("panicked"), "{}", pair.node.log());
}
