//! The fixture of release 0.18.0, with node format 13.
//!
//! `fixtures/make-key-index.sh` wrote it. It is a standalone node with eight partitions and a key index
//! of `default`. Each value tells whether its key was written before or after the index was built. The
//! key `deleted` was deleted after the build, and `expiring` has a TTL of 100 years. The node was killed.

use ringwood_testkit::http;
use serde_json::json;

use super::{get_json, unpack};
use crate::support::{Server, must};

const FIXTURE: &str = "key-index-0.18.0.tar.gz";

#[test]
fn a_node_of_release_0_18_0_scans_with_its_stored_key_index() {
    let directory = tempfile::tempdir().unwrap();
    unpack(FIXTURE, directory.path());
    let node = Server::start_with(&directory.path().join("data"), &[]);
    let metric = |name| http::metric::<u64>(&node.url, name).unwrap();
    assert_eq!(metric(r#"ringwood_key_indexes{state="ready"}"#), 1);
    assert_eq!(metric(r#"ringwood_key_indexes{state="building"}"#), 0);

    // A page uses the index if its limit is at most twice the number of partitions.
    let scans = metric("ringwood_key_index_scans_total");
    let page = get_json(&node, "/v1/kv?limit=10&encoding=utf8");
    assert!(metric("ringwood_key_index_scans_total") > scans);

    let items = page["items"].as_array().unwrap().iter();
    let found: Vec<_> = items.map(|item| [&item["key"], &item["value"]]).collect();
    let expected = json!([
        ["a", "before"],
        ["b", "after"],
        ["c", "before"],
        ["expiring", "after"],
    ]);
    assert_eq!(json!(found), expected);
    assert!(page["cursor"].is_null(), "{page}");
    assert!(!get_json(&node, "/v1/kv/expiring")["expires_at"].is_null());
}

#[test]
fn configuration_holds_a_node_at_the_formats_of_the_previous_release() {
    let directory = tempfile::tempdir().unwrap();
    unpack(FIXTURE, directory.path());
    let node = Server::start_with(&directory.path().join("data"), &["--hold-upgrade"]);
    let summary = get_json(&node, "/v1/cluster");
    assert!(summary["upgrade_held"] == true && summary["peer_protocol"] == 17);
    assert!(!node.log().contains("came too late"));

    must(&node, "namespace create s --mode strong");
    let target = directory.path().join("backups");
    must(&node, &format!("backup create file://{}", target.display()))
        .assert_stderr("backups omit leases");
}

#[test]
fn hold_1_configuration_does_not_hold_a_store_that_uses_a_new_feature() {
    let directory = tempfile::tempdir().unwrap();
    unpack(FIXTURE, directory.path());
    let data = directory.path().join("data");
    let node = Server::start_with(&data, &[]);
    must(&node, "namespace create locks --mode strong");
    must(&node, "namespace drop locks --purge --yes");
    node.stop();

    let node = Server::start_with(&data, &["--hold-upgrade"]);
    let summary = get_json(&node, "/v1/cluster");
    assert!(summary["upgrade_held"] == false && summary["peer_protocol"] == 18);
    let status = node.run(&["status", "--check"]);
    status.assert_stdout("hold came too late");
    assert_eq!(status.code, 6);
    crate::cluster::wait_until("the node logs it", || node.log().contains("came too late"));
    node.run(&["cluster", "upgrade", "finish"]).assert_ok();
    assert!(!node.run(&["status"]).out.contains("too late"));
}
