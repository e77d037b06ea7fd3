//! Simulation runs with large values, which must find no violation (invariant 36).
//!
//! `RINGWOOD_LARGE_SEEDS` sets the number of seeds.
#![allow(clippy::unwrap_used)]

use ringwood_sim::{Mix, Report, World};

fn run(seed: u64) -> Report {
    let result = World::new(Mix::draw(seed).with_large_values()).live();
    result.unwrap_or_else(|violation| panic!("{violation}"))
}

#[test]
fn large_values_stay_whole_and_their_garbage_is_reclaimed() {
    let seeds = std::env::var("RINGWOOD_LARGE_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    let reports: Vec<Report> = (0..seeds).map(run).collect();
    // The runs must reach the situations that they are meant to test.
    let total = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    assert!(total(|report| report.applied) > 0);
    assert!(total(|report| report.read) > 0);
    assert!(total(|report| report.large_abandoned) > 0);
    assert!(total(|report| report.crashes) > 0);
    assert_eq!(run(0), reports[0], "a run is determined by its seed");
}
