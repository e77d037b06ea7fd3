//! A server without a configuration file, and one with settings that an earlier release accepted.

use std::fs;

use ringwood_testkit::Process;

use crate::support::{Server, ringwood, run, wait_for};

#[test]
fn server_starts_with_values_of_release_0_1_and_warns() {
    let directory = tempfile::tempdir().unwrap();
    // The test server has log segments of 4 MiB.
    let settings = [
        ("limits.idle_timeout", "48h", "1d"),
        ("storage.table_len", "2GiB", "1GiB"),
        ("limits.body_bytes", "8GiB", "4GiB"),
        ("limits.value_len", "2MiB", "2044KiB"),
    ];
    let flags = settings.map(|(key, given, _)| format!("--set={key}={given}"));
    let flags = flags.each_ref().map(String::as_str);
    let server = Server::start_with(&directory.path().join("data"), &flags);
    assert_eq!(server.run_with(&["put", "k"], &vec![7; 2044 << 10]).code, 0);
    let show = ["config", "show", "--set=storage.log_segment_len=4MiB"];
    let shown = run(ringwood(&show).args(flags)).assert_ok();
    for output in [server.log(), shown.err] {
        for (key, _, used) in settings {
            let warns = |line: &str| line.contains(key) && line.ends_with(&format!("using {used}"));
            assert!(output.lines().any(warns), "{key}: {output}");
        }
    }
}

#[test]
fn serve_without_a_config_file_prints_its_defaults() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let mut command = ringwood(&["serve", "--listen", "127.0.0.1:0"]);
    command.stderr(fs::File::create(&log).unwrap());
    let _server = Process::spawn(command.current_dir(directory.path())).unwrap();
    let reported = wait_for(|| {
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
