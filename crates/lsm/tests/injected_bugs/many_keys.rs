//! A store whose filters are larger than its memory budget.

use ringwood_env::FaultyDisk;
use ringwood_lsm::{Batch, Db, Durability, KeyspaceOptions, Options};
use std::sync::Arc;

const KEYS: u32 = 300_000;

/// Reads keys from the whole store. Returns the number not found, and the number of tables that are
/// not open afterwards.
pub fn missed_and_closed() -> (usize, usize) {
    let db = Db::open(Options {
        memory_budget: 1 << 20,
        memtable_len: Some(512 << 10),
        threads: 0,
        disk: Arc::new(FaultyDisk::new(1)),
        ..Options::new("/store")
    })
    .unwrap();
    let options = KeyspaceOptions {
        filter_bits_per_key: 32,
        ..KeyspaceOptions::default()
    };
    let data = db.create_keyspace("data", options).unwrap();
    for first in (0..KEYS).step_by(5000) {
        let mut batch = Batch::new();
        for key in first..first + 5000 {
            batch.put(data.id(), &key.to_be_bytes(), b"").unwrap();
        }
        db.write(&batch, Durability::Buffered).unwrap();
        db.flush().unwrap();
    }
    let is_missed = |key: &u32| data.get(&key.to_be_bytes()).unwrap().is_none();
    let missed = (0..KEYS).step_by(7).filter(is_missed).count();
    let statistics = db.statistics();
    let tables: usize = statistics.keyspaces[0]
        .levels
        .iter()
        .map(|level| level.tables)
        .sum();
    (missed, tables - statistics.open_tables)
}
