//! The commands for strong namespaces: conditional writes, `txn`, `watch`, `lock` and exports.

mod lock;

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::proxy::{Proxy, Request};
use crate::support::{Ran, Server, run, wait_for};

/// A server with the strong namespace `s`.
struct Strong {
    server: Server,
    directory: TempDir,
}

impl Strong {
    fn start(shards: &str) -> Self {
        let (directory, server) = Server::temporary();
        let create = [
            "namespace",
            "create",
            "s",
            "--mode",
            "strong",
            "--shards",
            shards,
        ];
        server.run(&create).assert_ok();
        Self { server, directory }
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        self.server.run(&[&["-n", "s"], arguments].concat())
    }

    fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = self.server.command(&[&["-n", "s"], arguments].concat());
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        piped.stderr(Stdio::piped()).spawn().unwrap()
    }

    fn file(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

fn read_line(from: &mut impl BufRead) -> String {
    let mut line = String::new();
    from.read_line(&mut line).unwrap();
    line
}

#[test]
fn conditional_writes_exit_with_4_and_change_nothing() {
    let strong = Strong::start("4");
    let listed = strong.server.run(&["namespace", "list"]);
    listed.assert_stdout("strong, 4 shards");
    assert_eq!(strong.run(&["put", "k", "1", "--if-absent"]).code, 0);
    let first = strong.run(&["get", "k", "-o", "json"]).json();
    let first = first["revision"].as_str().unwrap();
    assert_eq!(
        strong.run(&["put", "k", "2", "--if-revision", first]).code,
        0
    );
    for arguments in [
        &["put", "k", "3", "--if-absent"][..],
        &["put", "k", "3", "--if-revision", first],
        &["delete", "k", "--if-revision", first],
    ] {
        let ran = strong.run(arguments);
        assert!(ran.code == 4 && ran.err.contains("not applied"), "{ran:?}");
    }
    assert_eq!(strong.run(&["put", "k", "3", "--if-revision", ""]).code, 2);
    assert_eq!(strong.run(&["counter", "add", "k", "5"]).out, "7\n");
    let eventual = strong.server.run(&["put", "k", "1", "--if-absent"]);
    assert!(
        eventual.code == 1 && eventual.err.contains("--mode strong"),
        "{eventual:?}"
    );
}

#[test]
fn put_keeps_the_expiry_time_that_get_printed() {
    let strong = Strong::start("1");
    for namespace in ["s", "default"] {
        let run = |arguments: &[&str]| strong.server.run(&[&["-n", namespace], arguments].concat());
        let expiry = || run(&["get", "k", "-o", "json"]).json()["expires_at"].to_string();
        let put_until = |time: &str| run(&["put", "k", "new", "--expires-at", time]);
        for ttl in ["1h", "never"] {
            run(&["put", "k", "old", "--ttl", ttl]).assert_ok();
            let before = expiry();
            put_until(&before).assert_ok();
            assert_eq!(expiry(), before);
        }
        let latest = i64::MAX.to_string();
        put_until(&latest).assert_ok();
        let in_seconds = put_until("4102444800");
        assert!(in_seconds.err.contains("TTL_INVALID"), "{in_seconds:?}");
        assert_eq!(expiry(), latest);
        put_until("1000000000000").assert_ok();
        assert_eq!(run(&["get", "k"]).code, 3);
    }
}

#[test]
fn txn_reads_a_utf16_file_and_runs_nothing_unless_all_of_it_is_valid() {
    let strong = Strong::start("1");
    let text = "\u{feff}{\"if\": [\r\n {\"key\": \"é\", \"revision\": 0}],\r\n \"then\": [\r\n \
                {\"op\": \"put\", \"key\": \"é\", \"value\": \"café\"},\r\n \
                {\"op\": \"increment\", \"key\": \"n\", \"by\": 2}],\r\n \
                \"else\": [{\"op\": \"get\", \"key\": \"é\"}]}\r\n";
    let broken = strong.file("broken.json", text.replace("\"by\"", "\"bye\""));
    let ran = strong.run(&["txn", &broken, "--encoding", "utf8"]);
    assert!(ran.code == 2 && ran.err.contains("line 5"), "{ran:?}");

    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let file = strong.file("txn.json", utf16);
    let ran = strong.run(&["txn", &file]);
    assert!(ran.code == 2 && ran.err.contains("line 4"), "{ran:?}");
    let ran = strong.run(&["txn", &file, "--encoding", "utf8"]);
    assert_eq!(
        (ran.code, &*ran.out),
        (0, "stored\té\t\nincremented\tn\t2\n")
    );
    let ran = strong.run(&["txn", &file, "--encoding", "utf8"]);
    assert_eq!((ran.code, &*ran.out), (4, "found\té\tcafé\n"));
    ran.assert_stderr("line 2 does not hold");
    let eventual = strong.server.run(&["txn", &file, "--encoding", "utf8"]);
    assert_eq!(eventual.code, 1, "only a failed condition exits with 4");
}

#[test]
fn txn_whose_response_is_lost_is_applied_once() {
    let strong = Strong::start("1");
    let (url, mut is_first) = (strong.server.url.clone(), true);
    let proxy = Proxy::start(move |request| {
        let response = request.forward(&url);
        match std::mem::take(&mut is_first) {
            true => Vec::new(),
            false => response,
        }
    });
    let file = strong.file("txn.json", r#"{"then":[{"op":"increment","key":"n"}]}"#);
    let ran = strong.run(&["txn", &file, "--url", &proxy.url]);
    assert_eq!((ran.code, &*ran.out), (0, "incremented\tn\t1\n"), "{ran:?}");
    assert_eq!(proxy.take_requests().len(), 2);
    assert_eq!(strong.run(&["get", "n"]).out, "1");
}

#[test]
fn write_that_is_repeated_with_its_idempotency_key_is_applied_once() {
    let strong = Strong::start("1");
    for (number, line) in ["put k 1", "delete k", "counter add k", "counter delete k"]
        .into_iter()
        .enumerate()
    {
        let line = format!("{line} --idempotency-key id-{number}");
        let arguments: Vec<&str> = line.split(' ').collect();
        let first = strong.run(&arguments);
        assert_eq!(first.code, 0, "{line}: {first:?}");
        assert_eq!(strong.run(&["put", "k", "50"]).code, 0);
        let second = strong.run(&arguments);
        assert_eq!((second.code, second.out), (0, first.out), "{line}");
        assert_eq!(strong.run(&["get", "k"]).out, "50", "{line}");
    }
    let several = strong.run(&["delete", "k", "l", "--idempotency-key", "id"]);
    assert_eq!(several.code, 2, "{several:?}");
    assert_eq!(strong.run(&["get", "k"]).out, "50");
}

#[test]
fn idempotency_key_is_refused_where_the_server_would_ignore_it() {
    let Strong { server, .. } = &Strong::start("1");
    assert_eq!(server.run(&["put", "k", "before"]).code, 0);
    // An increment has an idempotency key in an eventual namespace too.
    let add = ["counter", "add", "k", "--idempotency-key", "id"];
    assert_eq!([server.run(&add).out, server.run(&add).out], ["1\n"; 2]);
    for line in ["put k after", "delete k", "counter delete k"] {
        let line = format!("{line} --idempotency-key id");
        let ran = server.run(&line.split(' ').collect::<Vec<_>>());
        assert!(ran.code == 1 && ran.err.contains("strong"), "{ran:?}");
    }
    assert_eq!(server.run(&["get", "k"]).out, "before");
    assert_eq!(server.run(&["counter", "get", "k"]).out, "1\n");
}

#[test]
fn value_that_is_not_an_integer_is_reported_with_its_key() {
    let strong = Strong::start("4");
    assert_eq!(strong.run(&["put", "word", "five"]).code, 0);
    let increments = ["a", "word", "z"].map(|key| json!({ "op": "increment", "key": key }));
    let file = strong.file("txn.json", json!({ "then": increments }).to_string());
    for arguments in [
        &["counter", "add", "word"][..],
        &["counter", "get", "word"],
        &["txn", &file],
    ] {
        let ran = strong.run(arguments);
        ran.assert_stderr("key \"word\" is not a decimal");
    }
}

#[test]
fn invalid_number_of_shards_is_reported_with_the_limit_that_applies() {
    let Strong { server, .. } = &Strong::start("1");
    for shards in ["3", "512", "8192"] {
        let line = format!("namespace create t --mode strong --shards {shards}");
        let ran = server.run(&line.split(' ').collect::<Vec<_>>());
        ran.assert_exit(2, "number of partitions");
        assert_eq!(ran.err.contains("power of two"), shards == "3", "{ran:?}");
    }
}

#[test]
fn watch_continues_without_a_gap_after_the_server_is_killed() {
    let mut strong = Strong::start("1");
    let mut watch = strong.spawn(&["watch", "--prefix", "p/", "--limit", "2", "-o", "json"]);
    let mut lines = BufReader::new(watch.stdout.take().unwrap());
    let mut next = || serde_json::from_str::<Value>(&read_line(&mut lines)).unwrap();
    let start = next();
    assert_eq!(start["events"], json!([]));
    strong.run(&["put", "p/a", "x\u{1b}"]);
    assert_eq!(next()["events"][0]["key"], "p/a");
    strong.server.kill();
    strong.server.restart();
    strong.run(&["delete", "p/a"]);
    assert_eq!(next()["events"][0]["op"], "delete");
    assert!(watch.wait().unwrap().success());

    let cursor = start["cursor"].as_str().unwrap();
    let ran = strong.run(&["watch", "p/a", "--cursor", cursor, "--limit", "2"]);
    let ends = |line: &str| {
        let cells: Vec<&str> = line.split('\t').collect();
        [cells[0], cells[3]].join(" ")
    };
    let rows: Vec<String> = ran.out.lines().map(ends).collect();
    assert_eq!(rows, ["put x\\u{1b}", "delete requested"], "{ran:?}");
    let eventual = strong.server.run(&["watch", "p/a"]);
    assert_eq!(eventual.code, 1, "only a compacted history exits with 4");
}

#[test]
fn lock_excludes_other_holders_and_passes_on_the_exit_code() {
    let strong = Strong::start("4");
    let script = "echo $RINGWOOD_FENCING_TOKEN; read line; exit 7";
    let mut holder = strong.spawn(&["lock", "l", "--ttl", "15m", "--", "sh", "-c", script]);
    let token = read_line(&mut BufReader::new(holder.stdout.take().unwrap()));
    let entry = strong.run(&["get", "l", "-o", "json"]).json();
    assert_eq!(entry["create_revision"], token.trim());
    let refused = strong.run(&["lock", "l", "--wait", "0s", "--", "echo", "ran"]);
    assert_eq!((refused.code, &*refused.out), (4, ""), "{refused:?}");

    let waiter = strong.spawn(&["lock", "l", "--sloppy", "--ttl", "15m", "--", "echo", "ran"]);
    drop(holder.stdin.take());
    assert_eq!(holder.wait().unwrap().code(), Some(7));
    let waiter = Ran::from(waiter.wait_with_output().unwrap());
    assert_eq!((waiter.code, &*waiter.out), (0, "ran\n"), "{waiter:?}");
    let missing = strong.run(&["lock", "l", "--ttl", "15m", "--", "/no/such/program"]);
    assert_eq!(missing.code, 2, "{missing:?}");
    assert_eq!(strong.run(&["get", "l"]).code, 3, "the lock is released");
}

#[test]
fn lock_takes_a_new_lease_if_the_first_one_ends_during_the_wait() {
    let strong = Strong::start("1");
    let (url, mut is_first) = (strong.server.url.clone(), true);
    let proxy = Proxy::start(move |request| {
        if request.head.contains("/locks/") && std::mem::take(&mut is_first) {
            let body: Value = serde_json::from_slice(&request.body).unwrap();
            let lease = body["lease"].as_str().unwrap();
            let line = format!("DELETE /v1/namespaces/s/leases/{lease} HTTP/1.1");
            let (head, body) = (format!("{line}\r\nhost: localhost\r\n\r\n"), Vec::new());
            Request { head, body }.forward(&url);
        }
        request.forward(&url)
    });
    let url = &proxy.url;
    let ran = strong.run(&["--url", url, "lock", "l", "--ttl", "15m", "--", "true"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    let mut grants = proxy.take_requests();
    grants.retain(|request| request.head.contains("/leases HTTP"));
    assert_eq!(grants.len(), 2);
}

#[test]
fn lock_asks_the_next_server_if_the_response_to_its_grant_is_lost() {
    let strong = Strong::start("1");
    let silent = Proxy::start(|_| Vec::new());
    let urls = format!("{},{}", silent.url, strong.server.url);
    let ran = strong.run(&["--url", &urls, "lock", "l", "--ttl", "15m", "--", "true"]);
    let writes = silent
        .take_requests()
        .into_iter()
        .filter(|one| !one.is_read());
    assert_eq!((ran.code, writes.count()), (0, 1), "{ran:?}");
}

#[test]
fn lock_stops_its_program_when_the_lease_cannot_be_renewed() {
    let mut strong = Strong::start("1");
    // A stalled machine can let the short lease expire before the program starts.
    let holder = wait_for(|| {
        let script = "echo started; exec sleep 600";
        let mut holder = strong.spawn(&["lock", "l", "--ttl", "1s", "--", "sh", "-c", script]);
        let line = read_line(&mut BufReader::new(holder.stdout.take().unwrap()));
        if line.is_empty() {
            assert_ne!(holder.wait().unwrap().code(), Some(2));
        }
        (!line.is_empty()).then_some(holder)
    });
    strong.server.kill();
    // The program shares stderr, so this also waits for its end.
    let ran = Ran::from(holder.wait_with_output().unwrap());
    assert!(
        ran.code == 5 && ran.err.contains("lost the lock"),
        "{ran:?}"
    );
}

#[test]
fn lock_fails_when_its_key_is_deleted() {
    let strong = Strong::start("1");
    // The first program must be stopped. The second one ends by itself right after the delete.
    for script in [
        "echo started; exec sleep 600",
        "echo started; read line; true",
    ] {
        let mut holder = strong.spawn(&["lock", "l", "--ttl", "15m", "--", "sh", "-c", script]);
        read_line(&mut BufReader::new(holder.stdout.take().unwrap()));
        assert_eq!(strong.run(&["delete", "l"]).code, 0);
        let ran = Ran::from(holder.wait_with_output().unwrap());
        assert!(ran.code == 5 && ran.err.contains("was deleted"), "{ran:?}");
    }
}

#[test]
fn export_reads_one_snapshot_without_leased_keys_and_imports_again() {
    let strong = Strong::start("4");
    let item = |n| format!("{{\"key\":\"k/{n:04}\",\"value\":\"MQ==\",\"encoding\":\"base64\"}}\n");
    let items: String = (0..1200).map(item).collect();
    let imported = strong.run(&["import", "ndjson", &strong.file("in.ndjson", &items)]);
    assert_eq!(imported.code, 0, "{imported:?}");
    let script = "echo started; read line";
    let mut holder = strong.spawn(&["lock", "l", "--ttl", "15m", "--", "sh", "-c", script]);
    read_line(&mut BufReader::new(holder.stdout.take().unwrap()));

    // The proxy changes the first and the last key between two pages.
    let url = strong.server.url.clone();
    let mut change = strong
        .server
        .command(&["-n", "s", "delete", "k/0000", "k/1199"]);
    let proxy = Proxy::start(move |request| {
        if request.head.contains("cursor=") {
            run(&mut change);
        }
        request.forward(&url)
    });
    let exported = strong.run(&["export", "ndjson", "--url", &proxy.url]);
    assert!(exported.out == items, "{}", exported.err);
    assert_eq!(strong.run(&["count", "k/"]).out, "1198\n");
    drop(holder.stdin.take());
    holder.wait().unwrap();

    let (out, journal) = (
        strong.file("out", ""),
        strong.directory.path().join("journal"),
    );
    let resumable = [
        "export",
        "csv",
        &out,
        "--journal",
        journal.to_str().unwrap(),
    ];
    assert_eq!(strong.run(&resumable).code, 2);
    assert_eq!(
        strong
            .run(&[&resumable[..], &["--no-snapshot"]].concat())
            .code,
        0
    );
}
