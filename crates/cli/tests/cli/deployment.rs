//! What supervisors and packages need: notifications for systemd, `health`, and manual pages.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use ringwood_testkit::Cluster;

use crate::support::{Server, ringwood, run, serve, small_dev};

/// Returns all notifications up to the first that contains `wanted`.
fn receive_until(socket: &UnixDatagram, wanted: &str) -> String {
    let (mut received, mut buffer) = (String::new(), [0; 512]);
    while !received.contains(wanted) {
        let len = socket.recv(&mut buffer).unwrap();
        received += str::from_utf8(&buffer[..len]).unwrap();
    }
    received
}

#[test]
fn member_is_ready_for_systemd_only_once_it_serves() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let timeout = Some(Duration::from_secs(90));
    socket.set_read_timeout(timeout).unwrap();
    let mut launch = serve(directory.path(), &[]);
    launch.set_variable("NOTIFY_SOCKET", path);
    let mut cluster = Cluster::bootstrap(2).unwrap();
    let node = Server::spawn(cluster.member("n1", launch).unwrap());
    let health = |flags: &[&str]| node.run(&[&["health", "--timeout=90s"], flags].concat());
    health(&["--live", "--wait=90s"]).assert_ok();
    let waiting = health(&[]);
    waiting.assert_exit(5, "is not ready");
    // The node extends the start timeout for as long as it waits.
    for _ in 0..2 {
        let received = receive_until(&socket, "EXTEND_TIMEOUT_USEC=");
        assert!(!received.contains("READY"), "{received}");
    }

    let peer = small_dev(&directory.path().join("peer"), &[]);
    let _peer = Server::spawn(cluster.member("n2", peer).unwrap());
    receive_until(&socket, "READY=1");
    let ready = health(&["--output=json"]);
    assert_eq!(ready.json()["status"], "ready", "{ready:?}");

    assert_eq!(node.stop(), Some(0));
    receive_until(&socket, "STOPPING=1");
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
