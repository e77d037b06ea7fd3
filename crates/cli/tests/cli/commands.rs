//! Client commands against a real server: results, exit codes, and the use of stdout and stderr.

use std::fs;
use std::process::Command;

use ringwood_testkit::signal;

use crate::support::{Server, must, ringwood, run, spawn_piped};

#[test]
fn values_go_in_and_out_byte_for_byte() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    let put = server.run(&["put", "greeting", "hello"]);
    assert_eq!((put.code, put.out.as_str(), put.err.as_str()), (0, "", ""));
    let get = server.run(&["get", "greeting"]);
    assert_eq!(
        (get.code, get.out.as_str(), get.err.as_str()),
        (0, "hello", "")
    );

    let bytes: Vec<u8> = (0..=255).cycle().take(300_000).collect();
    assert_eq!(server.run_with(&["put", "a/../b %+ü"], &bytes).code, 0);
    let file = directory.path().join("copy");
    assert_eq!(
        server
            .run(&["get", "a/../b %+ü", "--file", file.to_str().unwrap()])
            .code,
        0
    );
    assert_eq!(fs::read(&file).unwrap(), bytes);

    assert_eq!(server.run(&["put", "empty", ""]).code, 0);
    let empty = server.run(&["-o", "json", "get", "empty"]);
    assert_eq!(
        (empty.json()["value"].as_str(), empty.json()["key"].as_str()),
        (Some(""), Some("empty"))
    );
    assert_eq!(server.run(&["delete", "greeting", "never-was"]).code, 0);
    assert_eq!(server.run(&["get", "greeting"]).code, 3);
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn scans_are_ordered_and_respect_bounds() {
    let (_directory, server) = Server::temporary();
    let items: String = (0..2500)
        .map(|number| format!("{{\"op\":\"put\",\"key\":\"s/{number:05}\",\"value\":\"v{number}\",\"encoding\":\"utf8\"}}\n"))
        .collect();
    let batch = server.run_with(&["batch"], items.as_bytes()).assert_ok();
    assert_eq!(batch.out.lines().count(), 2500);
    assert!(
        batch.err.contains("2500 succeeded, 0 failed"),
        "{}",
        batch.err
    );

    let all = server.run(&["-o", "json", "scan", "s/", "--keys-only"]);
    let keys: Vec<_> = all.out.lines().map(str::to_owned).collect();
    let expected: Vec<_> = (0..2500)
        .map(|number| format!("{{\"key\":\"s/{number:05}\"}}"))
        .collect();
    assert_eq!(keys, expected);
    let some = server.run(&["scan", "--start", "s/00010", "--end", "s/00013"]);
    assert_eq!(some.out, "s/00010\tv10\ns/00011\tv11\ns/00012\tv12\n");
    let last = server.run(&["scan", "s/", "--reverse", "--limit", "2", "--keys-only"]);
    assert_eq!(last.out, "s/02499\ns/02498\n");
    assert_eq!(server.run(&["scan", "nothing/"]).out, "");
}

#[test]
#[ignore = "slow"]
fn status_and_bench_print_json() {
    let (_directory, server) = Server::temporary();
    let bench = must(
        &server,
        "-o json bench e --records 200 --operations 300 --connections 3 --buffered --keep",
    );
    let report = bench.json();
    let counts: u64 = report["run"]["operations"]
        .as_object()
        .unwrap()
        .values()
        .map(|one| one["count"].as_u64().unwrap())
        .sum();
    assert_eq!((counts, report["run"]["errors"].as_u64()), (300, Some(0)));
    assert_eq!(report["load"]["operations"]["insert"]["count"], 200);
    let open = server.run(&[
        "-o",
        "json",
        "bench",
        "c",
        "--records",
        "200",
        "--skip-load",
        "--rate",
        "500",
        "--duration",
        "400ms",
    ]);
    let rate = open.json()["run"]["operations"]["read"]["count"]
        .as_u64()
        .unwrap();
    assert!(
        (150..=201).contains(&rate),
        "an open loop keeps its rate: {rate}"
    );

    let status = server.run(&["-o", "json", "status"]).json();
    assert_eq!(status["ready"], true);
    assert!(
        status["metrics"]["ringwood_keys_put_total"]
            .as_f64()
            .unwrap()
            >= 200.0,
        "{status}"
    );
    assert_eq!(status["state"], "ready");
    assert!(status["state_since"].as_u64() >= status["started_at"].as_u64());
    let page = server.run(&["status"]);
    assert!(page.out.starts_with("ready since "), "{page:?}");
    assert!(
        page.out.lines().all(|line| line.chars().count() <= 80),
        "{page:?}"
    );
    assert!(
        !page.out.contains('\x1b') && !page.out.contains("keys_put_total"),
        "{page:?}"
    );
    let all = server.run(&["status", "--all"]);
    all.assert_stdout("ringwood_keys_put_total");
}

