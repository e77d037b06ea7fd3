//! Runs quorum coordinators against in-memory replicas in many seeded simulations.

use super::world::{Plan, Report, World};

/// Returns the number of seeds. `RINGWOOD_COORDINATOR_SEEDS` overrides it.
fn seeds() -> u64 {
    let asked = std::env::var("RINGWOOD_COORDINATOR_SEEDS").ok();
    asked.and_then(|text| text.parse().ok()).unwrap_or(400)
}

#[test]
#[ignore = "slow"]
fn an_earlier_acknowledged_write_never_wins_over_a_later_one() {
    let mut all = Report::default();
    for seed in 0..seeds() {
        let report = World::run(&Plan::new(seed));
        assert_eq!(report.violation, None, "seed {seed}");
        all.applied += report.applied;
        all.not_applied += report.not_applied;
        all.unknown += report.unknown;
        all.minted_again += report.minted_again;
        all.hints += report.hints;
        all.renewed += report.renewed;
        all.purged += report.purged;
        all.silent_minters += report.silent_minters;
        all.moved += report.moved;
        all.rebuilt += report.rebuilt;
        all.reads += report.reads;
        all.reads_refused += report.reads_refused;
        all.repairs += report.repairs;
        all.doubts += report.doubts;
        all.repaired_before += report.repaired_before;
    }
    println!("{all:?}");
    // Check that the simulations reached the rare cases.
    let rare = [
        all.not_applied,
        all.unknown,
        all.minted_again,
        all.hints,
        all.renewed,
        all.purged,
        all.silent_minters,
        all.moved,
        all.rebuilt,
        all.repairs,
        all.doubts,
        all.repaired_before,
    ];
    assert!(rare.iter().all(|&count| count > 20), "{all:?}");
    assert!(all.reads > 2 * all.reads_refused, "{all:?}");
    assert!(all.applied > 2 * (all.unknown + all.not_applied), "{all:?}");
}
