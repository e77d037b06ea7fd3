//! Shared helpers: a small store with every kind of file, and its expected contents.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Bound;
use std::sync::Arc;

use ringwood_env::{CrashMode, FaultyDisk, ManualClock, SeededRandom};
use ringwood_lsm::{
    Batch, Compression, Db, Durability, Encryption, EncryptionKey, Error, Keyspace,
    KeyspaceOptions, Options, ReadOptions, Snapshot, ValueLogOptions,
};

pub const PATH: &str = "/store";
const ALL: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Unbounded);
const FAR: u64 = 1 << 50;

/// The expected contents of each keyspace.
pub type Expected = BTreeMap<&'static str, BTreeMap<Vec<u8>, Vec<u8>>>;

const KEYSPACES: [(&str, Compression); 3] = [
    ("plain", Compression::None),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd(3)),
];

/// Keys and values, in order.
pub type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The options of the store on `disk`, with [`master_key`] if that store is encrypted.
pub fn options(disk: &FaultyDisk) -> Options {
    match disk.read_file("/store/KEYRING") {
        Some(_) => encrypted_options(disk),
        None => plain_options(disk),
    }
}

pub fn master_key() -> EncryptionKey {
    EncryptionKey::from_bytes(b"the master key of all test data.")
}

pub fn encrypted_options(disk: &FaultyDisk) -> Options {
    plain_options(disk).encrypted(Encryption::new(master_key()))
}

pub fn plain_options(disk: &FaultyDisk) -> Options {
    Options {
        memory_budget: 4 << 20,
        memtable_len: Some(1 << 20),
        log_segment_len: 32 << 10,
        threads: 0,
        disk: Arc::new(disk.clone()),
        clock: Arc::new(ManualClock::new(1_000_000)),
        random: Arc::new(SeededRandom::new(1)),
        ..Options::new(PATH)
    }
}

/// Like `options`, with a clock that the test controls.
pub fn options_by(disk: &FaultyDisk, clock: &Arc<ManualClock>) -> Options {
    Options {
        clock: Arc::clone(clock) as _,
        ..options(disk)
    }
}

/// Like [`options`], for a store at another path.
pub fn options_at(disk: &FaultyDisk, path: std::path::PathBuf) -> Options {
    Options {
        path,
        ..options(disk)
    }
}

pub fn as_read_only(options: Options) -> Options {
    Options {
        read_only: true,
        ..options
    }
}

/// Opens a store, and checks that all of `expected` can be read.
#[track_caller]
pub fn open_and_read(options: Options, expected: &Expected) -> Db {
    let db = Db::open(options).unwrap();
    let errors = read_everything(&db, expected, &"after opening");
    assert!(errors.is_empty(), "{errors:?}");
    db
}

/// Returns the keyspace `data`, and creates it if necessary.
pub fn data_keyspace(db: &Db, options: KeyspaceOptions) -> Keyspace {
    let create = |_| db.create_keyspace("data", options);
    db.keyspace("data").or_else(create).unwrap()
}

/// Creates a keyspace with the default options.
#[track_caller]
pub fn new_keyspace(db: &Db, name: &str) -> Keyspace {
    db.create_keyspace(name, KeyspaceOptions::default())
        .unwrap()
}

/// Runs background jobs until none is left.
#[track_caller]
pub fn run_jobs(db: &Db) {
    while let Some(job) = db.next_job() {
        db.run(job).unwrap();
    }
}

pub fn read_at(snapshot: Option<&Snapshot>) -> ReadOptions<'_> {
    ReadOptions {
        snapshot,
        ..ReadOptions::default()
    }
}

/// Returns an image of the disk after a power failure that loses all unsynced data.
pub fn after_a_crash(disk: &FaultyDisk) -> FaultyDisk {
    let left = disk.image(0);
    left.crash(CrashMode::LoseAll);
    left
}

/// Returns the memory that memtables use, in bytes.
pub fn in_memtables(db: &Db) -> usize {
    let memory = db.statistics().memory;
    memory.iter().find(|(of, _)| *of == "memtables").unwrap().1
}

pub fn key(i: u32) -> Vec<u8> {
    format!("key-{i:04}").into_bytes()
}

pub fn value(i: u32, round: u32) -> Vec<u8> {
    format!("value-{i}-{round}-").repeat(3).into_bytes()
}

/// The number of test keys. Most are stored in a table or log, and some are absent.
pub const KEYS: u32 = 120;

/// Returns a cleanly closed store with three keyspaces. It has tables in two levels, range deletes,
/// entries that will expire or have expired, and changes that are only in the log.
pub fn closed_store() -> (FaultyDisk, Expected) {
    store_with(plain_options)
}

