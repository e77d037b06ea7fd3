//! The handover of a shard to its children.

mod family;
mod leases;
mod release;

use std::collections::BTreeSet;

use ringwood_control::topology::{AbortReason, ShardState, ShardTable};
use ringwood_env::SeededRandom;

use super::*;
use crate::format::Stage;
use family::{Family, LOWER, NEIGHBOUR, PARENT, SETTINGS, UPPER};

const CLOSED: [Option<Error>; 2] = [Some(Error::NotLeader), Some(Error::NotLeader)];

fn write_randomly(parent: &mut Replicas, keys: &[String], random: &SeededRandom) {
    let [key, other] =
        [0, 1].map(|_| &keys[usize::try_from(random.below(keys.len() as u64)).unwrap()]);
    let row = random.below(8);
    parent.script(&[&match random.below(100) {
        0 => "clear".into(),
        1..10 => format!("delete {key}"),
        10..20 => format!("put {key} 0 {row} {}", 1 + 200 * row),
        20..45 => format!("put {key} 1 h,set {key} 0 a,set {key} 1 b,set {key} {row} c"),
        45..65 => format!("rename {key} {other}"),
        65..80 => format!("set {key} {row}"),
        _ => format!("set {key} {row} {other}"),
    }]);
}

#[test]
fn split_1_children_get_exactly_the_rows_of_a_changing_parent() {
    for seed in 0..20 {
        let (random, mut family) = (SeededRandom::new(seed), Family::new());
        let keys = Vec::from_iter((0..16).map(|n| family.key(PARENT, n)));
        (0..40).for_each(|_| write_randomly(&mut family.shards[PARENT], &keys, &random));
        for _ in 0..100 {
            family.step();
            if family.is_sealed() {
                break;
            }
            write_randomly(&mut family.shards[PARENT], &keys, &random);
            let shard = usize::try_from(random.below(4)).unwrap();
            let one = &mut family.shards[shard];
            match random.below(16) {
                0 => one.elect(),
                1 => one.restart(),
                _ => continue,
            }
            one.network.packets.clear();
            family.review(shard);
        }
        family.finish();
        let [parent, _, lower, upper] = &mut family.shards;
        let mut rows = [lower.copied_rows(), upper.copied_rows()].concat();
        rows.sort();
        assert_eq!(rows, parent.copied_rows(), "seed {seed}");
        let mut usage = lower.leader.usage();
        usage += upper.leader.usage();
        assert_eq!(usage, parent.leader.usage());
        [lower, upper].into_iter().for_each(assert_owns_its_rows);
    }
}

fn assert_owns_its_rows(child: &mut Replicas) {
    let mut heads = BTreeSet::new();
    for (key, value) in child.copied_rows() {
        if key[0] == Table::Keys as u8 {
            assert_eq!(child.sharding.of_key(&key[1..]), child.id);
            let record = crate::format::decode_record(&value, |_| Bytes::new()).unwrap();
            heads.extend(record.collection.map(|one| one.id));
        } else if key[0] == Table::Elements as u8 {
            assert!(heads.contains(&CollectionId::of_row_key(&key[1..]).unwrap().0));
        }
    }
    assert_eq!(child.leader.digest(), child.follower.digest());
    assert_eq!(child.follower.split_rows().stage(), Some(Stage::Active));
}

#[test]
fn child_stores_the_deletion_of_elements_before_their_collection_returns() {
    let mut family = Family::new();
    family.confirms = false;
    let (lower, upper) = (family.key(LOWER, 0), family.key(UPPER, 0));
    family.shards[PARENT].script(&[&format!("put {lower} 1 h,set {lower} 0 a,set {lower} 1 b")]);
    family.run_millis(400);
    assert!(
        family.shards[LOWER]
            .stored_tables()
            .contains(&Table::Elements)
    );
    family.shards[PARENT].script(&[&format!("rename {lower} {upper},set {upper} 0")]);
    family.run_until(|family| family.shards[LOWER].leader.must_be_written());
    assert_eq!(family.shards[LOWER].copied_rows(), []);
    family.shards[PARENT].script(&[&format!("rename {upper} {lower}")]);
    family.confirms = true;
    family.finish();
    assert_eq!(
        family.shards[LOWER].script(&[&format!("row {lower} 0,row {lower} 1")]),
        [bytes("none,b")]
    );
}

