//! Commands leave a node that accepts connections but does not respond.

use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use super::{run_at, write_inputs};
use crate::support::Server;

/// Far above the second that a failover takes, and below every default timeout.
const LIMIT: Duration = Duration::from_secs(12);

#[test]
fn commands_fail_over_from_a_frozen_node() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    write_inputs(directory);
    let [frozen, live] = ["frozen", "data"].map(|name| Server::start(&directory.join(name)));
    for line in ["put old v", "namespace create s --mode strong"] {
        assert_eq!(run_at(&live.url, directory, line).code, 0);
    }
    frozen.freeze();
    std::fs::write(directory.join("large"), vec![7; 2 << 20]).unwrap();
    let urls = &format!("{},{}", frozen.url, live.url);
    thread::scope(|scope| {
        for line in [
            "get old",
            "status",
            "put new v",
            "put large --file large",
            "counter add c",
            "import tree tree",
            "namespace create pets",
            "-n s lock l -- true",
            "verify data",
            "bench a --records 2 --operations 4 --connections 30",
        ] {
            scope.spawn(move || {
                let started = Instant::now();
                let ran = run_at(urls, directory, line);
                let took = started.elapsed();
                assert!(ran.code == 0 && took < LIMIT, "{line}: {took:?}, {ran:?}");
            });
        }
    });
}

#[test]
fn timeout_limits_the_wait_for_the_only_server() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = silent.local_addr().unwrap().to_string();
    for (line, code, phrase) in [
        ("get k --timeout 300ms", 5, "timed out"),
        ("--timeout 300ms put k v", 5, "timed out"),
        ("health --timeout 300ms", 5, "timed out"),
        ("get k --timeout 0", 2, "above zero"),
    ] {
        let started = Instant::now();
        let ran = run_at(&url, ".".as_ref(), line);
        assert!(ran.code == code && ran.err.contains(phrase), "{ran:?}");
        assert!(started.elapsed() < LIMIT);
    }
}
