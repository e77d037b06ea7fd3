//! Prompts and confirmations on a terminal, and the escaping of control characters.

use std::io::Write;
use std::net::TcpStream;

use crate::support::{Server, at_terminal, must, run};

const EVIL: &str = "a\x1b]0;title\x07\u{9b}31m";

#[test]
fn writes_are_confirmed_only_on_a_terminal() {
    let (_directory, server) = Server::temporary();
    for (command, reported) in [
        (
            &["put", "k", "hello"][..],
            "stored 5 B under \"k\" in namespace default",
        ),
        (&["delete", "k"], "deleted \"k\" in namespace default"),
        (
            &["namespace", "create", "pets", "--default-ttl", "1h30m"],
            "created namespace pets: synced, ttl 90m",
        ),
        (
            &["namespace", "set", "pets", "--default-ttl", "none"],
            "changed namespace pets: synced, no limits",
        ),
        (
            &["namespace", "drop", "pets", "--yes"],
            "dropped namespace pets with all its keys and tokens",
        ),
    ] {
        let (code, screen) = at_terminal(server.command(command), "");
        assert_eq!(code, 0, "{command:?}: {screen}");
        assert!(screen.contains(reported), "{command:?}: {screen}");
        if command[1] == "drop" {
            server.run(&["namespace", "create", "pets"]);
        }
        let mut quiet = server.command(command);
        quiet.arg("--quiet");
        let (_, screen) = at_terminal(quiet, "");
        assert!(!screen.contains(reported), "{command:?}: {screen}");
        if command[0] != "namespace" {
            let ran = server.run(command);
            let silent = (0, String::new(), String::new());
            assert_eq!((ran.code, ran.out, ran.err), silent, "{command:?}");
        }
    }
}

#[test]
fn put_without_a_value_stores_nothing() {
    let (_directory, server) = Server::temporary();
    assert_eq!(server.run(&["put", "k", "before"]).code, 0);
    let (code, screen) = at_terminal(server.command(&["put", "k"]), "");
    assert_eq!(code, 2, "{screen}");
    assert!(screen.contains("nothing was stored"), "{screen}");
    assert!(screen.contains("help: pass the value"), "{screen}");
    let piped = server.run_with(&["put", "k"], b"");
    piped.assert_exit(2, "read from stdin");
    assert_eq!(server.run(&["get", "k"]).out, "before");
    for said in [&["put", "k", ""][..], &["put", "k", "--file", "-"]] {
        assert_eq!(server.run(&["put", "k", "before"]).code, 0);
        assert_eq!(server.run_with(said, b"").code, 0, "{said:?}");
        assert_eq!(server.run(&["get", "k"]).out, "");
    }
    assert_eq!(server.run_with(&["put", "k"], b"piped").code, 0);
    assert_eq!(server.run(&["get", "k"]).out, "piped");
}

#[test]
fn namespace_list_has_a_header_and_the_mode_only_on_a_terminal() {
    let (_directory, server) = Server::temporary();
    let create = ["namespace", "create", "bank", "--mode", "strong"];
    assert_eq!(server.run(&create).code, 0);
    let rows = |text: &str| -> Vec<String> {
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        text.lines().map(words).collect()
    };
    let (_, screen) = at_terminal(server.command(&["namespace", "list"]), "");
    let shown = rows(&screen);
    assert_eq!(shown[0], "NAME MODE DURABILITY KEYS SIZE POLICY");
    // A new shard may have no estimate yet.
    assert!(shown[1].starts_with("bank strong synced "), "{screen}");
    assert!(shown[1].ends_with(" 1 shard, history 5m"), "{screen}");
    assert_eq!(shown[2], "default eventual synced ~0 ~0 B");
    let piped = rows(&server.run(&["namespace", "list"]).out);
    assert!(piped[0].starts_with("bank synced strong, 1 shard, history 5m"));
    assert_eq!(piped[1], "default synced ~0 keys ~0 B");
}

#[test]
fn dropping_a_namespace_asks() {
    let (_directory, server) = Server::temporary();
    assert_eq!(server.run(&["namespace", "create", "pets"]).code, 0);
    let drop = || server.command(&["namespace", "drop", "pets"]);
    let unasked = crate::support::run(&mut drop());
    unasked.assert_exit(2, "--yes");
    for no in ["n\n", "\n", "pets\n"] {
        let (code, screen) = at_terminal(drop(), no);
        assert_eq!(code, 1, "{screen}");
        assert!(
            screen.contains("with all its keys and tokens? [y/N]"),
            "{screen}"
        );
        assert!(screen.contains("nothing was dropped"), "{screen}");
    }
    assert!(server.run(&["namespace", "list"]).out.contains("pets"));
    let (code, screen) = at_terminal(drop(), "y\n");
    assert_eq!(code, 0, "{screen}");
    assert!(!server.run(&["namespace", "list"]).out.contains("pets"));
}

