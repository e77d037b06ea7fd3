//! Tests of TTL expiry.

use std::ops::Bound::Unbounded;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::faulty::{Class, Delay};
use ringwood_env::{Clock, FaultPlan, FaultyDisk, ManualClock};
use ringwood_lsm::{
    Batch, Db, Durability, KeyspaceOptions, Options, ReadOptions, ReadTier, verify,
};

use crate::store_kit::{after_a_crash, data_keyspace, new_keyspace, options_by as options};

const START: u64 = 1_700_000_000_000;
const HOUR: Duration = Duration::from_secs(3600);
const HOUR_MS: u64 = 3_600_000;
const HUNDRED_YEARS_MS: u64 = 100 * 365 * 24 * HOUR_MS;

/// Runs all pending jobs and returns their number.
fn work(db: &Db) -> usize {
    let mut jobs = 0;
    while let Some(job) = db.next_job() {
        db.run(job).unwrap();
        jobs += 1;
        assert!(jobs < 1000, "it never ends");
    }
    jobs
}

fn table_bytes(db: &Db) -> u64 {
    let keyspaces = db.statistics().keyspaces;
    let levels = keyspaces.iter().flat_map(|one| &one.levels);
    levels.map(|level| level.bytes).sum()
}

/// Writes keys of which nine tenths expire in an hour and one tenth in a hundred years.
fn short_and_far(db: &Db) {
    let space = new_keyspace(db, "data");
    let mut batch = Batch::new();
    for i in 0..1000_u32 {
        let deadline = match i % 10 {
            0 => START + HUNDRED_YEARS_MS,
            _ => START + HOUR_MS + u64::from(i),
        };
        let value = [&i.to_le_bytes()[..], &[7; 96]].concat();
        let value: Vec<u8> = value.iter().map(|byte| byte.wrapping_mul(31)).collect();
        batch
            .put_expiring(space.id(), &i.to_be_bytes(), &value, deadline)
            .unwrap();
        if batch.encoded_len() > 8000 {
            db.write(&batch, Durability::Synced).unwrap();
            batch = Batch::new();
        }
    }
    db.write(&batch, Durability::Synced).unwrap();
    db.flush().unwrap();
}

#[test]
fn distant_expiry_times_do_not_delay_reclaiming_expired_entries() {
    for at_the_bottom in [false, true] {
        let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
        let db = Db::open(options(&disk, &clock)).unwrap();
        short_and_far(&db);
        if at_the_bottom {
            db.keyspace("data").unwrap().compact().unwrap();
        }
        // A table's expiry statistics must survive a restart.
        db.close().unwrap();
        let db = Db::open(options(&disk, &clock)).unwrap();
        work(&db);
        let before = table_bytes(&db);
        clock.advance(HOUR / 2);
        work(&db);
        assert_eq!(db.statistics().compactions, 0, "nothing has expired");
        clock.advance(HOUR);
        work(&db);
        let after = table_bytes(&db);
        assert!(after * 5 < before, "{after} of {before}");
        let space = db.keyspace("data").unwrap();
        for i in 0..1000_u32 {
            let found = space.get(&i.to_be_bytes()).unwrap();
            assert_eq!(found.is_some(), i % 10 == 0);
        }
        let compactions = db.statistics().compactions;
        for _ in 0..100 {
            clock.advance(HOUR);
            work(&db);
        }
        assert_eq!(
            db.statistics().compactions,
            compactions,
            "there is no more to gain"
        );
        db.close().unwrap();
        assert!(verify(&options(&disk, &clock)).unwrap().is_clean());
    }
}

/// A snapshot keeps the expired entries, so the table does not shrink. The engine must detect that
/// and stop rewriting it.
#[test]
fn table_that_does_not_shrink_is_not_rewritten_repeatedly() {
    let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
    let db = Db::open(options(&disk, &clock)).unwrap();
    short_and_far(&db);
    db.keyspace("data").unwrap().compact().unwrap();
    let space = db.keyspace("data").unwrap();
    space.put(b"later", b"", Durability::Synced).unwrap();
    let snapshot = db.snapshot();
    let before = db.statistics().compactions;
    for _ in 0..200 {
        clock.advance(HOUR);
        work(&db);
    }
    let rewrites = db.statistics().compactions - before;
    assert!((1..=2).contains(&rewrites), "{rewrites}");
    drop(snapshot);
}

/// `expiry-1`: the time bound is written in advance, so reading a newly expired key needs no I/O.
#[test]
fn get_of_a_newly_expired_key_needs_no_io() {
    let memory = ReadOptions {
        tier: ReadTier::Memory,
        ..ReadOptions::default()
    };
    for in_a_table in [false, true] {
        let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
        // With small segments, an idle flush would occur and the reads would find a closed table.
        let roomy = Options {
            log_segment_len: 1 << 20,
            ..options(&disk, &clock)
        };
        let db = Db::open(roomy).unwrap();
        let space = new_keyspace(&db, "data");
        for second in 1..60_u64 {
            let deadline = START + 1000 * second;
            let key = second.to_be_bytes();
            let put = space.put_expiring(&key, b"value", deadline, Durability::Synced);
            put.unwrap();
        }
        space.put(b"other", b"", Durability::Synced).unwrap();
        if in_a_table {
            db.flush().unwrap();
        }
        work(&db);
        space.get(b"other").unwrap(); // opens the table
        let mut noted = 0;
        for second in 1..60_u64 {
            let next = second.to_be_bytes();
            noted += work(&db); // as idle threads do, once a second
            clock.advance(Duration::from_secs(1));
            let before = disk.operations();
            assert!(space.get_with(&next, &memory).unwrap().is_none());
            assert_eq!(disk.operations(), before);
            if second % 7 == 0 {
                let (left, back) = (after_a_crash(&disk), Arc::new(ManualClock::new(START)));
                let db = Db::open(options(&left, &back)).unwrap();
                let space = db.keyspace("data").unwrap();
                assert!(space.get(&next).unwrap().is_none(), "it came back");
            }
        }
        assert!((12..40).contains(&noted), "{noted}: not at every look");
    }
}

