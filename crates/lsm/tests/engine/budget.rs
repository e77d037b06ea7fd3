//! Tests of many keyspaces that share one memory budget. The tests run the jobs themselves.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_env::faulty::{Class, Failure, Fault, Operation};
use ringwood_env::{Clock, FaultPlan, FaultyDisk, SystemClock};
use ringwood_lsm::{Db, Durability, Error, Job, Keyspace, KeyspaceOptions, Options, Result};

use crate::store_kit::{after_a_crash, in_memtables, key, new_keyspace, options, run_jobs};

const BUDGET: usize = 4 << 20;

fn open(disk: &FaultyDisk, memory_budget: usize, keyspaces: usize) -> (Db, Vec<Keyspace>) {
    let db = Db::open(Options {
        memory_budget,
        memtable_len: Some(memory_budget / 2),
        log_segment_len: 16 << 20,
        ..options(disk)
    })
    .unwrap();
    let create = |n| db.create_keyspace(&format!("k{n}"), KeyspaceOptions::default());
    let keyspaces = (0..keyspaces).map(|n| create(n).unwrap()).collect();
    (db, keyspaces)
}

fn put(keyspace: &Keyspace, i: u32) -> Result<()> {
    keyspace
        .put(&key(i), &[7; 500], Durability::Buffered)
        .map(drop)
}

#[track_caller]
fn assert_near_the_budget(db: &Db) {
    let len = in_memtables(db);
    assert!(len < BUDGET * 3 / 2, "{len}");
}

/// Simulates a writer that is faster than the disk: a job runs only when the put stalls.
fn put_ahead_of_jobs(db: &Db, keyspace: &Keyspace, i: u32) {
    while let Err(error) = put(keyspace, i) {
        assert!(matches!(error, Error::Stalled), "{error:?}");
        db.run(db.next_job().unwrap()).unwrap();
    }
}

/// Writes to the keyspaces in turn, without running jobs, until writes stall.
fn write_until_stopped(keyspaces: &[Keyspace]) {
    let mut puts = (0..20_000).zip(keyspaces.iter().cycle());
    let refused = puts.find_map(|(i, keyspace)| put(keyspace, i).err());
    assert!(matches!(refused, Some(Error::Stalled)), "{refused:?}");
}

#[test]
fn writes_stall_when_many_small_memtables_exhaust_the_budget() {
    let (db, keyspaces) = open(&FaultyDisk::new(0), BUDGET, 40);
    write_until_stopped(&keyspaces);
    assert_near_the_budget(&db);
    run_jobs(&db);
    put(&keyspaces[0], 0).unwrap();
}

#[test]
fn deletes_do_not_stall_after_a_flush_fails_on_a_full_disk() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = open(&disk, BUDGET, 40);
    write_until_stopped(&keyspaces);
    disk.set_capacity(Some(0));
    let failed = (0..10).find_map(|_| db.run(db.next_job()?).err());
    assert!(failed.unwrap().is_disk_full());
    disk.set_capacity(None); // space for the log; the store has not noticed it yet
    keyspaces[0].delete(&key(0), Durability::Buffered).unwrap();
}

#[test]
#[ignore = "slow"]
fn idle_keyspaces_that_exhaust_the_budget_cause_few_flushes() {
    let (db, keyspaces) = open(&FaultyDisk::new(0), 1 << 20, 200);
    let before = db.statistics().flushes;
    for i in 0..1000 {
        put(&keyspaces[0], i).unwrap();
        run_jobs(&db);
    }
    let flushes = db.statistics().flushes - before;
    assert!((1..20).contains(&flushes), "{flushes}");
}

#[test]
#[ignore = "slow"]
fn flush_does_not_wait_for_a_keyspace_that_is_dropped_while_being_sealed() {
    let (db, _) = open(&FaultyDisk::new(0), BUDGET, 0);
    let mut head_start = Duration::ZERO;
    for _ in 0..3000 {
        let keyspace = new_keyspace(&db, "k");
        put(&keyspace, 0).unwrap();
        let has_begun = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                has_begun.store(true, Ordering::Relaxed);
                db.drop_keyspace("k").unwrap();
            });
            while !has_begun.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            let until = SystemClock.monotonic() + head_start;
            while SystemClock.monotonic() < until {}
            // Adjust the head start until the flush coincides with the drop of the keyspace.
            head_start = match db.keyspace("k") {
                Ok(_) => head_start + Duration::from_nanos(300),
                Err(_) => head_start.saturating_sub(Duration::from_nanos(300)),
            };
            db.flush().unwrap();
        });
        run_jobs(&db);
    }
}

#[test]
#[ignore = "slow"]
fn every_keyspace_is_flushed_when_writes_outpace_the_disk() {
    let (db, keyspaces) = open(&FaultyDisk::new(0), BUDGET, 40);
    for (i, keyspace) in (0..20_000).zip(keyspaces.iter().cycle()) {
        put_ahead_of_jobs(&db, keyspace, i);
    }
    let statistics = db.statistics();
    let written: Vec<_> = statistics
        .keyspaces
        .iter()
        .map(|one| one.table_entries)
        .collect();
    assert!(written.iter().all(|entries| *entries > 0), "{written:?}");
    assert!(statistics.flushes < 500, "{}", statistics.flushes);
    assert_near_the_budget(&db);
}