#[test]
fn children_inherit_the_fence_and_all_idempotency_records() {
    let mut family = Family::new();
    let key = family.key(UPPER, 0);
    let keyed = |name| all([increment(&key, 1)]).with_idempotency_key(bytes(name));
    family.step();
    family.shards[PARENT]
        .run(Operation::Fence {
            key: bytes(&key),
            time: 10,
        })
        .unwrap();
    family.shards[PARENT].transact(keyed("old")).unwrap();
    family.finish();
    for shard in [PARENT, LOWER, UPPER] {
        assert!(
            family.shards[shard]
                .transact(keyed("old"))
                .unwrap()
                .replayed
        );
        assert!(family.shards[shard].stored_tables().contains(&Table::Fence));
    }
    let parent = &mut family.shards[PARENT];
    let last = parent.last();
    assert_eq!(parent.transact(keyed("new")), Err(Error::Moved));
    assert_eq!(parent.last(), last);
}

#[test]
fn range_token_of_a_parent_fails_only_after_the_replay() {
    let mut family = Family::new();
    let mut guarded = all([put(&family.key(LOWER, 0), "1")]);
    let (shard, range) = (ShardId::new(0), KeyRange::prefix(bytes("none")));
    guarded.conditions.push(Condition::Range {
        shard,
        range,
        state: RangeState::default(),
    });
    let keyed = guarded.clone().with_idempotency_key(bytes("once"));
    assert!(
        family.shards[PARENT]
            .transact(keyed.clone())
            .unwrap()
            .succeeded()
    );
    family.finish();
    assert!(family.shards[LOWER].transact(keyed).unwrap().succeeded());
    assert!(!family.shards[LOWER].transact(guarded).unwrap().succeeded());
}

#[test]
fn split_2_import_waits_for_the_commit_of_its_state() {
    let mut family = Family::new();
    let parent = &mut family.shards[PARENT];
    parent.script(&["clear"]);
    parent.call(On::Leader, |shard, context, out| {
        shard.review_split(context, SETTINGS, out);
        let expected = Barrier::Observed(context.last_index);
        let waiting = out
            .iter()
            .filter(|one| matches!(one, Output::Send { barrier, .. } if *barrier == expected));
        assert_eq!(waiting.count(), 2);
    });
}

#[test]
fn split_3_seal_waits_for_a_prepared_transaction() {
    let mut family = Family::new();
    family.unreachable = Some(NEIGHBOUR);
    family.transfer(NEIGHBOUR, PARENT);
    family.run_millis(400);
    assert!(!family.is_sealed());
    family.unreachable = None;
    family.finish();
    let keys = [LOWER, UPPER].map(|child| family.shards[child].leader.usage().keys);
    assert_eq!(keys[0] + keys[1], 1);
}

#[test]
fn split_3_sealed_parent_decides_and_serves_nothing() {
    let mut family = Family::new();
    family.unreachable = Some(NEIGHBOUR);
    let id = family.transfer(PARENT, NEIGHBOUR);
    family.fill();
    family.unreachable = None;
    family.run_millis(400);
    let parent = &mut family.shards[PARENT];
    assert_eq!(parent.response(id).unwrap().0, Err(Error::NotLeader));
    assert_eq!(parent.refusals(&get("k", ANY_AGE)), CLOSED);
    assert_eq!(
        parent.refusals(&ShardRequest::Lease {
            lease: LeaseId::new(1),
            keep_alive: true
        }),
        CLOSED
    );
}

#[test]
fn split_3_seal_waits_for_a_staged_write() {
    let mut family = Family::new();
    let key = family.key(UPPER, 0);
    let rows = Vec::from_iter((0..150).map(|row| format!("set {key} {row} {row:0200}")));
    let mut program = Script::program(&[&format!("put {key} 1 h,{}", rows.join(","))]);
    program.string_len_max = 1;
    let transaction = Transaction::of(Operation::Run { program });
    family.shards[PARENT].context.entry_len_max = 2000;
    let id = family.shards[PARENT].submit(On::Leader, ShardRequest::Transact { transaction });
    family.finish();
    assert!(family.shards[PARENT].response(id).unwrap().0.is_ok());
    assert_eq!(family.shards[UPPER].copied_rows().len(), 151);
}

