//! A target that has lost its backups is reported, and a cluster that has lost data keeps its last backup.

use std::fs;

use serde_json::Value;

use super::cluster::start_cluster;
use super::{Site, entries, get, put_keys};
use crate::cluster::{free_address, wait_until};
use crate::support::{Server, place_in_log, ringwood, run, spoil};

const NIGHTLY: &str = "backup schedule URL --every 1d --keep 1";

fn small_node(site: &Site) -> Server {
    Server::start_with(&site.path("node"), &["--partitions=4"])
}

fn status(node: &Server) -> Value {
    get(node, "/v1/backups/status")
}

fn reports_lost_history(node: &Server) -> bool {
    let check = node.run(&["-o", "json", "status", "--check"]);
    let findings = check.json()["findings"].to_string();
    check.code != 0 && findings.contains("backup_history_lost")
}

/// Makes the target a link to `name`, which replaces its content in one step, as a mount does.
fn mount(site: &Site, name: &str) {
    fs::create_dir_all(site.path(name)).unwrap();
    std::os::unix::fs::symlink(site.path(name), site.path("link")).unwrap();
    fs::rename(site.path("link"), site.path("target")).unwrap();
}

/// Unmounts the target of a schedule twice. The first loss ends with a mount, and the second is accepted.
fn lost_history_lasts_until_it_returns_or_is_accepted(schedule: &str) {
    let site = Site::new();
    let mut node = small_node(&site);
    mount(&site, "volume");
    put_keys(&node, "default", 0..10, 10);
    site.run(&node, schedule);
    wait_until("the first backup is complete", || {
        status(&node)["last_backup"].is_object()
    });

    mount(&site, "bare");
    wait_until("the loss is reported", || reports_lost_history(&node));
    node.kill();
    node.restart();
    assert!(reports_lost_history(&node));
    wait_until("a manual backup is refused", || {
        let create = node.run(&site.words("backup create URL"));
        assert_ne!(create.code, 0, "{create:?}");
        create.err.contains("has lost backup")
    });
    assert!(site.backups(&node).is_empty());

    mount(&site, "volume");
    wait_until("the finding ends", || !reports_lost_history(&node));

    mount(&site, "bare");
    // A script that sets the schedule at each boot must not accept the loss, even before it is reported.
    for _ in 0..2 {
        let refused = node.run(&site.words(schedule));
        assert_ne!(refused.code, 0, "{refused:?}");
    }
    wait_until("the loss is reported", || reports_lost_history(&node));
    let accepted = site.run(&node, &format!("{schedule} --yes"));
    accepted.assert_stderr("accepted that");
    assert!(!reports_lost_history(&node));
    wait_until("the schedule continues", || !site.backups(&node).is_empty());
}

#[test]
#[ignore = "slow"]
fn points_stop_on_a_bare_mount_point() {
    lost_history_lasts_until_it_returns_or_is_accepted(
        "backup schedule URL --every 200ms --keep-for 1h",
    );
}

#[test]
#[ignore = "slow"]
fn scheduled_backups_stop_on_a_bare_mount_point() {
    lost_history_lasts_until_it_returns_or_is_accepted("backup schedule URL --every 1s --detach");
}

#[test]
#[ignore = "slow"]
fn schedule_that_is_set_during_another_job_notices_the_loss_of_its_points() {
    let site = Site::new();
    let node = small_node(&site);
    mount(&site, "volume");
    put_keys(&node, "default", 0..400, 10_000);
    site.run(&node, "backup schedule URL --every 200ms --keep-for 1h");
    // This job takes about a minute, so the new schedule starts no base.
    let other = site.path("other");
    let slow = format!("file://{} --rate 64KiB", other.display());
    site.run(&node, &format!("backup create {slow} --detach"));
    site.run(
        &node,
        "backup schedule URL --every 200ms --keep-for 2h --detach",
    );
    mount(&site, "bare");
    wait_until("the loss is reported", || reports_lost_history(&node));
}

