//! A restore takes the state that the operator means, and reports the keys that it leaves out.

use std::fs;

use serde_json::Value;

use super::{Site, entries, files, get};
use crate::cluster::wait_until;
use crate::support::{Server, flip, set_clock};

const POINTS: &str = "backup schedule URL --every 200ms --keep-for 1h";
const COPY: &str = "restore URL -n default --as copy";

fn small_node(site: &Site, name: &str) -> Server {
    Server::start_with(&site.path(name), &["--partitions=4"])
}

/// Returns the times in RFC 3339 in the line of `output` that contains `words`.
fn times<'a>(output: &'a str, words: &str) -> Vec<&'a str> {
    let line = output.lines().find(|line| line.contains(words)).unwrap();
    let is_time = |word: &&str| word.contains(':') && word.ends_with('Z');
    let times = Vec::from_iter(line.split([' ', ',']).filter(is_time));
    assert!(!times.is_empty(), "{line}");
    times
}

/// Returns the backup or the point that a dry run with these options selects.
fn selected(site: &Site, node: &Server, options: &str) -> Value {
    site.json(node, &format!("{COPY} --dry-run{options}"))["backup"].take()
}

/// Writes a key, and waits for a point that has it.
fn write_point(site: &Site, node: &Server, key: &str) {
    site.run(node, &format!("put {key} value"));
    // The second cut from now follows the write.
    for _ in 0..2 {
        let cut = || get(node, "/v1/backups/status")["points"]["newest_at"].as_u64();
        let before = cut();
        wait_until("a point is taken", || cut() > before);
    }
}

#[test]
fn printed_times_select_their_point_and_their_backup() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "put key value");
    site.run(&node, "backup schedule URL --every 1h --keep-for 1d");
    let point = selected(&site, &node, "");
    let backup = Value::from(site.back_up(&node));
    let status = site.run(&node, "backup status").out;
    for (id, words) in [(point, "last point"), (backup, "job 2 ")] {
        let id_text = id.as_str().unwrap();
        let plan = site.run(&node, &format!("{COPY} --dry-run --id {id_text}"));
        for time in [times(&status, words), times(&plan.out, "the state of")].concat() {
            assert_eq!(selected(&site, &node, &format!(" --to {time}")), id);
        }
    }
}

#[test]
#[ignore = "slow"]
fn another_cluster_can_restore_the_times_that_an_idle_cluster_prints() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "backup schedule URL --every 1s --keep-for 1h");
    write_point(&site, &node, "key");
    wait_until("an idle period has passed without a record", || {
        let cut = get(&node, "/v1/backups/status")["points"]["newest_at"].as_u64();
        cut > site.json(&node, &format!("{COPY} --dry-run"))["restores_to"].as_u64()
    });
    let list = site.run(&node, "backup list URL").out;
    let status = site.run(&node, "backup status").out;
    drop(node);
    let other = small_node(&site, "other");
    for time in [times(&list, "window"), times(&status, "last point")].concat() {
        selected(&site, &other, &format!(" --to {time}"));
    }
}

#[test]
fn restore_does_not_pass_over_an_incomplete_backup() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, "put key value");
    let (older, newer) = (site.back_up(&node), site.back_up(&node));
    fs::remove_file(site.path(&format!("target/catalog/{newer}.manifest"))).unwrap();
    for options in ["", " --to 0s", " --dry-run"] {
        let expected = format!("{newer} is incomplete");
        let refused = site.fails(&node, &format!("{COPY}{options}"), 2, &expected);
        refused.assert_stderr(&format!("--id {older}"));
    }
    site.run(&node, &format!("{COPY} --id {older}"));
}

#[test]
#[ignore = "slow"]
fn restore_does_not_pass_over_damaged_points() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, POINTS);
    write_point(&site, &node, "older");
    let intact = files(&site.path("target/points"));
    write_point(&site, &node, "newer");
    site.run(&node, "backup schedule --off");
    for file in files(&site.path("target/points")) {
        let is_record = file.parent().unwrap().ends_with("records");
        if !intact.contains(&file) && !is_record {
            flip(&file, 0);
        }
    }
    site.fails(&node, "backup verify URL", 1, "corrupt");
    let refused = site.fails(&node, COPY, 2, "marked as damaged");
    let id = refused.err.split("--id ").nth(1).unwrap().split('`').next();
    site.run(&node, &format!("{COPY} --id {}", id.unwrap()));
    assert!(entries(&node, "copy").keys().eq(["older"]));
}

#[test]
#[ignore = "slow"]
fn dry_run_and_result_count_the_expired_keys() {
    let site = Site::new();
    let mut node = small_node(&site, "node");
    site.run(&node, "namespace create s --mode strong");
    for namespace in ["default", "s"] {
        for key in ["a", "c", "d"] {
            site.run(&node, &format!("-n {namespace} put {key} value --ttl 10m"));
        }
        site.run(&node, &format!("-n {namespace} put b value --ttl 1d"));
    }
    site.back_up(&node);
    let now = get(&node, "/v1/backups/status")["last_backup"]["started_at"].as_u64();
    node.kill();
    set_clock(site.directory.path(), now.unwrap() + 20 * 60_000);
    node.restart();

    let plan = site.run(&node, &format!("{COPY} --dry-run"));
    plan.assert_stdout("leaves out 3 keys whose expiry time has passed");
    let result = site.run(&node, COPY);
    result.assert_stdout("left out 3 keys that had expired");
    for options in ["--dry-run", "--yes"] {
        let job = site.json(&node, &format!("restore URL --overwrite {options}"));
        assert_eq!(job["expired_keys"], 6, "{job}");
    }
    assert!(entries(&node, "s").keys().eq(["b"]));
}

#[test]
fn regular_backups_end_the_points_only_after_a_confirmation() {
    let site = Site::new();
    let node = small_node(&site, "node");
    site.run(&node, &format!("{POINTS} --detach"));
    let nightly = "backup schedule URL --every 1d --detach";
    site.fails(&node, nightly, 2, "would end its recovery points");
    assert_eq!(
        site.json(&node, "backup schedule")["schedule"]["keep_for"],
        3600
    );
    let replaced = site.run(&node, &format!("{nightly} --yes"));
    replaced.assert_stderr("replaced the schedule: a recovery point every");
}

#[test]
fn schedule_keeps_less_only_after_a_confirmation() {
    let site = Site::new();
    let node = small_node(&site, "node");
    let set = |limit: &str| format!("backup schedule URL --every 1h {limit}");
    site.run(&node, &set("--keep 3"));
    site.fails(&node, &set("--keep 2"), 2, "except the latest 2");
    site.run(&node, &set("--keep-for 7d"));
    site.fails(&node, &set("--keep-for 1d"), 2, "older than 1d");
    let kept = site.json(&node, "backup schedule")["schedule"]["keep_for"].take();
    assert_eq!(kept, 7 * 86_400);
    site.run(&node, "backup prune URL --keep 1 --dry-run")
        .assert_stderr("1 backup on which recovery points build");
    site.run(&node, &set("--keep-for 1d --yes --detach"));
}
