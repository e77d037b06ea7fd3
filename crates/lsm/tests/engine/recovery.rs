//! Regression tests for recovery bugs that the crash tests found.

use std::path::Path;
use std::sync::Arc;

use ringwood_env::Disk as _;
use ringwood_env::faulty::{Class, Failure, Fault, Operation};
use ringwood_env::{FaultPlan, FaultyDisk, ManualClock};
use ringwood_lsm::{Batch, Db, Durability, Error, Options, ReadOptions, ReadTier};

use crate::store_kit::{after_a_crash, new_keyspace, run_jobs};

fn options(disk: &FaultyDisk) -> Options {
    Options {
        memory_budget: 1 << 20,
        log_segment_len: 16 << 10,
        threads: 0,
        disk: Arc::new(disk.clone()),
        ..Options::new("store")
    }
}

#[test]
fn a_store_opens_any_number_of_times_with_nothing_written_in_between() {
    let mut disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    space.put(b"key", b"value", Durability::Synced).unwrap();
    for _ in 0..4 {
        disk = after_a_crash(&disk);
        let db = Db::open(options(&disk)).unwrap();
        let space = db.keyspace("data").unwrap();
        assert_eq!(space.get(b"key").unwrap().unwrap(), b"value");
        std::mem::forget(db); // skip the clean shutdown
    }
}

#[test]
fn sequence_numbers_of_lost_writes_are_not_reused_after_an_earlier_clean_close() {
    let disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    space.put(b"a", b"1", Durability::Synced).unwrap();
    drop(space);
    db.close().unwrap();

    let db = Db::open(options(&disk)).unwrap();
    assert!(db.open_report().clean);
    let space = db.keyspace("data").unwrap();
    let lost = space.put(b"b", b"2", Durability::Buffered).unwrap();

    let disk = after_a_crash(&disk);
    let db = Db::open(options(&disk)).unwrap();
    assert!(!db.open_report().clean, "it was opened since it was closed");
    let space = db.keyspace("data").unwrap();
    assert!(space.get(b"b").unwrap().is_none());
    let next = space.put(b"c", b"3", Durability::Synced).unwrap();
    assert!(next > lost, "{next:?} was issued before as {lost:?}");
}

#[test]
fn queued_batches_larger_than_a_segment_are_split_into_several_groups() {
    let disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    let tickets: Vec<_> = (0..20_u8)
        .map(|n| {
            let mut batch = Batch::new();
            batch.put(space.id(), &[n], &[n; 3000]).unwrap();
            db.submit(&batch, Durability::Synced).unwrap()
        })
        .collect();
    run_jobs(&db);
    for ticket in tickets {
        ticket.wait().unwrap();
    }
    let disk = after_a_crash(&disk);
    let db = Db::open(options(&disk)).unwrap();
    let space = db.keyspace("data").unwrap();
    for n in 0..20_u8 {
        assert_eq!(space.get(&[n]).unwrap().unwrap(), [n; 3000]);
    }
}

#[test]
fn a_checkpoint_in_a_new_directory_below_a_new_one_survives_a_crash() {
    let disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    new_keyspace(&db, "data");
    // Create the parent directories without syncing them.
    disk.create_dir_all(Path::new("copies/of")).unwrap();
    db.checkpoint(Path::new("copies/of/today")).unwrap();
    let disk = after_a_crash(&disk);
    let copy = Options {
        create: false,
        ..Options {
            path: "copies/of/today".into(),
            ..options(&disk)
        }
    };
    assert_eq!(Db::open(copy).unwrap().keyspaces(), ["data"]);
}

/// A directory that cannot be listed must not be assumed to have a durable name.
#[test]
fn checkpoint_that_succeeds_despite_a_failed_read_survives_a_crash() {
    for nth in 1..12 {
        let disk = FaultyDisk::new(nth);
        let db = Db::open(options(&disk)).unwrap();
        new_keyspace(&db, "data");
        disk.create_dir_all(Path::new("copies/of")).unwrap();
        disk.set_plan(FaultPlan::fail(Failure::once(Class::Reads, nth, Fault::Io)));
        if db.checkpoint(Path::new("copies/of/today")).is_ok() {
            let disk = after_a_crash(&disk);
            let copy = Options {
                create: false,
                path: "copies/of/today".into(),
                ..options(&disk)
            };
            assert_eq!(Db::open(copy).unwrap().keyspaces(), ["data"], "read {nth}");
        }
    }
}

#[test]
fn an_end_mark_whose_write_failed_is_made_durable_before_it_is_relied_upon() {
    let disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    space.put(b"key", b"value", Durability::Synced).unwrap();
    disk.set_plan(FaultPlan::fail(
        Failure::once(Class::Writes, 1, Fault::Io).of(".log"),
    ));
    assert!(db.close().is_err());

    // A new process may or may not find the mark in the page cache. Then the power fails twice.
    let mut disk = disk.image(1);
    for _ in 0..3 {
        let db = Db::open(options(&disk)).unwrap();
        let space = db.keyspace("data").unwrap();
        assert_eq!(space.get(b"key").unwrap().unwrap(), b"value");
        std::mem::forget(db);
        disk = after_a_crash(&disk);
    }
}

