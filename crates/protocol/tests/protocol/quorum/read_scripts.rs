//! Scripted quorum reads: each test feeds in responses and checks the resulting effects.

use ringwood_protocol::quorum::{Failure, Health, Level, Stage};
use ringwood_types::Epoch;

use super::driver::reads::{Latest, ReadPlan, ReadScript, Values};
use super::driver::{moving, settled};

/// Starts a read and skips its first requests.
fn started(plan: &ReadPlan) -> ReadScript<Latest> {
    let mut read = plan.read();
    read.skip_effects();
    read
}

fn three() -> ReadPlan {
    ReadPlan::new(settled(1, &[1, 2, 3]))
}

#[test]
fn the_preferred_replicas_are_queried_and_agree() {
    let mut plan = three();
    plan.best = vec![3, 1];
    let mut read: ReadScript<Latest> = plan.read();
    read.expect("read n3; read n1");
    read.state(1, &[5]);
    read.expect("");
    read.state(3, &[5]);
    read.expect("found 5 [1, 3]; over");
}

#[test]
fn stale_replicas_are_repaired_after_the_reply() {
    let mut read = started(&three());
    read.state(1, &[4]);
    read.state(2, &[5]);
    read.expect("found 5 [1, 2]; repair n1 5; over");
}

#[test]
fn siblings_are_merged_and_repaired_on_both_replicas() {
    let mut read: ReadScript<Values> = three().read();
    read.skip_effects();
    read.state(1, &[1, 2]);
    read.state(2, &[2, 3]);
    // Each replica may have seen the other's version, and purged a successor of it.
    read.expect("exact n1; exact n2");
    read.exact(1, &[1, 2], &[]);
    read.exact(2, &[2, 3], &[]);
    read.expect("found {1, 2, 3} [1, 2]; repair n1 {1, 2, 3}; repair n2 {1, 2, 3}; over");
}

/// n1 responds before it receives a delete. n2 responds after it has purged the tombstone.
#[test]
fn read_2_a_stale_replica_does_not_resurrect_a_purged_key() {
    let mut plan = three();
    plan.digests = true;
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.digest(2, &[]);
    read.expect("exact n2");
    read.exact(2, &[], &[5, 6]);
    read.expect("found 0 [1, 2]; repair n1 0; over");
    // n2 never had the version.
    let mut read: ReadScript<Latest> = plan.read();
    read.state(1, &[5]);
    read.digest(2, &[]);
    read.skip_effects();
    read.exact(2, &[], &[4]);
    read.expect("found 5 [1, 2]; repair n2 5; over");
    // If the exact state does not arrive, another replica is queried.
    let mut read: ReadScript<Latest> = plan.read();
    read.state(1, &[5]);
    read.digest(2, &[]);
    read.skip_effects();
    read.failed(2, Failure::NoResponse);
    read.expect("digest n3");
    read.digest(3, &[5]);
    read.expect("found 5 [1, 3]; over");
}

#[test]
fn a_key_on_no_replica_reads_as_absent() {
    let mut plan = three();
    plan.digests = true;
    let mut read: ReadScript<Values> = plan.read();
    read.expect("read n1; digest n2");
    read.digest(2, &[]);
    read.state(1, &[]);
    read.expect("found {} [1, 2]; over");
}

#[test]
fn a_digest_counts_when_the_state_includes_it() {
    let mut plan = three();
    plan.digests = true;
    let mut read: ReadScript<Latest> = plan.read();
    read.expect("read n1; digest n2");
    read.digest(2, &[4]);
    read.expect("");
    // The replica is stale, so no second request is needed.
    read.state(1, &[5]);
    read.expect("found 5 [1, 2]; repair n2 5; over");
    // The replica is ahead, so its state is fetched.
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.digest(2, &[6]);
    read.expect("read n2");
    read.state(2, &[6]);
    read.expect("found 6 [1, 2]; repair n1 6; over");
}

