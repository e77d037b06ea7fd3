//! What supervisors and packages need: notifications for systemd, `health`, and manual pages.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use ringwood_testkit::{Process, signal};

use crate::cluster::free_address;
use crate::support::{Ran, Server, ringwood, run};

/// A node whose notifications arrive at a socket of the test. It is killed on drop.
struct Supervised {
    process: Process,
    socket: UnixDatagram,
    url: String,
}

impl Supervised {
    fn start(directory: &Path, flags: &[&str]) -> Self {
        let (path, url) = (directory.join("notify"), free_address());
        let socket = UnixDatagram::bind(&path).unwrap();
        let timeout = Some(Duration::from_secs(90));
        socket.set_read_timeout(timeout).unwrap();
        let mut command = ringwood(&["serve", "--memory-budget=64MiB", "--listen", &url]);
        command.arg("--data-dir").arg(directory.join("data"));
        command.env("NOTIFY_SOCKET", path).stderr(Stdio::null());
        Self {
            process: Process::spawn(command.args(flags)).unwrap(),
            socket,
            url,
        }
    }

    /// Returns all notifications up to the first that contains `wanted`.
    fn receive_until(&self, wanted: &str) -> String {
        let (mut received, mut buffer) = (String::new(), [0; 512]);
        while !received.contains(wanted) {
            let len = self.socket.recv(&mut buffer).unwrap();
            received += str::from_utf8(&buffer[..len]).unwrap();
        }
        received
    }

    fn health(&self, flags: &[&str]) -> Ran {
        run(ringwood(&["health", "--timeout=90s", "--url", &self.url]).args(flags))
    }
}

#[test]
fn member_is_ready_for_systemd_only_once_it_serves() {
    let directory = tempfile::tempdir().unwrap();
    let peers = [free_address(), free_address()];
    let join = peers.join(",");
    let flags = |at: usize| {
        let peer = peers[at].as_str();
        [
            "--bootstrap-expect=2",
            "--join",
            &join,
            "--peer-listen",
            peer,
        ]
    };
    let mut node = Supervised::start(directory.path(), &flags(0));
    node.health(&["--live", "--wait=90s"]).assert_ok();
    let waiting = node.health(&[]);
    waiting.assert_exit(5, "is not ready");
    // The node extends the start timeout for as long as it waits.
    for _ in 0..2 {
        let received = node.receive_until("EXTEND_TIMEOUT_USEC=");
        assert!(!received.contains("READY"), "{received}");
    }

    let _peer = Server::begin_at(&directory.path().join("peer"), "127.0.0.1:0", &flags(1));
    node.receive_until("READY=1");
    let ready = node.health(&["--output=json"]);
    assert_eq!(ready.json()["status"], "ready", "{ready:?}");

    signal(&node.process.child, "TERM").unwrap();
    node.receive_until("STOPPING=1");
    assert!(node.process.child.wait().unwrap().success());
}

#[test]
fn health_checks_every_node_and_needs_no_token() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens");
    fs::write(&tokens, "0123456789abcdef\n").unwrap();
    let flags = ["--token-file", tokens.to_str().unwrap()];
    let node = Server::start_with(&directory.path().join("data"), &flags);
    assert_eq!(node.run(&["health"]).code, 0);

    let dead = "127.0.0.1:1";
    let both = node.run(&["health", "--url", &format!("{},{dead}", node.url)]);
    assert_eq!(both.code, 5, "{both:?}");
    assert!(both.out.contains(&node.url), "{both:?}");
    both.assert_stderr(&format!("{dead} is not ready"));
}

#[test]
fn manual_pages_cover_nested_commands() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man/man1");
    assert_eq!(run(ringwood(&["man-pages"]).arg(&pages)).code, 0);
    for (name, expected) in [
        ("ringwood", "EXIT STATUS"),
        ("ringwood", "RINGWOOD_URL"),
        ("ringwood-serve", r"\-\-bootstrap\-expect"),
        ("ringwood-serve", ".nf\nringwood serve"),
        ("ringwood-cluster-leave", r"\fBringwood\-cluster\fR(1)"),
    ] {
        let page = fs::read_to_string(pages.join(format!("{name}.1"))).unwrap();
        assert!(page.contains(expected), "{name} lacks {expected}: {page}");
    }

    let refused = run(ringwood(&["man-pages"]).arg(pages.join("ringwood.1")));
    refused.assert_exit(1, "cannot write manual pages");
}
