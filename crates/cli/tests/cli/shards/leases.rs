//! Leases across conversions, splits and restarts.

use crate::cluster::{start_nodes, wait_until};
use crate::support::{Server, must};

/// Grants a lease in the namespace `s` without naming a key.
pub(super) fn grant(node: &Server, ttl: &str) -> String {
    must(node, &format!("-n s lease grant {ttl}"))
        .out
        .trim()
        .to_owned()
}

#[test]
#[ignore = "slow"]
fn leases_from_before_the_conversion_follow_their_keys_through_splits() {
    let directory = tempfile::tempdir().unwrap();
    let [node] = start_nodes(directory.path(), "8", &[]);
    must(&node, "namespace create s --mode strong");
    let leases = [(); 8].map(|()| grant(&node, "1h"));
    let for_each_lease = |words: &str| {
        for lease in &leases {
            must(&node, &words.replace("ID", lease));
        }
    };
    for_each_lease("-n s put workers/ID up --lease ID");
    for change in [
        "namespace set s --shards auto --yes",
        "namespace split s",
        "namespace split s",
    ] {
        must(&node, change);
        for_each_lease("-n s put workers/ID busy --lease ID");
        for_each_lease("-n s lease keep-alive ID --once");
        let listed = must(&node, "-n s -o json lease list").out;
        assert!(
            leases
                .iter()
                .all(|id| listed.matches(id.as_str()).count() == 1),
            "{listed}"
        );
    }
    for_each_lease("-n s lease revoke ID");
    assert_eq!(must(&node, "-n s scan").out, "");
}

#[test]
#[ignore = "slow"]
fn abandoned_lease_ends_although_its_node_keeps_restarting() {
    let (_directory, mut node) = Server::temporary();
    must(&node, "namespace create s --mode strong");
    let lease = grant(&node, "6s");
    let remaining_ms = |node: &Server| {
        let shown = node.run(&["-n", "s", "-o", "json", "lease", "show", &lease]);
        (shown.code == 0).then(|| shown.json()["remaining_ms"].as_u64().unwrap())
    };
    // The node never runs for a whole TTL.
    for _ in 0..5 {
        let Some(at_start) = remaining_ms(&node) else {
            let shown = node.run(&["-n", "s", "-o", "json", "lease", "show", &lease]);
            return shown.assert_stderr("LEASE_NOT_FOUND");
        };
        wait_until("the lease has aged", || {
            remaining_ms(&node).is_none_or(|left| left + 3_500 < at_start)
        });
        node.kill();
        node.restart();
    }
    panic!("the lease has outlived its TTL three times");
}