#[test]
fn writes_stall_at_the_budget_after_small_flushes_fail_in_every_keyspace() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = open(&disk, BUDGET, 40);
    for keyspace in &keyspaces {
        put(keyspace, 0).unwrap();
    }
    let denied = Failure::for_good(Class::Only(Operation::Create), 1, Fault::Denied);
    disk.set_plan(FaultPlan::fail(denied));
    db.flush().unwrap_err();
    disk.set_plan(FaultPlan::default());
    write_until_stopped(&keyspaces);
    assert_near_the_budget(&db);
    run_jobs(&db);
    put(&keyspaces[0], 0).unwrap();
}

#[test]
#[ignore = "slow"]
fn busy_keyspace_does_not_force_flushes_of_quiet_keyspaces() {
    let (db, keyspaces) = open(&FaultyDisk::new(0), BUDGET, 40);
    let (busy, quiet) = keyspaces.split_last().unwrap();
    for i in 0..20_000 {
        put_ahead_of_jobs(&db, busy, i);
        if i % 50 == 0 {
            put_ahead_of_jobs(&db, &quiet[i as usize / 50 % quiet.len()], i);
        }
    }
    let flushes = db.statistics().flushes;
    assert!(flushes < 20, "{flushes}");
}

#[test]
#[ignore = "slow"]
fn replayed_data_over_the_budget_is_flushed_without_a_new_write() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = open(&disk, 16 * BUDGET, 40);
    for (i, keyspace) in (0..20_000).zip(keyspaces.iter().cycle()) {
        put(keyspace, i).unwrap();
    }
    db.sync().unwrap();
    let (db, _) = open(&after_a_crash(&disk), BUDGET, 0);
    run_jobs(&db);
    assert!(in_memtables(&db) < BUDGET, "{}", in_memtables(&db));
}

#[test]
#[ignore = "slow"]
fn deletes_stay_near_the_budget_on_a_full_disk_while_flushes_succeed() {
    let disk = FaultyDisk::new(0);
    disk.set_capacity(Some(8 << 30));
    let (db, keyspaces) = open(&disk, BUDGET, 40);
    disk.set_capacity(Some(512 << 20));
    let mut puts = (0..2000).zip(keyspaces.iter().cycle());
    let refused = puts.find_map(|(i, keyspace)| put(keyspace, i).err());
    assert!(refused.unwrap().is_disk_full());
    for (i, keyspace) in (0..40_000).zip(keyspaces.iter().cycle()) {
        while let Err(error) = keyspace.delete(&key(i).repeat(50), Durability::Buffered) {
            assert!(matches!(error, Error::Stalled), "{error:?}");
            db.run(db.next_job().unwrap()).unwrap();
        }
    }
    assert_near_the_budget(&db);
}

#[test]
#[ignore = "slow"]
fn failed_flush_is_retried_while_other_keyspaces_keep_the_disk_busy() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = open(&disk, BUDGET, 40);
    let (quiet, busy) = keyspaces.split_first().unwrap();
    put(quiet, 0).unwrap();
    let denied = Failure::once(Class::Only(Operation::Create), 1, Fault::Denied);
    disk.set_plan(FaultPlan::fail(denied.of(".sst")));
    db.flush().unwrap_err();
    for (i, keyspace) in (0..20_000).zip(busy.iter().cycle()) {
        put_ahead_of_jobs(&db, keyspace, i);
    }
    // No log segment can be removed until this keyspace is flushed.
    assert_eq!(db.statistics().keyspaces[0].table_entries, 1);
}

/// Stalls writes, then makes one of the pending flushes fail on a full disk.
fn after_a_flush_without_room(disk: &FaultyDisk) -> (Db, Vec<Keyspace>) {
    disk.set_capacity(Some(8 << 30));
    let (db, keyspaces) = open(disk, BUDGET, 40);
    write_until_stopped(&keyspaces);
    disk.set_capacity(Some(0));
    let is_flush = |job: &Job| format!("{job:?}").starts_with("flush");
    let jobs: Vec<_> = (0..5).map_while(|_| db.next_job()).collect();
    let flush = jobs.into_iter().find(is_flush).unwrap();
    assert!(db.run(flush).unwrap_err().is_disk_full());
    (db, keyspaces)
}

#[test]
fn puts_stall_at_the_budget_as_soon_as_disk_space_returns() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = after_a_flush_without_room(&disk);
    disk.set_capacity(Some(8 << 30));
    write_until_stopped(&keyspaces);
    assert_near_the_budget(&db);
}

#[test]
#[ignore = "slow"]
fn deletes_stall_at_the_budget_again_after_a_flush_succeeds() {
    let disk = FaultyDisk::new(0);
    let (db, keyspaces) = after_a_flush_without_room(&disk);
    disk.set_capacity(Some(512 << 20));
    db.flush().unwrap();
    assert!(put(&keyspaces[0], 0).unwrap_err().is_disk_full());
    let mut deletes = (0..40_000).zip(keyspaces.iter().cycle());
    let refused = deletes.find_map(|(i, keyspace)| {
        keyspace
            .delete(&key(i).repeat(50), Durability::Buffered)
            .err()
    });
    assert!(matches!(refused, Some(Error::Stalled)), "{refused:?}");
    assert_near_the_budget(&db);
}
