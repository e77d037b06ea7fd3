//! What many tables, many keyspaces and large filters cost those who do not need them.

use std::ops::Bound::Unbounded;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use ringwood_lsm::Durability::Buffered;
use ringwood_lsm::{Batch, Compression, Db, Keyspace, KeyspaceOptions, Options, ReadOptions};

pub fn run(scratch: &Path) -> Result<()> {
    let directory = scratch.join(format!("cliffs-scratch-{}", std::process::id()));
    for cliff in [many_tables, many_keyspaces, large_filters] {
        cliff(&directory)?;
        std::fs::remove_dir_all(&directory)?;
    }
    Ok(())
}

fn many_tables(directory: &Path) -> Result<()> {
    let db = Db::open(Options::new(directory))?;
    let options = KeyspaceOptions {
        table_len: 4 << 10,
        bottom_compression: Compression::None,
        ..KeyspaceOptions::default()
    };
    let data = db.create_keyspace("data", options)?;
    fill(&db, &data, 20_000, &[0; 900])?;
    let tables = db.statistics().keyspaces[0].levels[6].tables;
    time(&format!("a new iterator over {tables} tables"), |_| {
        Ok(data
            .range((Unbounded, Unbounded), &ReadOptions::default())?
            .seek_to_first()?)
    })
}

fn many_keyspaces(directory: &Path) -> Result<()> {
    let db = Db::open(Options::new(directory))?;
    for number in 0..4000 {
        db.create_keyspace(&number.to_string(), KeyspaceOptions::default())?;
    }
    let data = db.keyspace("0")?;
    time("a put beside 4000 keyspaces", |key| {
        Ok(data.put(&key.to_be_bytes(), b"", Buffered).map(drop)?)
    })
}

fn large_filters(directory: &Path) -> Result<()> {
    const KEYS: u32 = 2_000_000;

    let options = Options {
        memtable_len: Some(4 << 20),
        ..Options::new(directory)
    };
    let db = Db::open(options)?;
    fill(
        &db,
        &db.create_keyspace("data", KeyspaceOptions::default())?,
        KEYS,
        b"",
    )?;
    db.close()?;
    let db = Db::open(Options {
        memory_budget: 1 << 20,
        ..Options::new(directory)
    })?;
    let data = db.keyspace("data")?;
    time("a get with 2.4 MiB of filters in a budget of 1 MiB", |i| {
        Ok(data
            .get(&(i.wrapping_mul(0x9e37_79b9) % KEYS).to_be_bytes())
            .map(drop)?)
    })
}

fn fill(db: &Db, data: &Keyspace, keys: u32, value: &[u8]) -> Result<()> {
    for first in (0..keys).step_by(1000) {
        let mut batch = Batch::new();
        for key in first..first + 1000 {
            batch.put(data.id(), &key.to_be_bytes(), value)?;
        }
        db.write(&batch, Buffered)?;
    }
    Ok(data.compact()?)
}

fn time(what: &str, operation: impl FnMut(u32) -> Result<()>) -> Result<()> {
    const TIMES: u32 = 10_000;
    let begin = Instant::now();
    (0..TIMES).try_for_each(operation)?;
    println!("{what}: {:.1?}", begin.elapsed() / TIMES);
    Ok(())
}
