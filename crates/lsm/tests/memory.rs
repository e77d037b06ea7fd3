//! Tests the resident memory of the process. It has its own binary, so that no other test allocates
//! at the same time.
#![cfg(all(target_os = "linux", not(shuttle)))]
#![allow(clippy::unwrap_used, missing_docs)]

use std::sync::mpsc;

use ringwood_lsm::{Db, Durability, Keyspace, KeyspaceOptions, Options};

const BUDGET: usize = 64 << 20;
const THREADS: u8 = 4;

fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon"));
    let kib = line.unwrap().split_whitespace().nth(1).unwrap();
    kib.parse::<usize>().unwrap() << 10
}

/// Writes one part of the keys, and reads it often enough to fill the cache.
fn work(db: &Db, keyspace: &Keyspace, part: u8, value: &[u8]) {
    let keys = || (0..BUDGET / value.len()).map(|i| [&[part][..], &i.to_be_bytes()].concat());
    for key in keys() {
        keyspace.put(&key, value, Durability::Buffered).unwrap();
    }
    db.flush().unwrap();
    for key in keys().cycle().take(4 * BUDGET / value.len()) {
        assert_eq!(keyspace.get(&key).unwrap().unwrap(), value);
    }
}

/// Runs `load` on a new store. Resident memory must stay near the budget, and closing the store
/// must release it.
fn stays_near_the_budget(name: &str, load: impl FnOnce(&Db, &Keyspace)) {
    let before = resident();
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options {
        memory_budget: BUDGET,
        ..Options::new(directory.path())
    })
    .unwrap();
    let keyspace = db.create_keyspace("k", KeyspaceOptions::default()).unwrap();
    load(&db, &keyspace);
    let taken = resident().saturating_sub(before);
    assert!(
        (BUDGET / 8..BUDGET * 3 / 2).contains(&taken),
        "{name}: {taken}"
    );

    db.close().unwrap();
    drop(keyspace); // a handle may outlive the store
    let left = resident().saturating_sub(before);
    assert!(left < BUDGET / 2, "{name}: {left} are left");
}

fn take_turns(db: &Db, keyspace: &Keyspace, value: &[u8]) {
    std::thread::scope(|scope| {
        // Keep each thread alive until the end. Otherwise the next one would reuse its allocator
        // arena.
        let mut staying = Vec::new();
        for part in 0..THREADS {
            let (done, is_done) = mpsc::channel::<()>();
            let (stay, until_end) = mpsc::channel::<()>();
            scope.spawn(move || {
                work(db, keyspace, part, value);
                drop(done);
                until_end.recv().ok();
            });
            is_done.recv().ok();
            staying.push(stay);
        }
    });
}

// This is a single test, because parallel tests would allocate at the same time.
#[test]
#[ignore = "slow"]
fn resident_memory_stays_near_the_budget_and_is_released_on_close_heap_2() {
    stays_near_the_budget("threads, tables", |db, keyspace| {
        take_turns(db, keyspace, &[7; 1000])
    });
    stays_near_the_budget("threads, value logs", |db, keyspace| {
        take_turns(db, keyspace, &[7; 10_000])
    });
    stays_near_the_budget("many keyspaces", |db, _| {
        let create = |n| db.create_keyspace(&format!("k{n}"), KeyspaceOptions::default());
        let keyspaces: Vec<_> = (0..300).map(|n| create(n).unwrap()).collect();
        for (i, keyspace) in keyspaces.iter().cycle().take(3 * BUDGET / 500).enumerate() {
            keyspace
                .put(&i.to_be_bytes(), &[7; 500], Durability::Buffered)
                .unwrap();
        }
    });
}