const MEMORY: ReadOptions<'static> = ReadOptions {
    snapshot: None,
    tier: ReadTier::Memory,
    fill_cache: true,
    show_expired: false,
};

/// The bound covers keys that expired while the store was down, after both a close and a kill.
#[test]
fn expiry_2_first_read_after_an_open_needs_no_io() {
    for killed in [false, true] {
        let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
        let db = Db::open(options(&disk, &clock)).unwrap();
        let space = new_keyspace(&db, "data");
        let put = space.put_expiring(b"key", b"value", START + HOUR_MS, Durability::Synced);
        put.unwrap();
        let disk = if killed {
            after_a_crash(&disk)
        } else {
            db.close().unwrap();
            disk
        };
        clock.advance(2 * HOUR);
        let db = Db::open(options(&disk, &clock)).unwrap();
        let space = db.keyspace("data").unwrap();
        let before = disk.operations();
        assert!(space.get_with(b"key", &MEMORY).unwrap().is_none());
        assert_eq!(disk.operations(), before);
        let back = Arc::new(ManualClock::new(START));
        let db = Db::open(options(&after_a_crash(&disk), &back)).unwrap();
        let space = db.keyspace("data").unwrap();
        assert!(space.get(b"key").unwrap().is_none(), "it came back");
    }
}

/// The clock jumps forward, and the disk is slow to record the new time bound.
#[test]
fn expiry_2_reads_do_not_wait_for_a_slow_write_of_the_time_bound() {
    let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
    let db = Db::open(Options {
        threads: 2,
        ..options(&disk, &clock)
    })
    .unwrap();
    let space = new_keyspace(&db, "data");
    let put = space.put_expiring(b"key", b"value", START + HOUR_MS, Durability::Synced);
    put.unwrap();

    let gate = Arc::new(Mutex::new(()));
    let closed = gate.lock().unwrap();
    let behind = Arc::clone(&gate);
    disk.on_delay(move |_| drop(behind.lock().unwrap()));
    disk.set_plan(FaultPlan {
        delays: vec![Delay {
            on: Class::Any,
            suffix: "MANIFEST-000001",
            chance: 1.0,
            by: Duration::from_secs(1),
        }],
        ..FaultPlan::default()
    });
    clock.advance(HOUR);
    let found = || space.get_with(b"key", &MEMORY).unwrap();
    assert!(found().is_some(), "it has not passed before that is noted");
    drop(closed);
    let is_gone = |_| {
        std::thread::sleep(Duration::from_millis(1));
        found().is_none()
    };
    assert!((0..60_000).any(is_gone), "nobody notes it");
    let back = Arc::new(ManualClock::new(START));
    let db = Db::open(options(&after_a_crash(&disk), &back)).unwrap();
    let space = db.keyspace("data").unwrap();
    assert!(space.get(b"key").unwrap().is_none(), "it came back");
}

#[test]
fn time_bounds_do_not_accumulate_across_quick_restarts() {
    let clock = Arc::new(ManualClock::new(START));
    let mut disk = FaultyDisk::new(0);
    for _ in 0..20 {
        let db = Db::open(options(&disk, &clock)).unwrap();
        let space = data_keyspace(&db, KeyspaceOptions::default());
        let put = space.put_expiring(b"key", b"value", db.now(), Durability::Synced);
        put.unwrap();
        assert!(space.get(b"key").unwrap().is_none());
        assert!(db.now() <= START + 5000, "{} ms ahead", db.now() - START);
        disk = after_a_crash(&disk);
    }
}

/// With `show_expired`, an expired value stays visible until a compaction drops it.
#[test]
fn show_expired_returns_expired_values_until_they_are_compacted() {
    let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
    let db = Db::open(options(&disk, &clock)).unwrap();
    short_and_far(&db);
    let space = db.keyspace("data").unwrap();
    let all = ReadOptions {
        show_expired: true,
        ..ReadOptions::default()
    };
    let key = 1_u32.to_be_bytes();
    clock.advance(2 * HOUR);
    assert!(space.get(&key).unwrap().is_none());
    let found = space.get_with(&key, &all).unwrap().unwrap();
    assert!(found.deadline.unwrap() <= clock.wall());
    assert!(
        space.multi_get(&[&key], &all)[0]
            .as_ref()
            .unwrap()
            .is_some()
    );
    let count = |options: &ReadOptions<'_>| {
        let mut iter = space.range((Unbounded, Unbounded), options).unwrap();
        iter.seek_to_first().unwrap();
        let mut count = 0;
        while iter.valid() {
            count += 1;
            iter.next().unwrap();
        }
        count
    };
    assert_eq!((count(&ReadOptions::default()), count(&all)), (100, 1000));
    work(&db);
    space.compact().unwrap();
    assert!(space.get_with(&key, &all).unwrap().is_none());
    assert_eq!(count(&all), 100);
}
