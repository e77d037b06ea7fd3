//! The upgrade hold through the command line. `cargo xtask upgrade-test` also runs the earlier release.

use ringwood_control::topology::{FLOOR_PROTOCOL, Release, UpgradeState};
use ringwood_node::{Node, NodeConfig};

use super::{NODES, get_json, serves, start_copy, unpack};
use crate::cluster::{free_address, wait_until};
use crate::support::{Server, must};

#[test]
#[ignore = "slow"]
fn flag_on_one_member_holds_a_cluster_of_release_0_16_0_at_the_floor_until_all_can_finish() {
    let directory = tempfile::tempdir().unwrap();
    unpack("merges-0.16.0.tar.gz", directory.path());
    let peers = NODES.map(|_| free_address());
    let start = |at, flags: &[&str]| start_copy(directory.path(), &peers, at, flags);
    let mut nodes = [start(0, &[]), start(1, &[]), start(2, &["--hold-upgrade"])];
    wait_until("all nodes serve", || nodes.iter().all(serves));
    wait_until("the hold is set", || state(&nodes[0]).0);

    nodes[2].kill();
    let refused = nodes[0].run(&["cluster", "upgrade", "finish"]);
    assert_ne!(refused.code, 0);
    refused.assert_stderr("n3. Upgrade, restart or remove them");
    nodes[2].restart();
    assert_held_and_finish(&nodes[0]);
}

#[test]
fn standalone_node_keeps_its_hold_until_it_is_finished() {
    let (directory, node) = Server::temporary();
    node.stop();
    // Without its register, the store looks like one of the previous release.
    let data = directory.path().join("data");
    let config = NodeConfig::new(&data);
    let created = Node::open(config).unwrap();
    created
        .set_local_register(UpgradeState::REGISTER, &[])
        .unwrap();
    created.close().unwrap();
    let mut node = Server::start_with(&data, &["--hold-upgrade"]);
    assert!(!node.log().contains("has no effect"));
    assert_held_and_finish(&node);

    // The command holds the next upgrade, and takes no feature away.
    let held = must(&node, "cluster upgrade hold");
    held.assert_stdout("held at release");
    held.assert_stdout("but not to an earlier one");
    node.kill();
    node.restart();
    assert_eq!(state(&node), (true, u64::from(Release::NEWEST.protocol)));
}

#[test]
fn new_store_is_not_held_at_its_first_restart() {
    let (directory, node) = Server::temporary();
    node.stop();
    let node = Server::start_with(&directory.path().join("data"), &["--hold-upgrade"]);
    assert!(!state(&node).0, "the restart has set a hold");
}

fn assert_held_and_finish(node: &Server) {
    let protocol = u64::from(FLOOR_PROTOCOL);
    assert_eq!(state(node), (true, protocol));
    node.run(&["status"]).assert_stdout("Upgrades are held");
    assert_eq!(held_gauge(node), "1");
    // On a loaded machine, a member may respond too late.
    wait_until("the upgrade is finished", || {
        node.run(&["cluster", "upgrade", "finish"]).code == 0
    });
    let (is_held, raised) = state(node);
    assert!(!is_held && raised > protocol);
    assert_eq!(held_gauge(node), "0");
}

fn held_gauge(node: &Server) -> String {
    let response = ureq::get(format!("{}/metrics", node.url)).call();
    let page = response.unwrap().body_mut().read_to_string().unwrap();
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix("ringwood_cluster_upgrade_held "));
    value.unwrap().to_owned()
}

/// Returns whether upgrades are held, and the recorded protocol.
pub(super) fn state(node: &Server) -> (bool, u64) {
    let summary = get_json(node, "/v1/cluster");
    (
        summary["upgrade_held"] == true,
        summary["peer_protocol"].as_u64().unwrap(),
    )
}
