//! A target that loses its backups between two checks of its schedule, or during a point.

use std::fs;

use super::{Site, files, get, put_keys};
use crate::cluster::wait_until;
use crate::support::Server;

const STATUS: &str = "/v1/backups/status";

/// Replaces the target by an empty directory at the same path.
fn unmount(site: &Site) {
    fs::rename(site.path("target"), site.path("volume")).unwrap();
    fs::create_dir_all(site.path("target")).unwrap();
}

fn await_loss(node: &Server) {
    wait_until("the loss is reported", || {
        get(node, STATUS)["lost_history"].is_object()
    });
}

#[test]
fn loss_is_noticed_before_the_next_backup_is_due() {
    let site = Site::new();
    let mut node = Server::start_with(&site.path("node"), &["--partitions=4"]);
    site.run(&node, "backup schedule URL --every 1d --keep 2");
    node.kill();
    unmount(&site);
    // A new leader checks at once, and then every minute.
    node.restart();
    await_loss(&node);
    site.run(&node, "backup list URL")
        .assert_stderr("holds no backups");
}

#[test]
#[ignore = "slow"]
fn point_that_an_unmount_interrupts_is_not_reported() {
    let site = Site::new();
    let node = Server::start_with(&site.path("node"), &["--partitions=4"]);
    let schedule = "backup schedule URL --every 100ms --keep-for 1h --rate 64KiB";
    site.run(&node, schedule);
    // At this rate, the point that reads these keys takes several seconds.
    put_keys(&node, "default", 0..4, 60_000);
    let age = || get(&node, STATUS)["points"]["age_seconds"].as_u64();
    let written = || get(&node, STATUS)["points"]["written"].as_u64();
    let before = written();
    wait_until("a point is running or has ended", || {
        age() > Some(0) || written() > before.map(|count| count + 1)
    });
    unmount(&site);
    await_loss(&node);
    let time = get(&node, STATUS)["points"]["restores_to"].to_string();
    let stray = files(&site.path("target"));
    let is_reported = stray
        .iter()
        .any(|one| one.to_string_lossy().contains(&time));
    assert!(!is_reported, "{time}: {stray:?}");
}
