//! Planned stops on real processes: `can-stop`, `/syncz`, maintenance, and a change of the peer secret.

use std::fs;

use ringwood_testkit::http;
use serde_json::Value;

use super::{member, send};
use crate::cluster::{has_three_voters, is_replicated, start_nodes, wait_until};
use crate::support::{Server, must};

fn status_of(node: &Server, path: &str) -> u16 {
    send(node, "GET", path, "").0
}

fn await_complete(node: &Server) {
    wait_until("the cluster is complete", || {
        is_replicated(node) && has_three_voters(node)
    });
}

#[test]
#[ignore = "slow"]
fn no_other_node_can_stop_while_a_ready_node_is_rebuilt() {
    let directory = tempfile::tempdir().unwrap();
    let [first, _second, mut third] = start_nodes(directory.path(), "8", &[]);
    await_complete(&first);
    for number in 0..200_u64 {
        // Random bytes do not compress, so the rebuild takes twenty seconds.
        let mut value = vec![0; 100_000];
        fastrand::Rng::with_seed(number).fill(&mut value);
        http::send("PUT", &first.url, &format!("/kv/{number}"), &value).unwrap();
    }
    must(&first, "cluster can-stop n1 --wait").assert_stdout("n1 can stop\n");
    let both = first.run(&["-o", "json", "cluster", "can-stop", "n1", "n2"]);
    assert_eq!(both.code, 4, "{both:?}");
    assert_eq!(both.json()["risks"][0]["kind"], "metadata");
    first
        .run(&["cluster", "can-stop", "n7"])
        .assert_exit(3, "there is no node");

    must(&first, "cluster settings --streaming-throughput 1MB");
    third.kill();
    fs::remove_dir_all(directory.path().join("n2")).unwrap();
    third.restart();
    wait_until("n2 is ready", || status_of(&third, "/readyz") == 200);
    assert_eq!(status_of(&third, "/syncz"), 503);
    // The stated cause is "does not respond" whenever the report of n2 takes over 500 ms.
    wait_until("the refusal names the rebuild", || {
        let refused = first.run(&["cluster", "can-stop", "n1"]);
        assert_eq!(refused.code, 4, "{refused:?}");
        refused.out.contains("n2 is rebuilding")
    });
    let refused = first.run(&["cluster", "maintenance", "n1", "--for", "1m"]);
    assert!(
        refused.code != 0 && refused.err.contains("n1 cannot stop"),
        "{refused:?}"
    );

    must(&first, "cluster settings --streaming-throughput 0");
    must(&first, "cluster can-stop n1 --wait");
    assert_eq!(
        http::ask(&first.url, "/v1/cluster").unwrap()["rebuilding"],
        0
    );
    wait_until("n2 is in sync", || status_of(&third, "/syncz") == 200);
}

