//! A repair loses the records that a node needs to find its data.

use std::fs;

use super::collections::{export, fill};
use super::{Site, entries, put_keys};
use crate::cluster::wait_until;
use crate::support::{Ran, Server, ringwood, run};

/// Copies the directory `data` to `copy` without the tables of `keyspace`, and repairs the copy.
fn repair_without(site: &Site, node: Server, keyspace: &str) -> Ran {
    copy_without(site, node, keyspace);
    repair(site)
}

fn repair(site: &Site) -> Ran {
    run(ringwood(&["repair"]).arg(site.path("copy")))
}

fn copy_without(site: &Site, node: Server, keyspace: &str) {
    assert_eq!(node.stop(), Some(0));
    let (data, copy) = (site.path("data"), site.path("copy"));
    assert_eq!(run(ringwood(&["checkpoint"]).args([&data, &copy])).code, 0);
    for entry in fs::read_dir(&copy).unwrap() {
        let path = entry.unwrap().path();
        // The properties of a table name its keyspace.
        if path.extension().is_some_and(|found| found == "sst")
            && String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(keyspace)
        {
            fs::remove_file(path).unwrap();
        }
    }
}

#[test]
fn node_with_only_strong_data_does_not_start_without_its_identity() {
    let site = Site::new();
    let node = site.node("data");
    site.run(&node, "namespace create s --mode strong");
    site.run(&node, "-n s put k v");
    repair_without(&site, node, "system").assert_stderr("backup rescue");
    repair(&site).assert_stderr("backup rescue");
    let mut start = ringwood(&["dev", "--listen", "127.0.0.1:0", "--data-dir"]);
    run(start.arg(site.path("copy"))).assert_stderr("backup rescue");
}

#[test]
fn every_repair_reports_the_shards_that_a_rebuilt_manifest_has_lost() {
    let site = Site::new();
    let node = site.node("data");
    site.run(&node, "namespace create s --mode strong");
    site.run(&node, "-n s put k v");
    copy_without(&site, node, "strong-log");
    for entry in fs::read_dir(site.path("copy")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("MANIFEST") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    for ran in [repair(&site), repair(&site)] {
        assert!(ran.code == 6 && ran.out.contains("s: 0"), "{ran:?}");
    }
}

#[test]
fn repair_names_the_keyspace_of_a_loss() {
    let site = Site::new();
    let repaired = repair_without(&site, site.node("data"), "system");
    repaired.assert_stdout("keyspace system");
}

#[test]
#[ignore = "slow"]
fn lost_identity_fails_the_repair_and_a_rescue_saves_the_keys() {
    let site = Site::new();
    let node = site.node("data");
    fill(&site, &node);
    put_keys(&node, "default", 0..50, 10);
    site.run(&node, "namespace create c --conflicts pn-counter");
    site.run(&node, "-n c counter add hits 7");
    site.run(&node, "namespace create files");
    let large = "x".repeat(3 << 19);
    let put = node.run_with(&["-n", "files", "put", "large"], large.as_bytes());
    assert_eq!(put.code, 0, "{put:?}");
    let (eventual, strong) = (entries(&node, "default"), export(&site, &node, "s"));

    let repaired = repair_without(&site, node, "system");
    let copy = site.path("copy");
    let started = run(ringwood(&["dev", "--listen", "127.0.0.1:0", "--data-dir"]).arg(&copy));
    for ran in [repaired, started] {
        assert!(
            ran.code == 1 && ran.err.contains("backup rescue"),
            "{ran:?}"
        );
    }

    let new = site.node("new");
    let rescue = format!("backup rescue URL {}", copy.display());
    site.fails(&new, &rescue, 4, "--allow-missing");
    let rescued = site.json(&new, &format!("{rescue} --allow-missing"));
    assert_eq!(rescued["identity_lost"], true);
    let id = rescued["backup"]["id"].as_str().unwrap();
    site.run(&new, &format!("restore URL --id {id}"));
    assert_eq!(entries(&new, "default"), eventual);
    assert!(export(&site, &new, "rescued-2") == strong);
    let hits = site.run(&new, "-n rescued-3 counter get hits");
    assert_eq!(hits.out.trim(), "7");
    assert!(site.run(&new, "-n rescued-4 get large").out == large);
}

#[test]
#[ignore = "slow"]
fn shard_without_its_record_is_unavailable_until_it_is_restored() {
    let site = Site::new();
    let node = site.node("data");
    site.run(&node, "namespace create s --mode strong --shards 2");
    site.run(&node, "-n s put k v");
    site.back_up(&node);
    let repaired = repair_without(&site, node, "strong-log");
    let rescue = run(ringwood(&["backup", "rescue", &site.url]).arg(site.path("copy")));

    let node = site.node("copy");
    let read = node.run(&["-n", "s", "get", "k"]);
    read.assert_stderr("lost in a repair");
    assert!(
        repaired.code == 6 && repaired.out.contains("s: 0, 1"),
        "{repaired:?}"
    );
    assert!(
        rescue.code != 0 && rescue.err.contains("2 shards"),
        "{rescue:?}"
    );
    let warns = || node.run(&["status"]).out.contains("cannot read its copy");
    wait_until("status reports the shards", warns);

    site.run(&node, "restore URL -n s --overwrite --yes");
    assert_eq!(site.run(&node, "-n s get k").out, "v");
    wait_until("the warning ends", || !warns());
}

#[test]
#[ignore = "slow"]
fn undrop_does_not_serve_a_lost_shard_as_empty() {
    let site = Site::new();
    let node = site.node("data");
    site.run(&node, "namespace create s --mode strong");
    site.run(&node, "-n s put k v");
    site.run(&node, "namespace drop s --yes");
    // After a second holder of the name, the undrop must start a new generation.
    site.run(&node, "namespace create s --mode strong");
    site.run(&node, "namespace drop s --purge --yes");
    repair_without(&site, node, "strong-log");

    let undrop = site.node("copy").run(&["namespace", "undrop", "s"]);
    undrop.assert_stderr("lost in a repair");
    assert_ne!(undrop.code, 0);
}