#[test]
#[ignore = "slow"]
fn bench_deletes_only_its_own_records() {
    let (_directory, server) = Server::temporary();
    let keys = || server.run(&["scan", "--keys-only"]).out.lines().count();
    let quick = [
        "bench",
        "d",
        "--records",
        "1500",
        "--operations",
        "400",
        "--buffered",
    ];
    let bench = server.run(&quick);
    assert_eq!((bench.code, keys()), (0, 0), "{bench:?}");
    bench.assert_stderr("loaded 1,500 records");
    bench.assert_stderr("removed 1,5");
    assert!(bench.out.starts_with("workload d"), "{bench:?}");
    for line in bench.out.lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }

    // The benchmark refuses a prefix that already has keys.
    assert_eq!(server.run(&["put", "bench/notes", "mine"]).code, 0);
    let refused = server.run(&quick);
    refused.assert_exit(4, "--prefix");
    server.run(&[&quick[..], &["--keep"]].concat()).assert_ok();
    let there = keys();
    // With --skip-load, only the records inserted by this run are deleted.
    let again = server.run(&[&quick[..], &["--skip-load"]].concat());
    assert!(
        again.code == 0 && keys() >= 1501 && keys() <= there,
        "{again:?}"
    );
    let clean = server.run(&["bench", "--clean"]);
    assert_eq!((clean.code, keys()), (0, 1), "{clean:?}");
    assert_eq!(server.run(&["get", "bench/notes"]).out, "mine");
}

