//! Scripted quorum writes: each test feeds in responses and checks the resulting effects.

use ringwood_protocol::quorum::write::Conflict;
use ringwood_protocol::quorum::{Failure, Health, Level, Stage};
use ringwood_types::{Epoch, Hlc};

use super::driver::{Plan, moving, settled};

#[test]
fn a_healthy_write_is_minted_once_and_stored_everywhere() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n2 #1 e1 1001; store n3 #1 e1 1001");
    write.held(3, 1);
    write.expect("applied 1001 [1, 3]/3");
    assert!(!write.is_over());
    write.held(2, 1);
    write.expect("over");
}

#[test]
fn a_non_replica_coordinator_mints_on_the_first_replica() {
    let mut write = Plan::new(9, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    // A coordinator that is a replica mints locally.
    let mut write = Plan::new(2, settled(1, &[1, 2, 3])).write();
    write.expect("mint n2 #1 e1 (0, 1250]");
    // If its disk is slow, another replica mints.
    let mut plan = Plan::new(2, settled(1, &[1, 2, 3]));
    plan.health = vec![(2, Health::Suspicious)];
    plan.write().expect("mint n1 #1 e1 (0, 1250]");
    // A suspicious replica is tried last, and one that is down is not tried.
    let mut plan = Plan::new(9, settled(1, &[1, 2, 3]));
    plan.health = vec![(1, Health::Suspicious), (2, Health::Down)];
    let mut write = plan.write();
    write.expect("mint n3 #1 e1 (0, 1250]");
    write.failed(3, 1, Failure::Overloaded);
    write.expect("mint n1 #2 e1 (0, 1250]");
    write.minted(2, 1001);
    write.expect("store n3 #2 e1 1001");
    write.held(3, 2);
    write.expect("applied 1001 [1, 3]/3; hint n2 at n9 #2; over");
}

#[test]
fn write_that_every_origin_rejects_is_not_applied() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.failed(1, 1, Failure::DiskFull);
    write.expect("mint n2 #2 e1 (0, 1250]");
    write.failed(2, 2, Failure::Unreachable);
    write.expect("mint n3 #3 e1 (0, 1250]");
    write.failed(3, 3, Failure::Refused);
    write.expect("not applied: NobodyMints; over");
    let why: Vec<_> = write.failures().collect();
    assert_eq!(
        why,
        [
            (1, Failure::DiskFull),
            (2, Failure::Unreachable),
            (3, Failure::Refused)
        ]
    );
}

/// n2 stores an acknowledged version with time 1500. n3 lacks it and is slow.
#[test]
fn write_2_a_superseded_write_is_re_versioned_above_the_conflict() {
    let mut write = Plan::new(3, settled(1, &[1, 2, 3])).write();
    write.expect("mint n3 #1 e1 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n1 #1 e1 1001; store n2 #1 e1 1001");
    write.older(2, 1, 1500);
    // The write waits for n1, whose acceptance would still complete the order quorum.
    write.expect("");
    write.older(1, 1, 1400);
    write.expect("mint n3 #2 e1 (1500, 1750]");
    // A response for the first version does not count for the second.
    write.held(2, 1);
    write.expect("");
    write.minted(2, 1501);
    write.expect("store n1 #2 e1 1501; store n2 #2 e1 1501");
    write.held(2, 1);
    write.expect("");
    write.held(2, 2);
    write.expect("applied 1501 [2, 3]/3");
    assert_eq!(write.mintings(), 2);
}

#[test]
fn one_older_response_does_not_prevent_an_order_quorum() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n2 #1 e1 1001; store n3 #1 e1 1001");
    write.older(2, 1, 1500);
    write.held(3, 1);
    write.expect("applied 1001 [1, 2, 3]/3; over");
}

#[test]
fn an_unresponsive_replica_is_not_awaited_after_a_known_conflict() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1001);
    write.older(2, 1, 1500);
    write.skip_effects();
    write.at(249);
    write.expect("");
    write.at(250);
    write.expect("mint n1 #2 e1 (1500, 1750]");
}

#[test]
fn write_2_the_next_origin_mints_above_an_unanswered_limit() {
    let mut write = Plan::new(2, settled(1, &[1, 2, 3])).write();
    write.expect("mint n2 #1 e1 (0, 1250]");
    write.at(250);
    write.expect("mint n1 #2 e1 (1250, 1500]");
    // Its response is too late to count, and its version is known to be earlier.
    write.minted(1, 1100);
    write.expect("");
    write.minted(2, 1251);
    write.expect("store n2 #2 e1 1251; store n3 #2 e1 1251");
    write.held(2, 2);
    write.expect("applied 1251 [1, 2]/3");
}