/// After a failed sync, the kernel marks the unwritten pages clean and keeps serving them. A sync
/// by the next process then succeeds without writing them (`wal-6`).
#[test]
fn data_left_in_the_page_cache_by_a_failed_sync_is_made_durable_on_open() {
    for seed in 0..20 {
        let disk = FaultyDisk::new(seed);
        let db = Db::open(options(&disk)).unwrap();
        let space = new_keyspace(&db, "data");
        // Write more than one segment.
        for n in 0..12_u8 {
            space.put(&[n], &[n; 3000], Durability::Buffered).unwrap();
        }
        disk.set_plan(FaultPlan::fail(
            Failure::once(Class::Syncs, 1, Fault::Io).of(".log"),
        ));
        assert!(db.sync().is_err());

        let mut disk = disk.image(seed);
        for opened in 0..3 {
            let db = Db::open(options(&disk)).unwrap();
            let space = db.keyspace("data").unwrap();
            for n in 0..12_u8 {
                let found = space.get(&[n]).unwrap();
                assert_eq!(found.unwrap(), [n; 3000], "open {opened} of seed {seed}");
            }
            std::mem::forget(db);
            disk = after_a_crash(&disk);
        }
    }
}

/// The next open removes logs whose changes are all in tables, without a flush.
#[test]
fn repeated_opens_do_not_accumulate_log_segments() {
    let mut disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    space.put(b"key", b"value", Durability::Synced).unwrap();
    db.flush().unwrap();
    std::mem::forget((db, space));
    for _ in 0..20 {
        disk = after_a_crash(&disk);
        let db = Db::open(options(&disk)).unwrap();
        assert_eq!(db.statistics().log_segments, 1);
        let logs = disk
            .paths()
            .into_iter()
            .filter(|path| path.ends_with(".log"));
        assert!(logs.count() <= 3, "{:?}", disk.paths());
        std::mem::forget(db);
    }
}

#[test]
fn open_of_an_unwritable_directory_fails_and_changes_nothing() {
    let disk = FaultyDisk::new(0);
    let db = Db::open(options(&disk)).unwrap();
    new_keyspace(&db, "data");
    db.close().unwrap();
    let before = disk.durable_snapshot();
    let denied = |on| Failure::for_good(on, 1, Fault::Denied);
    let all = [Class::Names, Class::Writes, Class::Only(Operation::Lock)];
    for first in 0..all.len() {
        disk.set_plan(FaultPlan {
            failures: all[first..].iter().copied().map(denied).collect(),
            ..FaultPlan::default()
        });
        let error = Db::open(options(&disk)).unwrap_err();
        assert!(error.to_string().contains("store"), "{error}");
        assert!(matches!(error, Error::Io { .. }), "{error}");
        assert_eq!(disk.durable_snapshot(), before);
    }
    disk.set_plan(FaultPlan::default());
    assert_eq!(Db::open(options(&disk)).unwrap().keyspaces(), ["data"]);
}

/// `expiry-1`: a reader has observed the expiry, and no write follows it.
#[test]
fn key_read_as_expired_stays_expired_after_a_crash_and_a_clock_rollback() {
    const START: u64 = 1_700_000_000_000;
    for way in 0..3 {
        let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
        let with_clock = |disk: &FaultyDisk| Options {
            clock: Arc::clone(&clock) as _,
            ..options(disk)
        };
        let db = Db::open(with_clock(&disk)).unwrap();
        let space = new_keyspace(&db, "data");
        space
            .put_expiring(b"key", b"value", START + 5000, Durability::Synced)
            .unwrap();
        clock.set_wall(START + 5000);
        let memory = ReadOptions {
            tier: ReadTier::Memory,
            ..ReadOptions::default()
        };
        let not_yet = space.get_with(b"key", &memory);
        assert!(matches!(not_yet, Err(Error::WouldBlock)), "{not_yet:?}");
        match way {
            0 => assert!(space.get(b"key").unwrap().is_none()),
            1 => {
                let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
                let mut iter = space.range(all, &ReadOptions::default()).unwrap();
                iter.seek_to_first().unwrap();
                assert!(!iter.valid());
            }
            _ => assert!(db.has_expired(START + 5000, db.now()).unwrap()),
        }
        let calls = disk.operations();
        assert!(space.get_with(b"key", &memory).unwrap().is_none());
        assert_eq!(disk.operations(), calls, "noted once");

        let disk = after_a_crash(&disk);
        clock.set_wall(START - 1000);
        let db = Db::open(with_clock(&disk)).unwrap();
        let space = db.keyspace("data").unwrap();
        assert!(space.get(b"key").unwrap().is_none(), "way {way}");
    }
}

/// `expiry-1`: the read fails if the expiry cannot be recorded, unless the cause is a full disk.
#[test]
fn read_of_an_expired_key_fails_if_an_io_error_prevents_recording_the_time() {
    const START: u64 = 1_700_000_000_000;
    for (fault, told) in [(Fault::Io, false), (Fault::NoSpace, true)] {
        let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(START)));
        let db = Db::open(Options {
            clock: Arc::clone(&clock) as _,
            ..options(&disk)
        });
        let db = db.unwrap();
        let space = new_keyspace(&db, "data");
        space
            .put_expiring(b"key", b"value", START + 5000, Durability::Synced)
            .unwrap();
        clock.set_wall(START + 5000);
        let fails = Failure::for_good(Class::Only(Operation::Write), 1, fault);
        disk.set_plan(FaultPlan::fail(fails));
        assert_eq!(space.get(b"key").is_ok(), told);
    }
}
