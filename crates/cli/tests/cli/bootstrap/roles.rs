//! A node with `--role coordinator` joins a cluster, serves clients and stores no partitions.

use super::status;
use crate::cluster::{free_address, wait_until};
use crate::support::{Server, ringwood, run};

#[test]
fn coordinator_serves_clients_without_holding_partitions() {
    let directory = tempfile::tempdir().unwrap();
    let seed = free_address();
    let flags = ["--name=n1", "--peer-listen", &seed, "--partitions=8"];
    let _first = Server::start_with(&directory.path().join("n1"), &flags);
    let flags = [
        "--name=c1",
        "--role=coordinator",
        "--peer-listen=127.0.0.1:0",
        "--join",
        &seed,
    ];
    let mut coordinator = Server::start_with(&directory.path().join("c1"), &flags);
    wait_until("the coordinator takes a write", || {
        coordinator.run(&["put", "k", "v"]).code == 0
    });
    assert_eq!(coordinator.run(&["get", "k"]).out, "v");
    let row = status(&coordinator)["members"][0].take();
    assert_eq!(row["role"], "coordinator", "{row}");
    assert_eq!(row["partitions"], 0, "{row}");
    let page = coordinator.run(&["status"]).out;
    assert!(page.contains("coordinator"), "{page}");
    assert!(!page.contains("stores no partitions"), "{page}");

    coordinator.kill();
    let ran = run(ringwood(&["recover", "--yes", "--data-dir"]).arg(directory.path().join("c1")));
    ran.assert_stderr("c1 is a coordinator");
}
