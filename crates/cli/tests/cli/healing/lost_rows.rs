//! A shard whose copies have all lost the same rows.

use ringwood_testkit::http;
use serde_json::json;

use super::{Site, spoil};
use crate::cluster::{get_when_available, wait_until};
use crate::support::must;

#[test]
#[ignore = "slow"]
fn accept_loss_names_and_deletes_only_the_unreadable_keys_of_a_shard() {
    let site = Site::start(false, "storage.check_interval=0");
    // This value is in a value log, and only the strong namespace has it.
    let value = String::from_iter(site.values["large"].chars().rev().take(40_000));
    site.nodes[0]
        .run_with(&["-n", "s", "put", "k25-lost"], value.as_bytes())
        .assert_ok();
    let mut all_places = Vec::new();
    for at in 0..3 {
        let mut places = Vec::new();
        wait_until("the log and the state have the value in files", || {
            places = Vec::from_iter(site.flush_user_data(at).into_iter().filter_map(|path| {
                let bytes = std::fs::read(&path).ok()?;
                let offset = bytes
                    .windows(32)
                    .position(|one| one == &value.as_bytes()[..32])?;
                Some((path, offset as u64))
            }));
            places.len() >= 2
        });
        all_places.extend(places);
    }
    for (path, offset) in all_places {
        spoil(&path, offset);
    }
    let node = &site.nodes[0];
    let doubts = || get_when_available(node, "/v1/cluster")["doubtful_ranges"].clone();
    wait_until("the shard is doubtful", || {
        for node in &site.nodes {
            let _ = http::call("POST", &node.url, "/v1/cluster/nodes/self/verify", "");
        }
        std::thread::sleep(std::time::Duration::from_secs(1));
        doubts()[0]["shard"] == 0
    });
    site.assert_values(0, "quorum");
    must(node, "-n s put later kept");
    // These commands need the reports of the other nodes, which a loaded machine can deliver too late.
    wait_until("the status names the key", || {
        node.run(&["status"]).out.contains("k25-lost")
    });
    wait_until("accept-loss names the key", || {
        node.run(&["cluster", "accept-loss"])
            .err
            .contains("k25-lost")
    });

    wait_until("the loss is accepted", || {
        node.run(&["cluster", "accept-loss", "--yes"]).code == 0
    });
    for at in 0..3 {
        site.wait_until_intact(at);
    }
    assert_eq!(doubts(), json!([]));
    site.assert_values(1, "quorum");
    node.run(&["-n", "s", "get", "later"]).assert_stdout("kept");
    let lost = http::send("GET", &node.url, "/v1/namespaces/s/raw/k25-lost", b"");
    assert_eq!(lost.unwrap().0, 404);
}
