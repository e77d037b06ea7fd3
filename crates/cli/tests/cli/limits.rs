//! Commands against servers with low request limits or thousands of namespaces, and commands that lack
//! file descriptors.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::{Server, binary, run, without_settings};

#[test]
fn command_without_file_descriptors_fails_without_a_panic() {
    let (_directory, server) = Server::temporary();
    for limit in 4..10 {
        let mut command = without_settings("sh");
        let script = format!("ulimit -n {limit}; exec \"$0\" --url {} get k", server.url);
        command.args(["-c", &script]).arg(binary());
        run(&mut command).assert_exit(5, "Too many open files");
    }
}

#[test]
#[ignore = "slow"]
fn commands_keep_to_the_limits_of_the_server() {
    let directory = tempfile::tempdir().unwrap();
    let few = [
        "--set",
        "limits.page_items=10",
        "--set",
        "limits.batch_items=10",
    ];
    let server = Server::start_with(&directory.path().join("data"), &few);
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let (items, lines, tree) = (path("items"), path("lines"), path("tree"));
    let batch = |n| {
        format!("{{\"op\":\"put\",\"key\":\"k/{n:02}\",\"value\":\"v\",\"encoding\":\"utf8\"}}\n")
    };
    fs::write(&items, (0..25).map(batch).collect::<String>()).unwrap();
    let check = |arguments: &[&str], reported: usize| {
        let ran = server.run(arguments);
        assert_eq!(ran.code, 0, "{arguments:?}: {ran:?}");
        assert_eq!(ran.out.lines().count(), reported, "{arguments:?}: {ran:?}");
    };
    check(&["batch", &items], 25);
    check(&["scan"], 25);
    check(&["scan", "--limit", "17"], 17);
    check(&["export", "ndjson"], 25);
    check(&["export", "ndjson", &lines], 0);
    check(&["export", "tree", &tree], 0);
    assert_eq!(fs::read_dir(&tree).unwrap().count(), 1);
    check(&["-n", "default", "import", "ndjson", &lines], 0);
    check(&["import", "tree", &tree, "--prefix", "t/"], 0);
    check(&["scan", "t/", "--keys-only"], 25);
    for n in 0..25 {
        check(&["namespace", "create", &format!("n{n:02}")], 0);
    }
    check(&["namespace", "list"], 26);
    let status = server.run(&["status"]);
    status.assert_stdout("in 26 namespaces");
    let bench = [
        "bench",
        "e",
        "--records",
        "35",
        "--operations",
        "50",
        "--rate",
        "1k",
    ];
    server.run(&bench).assert_ok();
    check(&["scan", "bench/"], 0);
}

#[test]
#[ignore = "slow"]
fn commands_follow_the_cursor_of_an_empty_page() {
    let (directory, server) = Server::temporary();
    let delete = |n| format!("{{\"op\":\"delete\",\"key\":\"bench/{n:05}\"}}\n");
    let put = |n| {
        format!("{{\"op\":\"put\",\"key\":\"bench/z{n}\",\"value\":\"v\",\"encoding\":\"utf8\"}}\n")
    };
    // The first page ends after 10,000 of the deleted keys.
    let items: String = (0..12_000).map(delete).chain((0..3).map(put)).collect();
    let path = directory.path().join("items");
    fs::write(&path, items).unwrap();
    assert_eq!(server.run(&["batch", path.to_str().unwrap()]).code, 0);
    let listed = server.run(&["keys", "--limit", "2"]);
    assert_eq!(listed.out, "bench/z0\nbench/z1\n", "{listed:?}");
    assert_eq!(server.run(&["count"]).out, "3\n");
    assert_eq!(server.run(&["export", "ndjson"]).out.lines().count(), 3);
    let bench = server.run(&["bench", "--records", "1", "--operations", "1"]);
    assert_ne!(bench.code, 0, "the prefix is in use: {bench:?}");
}

#[test]
#[ignore = "slow"]
fn status_and_repl_handle_thousands_of_namespaces() {
    const COUNT: usize = 3000;
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let server = Server::start_with(&data, &["--set", "limits.namespaces=4000"]);
    let mut connection = TcpStream::connect(server.url.trim_start_matches("http://")).unwrap();
    let mut requests = String::new();
    for n in 1..COUNT {
        let body = format!("{{\"name\":\"n{n:04}\"}}");
        let len = body.len();
        write!(
            requests,
            "POST /v1/namespaces HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: {len}\r\n\r\n{body}"
        )
        .unwrap();
    }
    let mut writing = connection.try_clone().unwrap();
    let writer = std::thread::spawn(move || writing.write_all(requests.as_bytes()).unwrap());
    let (mut answers, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
    let made = |answers: &[u8]| {
        String::from_utf8_lossy(answers)
            .matches("HTTP/1.1 201")
            .count()
    };
    loop {
        let read = connection.read(&mut buffer).unwrap();
        assert!(read > 0, "{}", String::from_utf8_lossy(&answers));
        answers.extend_from_slice(&buffer[..read]);
        // Look only at the end: rescanning all responses each time would be quadratic.
        if read < buffer.len()
            && made(&answers[answers.len().saturating_sub(2000)..]) > 0
            && answers
                .windows(6)
                .rev()
                .take(2000)
                .any(|six| six == b"\"n2999".as_slice())
        {
            break;
        }
    }
    writer.join().unwrap();
    let status = server.run(&["status"]);
    status.assert_stdout("in 3,000 namespaces: default, n0001, n0002, …");
    let status = server.run(&["status", "-o", "json"]);
    assert_eq!(status.json()["namespaces"].as_array().unwrap().len(), COUNT);
    let ran = server.run_with(&["repl"], b"use n2999\nput k v\n");
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(server.run(&["-n", "n2999", "get", "k"]).out, "v");
}

#[test]
fn number_of_threads_sets_the_lanes() {
    for (threads, lanes) in [("threads=1", 1), ("threads=4", 3)] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start_with(
            directory.path(),
            &["--default-mode", "strong", "--set", threads],
        );
        server.run(&["put", "key", "value"]).assert_ok();
        let page = ringwood_testkit::http::call("GET", &server.url, "/metrics", "").unwrap();
        let samples = page
            .lines()
            .filter(|line| line.starts_with("ringwood_lane_busy_seconds_total{kind=\"strong\""));
        let busy: Vec<f64> = samples
            .map(|line| line.split_once(' ').unwrap().1.parse().unwrap())
            .collect();
        assert_eq!(busy.len(), lanes);
        assert!(busy.iter().sum::<f64>() > 0.0);
    }
}
