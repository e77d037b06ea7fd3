//! Nodes that leave or are removed while they are cut off. A frozen process stands for such a node.

use std::path::Path;

use super::member;
use crate::cluster::{has_three_voters, is_replicated, start_nodes, wait_until};
use crate::support::{Server, at_terminal, must, spawn_piped};

const KEYS: usize = 16;

/// Returns four balanced nodes that detect failures within seconds.
fn four_nodes(directory: &Path) -> [Server; 4] {
    let nodes = start_nodes(directory, "8", &[]);
    wait_until("three nodes vote", || has_three_voters(&nodes[0]));
    must(&nodes[0], "cluster rebalance --wait");
    wait_until("all replicas are in place", || is_replicated(&nodes[0]));
    let times = "--gossip-interval=0.2 --suspicion-threshold=2 --down-threshold=20";
    must(&nodes[0], &format!("cluster settings {times}"));
    nodes
}

#[test]
#[ignore = "slow"]
fn departure_1_leave_keeps_the_sloppy_writes_of_a_node_that_is_cut_off() {
    let directory = tempfile::tempdir().unwrap();
    let [others @ .., leaver] = &four_nodes(directory.path());
    others.iter().for_each(Server::freeze);
    // The node replicates some of these keys, and holds intents for the others.
    for key in 0..KEYS {
        let put = format!("put key{key} value --sloppy --consistency one");
        let put = Vec::from_iter(put.split(' '));
        wait_until("the write is acknowledged", || leaver.run(&put).code == 0);
    }
    leaver.freeze();
    others.iter().for_each(Server::resume);

    let first = &others[0];
    let leave = ["cluster", "leave", "n3"];
    wait_until("the node is told to leave", || first.run(&leave).code == 0);
    let mut waiting = spawn_piped(&mut first.command(&[&leave[..], &["--wait"]].concat()));
    wait_until("its partitions have moved, and it is down", || {
        let row = member(first, "n3");
        row["state"] == "removed" || (row["state"] == "down" && row["partitions"] == 0)
    });
    assert_eq!(member(first, "n3")["state"], "down");
    must(first, "status").assert_stdout("Down while leaving: n3");
    assert_eq!(waiting.try_wait().unwrap(), None);

    leaver.resume();
    wait_until("it has left", || member(first, "n3")["state"] == "removed");
    assert!(waiting.wait().unwrap().success());
    for key in 0..KEYS {
        let get = ["get", &format!("key{key}"), "--consistency", "all"];
        wait_until("the key is readable", || first.run(&get).out == "value");
    }
}

#[test]
#[ignore = "slow"]
fn remove_asks_before_it_gives_up_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let [first, .., last] = &four_nodes(directory.path());
    last.freeze();
    wait_until("the node is down", || {
        member(first, "n3")["state"] == "down"
    });
    let remove = ["cluster", "remove", "n3"];
    first.run(&remove).assert_exit(2, "may only be cut off");
    let (code, screen) = at_terminal(first.command(&remove), "n\n");
    assert!(code == 1 && screen.contains("lost for good?"), "{screen}");
    assert_eq!(member(first, "n3")["leaving"], false);
    assert_eq!(at_terminal(first.command(&remove), "y\n").0, 0);
    wait_until("it is removed", || {
        member(first, "n3")["state"] == "removed"
    });
}
