//! The commands for strong namespaces: retries of `txn`, `watch`, `lock` and exports.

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
    let message = r#"cannot run "/no/such/program": No such file"#;
    assert!(missing.err.contains(message), "{missing:?}");
    // The message for this name is larger than the buffer of a socket.
    let long = strong.run(&["lock", "l", "--", &"\x7f".repeat(100_000)]);
    assert_eq!(long.code, 2);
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
fn export_reads_one_snapshot_and_imports_again() {
    let strong = Strong::start("4");
    let item = |n| {
        format!(
            "{{\"key\":\"k/{n:04}\",\"value\":\"1\",\"encoding\":\"utf8\",\"ttl\":\"never\"}}\n"
        )
    };
    let items: String = (0..1200).map(item).collect();
    let imported = strong.run(&["import", "ndjson", &strong.file("in.ndjson", &items)]);
    assert_eq!(imported.code, 0, "{imported:?}");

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
