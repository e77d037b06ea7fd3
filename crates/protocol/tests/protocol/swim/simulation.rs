//! Runs the failure detector under seeded faults.
//!
//! A running node must not be marked as down, and a reachable node must not be proposed as failed.
//! After the faults stop, all nodes must see each other as healthy.
//!
//! `RINGWOOD_MEMBERSHIP_SEEDS` sets the number of runs, and `RINGWOOD_MEMBERSHIP_FIRST` the first
//! seed.

use std::collections::BTreeMap;

use super::world::{Plan, World};
use crate::variable;

/// Coverage probes that a sweep of a few dozen seeds must reach.
const SOMETIMES: &[&str] = &[
    "deaf or dumb nodes",
    "downs",
    "failures committed",
    "kills",
    "partitions",
    "pauses",
    "proposals",
    "recoveries",
    "removals",
    "slow nodes",
    "suspicions",
];

#[test]
#[ignore = "slow"]
fn seeded_simulations_keep_the_invariants_and_converge() {
    let first = variable("RINGWOOD_MEMBERSHIP_FIRST", 0);
    let seeds = variable("RINGWOOD_MEMBERSHIP_SEEDS", 40);
    let mut totals = BTreeMap::<&str, u64>::new();
    let mut violations = Vec::new();
    for seed in first..first + seeds {
        let world = World::live(Plan::wild(seed));
        for (what, count) in world.counts {
            *totals.entry(what).or_default() += count;
        }
        violations.extend(world.violation);
    }
    println!("{seeds} worlds of 700 s: {totals:?}");
    assert!(violations.is_empty(), "{violations:#?}");
    let unseen: Vec<_> = SOMETIMES
        .iter()
        .filter(|what| !totals.contains_key(**what))
        .collect();
    assert!(
        seeds < 40 || unseen.is_empty(),
        "never happened: {unseen:?}"
    );
}

/// A paused node must re-evaluate its failure guard before it proposes a failure.
#[test]
fn seed_478_keeps_the_invariants() {
    assert_eq!(World::live(Plan::wild(478)).violation, None);
}

#[test]
#[ignore = "slow"]
fn a_seed_replays_exactly() {
    for seed in 0..5 {
        let run = || World::live(Plan::wild(seed));
        let (one, other) = (run(), run());
        assert_eq!(
            (one.trace, one.counts),
            (other.trace, other.counts),
            "seed {seed}"
        );
    }
}