/// Like [`closed_store`], encrypted with [`master_key`].
pub fn encrypted_store() -> (FaultyDisk, Expected) {
    store_with(encrypted_options)
}

fn store_with(options: fn(&FaultyDisk) -> Options) -> (FaultyDisk, Expected) {
    let disk = FaultyDisk::new(7);
    let db = Db::open(options(&disk)).unwrap();
    let mut expected = Expected::new();
    for (name, compression) in KEYSPACES {
        let options = KeyspaceOptions {
            block_len: 1 << 10,
            table_len: 4 << 10,
            compression,
            bottom_compression: compression,
            // Only some of the values reach this size.
            value_log: Some(ValueLogOptions {
                value_len_min: value(100, 0).len(),
                ..ValueLogOptions::default()
            }),
            ..KeyspaceOptions::default()
        };
        db.create_keyspace(name, options).unwrap();
        expected.insert(name, BTreeMap::new());
    }
    for round in 0..4 {
        for (name, _) in KEYSPACES {
            write_round(&db, name, round, expected.get_mut(name).unwrap());
        }
        if round == 0 {
            db.flush().unwrap();
            for (name, _) in KEYSPACES {
                db.keyspace(name).unwrap().compact().unwrap();
            }
        } else if round < 3 {
            db.flush().unwrap();
        }
    }
    db.close().unwrap();
    // Opening removes obsolete files, keeps the log and starts a new segment.
    let db = Db::open(options(&disk)).unwrap();
    for (name, model) in &mut expected {
        let keyspace = db.keyspace(name).unwrap();
        keyspace
            .put(b"last", b"of all", Durability::Synced)
            .unwrap();
        model.insert(b"last".to_vec(), b"of all".to_vec());
    }
    db.close().unwrap();
    (disk, expected)
}

fn write_round(db: &Db, name: &str, round: u32, model: &mut BTreeMap<Vec<u8>, Vec<u8>>) {
    let keyspace = db.keyspace(name).unwrap();
    for i in (0..KEYS).filter(|i| round == 0 || i % (round + 3) == 0) {
        let (key, value) = (key(i), value(i, round));
        let mut batch = Batch::new();
        match i % 10 {
            8 => batch
                .put_expiring(keyspace.id(), &key, &value, FAR)
                .unwrap(),
            9 => batch.put_expiring(keyspace.id(), &key, &value, 5).unwrap(),
            _ => batch.put(keyspace.id(), &key, &value).unwrap(),
        }
        if i % 10 == 9 {
            model.remove(&key);
        } else {
            model.insert(key.clone(), value);
        }
        db.write(&batch, Durability::Buffered).unwrap();
    }
    if round > 0 {
        let (from, to) = (key(20 * round), key(20 * round + 9));
        keyspace
            .delete_range(&from, &to, Durability::Buffered)
            .unwrap();
        model.retain(|key, _| *key < from || *key >= to);
        for i in (round..KEYS).step_by(17) {
            keyspace.delete(&key(i), Durability::Synced).unwrap();
            model.remove(&key(i));
        }
    }
}

/// Reads every key and scans in both directions. Every successful read must be correct. Returns the
/// errors.
pub fn read_everything(db: &Db, expected: &Expected, what: &dyn Display) -> Vec<Error> {
    let mut errors = Vec::new();
    for (name, model) in expected {
        let keyspace = match db.keyspace(name) {
            Ok(keyspace) => keyspace,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        for key in (0..KEYS + 2).map(key).chain([b"last".to_vec()]) {
            match keyspace.get(&key) {
                Ok(found) => assert_eq!(
                    found.as_deref(),
                    model.get(&key).map(|value| &value[..]),
                    "{what}: {name} {key:?}"
                ),
                Err(error) => errors.push(error),
            }
        }
        for forward in [true, false] {
            match scan(&keyspace, forward) {
                Ok(mut found) => {
                    if !forward {
                        found.reverse();
                    }
                    let model: Vec<_> = model.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
                    assert!(found == model, "{what}: {name} scan, forward {forward}");
                }
                Err(error) => errors.push(error),
            }
        }
    }
    errors
}

fn scan(keyspace: &Keyspace, forward: bool) -> Result<Entries, Error> {
    let mut iter = keyspace.range(ALL, &ReadOptions::default())?;
    let mut found = Vec::new();
    if forward {
        iter.seek_to_first()?;
    } else {
        iter.seek_to_last()?;
    }
    while iter.valid() {
        found.push((iter.key().to_vec(), iter.value().to_vec()));
        if forward {
            iter.next()?;
        } else {
            iter.prev()?;
        }
    }
    Ok(found)
}
