//! Work that cannot finish names its cause, in `status` and in the command that waits for it.

use std::fs::{self, File};
use std::path::Path;

use ringwood_testkit::Process;

use super::leases::grant;
use crate::cluster::{free_address, has_three_voters, is_replicated, start_nodes, wait_until};
use crate::support::{Server, must};

/// Waits until the status page of `node` has all `phrases`, wherever its lines break.
fn await_status(node: &Server, phrases: &[&str]) {
    wait_until(&format!("the status has {phrases:?}"), || {
        let page = Vec::from_iter(node.run(&["status"]).out.split_whitespace()).join(" ");
        phrases.iter().all(|phrase| page.contains(phrase))
    });
}

/// Starts a command, and waits until it has written `phrase` to stderr.
fn await_warning(node: &Server, directory: &Path, words: &str, phrase: &str) {
    let path = directory.join("stderr");
    let mut command = node.command(&Vec::from_iter(words.split(' ')));
    let _running = Process::spawn(command.stderr(File::create(&path).unwrap())).unwrap();
    wait_until(&format!("`{words}` prints {phrase:?}"), || {
        fs::read_to_string(&path).unwrap().contains(phrase)
    });
}

fn await_nothing_blocked(node: &Server) {
    wait_until("nothing is blocked", || {
        let status = must(node, "-o json status").json();
        status["cluster"]["blocked"]
            .as_array()
            .is_some_and(Vec::is_empty)
    });
}

#[test]
#[ignore = "slow"]
fn oversized_shard_names_its_lease_its_key_or_its_routing_group() {
    let directory = tempfile::tempdir().unwrap();
    let [node] = start_nodes(directory.path(), "8", &[]);
    let value = "v".repeat(30 << 10);
    let create = "namespace create --mode strong --shards auto --split-bytes 1KiB";
    must(&node, &format!("{create} key"));
    must(
        &node,
        &format!("{create} group --partitioning range --routing before:/"),
    );
    for target in ["key put k", "group put ann/1", "group put ann/2"] {
        must(&node, &format!("-n {target} {value}"));
    }
    must(&node, "namespace create s --mode strong");
    let lease = grant(&node, "1h");
    for key in 0..24 {
        must(&node, &format!("-n s put {key} {key:0100} --lease {lease}"));
    }
    must(
        &node,
        "namespace set s --shards auto --split-bytes 1KiB --yes",
    );
    await_status(
        &node,
        &[
            "namespace key has 30 times its split size, and cannot split: it has too few keys",
            "namespace group has 60 times its split size, and cannot split: it has too few keys",
            "a lease had keys in both halves",
        ],
    );

    must(&node, &format!("-n s lease revoke {lease}"));
    must(&node, "-n key put k small");
    must(&node, "namespace set group --split-bytes 1MiB");
    await_nothing_blocked(&node);
}

#[test]
fn standalone_node_says_that_it_does_not_split() {
    let (_directory, node) = Server::temporary();
    must(
        &node,
        "namespace create s --mode strong --shards auto --split-bytes 1KiB",
    );
    must(&node, &format!("-n s put k {}", "v".repeat(2000)));
    await_status(&node, &["a standalone node does not split shards"]);
}

#[test]
#[ignore = "slow"]
fn split_move_and_election_name_the_node_that_they_wait_for() {
    let directory = tempfile::tempdir().unwrap();
    let [n0, mut n1, mut n2] = start_nodes(directory.path(), "8", &[]);
    must(&n0, "namespace create s --mode strong --shards auto");
    for key in ["a", "b"] {
        must(&n0, &format!("-n s put {key} {}", "v".repeat(800)));
    }
    wait_until("all nodes have their replicas", || is_replicated(&n0));
    wait_until("all nodes vote", || has_three_voters(&n0));
    n2.kill();
    let lower_size = ["namespace", "set", "s", "--split-bytes", "1KiB"];
    wait_until("the policy is changed", || n0.run(&lower_size).code == 0);
    await_warning(
        &n0,
        directory.path(),
        "namespace split s",
        "shard 0 is waiting",
    );
    for node in [&n0, &n1] {
        await_status(node, &["cannot split: n2 "]);
    }

    let blocked_move = "cannot finish its move: n2 ";
    await_warning(
        &n0,
        directory.path(),
        "cluster leave n1 --fewer --wait",
        blocked_move,
    );
    await_status(&n1, &[blocked_move]);
    n1.kill();
    await_status(&n0, &["Shard 0 of namespace s has no leader: n"]);
}

#[test]
#[ignore = "slow"]
fn change_of_home_names_the_missing_voter_and_ends_when_it_returns() {
    let (directory, seed) = (tempfile::tempdir().unwrap(), free_address());
    let start = |region: &str, flags: String| {
        let flags = format!("--name {region}1 --region {region} {flags}");
        Server::start_with(
            &directory.path().join(region),
            &Vec::from_iter(flags.split(' ')),
        )
    };
    let eu = start("eu", format!("--peer-listen {seed} --partitions 4"));
    must(&eu, "cluster settings --region-replicas eu=1");
    let mut us = start(
        "us",
        format!("--peer-listen {} --join {seed}", free_address()),
    );
    must(&eu, "cluster region add us --replicas 1 --wait");
    must(&eu, "namespace create s --mode strong");
    us.kill();
    must(&eu, "-n s put k v");
    await_status(&eu, &["No node of the region us responds"]);
    let change = "namespace home s us --wait";
    await_warning(&eu, directory.path(), change, ": us1 ");
    us.restart();
    await_nothing_blocked(&eu);
    must(&eu, change);
    assert_eq!(
        must(&eu, "-o json cluster shards").json()["shards"][0]["leader"],
        "us1"
    );
}
