//! Backup keys on standalone nodes.

use std::fs;

use super::Site;
use crate::cluster::wait_until;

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
fn node_that_lost_its_backup_key_fails_its_schedule_and_warns_of_a_plain_backup() {
    let site = Site::new();
    site.new_key("create", "key");
    let node = site.start("data", "--encryption-key-file @key --backup-key-file @key");
    let scheduled = site.run(&node, "backup schedule file:target --every 1s --detach");
    assert!(!scheduled.err.contains("backup is not"), "{scheduled:?}");
    drop(node);

    let node = site.start("data", "--encryption-key-file @key");
    wait_until("the schedule refuses a plain backup", || {
        let status = site.run(&node, "backup status").out;
        status.contains("the schedule writes encrypted backups")
    });
    site.run(&node, "backup schedule --off");
    let created = site.run(&node, "backup create file:plain");
    created.assert_stderr("but the backup is not");
}
