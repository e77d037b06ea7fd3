//! Conditions, operations, limits and idempotency keys within one shard.

use super::*;

#[test]
fn compare_and_set_runs_one_branch() {
    let mut shard = Replicas::new();
    let create = Transaction::of(put("k", "1")).when(bytes("k"), Check::Exists { exists: false });
    let created = shard.transact(create.clone()).unwrap().revision;
    assert_eq!(shard.transact(create).unwrap().failed, Some(0));

    let mut swap = Transaction::of(put("k", "2")).when(bytes("k"), Check::revision(created));
    swap.otherwise = vec![Operation::Get { key: bytes("k") }];
    let swapped = shard.transact(swap.clone()).unwrap();
    let record = shard.get("k").unwrap();
    assert_eq!(
        (record.created, record.revision, record.version),
        (created, swapped.revision, 2)
    );
    let refused = shard.transact(swap).unwrap();
    let record = Some(record);
    assert_eq!(
        (refused.failed, refused.results),
        (Some(0), vec![OpResult::Got { record }])
    );
}

#[test]
fn future_revision_is_an_error() {
    let mut shard = Replicas::new();
    let (current, revision) = (shard.last(), shard.last().next());
    let error = Error::FutureRevision { revision, current };
    let swap = Transaction::of(put("k", "")).when(bytes("k"), Check::revision(revision));
    assert_eq!(shard.transact(swap), Err(error.clone()));
    let mode = ReadMode::Stale {
        max_stale_ms: None,
        min_revision: revision,
    };
    assert_eq!(
        shard.ask(On::Leader, get("k", mode)),
        (Err(error), Barrier::Confirmed(current))
    );
}

#[test]
fn failed_operation_undoes_the_transaction_unless_it_is_independent() {
    let mut shard = Replicas::new();
    let mut transaction = all([
        put("a", "text"),
        increment("a", 1),
        increment("n", i64::MAX),
        increment("n", 1),
    ]);
    assert_eq!(
        shard.transact(transaction.clone()),
        Err(Error::NotAnInteger)
    );
    assert_eq!(shard.get("a"), None);

    transaction.independent = true;
    let results = shard.transact(transaction).unwrap().results;
    let failed = |error| OpResult::Failed { error };
    assert_eq!(
        (&results[1], &results[3]),
        (&failed(Error::NotAnInteger), &failed(Error::Overflow))
    );
    assert_eq!(shard.get("n").unwrap().value, i64::MAX.to_string());
}

#[test]
fn entry_has_one_event_for_each_changed_key() {
    let mut shard = Replicas::new();
    let before = shard
        .transact(all([put("a/1", ""), put("b", "")]))
        .unwrap()
        .revision;
    let range = KeyRange::prefix(bytes("a/"));
    let changes = [
        put("a/2", ""),
        Operation::DeleteRange { range },
        put("b", "1"),
        put("b", "2"),
    ];
    let verdict = shard.transact(all(changes)).unwrap();
    assert_eq!(verdict.results[1], OpResult::Deleted { keys: 2 });
    let record = shard.get("b").unwrap();
    assert_eq!((record.version, &record.value[..]), (2, &b"2"[..]));
    let events = shard
        .events(before)
        .into_iter()
        .map(|event| (event.key, event.change));
    let cause = DeleteCause::Requested;
    let expected = [
        (bytes("a/1"), Change::Delete { cause }),
        (bytes("b"), Change::Put { record }),
    ];
    assert_eq!(Vec::from_iter(events), expected);
}

#[test]
fn range_condition_detects_every_change_in_the_range() {
    let delete = || Operation::Delete { key: bytes("a") };
    for (change, holds) in [
        (vec![put("z", "")], true),
        (vec![put("a", "")], false),
        (vec![put("c", "")], false),
        (vec![delete()], false),
        (vec![delete(), put("c", "")], false),
    ] {
        let mut shard = Replicas::new();
        let newest = shard
            .transact(all([put("a", ""), put("b", "")]))
            .unwrap()
            .revision;
        shard.transact(all(change)).unwrap();
        let mut transaction = Transaction::default();
        transaction.conditions.push(Condition::Range {
            shard: shard.id,
            range: KeyRange::before(bytes("m")),
            state: RangeState { keys: 2, newest },
        });
        assert_eq!(shard.transact(transaction).unwrap().succeeded(), holds);
    }
}