#[test]
fn seal_waits_for_remote_replicas_and_for_the_metadata_group() {
    for (confirms, replicated) in [(true, 0), (false, u64::MAX)] {
        let mut family = Family::new();
        (family.confirms, family.replicated) = (confirms, Revision::new(replicated));
        family.run_millis(1000);
        assert!(!family.is_sealed());
        (family.confirms, family.replicated) = (true, Revision::new(u64::MAX));
        family.finish();
    }
}

#[test]
fn split_4_new_leader_unseals_only_on_seeing_the_abort() {
    let mut family = Family::new();
    family.run_until(Family::is_sealed);
    family.shards[PARENT].restart();
    family.show(PARENT, ShardTable::hashed(2));
    family.run_millis(400);
    assert!(family.is_sealed());
    family.publish();
    assert_eq!(family.abort(), AbortReason::LeaderChanged);
    family.shards[PARENT].commit();
    assert!(!family.is_sealed());
    assert_eq!(family.shards[PARENT].follower.split_rows().seal, None);
}

#[test]
fn split_5_child_serves_and_expires_nothing_before_the_finish() {
    let mut family = Family::new();
    let key = family.key(LOWER, 0);
    let position = family.shards[PARENT].sharding.position(key.as_bytes());
    let lease = family.shards[PARENT].grant_at(position, 1);
    family.shards[PARENT]
        .run(put_with(&key, Expiry::Never, Some(lease)))
        .unwrap();
    family.fill();
    family.run_millis(2000);
    assert_eq!(family.shards[LOWER].refusals(&get(&key, ANY_AGE)), CLOSED);
    family.publish();
    family.run_millis(900);
    assert!(family.shards[LOWER].get(&key).is_some());
    family.run_millis(200);
    let child = &mut family.shards[LOWER];
    assert_eq!(child.get(&key), None);

    let lagging = Shard::open(
        child.store.clone(),
        Slot::new(9),
        child.id,
        child.sharding.clone(),
        Revision::new(1),
    );
    assert_eq!(
        lagging.unwrap().refusal(&get(&key, ANY_AGE)),
        Some(Error::NotLeader)
    );
}

#[test]
fn split_6_retired_parent_stays_until_its_decisions_are_known() {
    let mut family = Family::new();
    family.transfer(PARENT, NEIGHBOUR);
    family.step();
    family.unreachable = Some(NEIGHBOUR);
    family.finish();
    family.run_millis(2000);
    assert_ne!(family.outcome, Some(Report::Remove));
    family.unreachable = None;
    family.run_until(|family| family.outcome == Some(Report::Remove));
    assert_eq!(family.shards[NEIGHBOUR].leader.usage().keys, 1);
}

#[test]
fn participant_aborts_for_a_removed_home_but_not_for_an_unknown_one() {
    for (home, prepared) in [(PARENT, 0), (LOWER, 1)] {
        let mut family = Family::new();
        family.finish();
        family.edit(|entries| entries[PARENT].state = ShardState::Removed { children: [2, 3] });
        family.show(
            NEIGHBOUR,
            if home == PARENT {
                family.table.clone()
            } else {
                ShardTable::hashed(2)
            },
        );
        family.unreachable = Some(home);
        let attempt = crate::commit::AttemptId {
            started: 1,
            home: family.shards[home].id,
            tenure: Revision::new(1),
            sequence: 0,
            retry: 0,
        };
        let part = all([put(&family.key(NEIGHBOUR, 0), "1")]);
        let prepare = Message::Prepare {
            attempt,
            part,
            timeout_ms: 500,
        };
        let Replicas { network, id, .. } = &mut family.shards[home];
        network.send(*id, ShardId::new(1), prepare);
        family.run_millis(100);
        assert_eq!(family.shards[NEIGHBOUR].leader.prepared(), 1);
        family.run_millis(1200);
        assert_eq!(family.shards[NEIGHBOUR].leader.prepared(), prepared);
    }
}

