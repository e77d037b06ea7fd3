//! Backup keys, and the refusal of plain backups of encrypted nodes.

use std::fs;

use super::Site;
use crate::cluster::wait_until;
use crate::support::{Server, small_dev};

#[test]
fn every_backup_command_works_across_a_change_of_the_backup_key() {
    let site = Site::new();
    let first = site.new_key("create", "key");
    fs::copy(site.path("key"), site.path("outdated")).unwrap();
    let node = site.start("data", "--backup-key-file @key");
    site.run(&node, "put greeting hello");
    site.run(&node, "backup create file:target");
    let second = site.new_key("add", "key");
    site.run(&node, "backup schedule file:target --every 1d");
    let list = site.run(&node, "-o json backup list file:target").json();
    let keys = [0, 1].map(|index| list["backups"][index]["key_id"].clone());
    assert_eq!(keys, [&*first, &*second]);
    site.run(&node, "backup prune file:target --keep 1");
    site.run(&node, "backup verify file:target");

    let other = site.start("other", "--backup-key-file @outdated");
    let missing = format!("{second}, which is not in the backup key file");
    site.fails(&other, "restore file:target", 4, &missing);
    let list = site.run(&other, "backup list file:target");
    assert!(list.out.contains("unreadable") && list.err.contains(&missing));
    fs::copy(site.path("key"), site.path("outdated")).unwrap();
    site.run(&other, "restore file:target");
    assert_eq!(site.run(&other, "get greeting").out, "hello");

    fs::remove_file(site.path("key")).unwrap();
    site.fails(
        &node,
        "backup create file:target",
        4,
        "cannot use the key file",
    );
}

#[test]
fn node_that_lost_its_backup_key_fails_its_schedule() {
    let site = Site::new();
    site.new_key("create", "key");
    let node = site.start("data", "--backup-key-file @key");
    site.run(&node, "backup schedule file:target --every 1s --detach");
    drop(node);

    let node = site.start("data", "");
    wait_until("the schedule refuses a plain backup", || {
        let status = site.run(&node, "backup status").out;
        status.contains("the schedule writes encrypted backups")
    });
}

const NO_KEY: &str = "the data directory is encrypted, but there is no backup key";

#[test]
fn plain_backup_of_an_encrypted_node_needs_consent() {
    let site = Site::new();
    site.new_key("create", "key");
    let node = site.start("data", "--encryption-key-file @key");
    for command in [
        "backup create file:target",
        "backup schedule file:target --every 1h",
        "backup schedule file:target --every 1s --keep-for 1h",
    ] {
        site.fails(&node, command, 4, NO_KEY);
    }
    assert!(!site.path("target").exists());
    site.run(&node, "backup create file:target --allow-plain");
    let page = site.run(&node, "-o json status").out;
    assert!(!page.contains("the latest backup is not"), "{page}");
    drop(node);

    let rescue = "backup rescue file:rescued @data --encryption-key-file @key";
    site.fails(None, rescue, 2, "--allow-plain");
    assert!(!site.path("rescued").exists());
}

/// Encrypts a node that has a schedule of plain backups, and then allows them.
fn schedule_stops_loudly_until_it_is_allowed(options: &str) {
    let site = Site::new();
    site.new_key("create", "key");
    let node = site.start("data", "");
    let schedule = format!("backup schedule file:target {options}");
    site.run(&node, &schedule);
    drop(node);

    let mut node = site.start("data", "--encryption-key-file @key");
    wait_until("the schedule reports why it has stopped", || {
        let check = site.attempt(&node, "-o json status --check");
        check.code != 0 && check.out.contains(NO_KEY)
    });
    wait_until("the log has the cause", || node.log().contains(NO_KEY));

    site.run(&node, &format!("{schedule} --allow-plain"));
    node.kill();
    node.restart();
    site.run(&node, "put later value");
    let newest = || {
        let status = site.run(&node, "-o json backup status").json();
        let backup = status["last_backup"]["started_at"].as_u64();
        backup.max(status["points"]["newest_at"].as_u64())
    };
    let before = newest();
    wait_until("the schedule continues", || newest() > before);
}

#[test]
#[ignore = "slow"]
fn plain_backups_stop_loudly_when_the_node_is_encrypted() {
    schedule_stops_loudly_until_it_is_allowed("--every 2s");
}

#[test]
#[ignore = "slow"]
fn plain_points_stop_loudly_when_the_node_is_encrypted() {
    schedule_stops_loudly_until_it_is_allowed("--every 1s --keep-for 1h");
}

#[test]
#[ignore = "slow"]
fn plain_member_refuses_a_plain_backup_of_an_encrypted_one() {
    let site = Site::new();
    site.new_key("create", "key");
    let mut cluster = ringwood_testkit::Cluster::default();
    let mut start = |name: &str, flags: &str| {
        let flags = site.words(flags);
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        let launch = small_dev(&site.path(name), &flags);
        Server::launch(cluster.member(name, launch).unwrap())
    };
    let plain = start("n0", "--partitions 4");
    let _encrypted = start("n1", "--encryption-key-file @key");
    wait_until("n0 names the encrypted member", || {
        let ran = site.attempt(&plain, "backup create file:target");
        ran.code == 4 && ran.err.contains(&format!("n1: {NO_KEY}"))
    });
}
