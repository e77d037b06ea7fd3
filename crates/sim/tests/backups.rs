//! Simulation runs with backups, prunes and restores, which must find no violation (invariant 26).
#![allow(clippy::unwrap_used)]

mod budget;

use ringwood_sim::{Mix, Report, World};

fn run(seed: u64) -> Report {
    let result = World::new(Mix::draw(seed).with_backups()).live();
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

#[test]
#[ignore = "slow"]
fn restored_backups_match_their_cut_despite_faults() {
    let seeds = budget::seeds("BACKUP");
    let reports: Vec<Report> = (0..seeds).map(run).collect();
    // The runs must reach the situations that they are meant to test.
    let is_reached = |count: fn(&Report) -> u64| reports.iter().any(|report| count(report) > 0);
    assert!(reports.iter().all(|report| report.backups > 0));
    assert!(is_reached(|report| report.tasks_crashed));
    assert!(is_reached(|report| report.store_failures));
    assert!(is_reached(|report| report.partitions_repeated));
    assert!(is_reached(|report| report.pages_pushed));
    assert!(is_reached(|report| report.restore_crashes));
    assert!(is_reached(|report| report.switches));
}

#[test]
#[ignore = "slow"]
fn run_with_backups_is_determined_by_its_seed() {
    assert_eq!(run(1), run(1));
}
