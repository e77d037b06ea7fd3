//! The old machine of a node starts again after the node was rebuilt on another one.

use super::{Trio, code, wait_for_one_cluster};
use crate::cluster::{free_address, wait_until};
use crate::support::must;

#[test]
#[ignore = "slow"]
fn cluster_3_old_directory_of_a_rebuilt_node_does_not_stop_its_successor() {
    let trio = Trio::new();
    let named = |peer: &str, at| trio.start_at(at, peer, &["--name=n2"]);
    let mut nodes = [trio.start(0), trio.start(1), named(&trio.peers[2], 2)];
    wait_for_one_cluster(&nodes);
    must(&nodes[0], "put k v");
    let times = "--gossip-interval=0.2 --suspicion-threshold=2 --down-threshold=4";
    must(&nodes[0], &format!("cluster settings {times}"));
    nodes[2].kill();
    let address = free_address();
    let mut old = std::mem::replace(&mut nodes[2], named(&address, 3));
    wait_for_one_cluster(&nodes);
    for node in &nodes[..2] {
        let is_listed = || {
            node.run(&["-o", "json", "cluster", "nodes"])
                .out
                .contains(&address)
        };
        wait_until("the members know the new address", is_listed);
    }

    old.begin_restart();
    let refusal = format!("its node now runs at {address}");
    wait_until("one of the two processes ends", || {
        old.log().contains(&refusal) || code(&nodes[2], "/livez") == 0
    });
    assert_eq!(code(&nodes[2], "/livez"), 200, "{}", nodes[2].log());
    wait_until("the successor serves", || {
        nodes[2].run(&["get", "k"]).out == "v"
    });
}