#[test]
fn late_or_failed_state_is_fetched_from_another_replica() {
    let mut plan = three();
    plan.digests = true;
    let mut read: ReadScript<Latest> = plan.read();
    read.expect("read n1; digest n2");
    read.digest(2, &[5]);
    read.at(20);
    read.expect("read n2; digest n3");
    read.state(2, &[5]);
    read.digest(3, &[5]);
    read.expect("found 5 [2, 3]");
    // The read waits a little longer for n1, which may be stale.
    read.state(1, &[4]);
    read.expect("repair n1 5; over");
    // If n1 fails, the read fetches the state from n2 immediately.
    let mut read = started(&plan);
    read.digest(2, &[5]);
    read.failed(1, Failure::Unreachable);
    read.expect("read n2; digest n3");
}

#[test]
fn digest_does_not_count_if_fetching_its_state_fails() {
    let mut plan = three();
    plan.digests = true;
    let mut read: ReadScript<Latest> = plan.read();
    read.state(1, &[5]);
    read.digest(2, &[6]);
    read.expect("read n1; digest n2; read n2");
    read.failed(2, Failure::NoResponse);
    read.expect("digest n3");
    read.digest(3, &[5]);
    read.expect("found 5 [1, 3]; over");
}

#[test]
fn another_replica_is_queried_after_a_failure_or_the_hedge_delay() {
    let mut read: ReadScript<Latest> = three().read();
    read.expect("read n1; read n2");
    read.failed(1, Failure::Overloaded);
    read.expect("read n3");
    read.state(2, &[5]);
    read.failed(3, Failure::NoResponse);
    read.expect("refused 1/2: TooFewAnswered; over");

    let mut read = started(&three());
    read.state(2, &[5]);
    read.at(19);
    read.expect("");
    read.at(20);
    read.expect("read n3");
    read.at(40);
    read.expect("");
    read.state(3, &[5]);
    read.expect("found 5 [2, 3]");
    read.at(60);
    read.expect("over");
}

#[test]
fn read_5_the_deadline_ends_the_read() {
    let mut read: ReadScript<Latest> = three().read();
    read.state(2, &[5]);
    read.at(20);
    read.skip_effects();
    read.at(1000);
    read.expect("refused 1/2: Deadline; over");
    read.state(3, &[5]);
    read.expect("");
}

#[test]
fn suspicious_replicas_are_queried_last_and_down_replicas_never() {
    let mut plan = three();
    plan.best = vec![1, 2, 3];
    plan.health = vec![(1, Health::Suspicious)];
    plan.read::<Latest>().expect("read n2; read n3");
    plan.health.push((2, Health::Down));
    plan.read::<Latest>().expect("read n3; read n1");
    plan.health.push((3, Health::Down));
    plan.read::<Latest>()
        .expect("refused 0/2: TooFewUp(1); over");
    plan.level = Level::One;
    plan.read::<Latest>().expect("read n1");
}

#[test]
fn read_1_rebuilding_and_pending_replicas_are_not_queried() {
    let plan = ReadPlan::new(settled(1, &[1, 2]).and_rebuilding(3));
    let mut read: ReadScript<Latest> = plan.read();
    read.expect("read n1; read n2");
    // A response from a node that is not a replica does not count either.
    read.state(3, &[9]);
    read.state(7, &[9]);
    read.state(1, &[5]);
    read.at(20);
    read.expect("");
    let mut all = plan;
    all.level = Level::All;
    all.read::<Latest>()
        .expect("refused 0/0: Impossible(MoreThanReadable { needed: 3, readable: 2 }); over");

    let mut before = ReadPlan::new(moving(3, Stage::WriteBoth));
    before.level = Level::All;
    before.read::<Latest>().expect("read n1; read n2; read n3");
    before.table = moving(4, Stage::ReadNew);
    before.read::<Latest>().expect("read n2; read n3; read n4");
}

