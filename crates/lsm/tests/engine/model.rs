//! Model test: compares the store with a sorted map, with restarts but no faults.
//!
//! The long run: `cargo xtask crash --steps 1000000`.

use crate::oracle::coverage::Coverage;
use crate::oracle::schedule;

#[test]
#[ignore = "slow"]
fn a_store_shows_what_a_sorted_map_does() {
    let steps: u64 = std::env::var("RINGWOOD_MODEL_STEPS")
        .map_or(50_000, |text| text.parse().expect("a number"));
    let runs = 25;
    let mut coverage = Coverage::default();
    for seed in 0..runs {
        // Few keys collide often; many fill several levels.
        let keys_max = [30, 300, 3000][usize::try_from(seed % 3).unwrap()];
        let outcome = schedule::without_faults(seed, keys_max, steps / runs);
        coverage.merge(&outcome.coverage);
        assert!(
            outcome.violation.is_none(),
            "{}",
            outcome.violation.unwrap()
        );
    }
    println!("{steps} steps:\n{coverage}");
    for reached in [
        "changes without all deletes",
        "compactions",
        "held deletes reported",
        "ingestions added as they are",
        "ingestions merged",
        "logs replayed in a store with direct values",
        "restarts with three levels or more",
        "opened after a clean close",
        "range deletes reported",
        "resumed gets",
        "rewrites completed",
    ] {
        assert!(coverage.of(reached) > 0, "{reached}: never reached");
    }
}