#[test]
fn aborted_split_names_its_reason_and_loses_nothing() {
    for reason in [AbortReason::DiskFull, AbortReason::Stalled] {
        let mut family = Family::new();
        let key = family.key(UPPER, 0);
        family.shards[PARENT]
            .run(put_with(&key, Expiry::Never, None))
            .unwrap();
        family.run_until(|family| family.is_sealed() || family.outcome.is_some());
        family.shards[UPPER].context.is_disk_full = reason == AbortReason::DiskFull;
        family.unreachable = (reason == AbortReason::Stalled).then_some(UPPER);
        assert_eq!(family.abort(), reason);
        assert!(!family.is_sealed() && family.shards[PARENT].get(&key).is_some());
    }
}

#[test]
fn parent_slows_a_fast_writer_until_the_children_catch_up() {
    let mut family = Family::new();
    let mut written = 0;
    while !family.is_sealed() {
        let parent = &mut family.shards[PARENT];
        while !parent.leader.delays_writes(parent.context.now.monotonic) {
            parent.run(put(&format!("{written:05}"), "1")).unwrap();
            written += 1;
            assert!(written < 2000, "the copy does not catch up");
        }
        family.step();
    }
    family.finish();
    let keys = [LOWER, UPPER].map(|child| family.shards[child].leader.usage().keys);
    assert_eq!(keys[0] + keys[1], written);
}

#[test]
fn copy_rests_after_a_slow_import_unless_the_parent_is_busy() {
    for is_busy in [false, true] {
        let mut family = Family::new();
        let write = |family: &mut Family, count| {
            for number in 0..count {
                let key = family.key(PARENT, number);
                family.shards[PARENT].run(put(&key, "1")).unwrap();
            }
        };
        let copied =
            |family: &Family| [LOWER, UPPER].map(|child| family.shards[child].leader.usage().keys);
        write(&mut family, 200);
        family.shards[PARENT].commit();
        // The next leader starts a pass in which these keys do not count as changes.
        family.shards[PARENT].elect();
        family.run_millis(200);
        family.unreachable = Some(UPPER);
        family.run_millis(400);
        family.unreachable = None;
        family.run_millis(200);
        let before = copied(&family);
        write(&mut family, if is_busy { 10 } else { 1 });
        family.run_millis(400);
        assert_eq!(copied(&family) != before, is_busy);
        family.finish();
        assert_eq!(copied(&family).iter().sum::<i64>(), 200);
    }
}

#[cfg(feature = "plant")]
#[test]
fn injected_bugs_fail_their_tests() {
    use crate::injected_bugs::Plant::*;
    use crate::injected_bugs::plant;

    type Case = (&'static [Plant], fn());
    let cases: [Case; 11] = [
        (
            &[
                FinishBeforeTail,
                ImportRestampsRevision,
                RenameLeavesElements,
            ],
            split_1_children_get_exactly_the_rows_of_a_changing_parent,
        ),
        (
            &[FenceNotCopied, RecordsFollowFirstKey],
            children_inherit_the_fence_and_all_idempotency_records,
        ),
        (
            &[TokenFailsBeforeReplay],
            range_token_of_a_parent_fails_only_after_the_replay,
        ),
        (
            &[ImportUncommitted],
            split_2_import_waits_for_the_commit_of_its_state,
        ),
        (
            &[SealIgnoresPrepared],
            split_3_seal_waits_for_a_prepared_transaction,
        ),
        (
            &[
                FinishWithoutSeal,
                DecideAfterSeal,
                SealedParentReads,
                SealedParentRenewsLease,
            ],
            split_3_sealed_parent_decides_and_serves_nothing,
        ),
        (
            &[UnfilledSurvivor],
            seal_waits_for_remote_replicas_and_for_the_metadata_group,
        ),
        (
            &[UnsealOnOldView, UnsealOnTimeout, NoUnseal],
            split_4_new_leader_unseals_only_on_seeing_the_abort,
        ),
        (
            &[
                ChildServesBeforeFinish,
                FillingChildExpires,
                UnfilledReplicaReads,
            ],
            split_5_child_serves_and_expires_nothing_before_the_finish,
        ),
        (
            &[RetireWithDecisions],
            split_6_retired_parent_stays_until_its_decisions_are_known,
        ),
        (
            &[UnknownShardMeansAbort],
            participant_aborts_for_a_removed_home_but_not_for_an_unknown_one,
        ),
    ];
    for (bugs, test) in cases {
        for &bug in bugs {
            plant(Some(bug));
            let result = std::panic::catch_unwind(test);
            plant(None);
            assert!(result.is_err(), "{bug:?} is not detected");
        }
    }
}
