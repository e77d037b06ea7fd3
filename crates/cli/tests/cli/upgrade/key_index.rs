//! The fixture of release 0.18.0, with node format 13.
//!
//! `fixtures/make-key-index.sh` wrote it. It is a standalone node with eight partitions and a key index
//! of `default`. Each value tells whether its key was written before or after the index was built. The
//! key `deleted` was deleted after the build, and `expiring` has a TTL of 100 years. The node was killed.

use ringwood_testkit::http;
use serde_json::json;

use super::{get_json, unpack};
use crate::support::Server;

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
fn hold_1_configuration_does_not_hold_a_store_with_a_key_index() {
    let directory = tempfile::tempdir().unwrap();
    unpack(FIXTURE, directory.path());
    let node = Server::start_with(&directory.path().join("data"), &["--hold-upgrade"]);
    let summary = get_json(&node, "/v1/cluster");
    assert!(summary["upgrade_held"] == false && summary["peer_protocol"] == 16);
    // This release has the formats of 0.18.0, so the hold has not come too late either.
    node.run(&["status", "--check"]).assert_ok();
    assert!(!node.log().contains("came too late"));
}
