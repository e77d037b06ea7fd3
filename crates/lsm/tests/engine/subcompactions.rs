//! Tests of when L0 is compacted and how the work is split into subcompactions.

use std::ops::Bound::Unbounded;

use ringwood_env::faulty::{Class, Failure, Fault, Operation};
use ringwood_env::{FaultPlan, FaultyDisk};
use ringwood_lsm::Durability::Buffered;
use ringwood_lsm::{Db, Keyspace, KeyspaceOptions, Options, ReadOptions};

use crate::store_kit;
use crate::store_kit::{key, new_keyspace, run_jobs};

/// Creates three small tables in the bottom level, and one table above that overlaps them all, with
/// a range delete that covers the second.
fn store(disk: &FaultyDisk, threads: usize) -> (Db, Keyspace) {
    let db = Db::open(Options {
        threads,
        subcompactions: Some(3),
        ..store_kit::options(disk)
    })
    .unwrap();
    let data = new_keyspace(&db, "data");
    for first in [0, 10, 20] {
        for i in first..first + 10 {
            data.put(&key(i), b"old", Buffered).unwrap();
        }
        data.compact().unwrap();
    }
    data.delete_range(&key(5), &key(25), Buffered).unwrap();
    data.put(&key(10), b"new", Buffered).unwrap();
    db.flush().unwrap();
    (db, data)
}

#[test]
fn each_subcompaction_writes_its_own_tables() {
    for threads in [0, 2] {
        let (db, data) = store(&FaultyDisk::new(1), threads);
        data.compact().unwrap();
        assert_eq!(db.statistics().keyspaces[0].levels[6].tables, 3);
        let all = data
            .range((Unbounded, Unbounded), &ReadOptions::default())
            .unwrap();
        let keys = all.entries().map(|entry| entry.unwrap().0);
        assert!(keys.eq((0..5).chain([10]).chain(25..30).map(key)));
    }
}

#[test]
fn job_1_failed_subcompaction_removes_the_output_of_all_subcompactions() {
    let disk = FaultyDisk::new(1);
    let (_db, data) = store(&disk, 0);
    let before = disk.paths();
    disk.set_plan(FaultPlan::fail(
        Failure::once(Class::Only(Operation::Write), 2, Fault::NoSpace).of(".sst"),
    ));
    assert!(data.compact().unwrap_err().is_disk_full());
    assert_eq!(disk.paths(), before);
}

#[test]
fn l0_compaction_at_the_trigger_waits_for_unflushed_writes() {
    let db = Db::open(store_kit::options(&FaultyDisk::new(1))).unwrap();
    let options = KeyspaceOptions::default();
    let data = db.create_keyspace("data", options.clone()).unwrap();
    let tables_in_l0 = || {
        run_jobs(&db);
        db.statistics().keyspaces[0].levels[0].tables
    };
    for _ in 0..options.l0_trigger {
        data.put(&key(0), b"old", Buffered).unwrap();
        db.flush().unwrap();
    }
    data.put(&key(0), b"new", Buffered).unwrap();
    assert_eq!(tables_in_l0(), options.l0_trigger);
    db.flush().unwrap();
    assert_eq!(tables_in_l0(), 0);
}