#[test]
fn a_lost_request_to_mint_leaves_the_outcome_unknown() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.failed(1, 1, Failure::NoResponse);
    write.expect("mint n2 #2 e1 (1250, 1500]");
    write.failed(2, 2, Failure::Overloaded);
    write.expect("mint n3 #3 e1 (1250, 1500]");
    write.failed(3, 3, Failure::Overloaded);
    // write-4
    write.expect("unknown []/3: NobodyMints; over");
}

#[test]
fn a_slow_origin_is_awaited_when_no_other_remains() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3]))
        .level(Level::One)
        .write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.at(250);
    write.expect("mint n2 #2 e1 (1250, 1500]");
    write.failed(2, 2, Failure::Unreachable);
    write.expect("mint n3 #3 e1 (1250, 1500]");
    // The response arrives while the last candidate is being asked.
    write.minted(1, 1001);
    write.expect("");
    write.failed(3, 3, Failure::Unreachable);
    write.expect("store n2 #3 e1 1001; store n3 #3 e1 1001; applied 1001 [1]/3");
}

#[test]
fn write_4_a_late_rejection_means_not_applied() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.at(250);
    write.failed(1, 1, Failure::Overloaded);
    write.failed(2, 2, Failure::Overloaded);
    write.failed(3, 3, Failure::Overloaded);
    write.expect(
        "mint n1 #1 e1 (0, 1250]; mint n2 #2 e1 (1250, 1500]; mint n3 #3 e1 (1250, 1500]; \
         not applied: NobodyMints; over",
    );
}

#[test]
fn the_limit_is_raised_once_and_only_within_the_skew() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.expect("mint n1 #1 e1 (0, 1250]");
    write.failed(1, 1, Failure::AboveLimit(Hlc::at(1400)));
    write.expect("mint n1 #2 e1 (0, 1650]");
    write.failed(1, 2, Failure::AboveLimit(Hlc::at(1700)));
    write.expect("mint n2 #3 e1 (0, 1250]");
    write.failed(2, 3, Failure::AboveLimit(Hlc::at(1501)));
    write.expect("mint n3 #4 e1 (0, 1250]");
}

#[test]
fn an_origin_outside_its_bounds_is_skipped_and_superseded() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1251);
    write.expect("mint n1 #1 e1 (0, 1250]; mint n2 #2 e1 (1251, 1501]");
    write.minted(2, 1251);
    write.expect("mint n3 #3 e1 (1251, 1501]");
}

#[test]
fn a_write_is_minted_above_the_client_context() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.context = 1200;
    plan.write().expect("mint n1 #1 e1 (1200, 1450]");
}

#[test]
fn a_strict_write_without_its_replicas_is_refused_before_it_is_minted() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.health = vec![(2, Health::Down), (3, Health::Down)];
    plan.write()
        .expect("not applied: TooFewUp { needed: 2, up: 1 }; over");
    let plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.level(Level::Exactly(4))
        .write()
        .expect("not applied: Impossible(MoreThanReplicas { asked: 4, replicas: 3 }); over");
}

#[test]
fn too_few_acks_give_an_unknown_outcome_with_the_known_copies() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1001);
    write.skip_effects();
    write.failed(2, 1, Failure::DiskFull);
    write.expect("");
    write.failed(3, 1, Failure::NoResponse);
    write.expect("unknown [1]/3: TooFewAnswered; hint n2 at n1 #1; hint n3 at n1 #1; over");
}

#[test]
fn write_5_the_deadline_ends_the_write_in_every_phase() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1001);
    write.skip_effects();
    write.at(999);
    write.expect("");
    write.at(1000);
    write.expect("unknown [1]/3: Deadline; hint n2 at n1 #1; hint n3 at n1 #1; over");
    // With no other replica to try, the deadline is the only timer.
    let mut write = Plan::new(1, settled(1, &[1])).write();
    write.skip_effects();
    write.at(1000);
    write.expect("unknown []/1: Deadline; over");
}

#[test]
fn replication_continues_after_the_reply_until_the_deadline() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1001);
    write.held(2, 1);
    write.skip_effects();
    write.at(500);
    write.expect("");
    write.at(1000);
    write.expect("hint n3 at n1 #1; over");
}

#[test]
fn write_3_abandoned_write_mints_no_further_version() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.minted(1, 1001);
    write.skip_effects();
    write.abandon();
    write.older(2, 1, 1500);
    write.older(3, 1, 1500);
    write.expect("over");
    // No other replica is asked either.
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.skip_effects();
    write.abandon();
    write.at(250);
    write.failed(1, 1, Failure::Overloaded);
    write.expect("over");
}

