//! The number of partitions: chosen for a new cluster, adopted by joining nodes, and checked.

use std::path::Path;

use super::{Trio, has_store, status};
use crate::cluster::{free_address, wait_until};
use crate::support::{Ran, Server, ringwood, run};

/// Runs a node that is expected to exit by itself.
fn refused(data_dir: &Path, flags: &[&str]) -> Ran {
    let mut command = ringwood(&["dev", "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0"]);
    let ran = run(command.args(flags).arg("--data-dir").arg(data_dir));
    assert_eq!(ran.code, 1, "{ran:?}");
    ran
}

#[test]
fn joining_node_adopts_the_count_and_a_conflicting_count_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let [first_dir, second_dir] = ["n1", "n2"].map(|name| directory.path().join(name));
    let seed = free_address();
    let mut first = Server::start_with(&first_dir, &["--peer-listen", &seed, "--partitions=8"]);
    assert_eq!(first.run(&["put", "k", "v"]).code, 0);

    let error = refused(&second_dir, &["--join", &seed, "--partitions=16"]).err;
    assert!(error.contains("the cluster has 8 partitions"), "{error}");
    assert!(!has_store(&second_dir));
    assert_eq!(status(&first)["members"].as_array().unwrap().len(), 1);

    let flags = ["--peer-listen=127.0.0.1:0", "--join", &seed];
    let second = Server::start_with(&second_dir, &flags);
    assert_eq!(status(&second)["cluster"]["partitions"], 8);
    wait_until("the key is scanned", || {
        second.run(&["keys"]).out.trim() == "k"
    });

    first.kill();
    let error = refused(&first_dir, &["--partitions=256"]).err;
    assert!(error.contains("the store has 8 partitions"), "{error}");
    first.restart();
    wait_until("the key is read", || first.run(&["get", "k"]).out == "v");
}

#[test]
fn node_with_too_small_log_segments_sends_no_join_request() {
    let directory = tempfile::tempdir().unwrap();
    let [first_dir, second_dir] = ["n1", "n2"].map(|name| directory.path().join(name));
    let seed = free_address();
    let first = Server::start_with(&first_dir, &["--peer-listen", &seed, "--partitions=512"]);
    let flags = ["--join", &seed, "--set", "storage.log_segment_len=256KiB"];
    let error = refused(&second_dir, &flags).err;
    assert!(error.contains("1 KiB for each partition"), "{error}");
    assert_eq!(status(&first)["members"].as_array().unwrap().len(), 1);
}

#[test]
fn founders_wait_until_their_counts_agree() {
    let trio = Trio::new();
    let start = |at: usize, count| trio.start_at(at, &trio.peers[at], &["--partitions", count]);
    let mut nodes = [start(0, "8"), start(1, "8"), start(2, "16")];
    wait_until("both sides report the conflict", || {
        nodes[0].log().contains("16 partitions and this node 8")
            && nodes[2].log().contains("8 partitions and this node 16")
    });
    assert!((0..3).all(|at| !has_store(&trio.data_dir(at))));
    nodes[2].kill();
    nodes[2] = start(2, "8");
    wait_until("the cluster is founded", || {
        status(&nodes[2])["cluster"]["partitions"] == 8
    });
}
