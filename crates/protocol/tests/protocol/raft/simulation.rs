//! Runs a Raft group under seeded faults. It must stay safe, and converge after the faults stop.
//!
//! `RINGWOOD_CONSENSUS_SEEDS` sets the number of runs, and `RINGWOOD_CONSENSUS_FIRST` the first
//! seed.

use std::collections::BTreeMap;

use super::world::{Plan, World};
use crate::variable;

/// Coverage probes that a sweep of about a hundred seeds must reach.
const SOMETIMES: &[&str] = &[
    "batches lost",
    "changes applied",
    "crashes",
    "partitions",
    "pauses",
    "power cuts",
    "proposals applied",
    "proposals refused",
    "proposals unknown",
    "reads",
    "reads refused",
    "replacements asked",
    "snapshots installed",
    "transfers asked",
];

/// The number of seeds that reaches all probes.
const SEEDS: u64 = 120;

#[test]
#[ignore = "slow"]
fn seeded_worlds_stay_safe_and_converge() {
    let first = variable("RINGWOOD_CONSENSUS_FIRST", 0);
    let seeds = variable("RINGWOOD_CONSENSUS_SEEDS", SEEDS);
    let mut totals = BTreeMap::<&str, u64>::new();
    let mut violations = Vec::new();
    for seed in first..first + seeds {
        let report = World::run(&Plan::new(seed));
        for (what, count) in report.counts {
            *totals.entry(what).or_default() += count;
        }
        violations.extend(report.violation);
    }
    println!("{seeds} worlds of 90 s: {totals:?}");
    assert!(violations.is_empty(), "{violations:#?}");
    let unseen: Vec<_> = SOMETIMES
        .iter()
        .filter(|what| !totals.contains_key(**what))
        .collect();
    assert!(
        seeds < SEEDS || unseen.is_empty(),
        "never happened: {unseen:?}"
    );
}

#[test]
#[ignore = "slow"]
fn a_seed_replays_exactly() {
    for seed in 0..5 {
        let run = || World::run(&Plan::new(seed));
        let (one, other) = (run(), run());
        assert_eq!(
            (one.trace, one.counts),
            (other.trace, other.counts),
            "seed {seed}"
        );
    }
}