#[test]
fn sloppy_one_succeeds_with_one_replica_and_hints_the_rest() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3])).level(Level::One);
    plan.health = vec![(2, Health::Down), (3, Health::Down)];
    plan.sloppy = true;
    plan.fallbacks = vec![7, 8];
    let mut write = plan.write();
    write.minted(1, 1001);
    write.expect("mint n1 #1 e1 (0, 1250]; hint n2 at n7 #1; hint n3 at n8 #1; applied 1001 [1]/3");
    write.hinted(7, 1);
    write.hinted(8, 1);
    write.expect("over");
}

#[test]
fn sloppy_quorum_counts_a_hint_in_place_of_its_target_replica() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.sloppy = true;
    plan.fallbacks = vec![7, 8];
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    write.failed(2, 1, Failure::Unreachable);
    write.expect("hint n2 at n7 #1");
    write.failed(7, 1, Failure::DiskFull);
    write.expect("hint n2 at n8 #1");
    write.hinted(8, 1);
    write.expect("applied 1001 [1]/3 +1");
}

#[test]
fn a_strict_write_does_not_count_hints() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.fallbacks = vec![7, 8];
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    write.failed(2, 1, Failure::Unreachable);
    write.hinted(7, 1);
    write.failed(3, 1, Failure::Unreachable);
    write.expect("unknown [1]/3: TooFewAnswered; hint n2 at n1 #1; hint n3 at n1 #1; over");
}

#[test]
fn fallback_node_mints_siblings_if_all_replicas_are_down() {
    let mut plan = Plan::new(7, settled(1, &[1, 2, 3])).level(Level::One);
    plan.health = vec![(1, Health::Down), (2, Health::Down), (3, Health::Down)];
    plan.sloppy = true;
    plan.fallbacks = vec![7, 8, 9];
    plan.conflict = Conflict::Siblings;
    let mut write = plan.clone().write();
    write.expect("mint n7 for n1 #1 e1 (0, 1250]");
    write.minted(1, 1001);
    write.expect("hint n2 at n8 #1; hint n3 at n9 #1; applied 1001 []/3 +1");
    // Rule 3: a fallback node must not mint in a last-write-wins namespace.
    plan.conflict = Conflict::LastWriteWins;
    plan.write().expect("not applied: NobodyMints; over");
}

#[test]
fn sibling_write_has_no_order_check_and_is_never_minted_twice() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.conflict = Conflict::Siblings;
    let mut write = plan.clone().write();
    write.minted(1, 1001);
    write.skip_effects();
    write.older(2, 1, 1500);
    write.expect("applied 1001 [1, 2]/3");
    let mut write = plan.write();
    write.skip_effects();
    write.at(250);
    write.expect("");
    write.failed(1, 1, Failure::NoResponse);
    write.expect("unknown []/3: NobodyMints; over");
}

#[test]
fn a_rebuilding_replica_counts_for_durability_but_not_for_order() {
    let table = settled(2, &[1, 2]).and_rebuilding(3);
    let mut write = Plan::new(3, table).write();
    // The rebuilding replica does not mint, although it coordinates.
    write.expect("mint n1 #1 e2 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n2 #1 e2 1001; store n3 #1 e2 1001");
    write.held(3, 1);
    write.expect("");
    write.held(2, 1);
    write.expect("applied 1001 [1, 2, 3]/3; over");
}

#[test]
fn a_move_needs_both_quorums_and_checks_order_in_the_read_set() {
    let mut write = Plan::new(1, moving(3, Stage::WriteBoth)).write();
    write.expect("mint n1 #1 e3 (0, 1250]");
    write.minted(1, 1001);
    write.expect("store n2 #1 e3 1001; store n3 #1 e3 1001; store n4 #1 e3 1001");
    // n4 is pending, so its response does not count for the order check.
    write.held(4, 1);
    write.older(3, 1, 1500);
    write.expect("");
    write.held(2, 1);
    write.expect("applied 1001 [1, 2, 3, 4]/4; over");

    // n1 leaves, and is no longer read.
    let mut write = Plan::new(1, moving(4, Stage::ReadNew)).write();
    write.minted(1, 1001);
    write.skip_effects();
    write.held(4, 1);
    write.expect("");
    write.held(3, 1);
    write.expect("applied 1001 [1, 3, 4]/4");
}

