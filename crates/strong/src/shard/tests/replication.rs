//! Barriers, leader changes, reads that need the disk, and pinned snapshots.

use proptest::prelude::*;

use super::*;

#[test]
fn shard_1_response_waits_for_the_entries_that_it_has_seen() {
    let mut shard = Replicas::new();
    let committed = shard.last();
    let transaction =
        Transaction::of(put("k", "")).when(bytes("k"), Check::Exists { exists: false });
    let create = ShardRequest::Transact { transaction };
    assert_eq!(
        shard.ask(On::Leader, create.clone()).1,
        Barrier::Appended(committed.next())
    );
    assert_eq!(
        shard.ask(On::Leader, create).1,
        Barrier::Confirmed(committed.next())
    );
    assert_eq!(
        shard.ask(On::Leader, get("k", ANY_AGE)).1,
        Barrier::Observed(committed.next())
    );
    assert_eq!(
        shard.ask(On::Leader, get("other", ReadMode::Leader)).1,
        Barrier::Confirmed(committed)
    );
}

#[test]
fn bounded_stale_read_on_the_leader_needs_no_further_round() {
    let mut shard = Replicas::new();
    let mode = ReadMode::Stale {
        max_stale_ms: Some(100),
        min_revision: Revision::NONE,
    };
    let barrier = shard.ask(On::Leader, get("k", mode)).1;
    assert_eq!(barrier, Barrier::Observed(shard.last()));
}

#[test]
fn page_does_not_wait_for_the_writes_of_distant_keys() {
    for (reverse, key, distant) in [(false, "b", "z"), (true, "d", "0")] {
        let mut shard = Replicas::new();
        let puts = ["a", "b", "c", "d", "e"].map(|key| put(key, ""));
        shard.transact(all(puts)).unwrap();
        shard.commit();
        let deletes = ["a", "e"].map(|key| Operation::Delete { key: bytes(key) });
        let deleted = shard.transact(all(deletes)).unwrap().revision;
        shard.run(put(distant, "")).unwrap();
        let page = shard
            .scan(
                On::Leader,
                Scan {
                    reverse,
                    ..first(1)
                },
            )
            .unwrap();
        assert_eq!((keys(&page), page.revision), (vec![key], deleted));
        assert_eq!(page.resume_after, Some(bytes(key)));
    }
}

#[test]
fn full_disk_takes_only_idempotency_records_without_values() {
    let mut shard = Replicas::new();
    shard.run(put("k", "value")).unwrap();
    shard.context.is_disk_full = true;
    let delete = Operation::Delete { key: bytes("k") };
    let take = all([Operation::Get { key: bytes("k") }, delete.clone()]);
    let refused = shard.transact(take.with_idempotency_key(bytes("1")));
    assert_eq!(refused, Err(Error::DiskFull));
    let deleted = shard.transact(all([delete]).with_idempotency_key(bytes("2")));
    assert_eq!(deleted.unwrap().results, [OpResult::Deleted { keys: 1 }]);
}

/// Reads a key on a leader that has returned after its put of the key was replaced.
fn get_after_a_lost_put() -> Option<Record> {
    let mut shard = Replicas::new();
    shard.run(put("k", "lost")).unwrap();
    shard.elect();
    let transaction = Transaction::of(put("k", ""));
    assert_eq!(
        shard
            .ask(On::Follower, ShardRequest::Transact { transaction })
            .0,
        Err(Error::NotLeader)
    );
    shard.elect();
    shard.get("k")
}

#[test]
fn shard_2_deposed_leader_forgets_its_uncommitted_entries() {
    assert_eq!(get_after_a_lost_put(), None);
}

#[cfg(feature = "plant")]
#[test]
fn injected_overlay_of_a_deposed_leader_shows_a_lost_put() {
    crate::injected_bugs::plant(Some(Plant::OverlayKept));
    assert!(get_after_a_lost_put().is_some());
    crate::injected_bugs::plant(None);
}

#[test]
fn evaluation_that_needs_the_disk_runs_again_after_a_job() {
    let mut shard = Replicas::new();
    shard.transact(all([put("a", ""), put("b", "")])).unwrap();
    shard.stored_tables();
    shard.store.db.flush().unwrap();
    let range = KeyRange::ALL;
    assert_eq!(
        shard.run(Operation::DeleteRange { range }),
        Ok(OpResult::Deleted { keys: 2 })
    );
    assert_eq!(shard.jobs_run, 1);
}

#[test]
fn pinned_snapshot_stays_until_it_is_idle() {
    let mut shard = Replicas::new();
    shard.run(put("a", "")).unwrap();
    shard.stored_tables();
    shard.run(put("b", "")).unwrap();
    let scan = pin(&mut shard);
    let range = KeyRange::ALL;
    shard
        .transact(all([Operation::DeleteRange { range }, put("c", "")]))
        .unwrap();
    shard.stored_tables();
    for _ in 0..2 {
        shard.wait(59_000);
        assert_eq!(
            keys(&page(shard.ask(On::Leader, scan.clone()).0).unwrap()),
            ["a", "b"]
        );
    }
    shard.wait(60_000);
    assert_eq!(shard.ask(On::Leader, scan).0, Err(Error::PinLost));
}