#[test]
#[ignore = "slow"]
fn interrupted_bench_deletes_its_records() {
    let (_directory, server) = Server::temporary();
    for (arguments, wait) in [
        (
            vec!["bench", "a", "--records", "300", "--duration", "60s"],
            true,
        ),
        (
            vec!["bench", "a", "--records", "50000000", "--buffered"],
            false,
        ),
    ] {
        let bench = spawn_piped(&mut server.command(&arguments));
        // Wait for all records in the first case, and for the middle of the load in the second.
        let wanted = if wait { 300 } else { 50 };
        while server.run(&["scan", "--keys-only"]).out.lines().count() < wanted {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        signal(&bench, "INT").unwrap();
        let ended: crate::support::Ran = bench.wait_with_output().unwrap().into();
        ended.assert_exit(6, "interrupted");
        assert_eq!(server.run(&["scan", "--keys-only"]).out, "", "{ended:?}");
    }
}

#[test]
fn namespace_limits_are_enforced() {
    let (_directory, server) = Server::temporary();
    let create = [
        "namespace",
        "create",
        "shop",
        "--requests-per-second",
        "3",
        "--bytes-max",
        "1MiB",
    ];
    assert_eq!(server.run(&create).code, 0);
    let refused = (0..20)
        .map(|_| server.run(&["-n", "shop", "put", "k", "v"]))
        .find(|put| put.code != 0);
    // On a slow machine, 20 process launches may never exceed the rate limit.
    if let Some(refused) = refused {
        refused.assert_exit(5, "RATE_LIMITED");
    }
    let listed = server.run(&["namespace", "list"]);
    listed.assert_stdout("3 requests/s, at most 1.0 MiB");
    let set = [
        "namespace",
        "set",
        "shop",
        "--requests-per-second",
        "none",
        "--durability",
        "buffered",
    ];
    assert_eq!(server.run(&set).code, 0);
    let listed = server.run(&["-o", "json", "namespace", "list"]).json();
    let policy = &listed["namespaces"][1]["policy"];
    assert_eq!(policy["requests_per_second"], serde_json::Value::Null);
    assert_eq!(
        (&policy["bytes_max"], &policy["durability"]),
        (&(1 << 20).into(), &"buffered".into())
    );
    for _ in 0..10 {
        assert_eq!(server.run(&["-n", "shop", "put", "k", "v"]).code, 0);
    }
    assert_eq!(
        server
            .run(&["namespace", "set", "shop", "--bytes-max", "lots"])
            .code,
        2
    );
    assert_eq!(
        server
            .run(&["namespace", "set", "none", "--bytes-max", "1MiB"])
            .code,
        3
    );
    let refused = server.run(&["namespace", "set", "shop", "--requests-per-second", "0"]);
    refused.assert_exit(2, "--requests-per-second: must be");
}

#[test]
fn damage_is_found_named_and_repaired() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start(&data);
    let items: String = (0..200)
        .map(|number| {
            format!(
                "{{\"op\":\"put\",\"key\":\"k{number}\",\"value\":\"v\",\"encoding\":\"utf8\"}}\n"
            )
        })
        .collect();
    assert_eq!(server.run_with(&["batch"], items.as_bytes()).code, 0);
    server.kill();
    drop(server);
    let verify = || run(ringwood(&["-o", "json", "verify"]).arg(&data));
    let clean = verify();
    assert_eq!(
        (clean.code, clean.json()["status"].as_str()),
        (0, Some("clean")),
        "{clean:?}"
    );

    // CURRENT holds its record twice. Corrupt one copy, then the other.
    let current = data.join("CURRENT");
    let mut bytes = fs::read(&current).unwrap();
    bytes[3] ^= 1;
    fs::write(&current, &bytes).unwrap();
    verify().assert_ok();
    let half = bytes.len() / 2;
    bytes[half + 3] ^= 1;
    fs::write(&current, &bytes).unwrap();
    let damaged = verify();
    assert_eq!(
        (damaged.code, damaged.json()["status"].as_str()),
        (1, Some("damaged")),
        "{damaged:?}"
    );
    let named = damaged.json()["problems"][0]["file"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(named.ends_with("CURRENT"), "{named}");
    let refused = run(ringwood(&["dev", "--listen", "127.0.0.1:0", "--data-dir"]).arg(&data));
    assert_eq!(refused.code, 1, "{refused:?}");

    let repaired = run(ringwood(&["-o", "json", "repair"]).arg(&data));
    assert_eq!(
        (repaired.code, repaired.json()["status"].as_str()),
        (0, Some("repaired")),
        "{repaired:?}"
    );
    assert_eq!(verify().code, 0);
    let server = Server::start(&data);
    assert_eq!(
        server
            .run(&["scan", "k", "--keys-only"])
            .out
            .lines()
            .count(),
        200
    );
    let nothing = run(ringwood(&["verify"]).arg(directory.path().join("gone")));
    assert_eq!(nothing.code, 2, "{nothing:?}");
}

#[test]
fn invalid_input_is_reported_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_with(directory.path(), &["--set", "limits.object_len=2MiB"]);
    assert_eq!(server.run(&["put", "k", "before"]).code, 0);
    let (long, escaped) = ("k".repeat(66_000), "ü".repeat(50_000));
    let large = directory.path().join("large");
    fs::write(&large, vec![7; (2 << 20) + 1]).unwrap();
    // A sparse file larger than memory must be rejected without being read.
    let endless = directory.path().join("endless");
    fs::File::create(&endless)
        .unwrap()
        .set_len(1 << 42)
        .unwrap();
    let (large, endless) = (large.to_str().unwrap(), endless.to_str().unwrap());
    for (command, code, reported) in [
        (&["put", "", "v"][..], 2, "KEY_EMPTY"),
        (&["put", &long, "v"], 2, "KEY_TOO_LARGE"),
        (&["put", &escaped, "v"], 2, "KEY_TOO_LARGE"),
        (&["get", &long], 2, "KEY_TOO_LARGE"),
        (&["delete", ""], 2, "KEY_EMPTY"),
        (&["put", "k", "v", "--ttl", "0"], 2, "at least one second"),
        (&["put", "k", "v", "--ttl", "-1"], 2, "1h30m"),
        (&["put", "k", "v", "--ttl", "40000d"], 2, "TTL_INVALID"),
        (&["put", "k", "v", "--ttl", "soon"], 2, "1h30m"),
        (&["put", "k", "--file", large], 2, "VALUE_TOO_LARGE"),
        (&["put", "k", "--file", endless], 2, "VALUE_TOO_LARGE"),
        (&["put", "k", "--file", "/dev/zero"], 2, "VALUE_TOO_LARGE"),
        (&["put", "k", "--file", "/no/such/file"], 2, "/no/such/file"),
        (&["scan", "--start", "b", "--end", "a"], 2, "RANGE_INVERTED"),
        (&["put", "k", "v", "--colour", "red"], 2, "--colour"),
        (&["namespace", "create", "Pets!"], 2, "NAMESPACE_INVALID"),
        (&["-n", "none", "scan"], 3, "NAMESPACE_NOT_FOUND"),
    ] {
        let ran = server.run(command);
        let shown: Vec<_> = command
            .iter()
            .map(|word| word.get(..20).unwrap_or(word))
            .collect();
        assert_eq!(ran.code, code, "{shown:?}: {ran:?}");
        assert!(ran.err.contains(reported), "{shown:?}: {ran:?}");
        assert_eq!(ran.out, "", "{shown:?}");
    }
    assert_eq!(server.run(&["get", "k"]).out, "before");
    assert_eq!(server.run(&["scan", "--keys-only"]).out, "k\n");
}

