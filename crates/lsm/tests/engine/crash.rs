//! Crash tests: random operations on a failing disk, checked against a model after each recovery.
//!
//! The long run: `cargo xtask crash`. One schedule: `RINGWOOD_CRASH_SEED=17`.

use crate::oracle::coverage::Coverage;
use crate::oracle::schedule::Schedule;
use crate::oracle::tiers;
use crate::unlogged;

/// A run with at least this many schedules must reach every rare state.
const LONG_RUN: u64 = 5000;

fn from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("a number"))
}

#[test]
#[ignore = "slow"]
fn random_schedules_keep_every_promise() {
    if let Some(seed) = from_env("RINGWOOD_CRASH_SEED") {
        let outcome = Schedule::new(seed).run();
        assert!(
            outcome.violation.is_none(),
            "{}",
            outcome.violation.unwrap()
        );
        return;
    }
    let count = from_env("RINGWOOD_CRASH_SCHEDULES").unwrap_or(300);
    let first = from_env("RINGWOOD_CRASH_FIRST").unwrap_or(0);
    let mut coverage = Coverage::default();
    let mut violations = Vec::new();
    for seed in first..first + count {
        let outcome = Schedule::new(seed).run();
        coverage.merge(&outcome.coverage);
        coverage.add("calls of the disk", outcome.operations);
        if let Some(violation) = outcome.violation {
            println!("{violation}");
            violations.push(seed);
            assert!(violations.len() < 10, "seeds {violations:?}");
        }
    }
    println!("{count} schedules from seed {first}:\n{coverage}");
    assert!(violations.is_empty(), "seeds {violations:?}");
    if count >= LONG_RUN {
        assert_eq!(coverage.missing(), [""; 0], "never reached");
    }
}

#[test]
#[ignore = "slow"]
fn a_store_with_tiers_keeps_every_promise() {
    let count = from_env("RINGWOOD_CRASH_SCHEDULES").map_or(16, |count| 16 + count / 50);
    let first = from_env("RINGWOOD_CRASH_FIRST").unwrap_or(0);
    let mut coverage = Coverage::default();
    for seed in first..first + count {
        let outcome = tiers::run(seed, seed % 4 > 0);
        coverage.merge(&outcome.coverage);
        assert_eq!(
            outcome.violation.inspect(|report| println!("{report}")),
            None
        );
    }
    println!("{count} runs from seed {first}:\n{coverage}");
    for reached in [
        "crashes in a compaction",
        "held deletes reported",
        "ingestions added as they are",
        "merges of three levels or more",
        "restarts with five levels or more",
    ] {
        assert!(coverage.of(reached) > 0, "{reached}: never reached");
    }
}

#[test]
#[ignore = "slow"]
fn power_cuts_keep_a_prefix_of_the_unlogged_changes() {
    let count = from_env("RINGWOOD_CRASH_SCHEDULES").unwrap_or(100);
    let first = from_env("RINGWOOD_CRASH_FIRST").unwrap_or(0);
    let losses: usize = (first..first + count).map(unlogged::run).sum();
    assert!(count < 20 || losses > 0, "no unlogged change was ever lost");
}

#[test]
#[ignore = "slow"]
fn every_call_of_a_short_run_may_be_the_last() {
    let seeds = from_env("RINGWOOD_CRASH_EXHAUSTIVE").unwrap_or(3);
    let mut schedules = 0;
    for seed in 0..seeds {
        for n in 1.. {
            let schedule = Schedule {
                crash_at: Some(n),
                ..Schedule::new(seed)
            };
            let outcome = schedule.run();
            assert!(
                outcome.violation.is_none(),
                "{}",
                outcome.violation.unwrap()
            );
            schedules += 1;
            if outcome.coverage.of("crashes at a planned call") == 0 {
                break; // the run ended before this call
            }
        }
    }
    println!("{schedules} schedules over {seeds} runs");
}
