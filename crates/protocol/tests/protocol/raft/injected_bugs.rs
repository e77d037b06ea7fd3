//! Checks that the Raft simulation detects injected bugs in the protocol and in its caller.

use super::world::{NodeDefect, Plan, World};
use ringwood_protocol::raft::injected_bugs::Plant;

/// A seed that finds each of the rarer bugs.
const RECORDED: &[(&str, u64)] = &[
    ("AckBeforeDurable", 82),
    ("VoteNotPersisted", 378),
    ("ReadWithoutRound", 369),
    ("SecondChangeAtOnce", 212),
];

fn first_found(
    mut seeds: impl Iterator<Item = u64>,
    defect: impl Fn(&mut Plan),
) -> Option<(u64, String)> {
    seeds.find_map(|seed| {
        let mut plan = Plan::new(seed);
        defect(&mut plan);
        // A failed assertion in a node also counts as a detection.
        match std::panic::catch_unwind(|| World::run(&plan)) {
            Ok(report) => report
                .violation
                .filter(|_| !report.only_stuck)
                .map(|why| (seed, why)),
            Err(_) => Some((seed, "an assertion".to_owned())),
        }
    })
}

fn must_find(name: &str, budget: u64, defect: impl Fn(&mut Plan)) {
    let found = first_found(crate::search::seeds(name, budget, RECORDED), defect);
    let (seed, why) = found.unwrap_or_else(|| panic!("{name}: not found in {budget} seeds"));
    println!("{name}: found by seed {seed} of {budget}: {why}");
}

#[test]
#[ignore = "slow"]
fn no_violation_is_found_without_an_injected_bug() {
    assert_eq!(first_found(0..20, |_| ()), None);
    assert_eq!(first_found(0..20, |plan| plan.aim_at_votes = true), None);
}

#[test]
#[ignore = "slow"]
fn every_injected_caller_bug_is_detected() {
    for (defect, budget) in [
        (NodeDefect::AckBeforeDurable, 500),
        (NodeDefect::PersistedEarly, 50),
        (NodeDefect::VoteNotPersisted, 500),
        (NodeDefect::TermNotPersisted, 50),
        (NodeDefect::TailNotCut, 200),
        (NodeDefect::LocalReads, 50),
        (NodeDefect::SnapshotWithoutState, 50),
    ] {
        must_find(&format!("{defect:?}"), budget, |plan| {
            plan.defect = Some(defect);
            plan.aim_at_votes = defect == NodeDefect::VoteNotPersisted;
        });
    }
}

/// The bugs that random simulations find. `scripts` finds the others: committing entries of earlier
/// terms by counting, a change before a commit, and three configuration bugs.
#[test]
#[ignore = "slow"]
fn every_injected_protocol_bug_is_detected() {
    for (defect, budget) in [
        (Plant::VoteWithoutComparing, 50),
        (Plant::ReadWithoutRound, 500),
        (Plant::SecondChangeAtOnce, 500),
        (Plant::OwnCopyAtOnce, 100),
        (Plant::OwnVoteAtOnce, 50),
        (Plant::ApplyBeforeDurable, 50),
        (Plant::ApplyBeforeCommit, 50),
        (Plant::TermNotAwaited, 50),
    ] {
        must_find(&format!("{defect:?}"), budget, |plan| {
            plan.plant = Some(defect)
        });
    }
}
