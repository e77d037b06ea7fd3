//! `ringwood demo`: starting, stopping and restarting a local cluster.

use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use ringwood_testkit::{Process, log_tail, ports};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::support::{Ran, ringwood, run};

/// The ports and the working directory of one demo cluster.
struct Demo {
    base_port: u16,
    directory: TempDir,
}

impl Demo {
    fn new() -> Self {
        Self {
            // Node nK listens K, 100 + K, 200 + K and 300 + K ports above the base.
            base_port: ports::free_ports(310).unwrap(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = ringwood(&["demo", "--base-port", &self.base_port.to_string()]);
        command.args(arguments).current_dir(&self.directory);
        command.env("TMPDIR", self.directory.path());
        command
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        run(&mut self.command(arguments))
    }

    fn start(&self, arguments: &[&str]) -> Process {
        let mut command = self.command(arguments);
        command.args(["--partitions", "16"]);
        let process = Process::logged(&mut command, &self.log()).unwrap();
        let mut process = process.terminate_on_drop();
        wait_until("the demo answers", || {
            let exit = process.child.try_wait().unwrap();
            assert!(exit.is_none(), "{}", log_tail(&self.log()));
            self.run(&["status"]).code == 0
        });
        process
    }

    fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    fn names(&self) -> Vec<String> {
        let status = self.run(&["status", "-o", "json"]).json();
        let nodes = status["nodes"].as_array().unwrap().iter();
        nodes
            .map(|node| node["name"].as_str().unwrap().to_owned())
            .collect()
    }

    fn occupy_port(&self, offset: u16) -> TcpListener {
        TcpListener::bind(("127.0.0.1", self.base_port + offset)).unwrap()
    }
}

#[test]
fn demo_reports_its_status_and_its_nodes_stop_with_it() {
    let demo = Demo::new();
    let mut foreground = demo.start(&["--nodes", "1"]);
    assert!(demo.run(&["status"]).out.contains("n1 "));
    let status = demo.run(&["status", "-o", "json"]).json();
    assert_eq!(status["nodes"][0]["process"], "running", "{status}");
    demo.run(&["heal"]).assert_ok();

    demo.run(&["stop"]).assert_ok();
    let data = Path::new(status["dir"].as_str().unwrap());
    assert!(!data.exists(), "the reply follows the cleanup");
    assert_eq!(demo.run(&["status"]).code, 2);
    assert!(foreground.child.wait().unwrap().success());

    if cfg!(target_os = "linux") {
        let mut killed = demo.start(&["--nodes", "1"]);
        let is_listening = || TcpStream::connect(("127.0.0.1", demo.base_port + 1)).is_ok();
        assert!(is_listening());
        killed.kill().unwrap();
        wait_until("the node has ended", || !is_listening());
    }
}

#[test]
fn busy_port_is_refused_with_the_option_that_changes_it() {
    let demo = Demo::new();
    for offset in [101, 201, 301, 1] {
        let _busy = demo.occupy_port(offset);
        let refused = demo.run(&["--nodes", "1", "--resp"]);
        refused.assert_exit(2, &format!("127.0.0.1:{}", demo.base_port + offset));
        refused.assert_stderr("--base-port");
    }
}

#[test]
fn node_with_a_busy_port_is_neither_added_nor_restarted() {
    let demo = Demo::new();
    let _foreground = demo.start(&["--nodes", "1", "--regions", "1"]);
    for (offset, action) in [(3, &["add-region", "us"][..]), (2, &["add"])] {
        let _busy = demo.occupy_port(offset);
        let refused = demo.run(action);
        assert_eq!(demo.names(), ["n1"]);
        refused.assert_exit(2, &format!("127.0.0.1:{}", demo.base_port + offset));
    }

    demo.run(&["kill", "n1"]).assert_ok();
    let _busy = demo.occupy_port(1);
    let failed = demo.run(&["restart", "n1"]);
    failed.assert_exit(1, "cannot listen on");
    assert!(!failed.err.contains("--listen"), "{failed:?}");
}

#[test]
fn directory_of_a_running_demo_is_refused() {
    let first = Demo::new();
    let second = Demo::new();
    let _foreground = first.start(&["--nodes", "1", "--dir", "data"]);
    let data = first.directory.path().join("data");
    let refused = second.run(&["--nodes", "1", "--dir", data.to_str().unwrap()]);
    refused.assert_exit(2, "another demo cluster is using");
}

#[test]
#[ignore = "slow"]
fn wipe_keeps_the_data_of_a_node_whose_port_is_busy() {
    let demo = Demo::new();
    let _foreground = demo.start(&["--nodes", "2", "--dir", "data"]);
    demo.run(&["kill", "n2"]).assert_ok();
    let file = demo.directory.path().join("data/n2/data/marker");
    std::fs::write(&file, "").unwrap();
    let _busy = demo.occupy_port(2);
    demo.run(&["wipe", "n2"]).assert_exit(2, "cannot listen on");
    assert!(file.exists());
}

#[test]
#[ignore = "slow"]
fn restart_keeps_added_nodes_and_omits_removed_ones() {
    let demo = Demo::new();
    let options = ["--nodes", "3", "--dir", "data"];
    let _first = demo.start(&options);
    // On a busy machine, moving partitions can exceed the demo's short timeouts.
    let url = format!("http://127.0.0.1:{}", demo.base_port + 1);
    let mut settings = ringwood(&["--url", &url, "cluster", "settings"]);
    run(settings.args(["--suspicion-threshold=15s", "--down-threshold=30s"])).assert_ok();
    for action in [&["add"][..], &["replace", "n2"], &["stop"]] {
        demo.run(action).assert_ok();
    }
    let _second = demo.start(&options);
    assert_eq!(demo.names(), ["n1", "n3", "n4", "n5"]);
    let log = std::fs::read_to_string(demo.log()).unwrap();
    assert!(log.contains("started 4 nodes"), "{log}");
}
