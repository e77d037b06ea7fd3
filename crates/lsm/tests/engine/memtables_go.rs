//! Tests that a flushed memtable is freed, regardless of the store's other work.

use std::path::Path;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use ringwood_env::faulty::{Class, Delay, Operation};
use ringwood_env::{FaultPlan, FaultyDisk};
use ringwood_lsm::{Db, Durability, Keyspace, Options};

use crate::store_kit::{in_memtables, key, new_keyspace, options};

const LOAD_LEN: usize = 400_000;
/// The most memory that an empty memtable may use.
const LEFT_MAX: usize = LOAD_LEN / 10;

fn open(disk: &FaultyDisk, threads: usize) -> (Db, Keyspace) {
    let db = Db::open(Options {
        threads,
        ..options(disk)
    })
    .unwrap();
    let keyspace = new_keyspace(&db, "k");
    (db, keyspace)
}

fn load(keyspace: &Keyspace) {
    for key in (0..).map(key).take(LOAD_LEN / 1000) {
        let put = keyspace.put(&key, &[7; 1000], Durability::Buffered);
        put.unwrap();
    }
}

fn left_by_a_flush(db: &Db) -> usize {
    db.flush().unwrap();
    in_memtables(db)
}

fn delay(disk: &FaultyDisk, operation: Operation, suffix: &'static str) {
    disk.set_plan(FaultPlan {
        delays: vec![Delay {
            on: Class::Only(operation),
            suffix,
            chance: 1.0,
            by: Duration::from_millis(20),
        }],
        ..FaultPlan::default()
    });
}

#[test]
fn memtable_is_freed_before_flush_returns() {
    let disk = FaultyDisk::new(0);
    let (db, keyspace) = open(&disk, 2);
    load(&keyspace);
    // Log segments are removed after the table is installed.
    disk.on_delay(std::thread::sleep);
    delay(&disk, Operation::Remove, ".log");
    let left = left_by_a_flush(&db);
    assert!(left < LEFT_MAX, "{left}");
}

/// Fills and flushes a memtable when `work` first performs `operation` on a table, and checks that
/// the memtable is freed.
fn goes_during(operation: Operation, work: impl FnOnce(&Db, &Keyspace)) {
    let disk = FaultyDisk::new(0);
    let (db, keyspace) = open(&disk, 0);
    for _ in 0..2 {
        load(&keyspace);
        db.flush().unwrap();
    }
    let (sender, left) = mpsc::channel();
    let beside = Mutex::new(Some((db.clone(), keyspace.clone())));
    disk.on_delay(move |_| {
        let beside = beside.lock().unwrap().take();
        if let Some((db, keyspace)) = beside {
            load(&keyspace);
            sender.send(left_by_a_flush(&db)).unwrap();
        }
    });
    delay(&disk, operation, ".sst");
    work(&db, &keyspace);
    let left = left.try_recv().unwrap();
    assert!(left < LEFT_MAX, "{left}");
}

#[test]
fn flushed_memtable_is_freed_during_a_compaction() {
    goes_during(Operation::Create, |_, keyspace| keyspace.compact().unwrap());
}

#[test]
fn flushed_memtable_is_freed_during_a_checkpoint() {
    goes_during(Operation::Link, |db, _| {
        db.checkpoint(Path::new("/copy")).unwrap();
    });
}

#[test]
fn flushed_memtable_is_freed_during_verification() {
    goes_during(Operation::Read, |db, _| drop(db.verify().unwrap()));
}

#[test]
fn flushed_memtable_is_freed_while_other_keyspaces_are_flushed() {
    let disk = FaultyDisk::new(0);
    let (db, keyspace) = open(&disk, 0);
    load(&keyspace);
    let later = new_keyspace(&db, "later");
    later.put(b"k", b"v", Durability::Buffered).unwrap();
    let (sender, seen) = mpsc::channel();
    let beside = db.clone();
    disk.on_delay(move |_| sender.send(in_memtables(&beside)).unwrap());
    delay(&disk, Operation::Create, ".sst");
    db.flush().unwrap();
    disk.on_delay(|_| {});
    let left = seen.try_iter().last().unwrap();
    assert!(left < LEFT_MAX, "{left}");
}