#[test]
fn pruning_the_latest_backup_by_its_id_is_no_loss() {
    let site = Site::new();
    let node = small_node(&site);
    site.run(&node, NIGHTLY);
    let latest = site.backups(&node).remove(0);
    site.run(&node, &format!("backup prune URL --id {latest}"));
    site.back_up(&node);
    assert_eq!(status(&node)["lost_history"], Value::Null);
}

#[test]
#[ignore = "slow"]
fn node_from_a_checkpoint_does_not_miss_a_backup_that_a_later_one_has_replaced() {
    let site = Site::new();
    let node = small_node(&site);
    site.run(&node, NIGHTLY);
    let (data, copy) = (site.path("node"), site.path("copy"));
    run(node.command(&["checkpoint"]).args([&data, &copy])).assert_ok();
    site.run(&node, NIGHTLY);
    drop(node);
    site.back_up(&site.node("copy"));
}

#[test]
#[ignore = "slow"]
fn schedule_keeps_the_last_backup_before_a_repair() {
    let site = Site::new();
    let mut node = small_node(&site);
    site.run(&node, "put lost only-in-the-log");
    site.run(&node, NIGHTLY);
    let whole = site.backups(&node).remove(0);
    node.kill();
    let (log, offset) = place_in_log(&site.path("node"), "only-in-the-log");
    spoil(&log, offset);
    assert_eq!(run(ringwood(&["repair"]).arg(site.path("node"))).code, 6);

    for _ in 0..2 {
        node.restart();
        site.run(&node, NIGHTLY);
        node.kill();
    }
    node.restart();
    let backups = site.backups(&node);
    assert!(backups.len() == 2 && backups[0] == whole, "{backups:?}");
    site.run(
        &node,
        &format!("restore URL --id {whole} -n default --as old"),
    );
    assert!(entries(&node, "old").contains_key("lost"));
}

#[test]
#[ignore = "slow"]
fn schedule_keeps_the_last_backup_before_a_recovery() {
    let site = Site::new();
    let mut node = start_cluster(&site, "n", 1).remove(0);
    site.run(&node, NIGHTLY);
    let whole = site.backups(&node).remove(0);
    node.kill();
    run(ringwood(&["recover", "--yes", "--data-dir"]).arg(site.path("n0"))).assert_ok();
    node.restart();
    wait_until("the schedule runs", || {
        node.run(&site.words(NIGHTLY)).code == 0
    });
    assert_eq!(site.backups(&node)[0], whole);
}

#[test]
#[ignore = "slow"]
fn failover_and_removal_of_a_region_keep_the_last_backup() {
    let (site, seed) = (Site::new(), free_address());
    let start = |region: &str, flags: String| {
        let flags = format!("--name {region}1 --region {region} {flags}");
        Server::start_with(&site.path(region), &site.words(&flags))
    };
    let eu = start("eu", format!("--peer-listen {seed} --partitions 4"));
    let succeed = |command: &str| wait_until(command, || eu.run(&site.words(command)).code == 0);
    let is_last_backup_kept = || {
        let list = site.json(&eu, "backup list URL");
        let last = list["backups"].as_array().unwrap().last().unwrap();
        last["problem"].to_string().contains("accepted loss")
    };
    succeed("cluster settings --region-replicas eu=1");
    let mut us = start(
        "us",
        format!("--peer-listen {} --join {seed}", free_address()),
    );
    succeed("cluster region add us --replicas 1 --wait");
    succeed("namespace create s --mode strong");
    succeed("namespace home s us --wait");
    succeed("backup create URL");
    assert!(!is_last_backup_kept());
    us.kill();
    succeed("namespace home s eu --accept-loss --yes");
    let is_kept_after_failover = is_last_backup_kept();

    us.restart();
    succeed("backup create URL");
    assert!(!is_last_backup_kept());
    us.kill();
    succeed("cluster region remove us --yes");
    assert_eq!([is_kept_after_failover, is_last_backup_kept()], [true; 2]);
}
