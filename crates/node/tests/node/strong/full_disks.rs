//! Tests of writes to shards whose replicas have full disks.

use ringwood_protocol::scripted::Stepped;
use ringwood_strong::client::Request;
use ringwood_strong::driver::Input;
use ringwood_strong::model::{Error, Operation, Transaction};

use super::world::{StrongWorld, get, put, value};
use super::{all_rest, has_preferred_leaders, resting_shard};

/// Puts through every node just after the leader's disk has filled up.
fn put_beside_full_leader() -> [Result<(), Error>; 3] {
    let (mut world, leader) = resting_shard();
    world.fill_disk(leader);
    let ids = [0, 1, 2].map(|at| world.start(at, put("a", "2")));
    ids.map(|id| world.finish(id).map(drop))
}

/// Writes to all shards in one transaction, just after the disk of the node `full` has filled up. That
/// node leads some shards, and for one value of `full` it coordinates the transaction.
fn commit_beside_full_node(full: usize) -> Result<(), Error> {
    let mut world = StrongWorld::new(3, 8);
    world.run_until(|world| has_preferred_leaders(world) && all_rest(world));
    world.fill_disk(full);
    let write = |n| Operation::put(format!("key{n}").into(), "v".into());
    let mut transaction = Transaction::of(write(0));
    transaction.then.extend((1..40).map(write));
    world.call(0, Request::Transact(transaction))?;
    assert_eq!(value(world.call(0, get("key39"))).unwrap(), "v");
    Ok(())
}

/// Returns a shard and its leader. One follower has reported a full disk, and the other has been cut
/// off for `millis`.
fn full_and_silent_followers(millis: u64) -> (StrongWorld, usize) {
    let (mut world, leader) = resting_shard();
    world.fill_disk((leader + 1) % 3);
    world.call(leader, put("a", "2")).unwrap();
    world.network.isolated.insert((leader + 2) % 3);
    world.run_millis(millis);
    (world, leader)
}

/// Puts while the only follower with space is silent for longer than an election timeout, but not lost.
fn put_beside_slow_follower() -> Result<(), Error> {
    let (mut world, leader) = full_and_silent_followers(750);
    let id = world.start(leader, put("a", "3"));
    world.run_millis(50);
    world.network.isolated.clear();
    world.finish(id).map(drop)
}

/// Checks that a put through the node `at` reports a full disk within `millis`.
#[track_caller]
fn assert_refused_within(world: &mut StrongWorld, at: usize, millis: u128) {
    let id = world.start(at, put("a", "refused"));
    let took = world.run_until(|world| world.outcomes.contains_key(&id));
    assert_eq!(world.finish(id).unwrap_err(), Error::DiskFull);
    assert!(took.as_millis() <= millis, "took {took:?}");
}

#[test]
#[ignore = "slow"]
fn puts_wait_until_a_full_leader_has_handed_over() {
    assert_eq!(put_beside_full_leader(), [const { Ok(()) }; 3]);
}

#[test]
#[ignore = "slow"]
fn transaction_waits_until_a_full_coordinator_or_participant_has_handed_over() {
    let results = [0, 1, 2].map(commit_beside_full_node);
    assert_eq!(results, [const { Ok(()) }; 3]);
}

#[test]
#[ignore = "slow"]
fn put_waits_for_a_slow_follower_with_space() {
    assert_eq!(put_beside_slow_follower(), Ok(()));
}

#[cfg(feature = "plant")]
#[test]
#[ignore = "slow"]
fn injected_immediate_refusal_fails_all_these_writes() {
    use ringwood_strong::injected_bugs::{Plant, plant};

    plant(Some(Plant::FullLeaderRefusesAtOnce));
    let mut results = vec![put_beside_slow_follower()];
    results.extend(put_beside_full_leader());
    results.extend([0, 1, 2].map(commit_beside_full_node));
    plant(None);
    assert_eq!(results, [const { Err(Error::DiskFull) }; 7]);
}

#[test]
#[ignore = "slow"]
fn put_is_refused_promptly_if_a_majority_is_full() {
    let (mut world, leader) = resting_shard();
    world.fill_disk((leader + 1) % 3);
    world.fill_disk((leader + 2) % 3);
    world.fill_disk(leader);
    assert_refused_within(&mut world, leader, 500);
    assert_eq!(value(world.call(leader, get("a"))).unwrap(), "1");
}

#[test]
#[ignore = "slow"]
fn put_is_refused_at_once_if_one_follower_is_full_and_the_other_is_lost() {
    let (mut world, leader) = full_and_silent_followers(3000);
    assert_refused_within(&mut world, leader, 50);
}

#[test]
#[ignore = "slow"]
fn full_leader_without_a_successor_delays_only_its_first_refusals() {
    let (mut world, leader) = resting_shard();
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        world.input(follower, Input::Drain);
    }
    world.run_millis(1000);
    // The delay starts again each time that the disk fills up.
    for _ in 0..2 {
        world.fill_disk(leader);
        let early = world.start(leader, put("a", "refused"));
        world.run_millis(7100);
        assert_ne!(world.finish(early).unwrap_err(), Error::DiskFull);
        assert_refused_within(&mut world, leader, 50);
        world.free_disk(leader);
        world.call(leader, put("a", "stored")).unwrap();
    }
}