#[test]
fn pins_1_new_leader_serves_the_same_snapshot_while_it_is_in_use() {
    let mut shard = Replicas::new();
    shard.run(put("a", "")).unwrap();
    let scan = pin(&mut shard);
    shard.run(put("b", "")).unwrap();
    let pass = |shard: &mut Replicas, millis| {
        shard.commit();
        shard.call(On::Follower, Shard::wake);
        shard.wait(millis);
        shard.call(On::Follower, Shard::wake);
    };
    for _ in 0..2 {
        for _ in 0..3 {
            pass(&mut shard, 40_000);
            assert_eq!(
                keys(&page(shard.ask(On::Leader, scan.clone()).0).unwrap()),
                ["a"]
            );
        }
        shard.commit();
        shard.elect();
    }
    for _ in 0..2 {
        pass(&mut shard, 60_000);
    }
    assert!(!shard.leader.has_pins() && !shard.follower.has_pins());
}

#[test]
fn pins_1_snapshot_of_uncommitted_entries_ends_with_the_tenure() {
    let mut shard = Replicas::new();
    shard.run(put("uncommitted", "")).unwrap();
    let scan = pin(&mut shard);
    for _ in 0..2 {
        shard.elect();
        assert_eq!(shard.ask(On::Leader, scan.clone()).0, Err(Error::PinLost));
    }
}

#[test]
fn snapshots_of_scans_do_not_displace_a_held_one_on_any_replica() {
    let mut shard = Replicas::new();
    let (read, revision) = (crate::model::PinnedRead::Hold, shard.last());
    let held = pin(&mut shard);
    shard
        .ask(On::Leader, ShardRequest::ReadPinned { read, revision })
        .0
        .unwrap();
    let scans = Vec::from_iter((0..=crate::model::limits::PINS_MAX).map(|_| pin(&mut shard)));
    for _ in 0..2 {
        shard.ask(On::Leader, held.clone()).0.unwrap();
        assert_eq!(
            shard.ask(On::Leader, scans[0].clone()).0,
            Err(Error::PinLost)
        );
        shard.commit();
        shard.elect();
    }
}

#[test]
fn ended_scans_do_not_displace_a_running_one_on_any_replica() {
    let mut shard = Replicas::new();
    let (running, mut ended) = (pin(&mut shard), Vec::new());
    for _ in 0..=crate::model::limits::PINS_MAX {
        let (read, revision) = (
            crate::model::PinnedRead::Keep { has_ended: true },
            shard.last(),
        );
        ended.push(pin(&mut shard));
        shard
            .ask(On::Leader, ShardRequest::ReadPinned { read, revision })
            .0
            .unwrap();
    }
    for _ in 0..2 {
        shard.ask(On::Leader, running.clone()).0.unwrap();
        shard.ask(On::Leader, ended[1].clone()).0.unwrap();
        assert_eq!(
            shard.ask(On::Leader, ended[0].clone()).0,
            Err(Error::PinLost)
        );
        shard.commit();
        shard.elect();
    }
}

/// Pins the state, and returns a scan of that snapshot.
fn pin(shard: &mut Replicas) -> ShardRequest {
    let (scan, revision) = (first(5), shard.last());
    let revisions = vec![revision];
    assert_eq!(
        shard.run(Operation::Pin),
        Ok(OpResult::Pinned { revisions })
    );
    ShardRequest::ScanPinned { scan, revision }
}

#[test]
fn malformed_entry_changes_nothing() {
    let mut shard = Replicas::new();
    let applied = shard.follower.applied();
    let result = shard
        .follower
        .apply(applied.next(), Some(&[1, 2, 0, 0, 0, 0, 0, 0].into()));
    assert!(matches!(result, Err(Error::Storage { .. })));
    assert_eq!(shard.follower.applied(), applied);
}

/// Stored bytes must stay readable, so a change to these needs a new format number.
#[test]
fn entry_and_record_keep_their_bytes() {
    let mut shard = Replicas::new();
    shard
        .run(put_with("k", Expiry::At { time: 5 }, None))
        .unwrap();
    let entry: [&[u8]; 4] = [
        &[1, 2, 0, 0, 0],
        &[
            3, 2, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 1, b'k', 1, 0, 0, 0, 0,
        ],
        &[1, 1, 0, 0, 0, b'k', 0, 0, 1, 0, 1, 5, 0, 0, 0, 0, 0],
        &[2, 2],
    ];
    assert_eq!(
        shard.log[1],
        Some([vec![2], entry.concat()].concat().into())
    );
    shard.stored_tables();
    let row = shard.store.keyspace.get(&[0, 0, 0, 0, 0, 0, 0, 2, 1, b'k']);
    assert_eq!(row.unwrap().unwrap(), [1, 2, 2, 1, 0, 1, 5, 0]);
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_or_refused(table in 0..10_u8, bytes in prop::collection::vec(0..4_u8, 0..40)) {
        let key = [&[0; Slot::LEN][..], &[table], &bytes[..bytes.len().min(8)]].concat();
        let _ = crate::format::is_valid_row(&key, &bytes);
        if let Ok(effects) = Effects::decode(&bytes) {
            prop_assert_eq!(&effects.to_vec(), &bytes);
        }
        if let Ok(request) = ShardRequest::decode(&bytes) {
            prop_assert_eq!(&request.to_vec(), &bytes);
        }
    }
}

#[test]
fn follower_shares_a_value_only_if_it_is_most_of_its_entry() {
    let (mut shard, large) = (Replicas::new(), "v".repeat(100));
    for (transaction, is_shared) in [
        (all([put("k", &large)]), true),
        (all([put("k", "v")]), false),
        (all([put("k", &large), put("l", &large)]), false),
    ] {
        shard.transact(transaction).unwrap();
        shard.commit();
        let stored = record(shard.ask(On::Follower, get("k", ANY_AGE)).0).unwrap();
        assert_eq!(stored, shard.get("k"));
        let entry = shard.log.last().unwrap().as_ref().unwrap().as_ptr_range();
        assert_eq!(entry.contains(&stored.unwrap().value.as_ptr()), is_shared);
    }
}
