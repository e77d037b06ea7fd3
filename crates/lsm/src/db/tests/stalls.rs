//! The choice of jobs when an L0 is about to stall writes.

use std::sync::Arc;

use ringwood_env::FaultyDisk;

use crate::store::jobs::{Job, Role, Work};
use crate::{Db, Durability, Keyspace, KeyspaceOptions, Options};

/// Opens a store with two keyspaces. A compaction of the first one is due.
fn open() -> (Db, [Keyspace; 2]) {
    let options = Options {
        threads: 0,
        disk: Arc::new(FaultyDisk::new(0)),
        ..Options::new("store")
    };
    let db = Db::open(options).unwrap();
    let keyspaces = ["first", "second"].map(|name| {
        db.create_keyspace(name, KeyspaceOptions::default())
            .unwrap()
    });
    add_sublevels(&db, &keyspaces[0], 12);
    (db, keyspaces)
}

/// Flushes `count` overlapping tables, and runs only the jobs of the flush worker. Panics at a stall.
fn add_sublevels(db: &Db, keyspace: &Keyspace, count: u8) {
    let store = &db.inner.store;
    let next_job = || store.find_job(&mut store.jobs.lock(), Role::Urgent);
    for round in 0..count {
        keyspace.put(b"key", &[round], Durability::Synced).unwrap();
        db.flush().unwrap();
        while let Some(job) = next_job() {
            db.run(job).unwrap();
        }
    }
}

fn compacts(job: &Job, keyspace: &Keyspace) -> bool {
    matches!(job.work(), Work::Compact(one, _) if one.name == keyspace.name())
}

#[test]
fn writes_continue_during_a_long_compaction() {
    for written in [0, 1] {
        let (db, keyspaces) = open();
        let long = db.next_job().unwrap();
        assert!(compacts(&long, &keyspaces[0]));
        add_sublevels(&db, &keyspaces[written], 40);
        db.run(long).unwrap();
        assert_eq!(keyspaces[written].get(b"key").unwrap().unwrap()[..], [39]);
    }
}

#[test]
fn keyspace_that_slows_writes_is_compacted_first() {
    let (db, [first, second]) = open();
    add_sublevels(&db, &second, 14);
    assert!(compacts(&db.next_job().unwrap(), &first));
    add_sublevels(&db, &second, 1);
    assert!(compacts(&db.next_job().unwrap(), &second));
}
