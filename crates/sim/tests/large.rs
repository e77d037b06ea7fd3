//! Simulation runs with large values, which must find no violation (invariant 36).
//!
//! `RINGWOOD_LARGE_SEEDS` sets the number of seeds.
#![allow(clippy::unwrap_used)]

use ringwood_sim::{Mix, Report, World};

fn run(mix: Mix) -> Report {
    let result = World::new(mix).live();
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("RINGWOOD_LARGE_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

#[test]
fn large_values_stay_whole_and_their_garbage_is_reclaimed() {
    let run = |seed| run(Mix::draw(seed).with_large_values());
    let reports: Vec<Report> = seeds(6).map(run).collect();
    // The runs must reach the situations that they are meant to test.
    let total = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    assert!(total(|report| report.applied) > 0);
    assert!(total(|report| report.read) > 0);
    assert!(total(|report| report.large_abandoned) > 0);
    assert!(total(|report| report.crashes) > 0);
    assert_eq!(run(0), reports[0], "a run is determined by its seed");
}

#[test]
fn large_values_stay_whole_in_two_regions_whose_link_is_cut() {
    let run = |seed| run(Mix::draw(seed).with_large_values().with_regions());
    let reports: Vec<Report> = seeds(2).map(run).collect();
    let total = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    assert!(total(|report| report.applied) > 0);
    assert!(total(|report| report.read) > 0);
    assert!(total(|report| report.wan_cuts) > 0);
}
