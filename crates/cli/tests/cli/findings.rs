//! The advice and the exit codes follow the state of a real cluster.

mod whole_cluster;

use crate::cluster::{
    get_when_available, has_three_voters, is_replicated, start_nodes, wait_until,
};
use crate::support::{Server, must};

const QUICK_DETECTION: &str =
    "cluster settings --gossip-interval=0.2 --suspicion-threshold=1 --down-threshold=2";

/// Waits until the server reports a finding of `kind`, and returns its action.
fn await_action(node: &Server, kind: &str) -> String {
    let mut action = None;
    wait_until(kind, || {
        let reply = get_when_available(node, "/v1/cluster/findings");
        let mut all = reply["findings"].as_array().unwrap().iter();
        action = all
            .find(|one| one["kind"] == kind)
            .map(|one| one["action"].to_string());
        action.is_some()
    });
    action.unwrap()
}

#[test]
#[ignore = "slow"]
fn node_without_a_majority_neither_advises_nor_accepts_a_removal() {
    let directory = tempfile::tempdir().unwrap();
    let [n0, mut n1, mut n2] = start_nodes(directory.path(), "8", &[]);
    let check = || n0.run(&["status", "--check"]);
    wait_until("all is well", || has_three_voters(&n0) && check().code == 0);
    wait_until("a repair starts", || {
        n0.run(&["cluster", "repair"]).code == 0
    });
    must(&n0, QUICK_DETECTION);

    n2.kill();
    wait_until("the node can be replaced", || {
        let status = check();
        status.code == 6 && status.out.contains("replace")
    });

    n1.kill();
    assert!(await_action(&n0, "no_majority").contains("may be healthy"));
    let status = check();
    assert!(
        status.code == 5 && !status.out.contains("replace"),
        "{status:?}"
    );
    wait_until("the failure detector notices", || {
        get_when_available(&n0, "/v1/cluster")["nodes"]["healthy"] == 1
    });
    for urls in [n0.url.clone(), format!("{},{},{}", n0.url, n1.url, n2.url)] {
        let refused = n0.run(&["--url", &urls, "cluster", "remove", "n2", "--fewer", "-y"]);
        refused.assert_exit(5, "n2 may be healthy; nothing was changed");
    }
    let refused = n0.run(&["cluster", "accept-loss"]);
    assert!(
        refused.code == 4 && !refused.err.contains("remove"),
        "{refused:?}"
    );
}

#[test]
#[ignore = "slow"]
fn status_page_of_a_minority_offers_no_removal() {
    let directory = tempfile::tempdir().unwrap();
    let [n0, n1, n2] = start_nodes(directory.path(), "2", &[]);
    wait_until("all nodes vote", || has_three_voters(&n0));
    must(&n0, QUICK_DETECTION);
    drop((n1, n2));
    wait_until("the failure detector notices", || {
        get_when_available(&n0, "/v1/cluster")["nodes"]["down"] == 2
    });
    let page = n0.run(&["status"]).out;
    let page = Vec::from_iter(page.split_whitespace()).join(" ");
    assert!(!page.contains("cluster remove"), "{page}");
    assert!(!page.contains("cluster replace"), "{page}");
    assert!(page.contains("may be healthy"), "{page}");
}

#[test]
#[ignore = "slow"]
fn permanently_failed_node_gets_partitions_when_it_returns() {
    let directory = tempfile::tempdir().unwrap();
    let [n0, _n1, _n2, mut n3] = start_nodes(directory.path(), "4", &[]);
    let has_partitions = || {
        std::thread::sleep(std::time::Duration::from_millis(500));
        let status = n0.run(&["-o", "json", "status"]).json();
        let mut members = status["members"].as_array()?.iter();
        Some(members.find(|one| one["name"] == "n3")?["partitions"] != 0)
    };
    wait_until("three nodes vote", || has_three_voters(&n0));
    must(&n0, QUICK_DETECTION);
    must(
        &n0,
        "cluster settings --auto-rebalance=on --permanent-failure-threshold=5s",
    );
    // The rebalance that the join has made due must not remain for the return.
    wait_until("the first rebalance has ended", || {
        has_partitions() == Some(true)
            && get_when_available(&n0, "/v1/cluster")["rebalance_pending"] == false
            && is_replicated(&n0)
    });
    n3.kill();
    wait_until("n3 is given up", || has_partitions() == Some(false));
    n3.restart();
    wait_until("n3 has its share again", || has_partitions() == Some(true));
}