#[test]
fn values_are_shortened_only_on_a_terminal() {
    let (directory, server) = Server::temporary();
    let value = format!("{}\x1b-end", "x".repeat(100));
    let whole = value.replace('\x1b', "\\u{1b}");
    must(&server, "namespace create s --mode strong");
    must(&server, "namespace create carts --conflicts siblings");
    must(&server, &format!("-n s put k {value}"));
    let get = r#"{"op":"get","key":"k"}"#;
    let txn = format!(r#"{{"then":[{get}]}}"#);
    std::fs::write(directory.path().join("get"), get).unwrap();
    std::fs::write(directory.path().join("txn"), txn).unwrap();
    for words in [
        "scan",
        "batch get",
        "txn txn",
        "changes --all",
        "watch k --start-revision 1 --limit 1",
    ] {
        let command = || {
            let mut command = server.command(&["-n", "s"]);
            command.args(words.split(' ')).current_dir(directory.path());
            command
        };
        run(&mut command()).assert_ok().assert_stdout(&whole);
        let (_, screen) = at_terminal(command(), "");
        assert!(
            screen.contains("x…") && !screen.contains("-end"),
            "{words}: {screen}"
        );
    }

    for sibling in [&*value, "other"] {
        must(&server, &format!("-n carts put k {sibling}"));
    }
    server
        .run(&["-n", "carts", "get", "k"])
        .assert_exit(4, &whole);
    let status = must(&server, "status --all").out;
    assert!(!status.contains('…'), "{status}");
}

#[test]
fn control_characters_never_reach_the_terminal() {
    let (directory, server) = Server::temporary();
    assert_eq!(server.run(&["put", EVIL, EVIL]).code, 0);
    let batch = directory.path().join("batch");
    let get = serde_json::json!({"op": "get", "key": EVIL});
    std::fs::write(&batch, get.to_string()).unwrap();
    let tree = directory.path().join("tree");
    std::fs::create_dir(&tree).unwrap();
    std::os::unix::fs::symlink("nowhere", tree.join(EVIL)).unwrap();
    let (batch, tree) = (batch.to_str().unwrap(), tree.to_str().unwrap());
    for command in [
        &["get", EVIL][..],
        &["scan"],
        &["scan", "--full"],
        &["batch", batch],
        &["-o", "json", "get", EVIL],
        &["-o", "json", "scan"],
        &["-o", "json", "batch", batch],
        &["export", "ndjson"],
        &["import", "tree", tree],
        &["put", EVIL, "value"],
        &["delete", EVIL],
        &["-n", EVIL, "get", "k"],
        &["put", "k", "--file", EVIL],
        &["verify", EVIL],
    ] {
        let (_, screen) = at_terminal(server.command(command), "");
        assert!(screen.contains("title"), "{command:?}: {screen:?}");
        // The progress display clears its own line.
        let screen = screen.replace("\x1b[2K", "");
        let is_harmless = |c: char| !c.is_control() || "\r\n\t".contains(c);
        assert!(screen.chars().all(is_harmless), "{command:?}: {screen:?}");
    }
    server.run(&["put", "raw", "\x1b[0mplain"]);
    let (_, screen) = at_terminal(server.command(&["get", "raw", "--raw"]), "");
    assert!(
        screen.contains("\x1b[0mplain"),
        "as it was asked: {screen:?}"
    );
    assert_eq!(server.run(&["get", "raw"]).out, "\x1b[0mplain");
}

#[test]
fn control_characters_never_reach_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let server = Server::start_with(&data, &["--set", "log.filter=trace"]);
    let address = server.url.trim_start_matches("http://");
    for request in [
        &b"GET /kv/\xc2\x9b31m HTTP/1.1\r\nHost: localhost\r\n\r\n"[..],
        b"GET /kv/%1b%5b31m?\x9b=1 HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /v1/namespaces/%1b%5b31m HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /kv/a HTTP/1.1\r\nHost: \xc2\x9b31m\r\nX-Request-Id: \xc2\x9b31m\r\n\r\n",
        b"GET /kv/a HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: a\x1b[31m\r\n\r\n",
        b"\x1b[31m /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n",
    ] {
        let mut connection = TcpStream::connect(address).unwrap();
        connection.write_all(request).unwrap();
        connection.shutdown(std::net::Shutdown::Write).unwrap();
        let _ = std::io::read_to_string(connection);
    }
    server.run(&["-n", EVIL, "get", EVIL]);
    let body = serde_json::json!({"items": [{"op": EVIL, "key": EVIL}]}).to_string();
    server.run_with(&["batch"], body.as_bytes());
    let log = server.log();
    assert!(log.contains("/v1/namespaces/%1b%5b31m"), "{log}");
    let is_harmless = |c: char| !c.is_control() || c == '\n';
    let bad: Vec<_> = log
        .lines()
        .filter(|line| !line.chars().all(is_harmless))
        .collect();
    assert!(bad.is_empty(), "{bad:?}");
}

#[test]
fn usage_errors_escape_control_characters() {
    let (_directory, server) = Server::temporary();
    for words in [
        &["\x1b[31mx"][..],
        &[EVIL],
        &["put", "k", "v", "--ttl", EVIL],
        &["get", "k", EVIL],
    ] {
        let (code, screen) = at_terminal(server.command(words), "");
        assert_eq!(code, 2, "{screen}");
        assert!(screen.contains("error: "), "{screen}");
        assert!(!screen.contains(['\x1b', '\x07', '\u{9b}']), "{screen:?}");
    }
}

#[test]
#[ignore = "slow"]
fn repl_runs_typed_ahead_and_pasted_lines() {
    let (directory, server) = Server::temporary();
    let typed: String = (0..30).map(|n| format!("put typed{n} {n}\r")).collect();
    let pasted: String = (0..30).map(|n| format!("put pasted{n} {n}\r")).collect();
    let input = format!("{typed}\x1b[200~{pasted}\x1b[201~\rexit\r");
    let mut command = server.command(&["repl"]);
    command.env("HOME", directory.path()).env("TERM", "xterm");
    let (code, screen) = at_terminal(command, &input);
    assert_eq!(code, 0, "{screen}");
    for prefix in ["typed", "pasted"] {
        let keys = server.run(&["scan", prefix, "--keys-only"]).out;
        assert_eq!(keys.lines().count(), 30, "{prefix}: {keys}\n{screen}");
    }
}
