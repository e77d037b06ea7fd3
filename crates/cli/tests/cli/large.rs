//! Large values in `put`, `get`, `scan`, import and export, and in the SDK against a real server.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;

use ringwood_client::Client;
use ringwood_client::blocking::Wait;
use ringwood_env::SeededRandom;

use crate::support::{Ran, Server, at_terminal};

/// More than two chunks, and no multiple of a chunk or of a part of an export.
pub(crate) const LEN: usize = (2 << 20) + 12_345;

pub(crate) fn value(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; LEN];
    SeededRandom::new(seed).fill(&mut bytes);
    bytes
}

/// Runs a command in `directory`, with its words separated by spaces, and checks its exit code.
#[track_caller]
fn run(server: &Server, directory: &Path, command: &str, code: i32) -> Ran {
    let words: Vec<&str> = command.split(' ').collect();
    let ran = crate::support::run(server.command(&words).current_dir(directory));
    assert_eq!(ran.code, code, "{command}: {}", ran.err);
    ran
}

/// Returns the values of a key, newest first, as the SDK loads them.
pub(crate) fn values(server: &Server, namespace: &str, key: &str) -> Vec<Vec<u8>> {
    let client = Client::builder([&server.url]).build().unwrap();
    let siblings = client.namespace(namespace).siblings(key).wait().unwrap();
    Vec::from_iter(siblings.entries.iter().map(|one| one.value.to_vec()))
}

#[test]
#[ignore = "slow"]
fn put_and_get_stream_files_pipes_and_ranges() {
    let (directory, server) = Server::temporary();
    let here = directory.path();
    fs::write(here.join("in"), value(1)).unwrap();
    assert_eq!(
        run(&server, here, "-o json put a --file in", 0).json()["len"],
        LEN
    );
    // `put` keeps 16 MiB of a pipe in memory, so only a longer one needs a temporary file.
    let piped = value(2).repeat(8);
    assert_eq!(server.run_with(&["put", "b"], &piped).code, 0);

    run(&server, here, "get a --file out", 0);
    assert!(fs::read(here.join("out")).unwrap() == value(1));
    assert!(server.command(&["get", "b"]).output().unwrap().stdout == piped);
    for (range, expected) in [
        ("1048570-1048580", 1_048_570..1_048_581),
        ("7-", 7..LEN),
        ("-9", LEN - 9..LEN),
    ] {
        run(
            &server,
            here,
            &format!("get a --range {range} --file out"),
            0,
        );
        assert!(
            fs::read(here.join("out")).unwrap() == value(1)[expected],
            "{range}"
        );
    }
    let beyond = run(
        &server,
        here,
        &format!("get a --range {LEN}- --file none"),
        2,
    );
    assert!(beyond.err.contains("RANGE_NOT_SATISFIABLE") && !here.join("none").exists());

    assert_eq!(
        run(&server, here, "scan a", 0).out,
        "a\t(large value, 2.0 MiB)\n"
    );
    for command in ["-o json get a", "-o json scan a"] {
        let entry = run(&server, here, command, 0).json();
        assert!(
            entry["size"] == LEN && entry.get("value").is_none(),
            "{entry}"
        );
    }
    let (code, shown) = at_terminal(server.command(&["get", "a"]), "");
    assert!(
        code == 0 && shown.starts_with("(large value, 2.0 MiB)"),
        "{shown:.200}"
    );
}

