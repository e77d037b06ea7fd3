//! Times to live, leases and locks.

use super::*;

fn expiring(key: &str, millis: u64) -> Operation {
    put_with(key, Expiry::After { millis }, None)
}

fn deletes(shard: &Replicas) -> Vec<(Bytes, DeleteCause)> {
    let events = shard.events(Revision::NONE).into_iter();
    let deletes = events.filter_map(|event| match event.change {
        Change::Delete { cause } => Some((event.key, cause)),
        Change::Put { .. } => None,
    });
    deletes.collect()
}

#[test]
fn sweep_deletes_each_key_at_its_latest_deadline() {
    let mut shard = Replicas::new();
    shard
        .transact(all([
            expiring("a", 3000),
            expiring("b", 1000),
            expiring("c", 1000),
        ]))
        .unwrap();
    shard.wait(500);
    shard
        .transact(all([put("c", ""), expiring("d", 100)]))
        .unwrap();
    shard.wait(1000);
    let expired = |key| (bytes(key), DeleteCause::Expired);
    assert_eq!(deletes(&shard), [expired("d"), expired("b")]);
    shard.restart();
    shard.wait(1500);
    assert_eq!(deletes(&shard)[2..], [expired("a")]);
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
    assert_eq!(shard.leader.next_deadline(), None);
}

#[test]
fn sweep_works_off_a_backlog_at_a_limited_rate() {
    let mut shard = Replicas::new();
    shard
        .transact(all((0..2500).map(|n| expiring(&n.to_string(), 10))))
        .unwrap();
    shard.wait(60);
    shard.commit();
    assert!((1000..2400).contains(&shard.follower.usage().keys));
    shard.wait(100);
    shard.commit();
    assert_eq!(shard.follower.usage(), Usage::default());
}

#[test]
fn sweep_keeps_up_with_writes_above_that_rate() {
    let mut shard = Replicas::new();
    for step in 0..100 {
        let puts = (0..100).map(|n| expiring(&format!("{step}-{n}"), 1));
        shard.transact(all(puts)).unwrap();
        shard.wait(1);
        shard.commit();
    }
    // A pause of 50 ms leaves 5,000 keys behind. The limited rate alone would leave over 7,400.
    assert!(shard.follower.usage().keys < 5500);
}

#[test]
fn shard_4_only_an_entry_hides_an_overdue_key() {
    let mut shard = Replicas::new();
    shard.run(expiring("k", 10)).unwrap();
    shard.commit();
    shard.pass(10);
    assert_eq!(
        shard.ask(On::Follower, get("k", ReadMode::Follower)).0,
        Err(Error::NotLeader)
    );
    assert_eq!(shard.scan(On::Follower, first(5)), Err(Error::NotLeader));
    assert!(
        record(shard.ask(On::Follower, get("k", ANY_AGE)).0)
            .unwrap()
            .is_some()
    );

    let (response, barrier) = shard.ask(On::Leader, get("k", ReadMode::Leader));
    assert_eq!(
        (record(response), barrier),
        (Ok(None), Barrier::Confirmed(shard.last()))
    );
    assert_eq!(deletes(&shard), [(bytes("k"), DeleteCause::Expired)]);
}

#[test]
fn scan_deletes_the_overdue_keys_of_its_page() {
    for (reverse, key, last, deleted) in [(false, "b", "b", "a"), (true, "c", "c", "d")] {
        let mut shard = Replicas::new();
        shard
            .transact(all([
                expiring("a", 1),
                put("b", ""),
                put("c", ""),
                expiring("d", 1),
            ]))
            .unwrap();
        shard.pass(1);
        let page = shard
            .scan(
                On::Leader,
                Scan {
                    reverse,
                    ..first(2)
                },
            )
            .unwrap();
        assert_eq!(
            (keys(&page), page.resume_after.clone()),
            (vec![key], Some(bytes(last)))
        );
        assert_eq!(deletes(&shard), [(bytes(deleted), DeleteCause::Expired)]);
    }
}