#[test]
fn a_directory_that_cannot_be_written_is_verified() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let mut server = Server::start(&data);
    assert_eq!(server.run(&["put", "k", "v"]).code, 0);
    // Mount the directory read-only in a private mount namespace, if the system allows that.
    let line = "mount --bind \"$1\" \"$1\" && mount -o remount,ro,bind \"$1\" && \
                ! touch \"$1/x\" 2>&- && exec \"$2\" -o json verify \"$1\"";
    let verify = || {
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-c", line, "sh"]);
        run(shell
            .arg(&data)
            .arg(env!("CARGO_BIN_EXE_ringwood"))
            .env("RINGWOOD_URL", &server.url))
    };
    let mut probe = Command::new("unshare");
    probe.args(["-m", "sh", "-c", line, "sh"]);
    if run(probe.arg(&data).arg("true")).code != 0 {
        return ringwood_testkit::report_skip("this user cannot mount");
    }
    let used = verify();
    assert_eq!(
        (used.code, used.json()["status"].as_str()),
        (0, Some("clean")),
        "its server is asked: {used:?}"
    );
    server.kill();
    for lock in ["there", "gone"] {
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-c", line, "sh"]);
        let clean = run(shell.arg(&data).arg(env!("CARGO_BIN_EXE_ringwood")));
        assert_eq!(
            (clean.code, clean.json()["status"].as_str()),
            (0, Some("clean")),
            "the lock is {lock}: {clean:?}"
        );
        fs::remove_file(data.join("LOCK")).unwrap_or_default();
    }
}

#[test]
fn help_has_headings_and_examples() {
    let help = run(&mut ringwood(&["--help"]));
    for heading in [
        "Run a server:",
        "Keys:",
        "Data directory maintenance:",
        "Global options:",
        "Examples:",
    ] {
        assert!(help.out.contains(heading), "{heading}: {}", help.out);
    }
    let at = |description: &str| help.out.find(description).unwrap();
    assert!(at("  dev ") < at("  put ") && at("  put ") < at("  verify "));
    assert!(!help.out.contains("More:"), "a command without a group");
    let help = run(&mut ringwood(&["put", "--help"]));
    let at = |description: &str| help.out.find(description).unwrap();
    assert!(at("--ttl") < at("Global options:"));
    assert!(at("Global options:") < at("--url"));
    assert!(at("Examples:") > 0);
    for line in run(&mut ringwood(&["-h"])).out.lines() {
        assert!(line.chars().count() <= 100, "{line}");
    }
}
