//! Scripted writes under contention: when a second version is final (`write-6`).

use ringwood_protocol::quorum::{Failure, Health, Stage};
use ringwood_types::Epoch;

use super::driver::{Plan, Script, moving, settled};

/// Returns a write whose first version, with time 1001, has been minted and sent out.
fn minted(plan: Plan) -> Script {
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    write
}

#[test]
fn write_6_a_final_version_is_acknowledged_although_it_is_superseded() {
    let mut write = minted(Plan::new(2, settled(1, &[1, 2, 3])));
    write.older(1, 1, 1100);
    write.older(3, 1, 1050);
    write.expect("mint n2 #2 e1 (1100, 1350]");
    write.minted(2, 1101);
    write.expect("store n1 #2 e1 1101; store n3 #2 e1 1101");
    write.older(3, 2, 1200);
    write.expect("applied 1101 [2, 3]/3");
    write.older(1, 2, 1200);
    write.expect("over");
}

#[test]
fn a_final_version_still_needs_its_durable_copies() {
    let mut write = minted(Plan::new(1, settled(1, &[1, 2, 3])));
    write.older(2, 1, 1100);
    write.older(3, 1, 1100);
    write.minted(2, 1101);
    write.skip_effects();
    write.failed(2, 2, Failure::DiskFull);
    write.failed(3, 2, Failure::DiskFull);
    write.expect("unknown [1]/3: TooFewAnswered; hint n2 at n1 #2; hint n3 at n1 #2; over");
}

#[test]
fn the_third_replica_is_awaited_only_for_a_conflict_far_ahead() {
    let mut write = minted(Plan::new(1, settled(1, &[1, 2, 3])));
    write.older(2, 1, 1250);
    write.expect("mint n1 #2 e1 (1250, 1500]");
    let mut write = minted(Plan::new(1, settled(1, &[1, 2, 3])));
    write.older(2, 1, 1251);
    write.expect("");
}

#[test]
fn write_6_responses_of_rebuilding_and_pending_replicas_do_not_count() {
    let rebuilding = settled(1, &[1, 2]).and_rebuilding(4);
    for table in [rebuilding, moving(1, Stage::WriteBoth)] {
        let mut write = minted(Plan::new(1, table));
        write.older(4, 1, 1100);
        write.at(250);
        write.expect("");
        write.older(2, 1, 1400);
        write.expect("mint n1 #2 e1 (1400, 1650]");
    }
}

#[test]
fn write_6_an_origin_that_has_left_the_read_set_does_not_count() {
    let mut write = minted(Plan::new(1, moving(1, Stage::ReadNew)));
    write.older(2, 1, 1100);
    write.at(250);
    write.expect("");
    write.held(4, 1);
    write.expect("mint n1 #2 e1 (1100, 1500]");
}

#[test]
fn a_version_stays_final_in_a_later_epoch() {
    let mut write = minted(Plan::new(1, settled(1, &[1, 2, 3])));
    write.older(2, 1, 1100);
    write.older(3, 1, 1100);
    write.failed(1, 2, Failure::Fenced(Epoch::new(2)));
    write.renewed(settled(2, &[1, 2, 4]));
    write.minted(3, 1101);
    write.skip_effects();
    write.older(4, 3, 1200);
    write.expect("applied 1101 [1, 4]/3");
}

#[test]
fn write_6_a_new_epoch_alone_does_not_make_a_version_final() {
    let mut write = minted(Plan::new(1, settled(1, &[1, 2, 3])));
    write.failed(2, 1, Failure::Fenced(Epoch::new(2)));
    write.failed(3, 1, Failure::Fenced(Epoch::new(2)));
    write.renewed(settled(2, &[1, 2, 3]));
    write.minted(2, 1002);
    write.skip_effects();
    write.older(2, 2, 1100);
    write.older(3, 2, 1100);
    write.expect("mint n1 #3 e2 (1100, 1350]");
}

/// Three of five replicas are down and one fallback node is up, so the order check needs a hint.
#[test]
fn write_6_hints_do_not_make_a_version_final_and_the_rounds_are_bounded() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3, 4, 5]));
    plan.health = [3, 4, 5].map(|node| (node, Health::Down)).into();
    plan.sloppy = true;
    plan.fallbacks = vec![7];
    let mut write = plan.write();
    for round in 1..=4 {
        let time = 1000 + 10 * u64::from(round);
        write.minted(round, time);
        write.hinted(7, round);
        write.older(2, round, time + 5);
        write.at(30 * u64::from(round));
    }
    let all = write.take_effects();
    assert_eq!(all.matches("mint").count(), 4, "{all}");
    assert!(all.contains("unknown [1, 2]/5 +1: Contended"), "{all}");
}

/// The late version of the first origin is below the second one, which another write could beat.
#[test]
fn write_1_a_late_version_is_not_used_after_a_later_one_was_minted() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.at(250);
    write.minted(2, 1251);
    write.minted(1, 1001);
    write.older(1, 2, 1300);
    write.failed(2, 3, Failure::Overloaded);
    write.skip_effects();
    write.failed(3, 4, Failure::Overloaded);
    write.expect("unknown [1, 2]/3: NobodyMints; over");
}