#[test]
fn write_during_a_move_needs_a_quorum_of_the_new_set_too() {
    let mut plan = Plan::new(1, moving(3, Stage::WriteBoth));
    plan.order = Level::One;
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    // The old replica set is 1, 2 and 3. The new one is 2, 3 and 4.
    write.held(2, 1);
    write.expect("");
    write.held(4, 1);
    write.expect("applied 1001 [1, 2, 4]/4");
}

#[test]
fn a_fenced_write_continues_in_the_later_epoch() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.skip_effects();
    write.failed(1, 1, Failure::Fenced(Epoch::new(3)));
    write.expect("renew e3");
    // A replica set that is not newer is ignored.
    write.renewed(settled(1, &[1, 2, 3]));
    write.expect("");
    write.renewed(moving(3, Stage::WriteBoth));
    write.expect("mint n1 #2 e3 (0, 1250]");
    // A write that is fenced after minting is re-versioned in the later epoch.
    write.minted(2, 1001);
    write.skip_effects();
    write.failed(2, 2, Failure::Fenced(Epoch::new(4)));
    write.failed(3, 2, Failure::Fenced(Epoch::new(4)));
    write.expect("renew e4");
    write.renewed(moving(4, Stage::ReadNew));
    write.expect("mint n1 #3 e4 (1001, 1251]");
    // The later epoch never arrives.
    write.failed(1, 3, Failure::Fenced(Epoch::new(5)));
    write.expect("renew e5");
    write.at(1000);
    write.expect("unknown []/4: Deadline; over");
}

#[test]
fn fenced_sibling_write_needs_a_new_quorum_in_the_later_epoch() {
    let mut plan = Plan::new(1, settled(1, &[1, 2, 3]));
    plan.conflict = Conflict::Siblings;
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    write.failed(2, 1, Failure::Fenced(Epoch::new(2)));
    write.failed(3, 1, Failure::Fenced(Epoch::new(2)));
    write.expect("renew e2");
    write.renewed(settled(2, &[2, 3, 4]));
    write.expect("store n2 #2 e2 1001; store n3 #2 e2 1001; store n4 #2 e2 1001");
    write.held(2, 2);
    write.expect("");
    write.held(4, 2);
    write.expect("applied 1001 [2, 4]/3");
}

#[test]
fn duplicate_and_foreign_responses_are_ignored() {
    let mut write = Plan::new(1, settled(1, &[1, 2, 3])).write();
    write.skip_effects();
    write.held(2, 1);
    write.minted(7, 1001);
    write.failed(1, 7, Failure::Overloaded);
    write.expect("");
    write.minted(1, 1001);
    write.minted(1, 1001);
    write.held(1, 1);
    write.held(1, 1);
    write.held(9, 1);
    write.failed(9, 1, Failure::Overloaded);
    write.expect("store n2 #1 e1 1001; store n3 #1 e1 1001");
}

#[test]
fn a_replica_is_spare_if_the_preferred_ones_complete_the_first_quorum() {
    let spares = |plan: Plan, nodes: &[u64]| {
        let mut write = plan.write();
        write.minted(1, 1001);
        write.spares(nodes)
    };
    let on = |me| Plan::new(me, settled(1, &[1, 2, 3]));
    assert_eq!(spares(on(1), &[2, 3]), [3]);
    assert_eq!(spares(on(2), &[1, 3]), [1]);
    assert_eq!(spares(on(9), &[2, 3]), [3]);
    assert_eq!(spares(on(1).level(Level::One), &[1, 2, 3]), [2, 3]);
    assert_eq!(spares(on(1).level(Level::All), &[2, 3]), []);
    let mut plan = on(1);
    plan.health = vec![(2, Health::Suspicious)];
    assert_eq!(spares(plan, &[3]), []);
    // The new replica set needs two of n2, n3 and n4.
    let plan = Plan::new(1, moving(3, Stage::WriteBoth));
    assert_eq!(spares(plan, &[2, 3, 4]), [4]);

    let mut write = on(1).write();
    write.minted(1, 1001);
    write.older(2, 1, 1100);
    write.minted(2, 1101);
    assert_eq!(write.spares(&[2, 3]), []);
}

#[test]
fn a_node_without_data_leaves_its_hints_on_a_replica_that_has_the_write() {
    let mut plan = Plan::new(9, settled(1, &[1, 2, 3]));
    plan.health = vec![(1, Health::Down)];
    plan.stores_hints = false;
    let mut write = plan.write();
    write.minted(1, 1001);
    write.skip_effects();
    write.held(3, 1);
    write.expect("applied 1001 [2, 3]/3; hint n1 at n2 #1; over");
}
