//! The exit code of every kind of success and failure. Scripts depend on these codes.

use std::fs;

use ringwood_testkit::Process;

use crate::support::Server;

#[test]
fn commands_exit_with_the_documented_codes() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let server = Server::start(&data);
    assert_eq!(server.run(&["put", "there", "v"]).code, 0);
    assert_eq!(server.run(&["namespace", "create", "pets"]).code, 0);
    let foreign = directory.path().join("home");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("letter.txt"), "").unwrap();
    let bad_file = directory.path().join("bad.toml");
    fs::write(&bad_file, "nonsense = 1").unwrap();
    let path = |path: &std::path::Path| path.to_str().unwrap().to_owned();
    let (data, foreign, bad_file) = (path(&data), path(&foreign), path(&bad_file));
    let long = "k".repeat(66_000);

    let table: &[(i32, &[&str])] = &[
        // Success.
        (0, &["get", "there"]),
        (0, &["delete", "never-was"]),
        (0, &["scan", "nothing/"]),
        (0, &["--help"]),
        (0, &["put", "--help"]),
        (0, &["--version"]),
        (0, &["config", "show"]),
        (0, &["verify", &data]),
        (0, &["put", "k", "v", "--ttl", "1h30m"]),
        (
            0,
            &["-q", "namespace", "set", "pets", "--default-ttl", "7d"],
        ),
        // Invalid arguments or input.
        (2, &[]),
        (2, &["frobnicate"]),
        (2, &["put"]),
        (2, &["put", "k"]),
        (2, &["put", "", "v"]),
        (2, &["put", &long, "v"]),
        (2, &["get", ""]),
        (2, &["put", "k", "v", "--colour", "red"]),
        (2, &["put", "k", "v", "--ttl", "soon"]),
        (2, &["put", "k", "v", "--ttl", "-5"]),
        (2, &["put", "k", "v", "--ttl", "0"]),
        (2, &["put", "k", "--file", "/no/such/file"]),
        (2, &["put", "k", "--file", "/"]),
        (2, &["scan", "--limit", "many"]),
        (2, &["scan", "--start", "b", "--end", "a"]),
        (2, &["batch", "/no/such/file"]),
        (2, &["import", "ndjson", "/no/such/file"]),
        (2, &["import", "ndjson", "--journal", "j"]),
        (2, &["import", "tree", "/no/such/directory"]),
        (2, &["import", "tree"]),
        (2, &["export", "ndjson", "--journal", "j"]),
        (2, &["namespace", "create", "Pets!"]),
        (2, &["namespace", "create", "x", "--bytes-max", "lots"]),
        (
            2,
            &["namespace", "set", "pets", "--requests-per-second", "0"],
        ),
        (2, &["namespace", "drop", "pets"]),
        (2, &["-n", "", "get", "there"]),
        (2, &["--url", "ftp://localhost", "get", "there"]),
        (2, &["--url", "localhost:port", "get", "there"]),
        (2, &["-o", "xml", "get", "there"]),
        (2, &["verify", "/no/such/directory"]),
        (2, &["repair", "/no/such/directory"]),
        (2, &["reset-clock", "/no/such/directory"]),
        (2, &["vouch", "/no/such/directory"]),
        (2, &["checkpoint", "/no/such/directory", "/tmp/nowhere"]),
        (2, &["config", "show", "--config", "/no/such/file"]),
        (2, &["config", "show", "--config", &bad_file]),
        (2, &["config", "show", "--set", "listen=0.0.0.0:1"]),
        (2, &["serve", "--set", "storage.memory_budget=1"]),
        (2, &["dev", "--data-dir", &foreign]),
        (2, &["serve", "--data-dir", &foreign]),
        (2, &["completions", "klingon"]),
        // Not found.
        (3, &["get", "nothing"]),
        (3, &["-n", "nowhere", "get", "there"]),
        (3, &["namespace", "drop", "nowhere", "--yes"]),
        // Already exists, or protected.
        (4, &["namespace", "create", "pets"]),
        (4, &["namespace", "drop", "default", "--yes"]),
        (4, &["checkpoint", &data, &foreign]),
        // Unreachable.
        (5, &["--url", "127.0.0.1:1", "get", "there"]),
        // Other errors: another server has the directory open.
        (1, &["dev", "--listen", "127.0.0.1:0", "--data-dir", &data]),
        (1, &["repair", &data]),
    ];
    for (code, arguments) in table {
        let ran = server.run(arguments);
        let shown: Vec<_> = arguments
            .iter()
            .map(|word| word.get(..30).unwrap_or(word))
            .collect();
        assert_eq!(ran.code, *code, "{shown:?}: {ran:?}");
        let is_silent = ran.err.is_empty();
        assert_eq!(is_silent, *code == 0, "{shown:?}: {ran:?}");
    }
    // Partial success.
    let some = server.run_with(
        &["batch"],
        b"{\"op\":\"get\",\"key\":\"a\"}{\"op\":\"get\",\"key\":\"\"}",
    );
    assert_eq!(some.code, 6, "{some:?}");
    let page = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/commands.md"
    );
    let page = fs::read_to_string(page).unwrap();
    for code in [0, 1, 2, 3, 4, 5, 6, 141] {
        assert!(page.contains(&format!("\n| {code} | ")), "{code}");
    }
}

#[test]
fn server_rejects_a_directory_with_unrelated_files() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    fs::create_dir(&home).unwrap();
    for name in ["a.txt", "b.txt", "c.tmp", "d", "e", "f", "g"] {
        fs::write(home.join(name), "").unwrap();
    }
    for command in ["dev", "serve"] {
        let refused = crate::support::run(
            crate::support::ringwood(&[command, "--listen", "127.0.0.1:0", "--data-dir"])
                .arg(&home),
        );
        assert_eq!(refused.code, 2, "{refused:?}");
        for reported in ["a.txt, b.txt, c.tmp, d, e and 2 more", "--data-dir"] {
            assert!(refused.err.contains(reported), "{refused:?}");
        }
    }
    assert_eq!(fs::read_dir(&home).unwrap().count(), 7, "nothing was made");
    // An empty directory is accepted, and so are unrelated files beside an existing store.
    let empty = directory.path().join("empty");
    fs::create_dir_all(empty.join("lost+found")).unwrap();
    let mut server = Server::start(&empty);
    server.kill();
    fs::write(empty.join("note.txt"), "").unwrap();
    Server::start(&empty);
}

#[test]
fn serve_without_a_config_file_prints_its_defaults() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let mut command = crate::support::ringwood(&["serve", "--listen", "127.0.0.1:0"]);
    command.stderr(fs::File::create(&log).unwrap());
    let _server = Process::spawn(command.current_dir(directory.path())).unwrap();
    let reported = crate::support::wait_for(|| {
        let reported = fs::read_to_string(&log).unwrap();
        reported.contains("is ready").then_some(reported)
    });
    let data = directory
        .path()
        .canonicalize()
        .unwrap()
        .join("ringwood-data");
    for part in [
        "no --config",
        data.to_str().unwrap(),
        "this machine only",
        "no authentication",
        "config show",
    ] {
        assert!(reported.contains(part), "{part}: {reported}");
    }
}
