//! Jobs that are interrupted, cancelled, resumed and scheduled.

use std::fs;

use ringwood_testkit::signal;

use super::{Site, contents, latest_job, put_keys, status_page};
use crate::cluster::wait_until;
use crate::support::{Ran, Server, spawn_piped};

/// Starts a node with enough data to keep a job at the lowest rate busy for half a minute.
pub(super) fn node_with_data(site: &Site) -> Server {
    let node = site.node("old");
    put_keys(&node, "default", 0..200, 10_000);
    node
}

fn spawn(site: &Site, node: &Server, command: &str) -> std::process::Child {
    spawn_piped(&mut node.command(&site.words(command)))
}

fn wait_for_progress(node: &Server) {
    wait_until("the job has finished a partition", || {
        let job = latest_job(node);
        job["state"] == "running" && job["seconds_left"].is_u64()
    });
}

#[test]
#[ignore = "slow"]
fn job_outlives_its_command_and_excludes_other_jobs() {
    let site = Site::new();
    let node = node_with_data(&site);
    let create = spawn(&site, &node, "backup create URL --rate 64KiB");
    wait_for_progress(&node);
    let page = status_page(&site, &node);
    let is_shown = page.contains("job 1 (backup) is uploading") && page.contains(" left");
    assert!(is_shown, "{page}");
    signal(&create, "INT").unwrap();
    let create = Ran::from(create.wait_with_output().unwrap());
    assert!(
        create.code == 1 && create.err.contains("continues"),
        "{create:?}"
    );

    site.fails(&node, "backup create URL", 4, "job 1");
    site.fails(&node, "backup prune URL --keep 1", 4, "BACKUP_JOB_RUNNING");
    let list = site.json(&node, "backup list URL");
    assert_eq!(list["backups"][0]["state"], "incomplete", "{list}");
    assert_eq!(site.json(&node, "backup cancel")["state"], "cancelled");
    site.fails(&node, "backup status --wait", 1, "No backup was made");
    site.fails(&node, "backup cancel", 3, "no backup job is running");
    assert!(site.json(&node, "backup list URL")["backups"][0].is_null());

    assert_eq!(site.json(&node, "backup create URL --detach")["number"], 2);
    let status = site.json(&node, "backup status --wait");
    assert_eq!(status["last_backup"]["id"], site.backups(&node)[0]);
}

#[test]
#[ignore = "slow"]
fn restore_survives_a_restart_and_resumes_after_a_cancel() {
    let site = Site::new();
    let (old, mut new) = (node_with_data(&site), site.node("new"));
    site.run(&old, "namespace create carts --conflicts siblings");
    put_keys(&old, "carts", (0..100).chain(0..100).step_by(3), 1);
    put_keys(&old, "carts", 0..100, 2);
    for number in 1..10 {
        site.run(&old, &format!("counter add counter{number} {number}"));
    }
    let id = site.back_up(&old);

    let restore = spawn(&site, &new, "restore URL --rate 64KiB");
    wait_for_progress(&new);
    new.kill();
    new.restart();
    let done = || latest_job(&new)["partitions_done"].as_u64();
    let at_restart = done();
    wait_until("the job continues", || done() > at_restart);
    site.run(&new, "backup cancel");
    let restore = Ran::from(restore.wait_with_output().unwrap());
    let advice = format!("run the same command with `--id {id} --resume` and without --overwrite");
    assert!(
        restore.code == 1 && restore.err.contains(&advice),
        "{restore:?}"
    );

    let resumed = site.json(&new, &format!("restore URL --id {id} --resume"));
    assert_eq!(resumed["resumed"], true, "{resumed}");
    assert_eq!(contents(&new), contents(&old));
    site.fails(&new, "restore URL --resume", 3, "nothing to resume");
}

#[test]
#[ignore = "slow"]
fn schedule_survives_a_restart_and_status_warns_when_it_fails() {
    let site = Site::new();
    let mut node = site.node("node");
    site.run(&node, "put key value");
    site.fails(&node, "backup schedule URL", 2, "--every");
    site.fails(&node, "backup schedule --keep 2", 2, "<URL>");
    let first = site.json(&node, "backup schedule URL --every 1s --keep 1");
    assert!(first["last_backup"]["id"].is_string(), "{first}");
    node.kill();
    node.restart();
    let shown = site.run(&node, "backup schedule").out;
    assert!(
        shown.contains("every 1s") && shown.contains(&site.url),
        "{shown}"
    );
    let at_restart = site.backups(&node);
    wait_until("a later backup has replaced the earlier ones", || {
        let now = site.backups(&node);
        now.len() == 1 && !at_restart.contains(&now[0])
    });

    // A file takes the place of the target. A job may create the directory again in between.
    let mut attempts = 0..;
    wait_until("the target is a file", || {
        let aside = format!("aside{}", attempts.next().unwrap());
        fs::rename(site.path("target"), site.path(&aside)).unwrap();
        fs::write(site.path("target"), "").is_ok()
    });
    wait_until("status warns", || {
        let page = status_page(&site, &node);
        page.contains("backup is overdue") && page.contains("it is not a directory")
    });
    assert!(site.json(&node, "backup schedule --off")["schedule"].is_null());
    assert!(!status_page(&site, &node).contains("overdue"));
}