#[test]
fn read_3_monotonic_read_returns_only_a_durable_result() {
    let plan = monotonic();
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[5]);
    read.expect("found 5 [1, 2]; over");

    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.expect("repair n2 5");
    read.repaired(2);
    read.expect("found 5 [1, 2]; over");

    // If the stale replica rejects the repair, another one is repaired.
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.expect("repair n2 5");
    read.not_repaired(2, Failure::DiskFull);
    read.expect("repair n3 5");
    // A state that arrives during the repair does not change the result.
    read.state(3, &[6]);
    read.repaired(3);
    read.expect("found 5 [1, 2, 3]; repair n2 5; over");

    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.not_repaired(2, Failure::DiskFull);
    read.not_repaired(3, Failure::Unreachable);
    read.expect("repair n2 5; repair n3 5; refused 2/2: NotRepaired; over");
}

/// The stale replica reads quickly but writes slowly. Another replica may already store the result.
#[test]
fn a_read_does_not_wait_for_one_slow_disk() {
    let plan = monotonic();
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.expect("repair n2 5");
    read.at(19);
    read.expect("");
    read.at(20);
    read.expect("repair n3 5");
    read.repaired(3);
    read.expect("found 5 [1, 2]; over");
}

#[test]
fn read_3_during_a_move_both_sets_are_repaired() {
    let mut plan = ReadPlan::new(moving(3, Stage::WriteBoth));
    plan.monotonic = true;
    let mut read: ReadScript<Latest> = plan.read();
    read.expect("read n1; read n2");
    read.state(1, &[5]);
    read.state(2, &[5]);
    // Of the new set (2, 3, 4), only 2 is known to have it.
    read.expect("repair n3 5; repair n4 5");
    read.repaired(4);
    read.expect("found 5 [1, 2]; over");

    // An absent key needs no repair.
    let mut read = started(&plan);
    read.state(1, &[]);
    read.state(2, &[]);
    read.expect("found 0 [1, 2]; over");
}

#[test]
fn a_fenced_read_continues_in_the_later_epoch() {
    let mut read = started(&three());
    read.state(1, &[5]);
    read.failed(2, Failure::Fenced(Epoch::new(4)));
    read.expect("read n3");
    read.failed(3, Failure::Fenced(Epoch::new(4)));
    read.expect("renew e4");
    read.renewed(&settled(1, &[1, 2, 3]));
    read.expect("");
    read.renewed(&moving(4, Stage::ReadNew));
    read.expect("read n2 #2 e4; read n3 #2 e4");
    // Received states are kept, but the quorum is counted again. Late responses of the earlier
    // epoch do not count.
    read.state(2, &[6]);
    read.state_of(2, 2, &[4]);
    read.state_of(2, 3, &[4]);
    read.expect("found 6 [2, 3]; repair n2 6; repair n3 6; over");
}

/// read-3: a repair from an earlier attempt may lack versions found since.
#[test]
fn a_fenced_repair_continues_in_the_later_epoch() {
    let plan = monotonic();
    let mut read = started(&plan);
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.not_repaired(2, Failure::Fenced(Epoch::new(4)));
    read.not_repaired(3, Failure::Fenced(Epoch::new(4)));
    read.expect("repair n2 5; repair n3 5; renew e4");
    read.renewed(&settled(4, &[1, 2, 3]));
    read.expect("read n1 #2 e4; read n2 #2 e4");
    read.state_of(2, 1, &[6]);
    read.state_of(2, 2, &[4]);
    read.expect("repair n2 6");
    read.repaired(2);
    read.expect("");
}

#[test]
fn an_abandoned_read_ends_immediately() {
    let mut read = started(&three());
    read.abandon();
    read.state(1, &[5]);
    read.state(2, &[4]);
    read.expect("over");
}

fn monotonic() -> ReadPlan {
    let mut plan = three();
    plan.monotonic = true;
    plan
}