/// A restart ends an open request at once, as a timeout does after a long pause.
#[test]
#[ignore = "slow"]
fn put_and_get_outlast_their_connection_while_a_pipe_pauses() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, value) = (Server::start(directory.path()), value(1).repeat(10));
    let (start, rest) = value.split_at(20 << 20);
    let mut put = server
        .command(&["put", "k"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    put.stdin.as_mut().unwrap().write_all(start).unwrap();
    server.kill();
    server.restart();
    put.stdin.take().unwrap().write_all(rest).unwrap();
    assert!(put.wait().unwrap().success());

    let mut get = server
        .command(&["get", "k"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    get.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    server.kill();
    server.restart();
    let output = get.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout == value[1..]);
}

#[test]
fn sdk_loads_large_values_in_gets_updates_and_transactions() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    run(
        &server,
        directory.path(),
        "namespace create s --mode strong",
        0,
    );
    let client = Client::builder([&server.url])
        .cache_bytes(64 << 20)
        .build()
        .unwrap();
    let kv = client.namespace("s");
    kv.put("k", value(1)).wait().unwrap();
    let cached = || {
        kv.get("k")
            .cached(std::time::Duration::ZERO)
            .wait()
            .unwrap()
            .unwrap()
    };
    assert!(cached().value == value(1) && cached().value == value(1));
    let append = |old: Option<&[u8]>| Some([old.unwrap(), b"!"].concat());
    kv.modify("k", append).wait().unwrap();
    assert_eq!(
        kv.scan().wait().unwrap().entries[0].omitted_size,
        Some(LEN as u64 + 1)
    );
    let all = kv
        .transact(|txn| async move { txn.scan_prefix("").await })
        .wait()
        .unwrap();
    assert!(all[&b"k"[..]] == [&value(1)[..], b"!"].concat());
}

#[test]
#[ignore = "slow"]
fn ndjson_carries_large_values_and_csv_lists_them_as_lost() {
    let (directory, server) = Server::temporary();
    let here = directory.path();
    fs::write(here.join("in"), value(1)).unwrap();
    for name in ["from", "to"] {
        run(
            &server,
            here,
            &format!("namespace create {name} --conflicts siblings"),
            0,
        );
    }
    run(&server, here, "-n from put k small", 0);
    run(
        &server,
        here,
        "-n from put k --file in --content-type video/mp4 --ttl 1d",
        0,
    );
    run(&server, here, "-n from put z last", 0);
    assert_eq!(
        run(&server, here, "-n from -o json export ndjson all", 0).json()["done"],
        3
    );
    assert_eq!(
        run(&server, here, "-n to -o json import ndjson all", 0).json()["done"],
        3
    );
    assert!(values(&server, "to", "k") == [value(1), b"small".to_vec()]);
    let newest = run(&server, here, "-n to -o json get k", 0).json()["values"][0].take();
    assert!(
        newest["content_type"] == "video/mp4" && newest["expires_at"].is_u64(),
        "{newest}"
    );
    let version = newest["version"].as_str().unwrap();
    run(
        &server,
        here,
        &format!("-n to get k --sibling {version} --file out"),
        0,
    );
    assert!(fs::read(here.join("out")).unwrap() == value(1));

    let unknown = run(&server, here, "-n to get k --sibling unknown", 3);
    assert!(
        unknown.err.contains("no value with this version"),
        "{}",
        unknown.err
    );

    let csv = run(&server, here, "-n from export csv", 6);
    csv.assert_stderr("lost large-values of k: this format cannot hold a value of 2.0 MiB");
    csv.assert_stdout("last");

    // The lines are the small sibling, three parts and the last key.
    let exported = fs::read_to_string(here.join("all")).unwrap();
    let lines: Vec<&str> = exported.lines().collect();
    for (kept, reported) in [
        (&[0, 1, 3, 4][..], "line 3"),
        (&[0, 1, 2], "line 2"),
        (&[0, 2, 3], "line 2"),
    ] {
        let text = Vec::from_iter(kept.iter().map(|&at| lines[at])).join("\n");
        fs::write(here.join("edited"), text).unwrap();
        let stopped = run(&server, here, "import ndjson edited", 6);
        assert!(stopped.err.contains(reported), "{kept:?}: {}", stopped.err);
        assert_eq!(run(&server, here, "scan", 0).out, "k\tsmall\n");
    }
    // A journal that ends after a large value resumes behind all its parts.
    fs::write(here.join("edited"), lines[..4].join("\n") + "\n{oops}").unwrap();
    run(&server, here, "import ndjson edited --journal journal", 6);
    fs::write(here.join("edited"), &exported).unwrap();
    let resumed = run(
        &server,
        here,
        "-o json import ndjson edited --journal journal --allow-loss siblings",
        0,
    );
    assert_eq!(resumed.json()["done"], 1);
    assert!(values(&server, "default", "k") == [value(1)]);
}

#[test]
fn tree_with_a_large_file_is_imported_and_exported_from_a_snapshot() {
    let (directory, server) = Server::temporary();
    let here = directory.path();
    fs::create_dir(here.join("tree")).unwrap();
    fs::write(here.join("tree/video.mp4"), value(1)).unwrap();
    run(&server, here, "namespace create s --mode strong", 0);
    assert_eq!(
        run(&server, here, "-n s -o json import tree tree --verify", 0).json()["verified"],
        1
    );
    assert_eq!(
        run(&server, here, "-n s -o json export tree copy", 0).json()["bytes"],
        LEN
    );
    assert!(fs::read(here.join("copy/video.mp4")).unwrap() == value(1));
}