#[test]
fn increment_keeps_the_deadline_and_restarts_after_it() {
    let mut shard = Replicas::new();
    let count = Operation::Increment {
        key: bytes("n"),
        by: 1,
        expiry: Expiry::After { millis: 100 },
    };
    for expected in [1, 2, 1] {
        let result = shard.run(count.clone()).unwrap();
        assert!(matches!(result, OpResult::Counted { value, .. } if value == expected));
        shard.pass(60);
    }
}

#[test]
fn lease_ends_with_the_keys_that_are_still_attached() {
    let mut shard = Replicas::new();
    let (lease, other) = (shard.grant(10), shard.grant(1000));
    let attach = |key, lease| put_with(key, Expiry::Never, Some(lease));
    shard
        .transact(all(["a", "b", "c"].map(|key| attach(key, lease))))
        .unwrap();
    shard
        .transact(all([put("b", ""), attach("c", other)]))
        .unwrap();
    shard.wait(9_000);
    let renew = || ShardRequest::Lease {
        lease,
        keep_alive: true,
    };
    let (response, barrier) = shard.ask(On::Leader, renew());
    assert!(matches!(barrier, Barrier::Confirmed(_)));
    assert!(
        matches!(response, Ok(ShardResponse::Lease { lease, remaining_ms: 10_000 }) if lease.keys == 1)
    );

    // A new leader continues from the latest checkpoint.
    shard.wait(9_000);
    shard.restart();
    shard.wait(999);
    assert_eq!(deletes(&shard), []);
    shard.wait(1);
    assert_eq!(deletes(&shard), [(bytes("a"), DeleteCause::LeaseEnded)]);
    assert_eq!(
        shard.ask(On::Leader, renew()).0,
        Err(Error::LeaseNotFound { lease })
    );
    assert_eq!(
        shard.run(attach("a", lease)),
        Err(Error::LeaseNotFound { lease })
    );

    let revoked = shard.transact(all([
        attach("d", other),
        Operation::Revoke { lease: other },
    ]));
    assert_eq!(revoked.unwrap().results[1], OpResult::Deleted { keys: 2 });
    assert_eq!(shard.stored_tables(), [Table::Keys, Table::Usage]);
}

/// Returns whether a lease that the second leader has renewed survives the return of the first.
fn renewed_lease_survives_its_first_leader() -> bool {
    let mut shard = Replicas::new();
    let lease = shard.grant(10);
    shard.commit();
    shard.elect();
    shard.wait(9_000);
    let request = |keep_alive| ShardRequest::Lease { lease, keep_alive };
    shard.ask(On::Leader, request(true)).0.unwrap();
    shard.commit();
    shard.elect();
    shard.wait(9_000);
    shard.ask(On::Leader, request(false)).0.is_ok()
}

#[test]
fn returning_leader_has_no_old_lease_timers() {
    assert!(renewed_lease_survives_its_first_leader());
}

#[cfg(feature = "plant")]
#[test]
fn injected_old_lease_timer_ends_a_renewed_lease() {
    crate::injected_bugs::plant(Some(Plant::DeposedLeaderRevokesLease));
    assert!(!renewed_lease_survives_its_first_leader());
    crate::injected_bugs::plant(None);
}

#[test]
fn chosen_lease_id_must_be_unused() {
    let mut shard = Replicas::new();
    let id = LeaseId::new(7);
    let grant = Operation::Grant {
        lease: NewLease::Chosen { id },
        ttl_seconds: 1,
    };
    shard.run(grant.clone()).unwrap();
    assert_eq!(
        shard.run(grant.clone()),
        Err(Error::LeaseExists { lease: id })
    );
    shard.wait(1000);
    shard.run(grant).unwrap();
}

