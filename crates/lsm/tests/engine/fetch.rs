//! Tests of fetches: a lookup that is limited to memory reports the blocks that it needs.

use ringwood_env::faulty::BadSector;
use ringwood_env::{Disk, FaultPlan, FaultyDisk, OpenMode, RealDisk, SeededRandom};
use ringwood_lsm::{
    Db, Durability, Encryption, Error, Fetch, Keyspace, Options, ReadOptions, ReadTier, Result,
    ValueEntry,
};

use crate::store_kit::{key, master_key, new_keyspace, plain_options};

const KEYS: u32 = 400;

/// Returns a value that does not compress. Every second one is stored in a value log.
fn value(number: u32) -> Vec<u8> {
    let random = SeededRandom::new(number.into());
    let words = (0..300 + number % 2 * 500).map(|_| random.below(u64::MAX).to_le_bytes());
    words.flatten().collect()
}

/// Returns a store without a block cache, whose only table and value log are open.
fn store(options: Options) -> (Db, Keyspace) {
    let options = Options {
        cache_len_max: Some(0),
        memory_budget: 16 << 20,
        memtable_len: Some(8 << 20),
        log_segment_len: 4 << 20,
        ..options
    };
    let db = Db::open(options).unwrap();
    let data = new_keyspace(&db, "data");
    for number in 0..KEYS {
        data.put(&key(number), &value(number), Durability::Buffered)
            .unwrap();
    }
    db.flush().unwrap();
    data.get(&key(1)).unwrap();
    (db, data)
}

/// Looks up the keys in memory, and uses only fetches to read missing blocks.
fn fetch(
    data: &Keyspace,
    numbers: impl IntoIterator<Item = u32>,
) -> Vec<Result<Option<ValueEntry>>> {
    let keys = Vec::from_iter(numbers.into_iter().map(key));
    let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
    let memory = ReadOptions {
        tier: ReadTier::Memory,
        ..ReadOptions::default()
    };
    let mut found = Vec::new();
    Fetch::repeat(|| found = data.multi_get(&keys, &memory));
    found
}

#[test]
fn fetch_reads_plain_and_encrypted_files_of_the_real_disk() {
    for is_encrypted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut options = Options::new(directory.path());
        if is_encrypted {
            options = options.encrypted(Encryption::new(master_key()));
        }
        let (_db, data) = store(options);
        for entry in RealDisk.read_dir(directory.path()).unwrap() {
            if let Ok(file) = RealDisk.open(&directory.path().join(entry.name), OpenMode::Read) {
                file.will_not_need(0, 0);
            }
        }
        let numbers = (0..KEYS).rev().step_by(7);
        for (found, number) in fetch(&data, numbers.clone()).into_iter().zip(numbers) {
            assert_eq!(found.unwrap().unwrap().value, value(number));
        }
    }
}

#[test]
fn fetch_2_fetch_stops_at_its_size_limit() {
    let (_db, data) = store(plain_options(&FaultyDisk::new(1)));
    let found = fetch(&data, 0..KEYS);
    assert!(matches!(found[..], [Ok(_), .., Err(Error::WouldBlock)]));
    let len: usize = found
        .iter()
        .flatten()
        .flatten()
        .map(|one| one.value.len())
        .sum();
    assert!((900 << 10..=1 << 20).contains(&len), "{len}");
}

#[test]
fn fetch_2_bad_block_fails_only_its_own_lookup_and_is_reported() {
    for is_readable in [false, true] {
        let disk = FaultyDisk::new(1);
        let (db, data) = store(plain_options(&disk));
        let path = disk
            .paths()
            .into_iter()
            .find(|path| path.ends_with(".sst"))
            .unwrap();
        if is_readable {
            disk.flip(path, 100, 0);
        } else {
            disk.set_plan(FaultPlan {
                bad_sectors: vec![BadSector { path, offset: 100 }],
                ..FaultPlan::default()
            });
        }
        match &fetch(&data, [0, 200])[..] {
            [Err(Error::Corruption(_)), Ok(Some(_))] if is_readable => {}
            [Err(Error::WouldBlock), Ok(Some(_))] if !is_readable => {
                assert!(matches!(data.get(&key(0)), Err(Error::Io { .. })));
            }
            other => panic!("{other:?}"),
        }
        assert!(db.may_have_damage());
    }
}

#[test]
fn new_tables_of_a_store_in_use_need_no_blocking_read() {
    let (db, data) = store(Options {
        threads: 1,
        ..plain_options(&FaultyDisk::new(0))
    });
    let is_fetched = || matches!(fetch(&data, [0])[..], [Ok(Some(_))]);
    data.put(&key(0), b"new", Durability::Buffered).unwrap();
    db.flush().unwrap();
    assert!(is_fetched(), "after a flush");
    data.compact().unwrap();
    assert!(is_fetched(), "after a compaction");
}