#[test]
fn range_delete_is_refused_beyond_its_limit() {
    let mut shard = Replicas::new();
    let puts = (0..=limits::RANGE_KEYS_MAX).map(|n| put(&n.to_string(), ""));
    shard.transact(all(puts)).unwrap();
    let delete = |range| Operation::DeleteRange { range };
    assert_eq!(
        shard.run(delete(KeyRange::ALL)),
        Err(Limit::RangeKeys.into())
    );
    let keys = limits::RANGE_KEYS_MAX as u64;
    assert_eq!(
        shard.run(delete(KeyRange::after(b"0"))),
        Ok(OpResult::Deleted { keys })
    );

    // A page skips a bounded number of deleted keys.
    shard.run(put("z", "")).unwrap();
    let page = shard.scan(On::Leader, first(5)).unwrap();
    assert_eq!(
        (super::keys(&page), page.resume_after.clone()),
        (vec!["0"], Some(bytes("9999")))
    );
}

#[test]
fn results_beyond_their_limit_are_refused() {
    let mut shard = Replicas::new();
    let value = vec![0; limits::RESULTS_LEN_MAX + 1].into();
    shard.run(Operation::put(bytes("k"), value)).unwrap();
    let get = Operation::Get { key: bytes("k") };
    assert!(shard.run(get.clone()).is_ok());
    assert_eq!(
        shard.transact(all([get.clone(), get])),
        Err(Limit::ResultsLen.into())
    );
}

#[test]
fn largest_key_fits_into_every_table() {
    let mut shard = Replicas::new();
    let (key, lease) = ("k".repeat(limits::KEY_LEN_MAX), shard.grant(10));
    shard
        .run(put_with(&key, Expiry::After { millis: 1 }, Some(lease)))
        .unwrap();
    assert!(shard.stored_tables().contains(&Table::LeaseKeys));
    let range = KeyRange::key(bytes(&key));
    assert_eq!(
        shard.run(Operation::DeleteRange { range }),
        Ok(OpResult::Deleted { keys: 1 })
    );
}

#[test]
fn quota_and_full_disk_refuse_only_growth() {
    let mut shard = Replicas::new();
    shard
        .transact(all([put("a", "123"), put("b", "123")]))
        .unwrap();
    let delete = |key| Operation::Delete { key: bytes(key) };
    shard.context.is_quota_reached = true;
    assert_eq!(shard.run(put("a", "1234")), Err(Error::QuotaExceeded));
    shard
        .transact(all([put("a", "12"), delete("b"), put("c", "1")]))
        .unwrap();
    shard.context.is_disk_full = true;
    assert_eq!(shard.run(put("a", "")), Err(Error::DiskFull));
    shard.run(delete("c")).unwrap();
    shard.commit();
    assert_eq!(shard.follower.usage(), Usage { keys: 1, bytes: 3 });
}

#[test]
fn idempotency_key_replays_the_result_for_its_window() {
    let mut shard = Replicas::new();
    let add = |by| Transaction::of(increment("n", by)).with_idempotency_key(bytes("id"));
    let first = shard.transact(add(1)).unwrap();
    let (again, barrier) = shard.ask(
        On::Leader,
        ShardRequest::Transact {
            transaction: add(1),
        },
    );
    assert_eq!(barrier, Barrier::Appended(first.revision));
    let replayed = Verdict {
        replayed: true,
        ..first
    };
    assert_eq!(verdict(again), Ok(replayed.clone()));
    assert_eq!(shard.transact(add(2)), Err(Error::IdempotencyKeyReused));

    shard.restart();
    shard.wait(599_000);
    assert_eq!(shard.transact(add(1)), Ok(replayed));
    shard.wait(2_000);
    assert!(!shard.transact(add(2)).unwrap().replayed);
    shard.wait(602_000);
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
    assert_eq!(shard.leader.next_deadline(), None);
}

#[test]
fn refused_request_stays_refused_unless_the_cause_is_space() {
    let mut shard = Replicas::new();
    let swap = Transaction::of(put("k", "2")).when(bytes("k"), Check::Exists { exists: true });
    let swap = swap.with_idempotency_key(bytes("swap"));
    assert!(!shard.transact(swap.clone()).unwrap().succeeded());

    let create = Transaction::of(put("k", "1")).with_idempotency_key(bytes("create"));
    shard.context.is_disk_full = true;
    assert_eq!(shard.transact(create.clone()), Err(Error::DiskFull));
    shard.context.is_disk_full = false;
    shard.transact(create).unwrap();
    assert!(!shard.transact(swap).unwrap().succeeded());
}