#[test]
fn expiry_stays_within_the_size_of_an_entry() {
    let mut shard = Replicas::new();
    shard.context.entry_len_max = 4096;
    let lease = shard.grant(10);
    let key = |n: u32| format!("{n:0400}");
    let attach = |n| put_with(&key(n), Expiry::After { millis: 1 << 30 }, Some(lease));
    for n in 0..3 {
        shard.run(attach(n)).unwrap();
    }
    assert_eq!(shard.run(attach(3)), Err(Limit::LeaseKeys.into()));
    let too_many = all((10..20).map(|n| expiring(&key(n), 1)));
    assert_eq!(
        shard.transact(too_many),
        Err(Limit::EntryLen { max: 4096 }.into())
    );
    for n in 10..30 {
        shard.run(expiring(&key(n), 1)).unwrap();
    }
    shard.pass(1);
    assert_eq!(shard.scan(On::Leader, first(13)).unwrap().items.len(), 3);
    shard.wait(10_000);
    assert_eq!(shard.stored_tables(), []);
    assert!(
        shard
            .log
            .iter()
            .flatten()
            .all(|entry| entry[1..].len() <= 4096)
    );
}

#[test]
fn lock_passes_to_a_live_lease_with_a_greater_token() {
    let mut shard = Replicas::new();
    let (holder, waiter) = (shard.grant(1), shard.grant(10));
    let lock = |lease| Operation::Lock {
        key: bytes("lock"),
        lease,
        value: Bytes::new(),
    };
    let Ok(OpResult::Locked { token }) = shard.run(lock(holder)) else {
        panic!("the lock is free")
    };
    assert_eq!(shard.run(lock(holder)), Ok(OpResult::Locked { token }));
    assert_eq!(shard.run(lock(waiter)), Ok(OpResult::Busy { token }));
    let fenced = Transaction::of(put("data", "")).when(bytes("lock"), Check::token(token));
    assert!(shard.transact(fenced.clone()).unwrap().succeeded());

    shard.wait(1000);
    assert_eq!(
        shard.run(lock(holder)),
        Err(Error::LeaseNotFound { lease: holder })
    );
    let next = shard.run(lock(waiter));
    assert!(matches!(next, Ok(OpResult::Locked { token: next }) if next > token));
    assert!(!shard.transact(fenced).unwrap().succeeded());
}

const YEAR_MS: u64 = 365 * 86_400_000;

/// Returns a shard whose keys `a`, `b` and `c` last an hour, after a restart a year ahead.
fn restarted_a_year_ahead() -> Replicas {
    let mut shard = Replicas::new();
    let puts = ["a", "b", "c"].map(|key| expiring(key, 3_600_000));
    shard.transact(all(puts)).unwrap();
    shard.context.now.wall += YEAR_MS;
    shard.context.now.presumed_ms = YEAR_MS;
    shard.restart();
    shard.wait(30_000);
    shard
}

#[test]
fn unconfirmed_time_hides_earlier_keys_until_the_clock_is_corrected() {
    let mut shard = restarted_a_year_ahead();
    assert_eq!(shard.get("a"), None);
    assert_eq!(shard.scan(On::Leader, first(10)).unwrap().items.len(), 0);
    assert_eq!(deletes(&shard), []);
    // The reclaimer of large values must still find the key.
    let (key, time) = (bytes("a"), 0);
    let fenced = shard.run(Operation::Fence { key, time });
    assert!(matches!(fenced, Ok(OpResult::Got { record: Some(_) })));

    shard.run(put("b", "new")).unwrap();
    let deleted = shard.run(Operation::Delete { key: bytes("c") });
    assert_eq!(deleted, Ok(OpResult::Deleted { keys: 0 }));
    shard.context.now.wall -= YEAR_MS;
    shard.context.now.presumed_ms = 0;
    assert!(shard.get("a").is_some());
    assert_eq!(shard.get("b").unwrap().version, 1);
    assert_eq!(shard.get("c"), None);

    shard.wait(3_600_000);
    shard.commit();
    assert_eq!(shard.follower.usage().keys, 1);
}

#[test]
fn unconfirmed_time_deletes_new_keys_on_time_and_earlier_keys_after_its_confirmation() {
    let mut shard = restarted_a_year_ahead();
    shard.run(expiring("new", 100)).unwrap();
    shard.wait(200);
    assert_eq!(deletes(&shard), [(bytes("new"), DeleteCause::Expired)]);

    shard.context.now.presumed_ms = 0;
    shard.wait(11_000);
    shard.commit();
    assert_eq!(shard.follower.usage(), Usage::default());
    assert_eq!(shard.leader.next_deadline(), None);
}