#[test]
#[ignore = "slow"]
fn maintenance_hands_over_and_silences_the_node_until_it_ends() {
    let directory = tempfile::tempdir().unwrap();
    let [mut first, second, _third] = start_nodes(directory.path(), "8", &[]);
    must(&second, "namespace create locks --mode strong --shards 4");
    must(
        &second,
        "cluster settings --gossip-interval=0.2 --suspicion-threshold=1 --down-threshold=2",
    );
    await_complete(&second);
    must(&second, "cluster can-stop n0 --wait");
    // The command repeats the check, which fails if another node takes over 500 ms to report.
    wait_until("the maintenance starts", || {
        let ran = second.run(&["cluster", "maintenance", "n0", "--for", "10m"]);
        assert!(
            ran.code == 0 || ran.err.contains("n0 cannot stop"),
            "{ran:?}"
        );
        ran.code == 0
    });
    let summary = || http::ask(&second.url, "/v1/cluster").unwrap();
    assert!(summary()["leader"] != "n0" && summary()["shards"]["leaders"]["n0"].is_null());
    assert_eq!(status_of(&first, "/readyz"), 503);
    let ring = http::ask(&second.url, "/v1/cluster/ring").unwrap();
    assert_eq!(ring["nodes"].as_array().unwrap().len(), 2);
    let refused = second.run(&["cluster", "can-stop", "n1"]);
    assert!(refused.out.contains("n0 is in maintenance"), "{refused:?}");

    first.kill();
    wait_until("n0 is down", || member(&second, "n0")["state"] == "down");
    let metric = |name| http::metric::<u64>(&second.url, name).unwrap();
    assert_eq!(metric("ringwood_cluster_maintenance_nodes_down"), 1);
    assert_eq!(metric("ringwood_cluster_maintenance_partitions"), 8);
    let is_reported = || {
        let findings = http::ask(&second.url, "/v1/cluster/findings").unwrap();
        let findings = findings["findings"].as_array().unwrap().iter();
        let kinds = Vec::from_iter(findings.map(|one| one["kind"].as_str().unwrap()));
        ["node_down", "partitions_under_replicated"].map(|kind| kinds.contains(&kind))
    };
    assert_eq!(is_reported(), [false; 2]);
    assert!(must(&second, "status").out.contains("left, stopped"));

    must(&second, "cluster maintenance n0 --end").assert_stdout("n0 is not in maintenance\n");
    assert_eq!(member(&second, "n0")["maintenance_until"], Value::Null);
    assert_eq!(is_reported(), [true; 2]);
    first.restart();
    must(&second, "cluster can-stop n1 --wait");
    wait_until("n0 leads again", || {
        !summary()["shards"]["leaders"]["n0"].is_null()
    });
}

#[test]
#[ignore = "slow"]
fn default_level_all_forbids_a_stop_and_is_reported_during_one() {
    let directory = tempfile::tempdir().unwrap();
    let [first, _second, mut third] = start_nodes(directory.path(), "8", &[]);
    await_complete(&first);
    must(&first, "cluster can-stop n2 --wait");
    must(&first, "namespace create orders --write-consistency all");
    wait_until("the refusal names only the level", || {
        let refused = first.run(&["-o", "json", "cluster", "can-stop", "n2"]);
        assert_eq!(refused.code, 4, "{refused:?}");
        refused.json()["risks"][0]["kind"] == "level"
    });
    let refused = first.run(&["cluster", "maintenance", "n2", "--for", "10m"]);
    assert!(refused.err.contains("n2 cannot stop"), "{refused:?}");

    must(&first, "cluster maintenance n2 --for 10m --force");
    third.kill();
    let is_reported = || {
        let findings = http::ask(&first.url, "/v1/cluster/findings").unwrap();
        let mut findings = findings["findings"].as_array().unwrap().iter();
        findings.any(|one| one["kind"] == "level_unavailable" && one["severe"] == true)
    };
    wait_until("the failing level is reported", is_reported);
    assert_ne!(first.run(&["put", "-n", "orders", "key", "value"]).code, 0);
    must(
        &first,
        "namespace set orders --write-consistency quorum --yes",
    );
    assert!(!is_reported());
    must(&first, "put -n orders key value");
}

#[test]
#[ignore = "slow"]
fn peer_secret_changes_one_node_at_a_time() {
    const OLD: &str = "the secret until today";
    const NEW: &str = "the secret from now on";
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    fs::write(&file, OLD).unwrap();
    let flags = [
        "--peer-secret-file",
        file.to_str().unwrap(),
        "--set=log.filter=info",
    ];
    let [first, mut second] = start_nodes(directory.path(), "8", &flags);
    wait_until("both nodes have replicas", || {
        member(&first, "n1")["partitions"] == 8
    });
    // Only a reload lets the first node accept the last secret.
    let steps = [
        format!("{OLD}\n# also accept\n{NEW}\n"),
        format!("{NEW}\n# also accept\n{OLD}\n"),
        NEW.to_owned(),
    ];
    for (number, contents) in (1..).zip(steps) {
        let draft = file.with_extension("new");
        fs::write(&draft, contents).unwrap();
        fs::rename(&draft, &file).unwrap();
        wait_until("the first node has reloaded", || {
            first.log().matches("reloaded the peer secrets").count() == number
        });
        second.kill();
        second.restart();
        wait_until("both nodes take a write", || {
            second.run(&["put", "key", "value"]).code == 0
        });
    }
}
