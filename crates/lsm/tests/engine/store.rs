//! Tests of the public API on a real disk.

use std::ops::Bound;

use ringwood_lsm::{
    Batch, Db, Durability, Error, KeyspaceOptions, Options, ReadOptions, ReadTier, Update,
};
use tempfile::TempDir;

use crate::store_kit::{new_keyspace, read_at, run_jobs};

const ALL: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Unbounded);

fn small(directory: &TempDir) -> Options {
    Options {
        memory_budget: 8 << 20,
        memtable_len: Some(256 << 10),
        log_segment_len: 1 << 20,
        ..Options::new(directory.path())
    }
}

fn small_tables() -> KeyspaceOptions {
    KeyspaceOptions {
        table_len: 256 << 10,
        block_len: 1 << 10,
        ..KeyspaceOptions::default()
    }
}

fn key(i: u32) -> Vec<u8> {
    format!("key-{i:06}").into_bytes()
}

fn value(i: u32, round: u32) -> Vec<u8> {
    format!("value-{i}-{round}-").repeat(10).into_bytes()
}

#[test]
#[ignore = "slow"]
fn writes_are_read_back_after_flushes_compactions_and_reopening() {
    let directory = TempDir::new().unwrap();
    for round in 0..4 {
        let db = Db::open(small(&directory)).unwrap();
        let keyspace = db
            .keyspace("data")
            .or_else(|_| db.create_keyspace("data", small_tables()))
            .unwrap();
        for i in (0..10_000).filter(|i| i % 4 >= round) {
            keyspace
                .put(&key(i), &value(i, round), Durability::Buffered)
                .unwrap();
        }
        for i in (0..10_000).step_by(100) {
            keyspace.delete(&key(i), Durability::Buffered).unwrap();
        }
        if round == 2 {
            db.flush().unwrap();
            keyspace.compact().unwrap();
        }
        let check = |db: &Db| {
            let keyspace = db.keyspace("data").unwrap();
            let mut expected = Vec::new();
            for i in 0..10_000 {
                let newest = (i % 4).min(round);
                let found = keyspace.get(&key(i)).unwrap();
                if i % 100 == 0 {
                    assert!(found.is_none(), "{i} was deleted");
                } else {
                    assert_eq!(found.unwrap(), value(i, newest), "key {i} round {round}");
                    expected.push((key(i), value(i, newest)));
                }
            }
            let mut iter = keyspace.range(ALL, &ReadOptions::default()).unwrap();
            iter.seek_to_first().unwrap();
            let all: Vec<_> = iter
                .entries()
                .map(|entry| entry.unwrap())
                .map(|(k, v)| (k, v.to_vec()))
                .collect();
            assert!(all == expected, "the scan differs in round {round}");
        };
        check(&db);
        db.close().unwrap();
        let db = Db::open(small(&directory)).unwrap();
        assert!(db.open_report().clean);
        check(&db);
    }
}

#[test]
fn memtable_is_sealed_at_its_size_limit_and_not_before() {
    let directory = TempDir::new().unwrap();
    let options = Options {
        memtable_len: Some(64 << 10),
        threads: 0,
        ..small(&directory)
    };
    let db = Db::open(options).unwrap();
    let written = db.create_keyspace("written", small_tables()).unwrap();
    db.create_keyspace("empty", small_tables()).unwrap();
    let sealed = || -> Vec<_> {
        let keyspaces = db.statistics().keyspaces;
        keyspaces.iter().map(|one| one.sealed_memtables).collect()
    };
    let value = [7; 1000];
    for i in 0..55 {
        written.put(&key(i), &value, Durability::Buffered).unwrap();
    }
    assert_eq!(sealed(), [0, 0], "it has taken 55 of 64 KiB");
    for i in 55..70 {
        written.put(&key(i), &value, Durability::Buffered).unwrap();
    }
    assert_eq!(sealed(), [1, 0]);
}

#[test]
fn many_writers_share_syncs_and_lose_nothing() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = db.create_keyspace("data", small_tables()).unwrap();
    std::thread::scope(|scope| {
        for writer in 0..16 {
            let keyspace = keyspace.clone();
            scope.spawn(move || {
                for i in 0..50 {
                    let n = writer * 1000 + i;
                    keyspace
                        .put(&key(n), &value(n, 0), Durability::Synced)
                        .unwrap();
                }
            });
        }
    });
    assert!(db.statistics().log_syncs < 800, "groups share syncs");
    for writer in 0..16 {
        for i in 0..50 {
            let n = writer * 1000 + i;
            assert_eq!(keyspace.get(&key(n)).unwrap().unwrap(), value(n, 0));
        }
    }
}

#[test]
fn snapshot_is_unaffected_by_later_writes_and_compactions() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = db.create_keyspace("data", small_tables()).unwrap();
    for i in 0..1000 {
        keyspace
            .put(&key(i), &value(i, 0), Durability::Buffered)
            .unwrap();
    }
    let snapshot = db.snapshot();
    keyspace
        .delete_range(&key(100), &key(900), Durability::Buffered)
        .unwrap();
    for i in 0..100 {
        keyspace
            .put(&key(i), &value(i, 1), Durability::Buffered)
            .unwrap();
    }
    keyspace.compact().unwrap();
    let old = read_at(Some(&snapshot));
    for i in 0..1000 {
        assert_eq!(
            keyspace.get_with(&key(i), &old).unwrap().unwrap().value,
            value(i, 0)
        );
        let new = keyspace.get(&key(i)).unwrap();
        match i {
            0..100 => assert_eq!(new.unwrap(), value(i, 1)),
            100..900 => assert!(new.is_none()),
            _ => assert_eq!(new.unwrap(), value(i, 0)),
        }
    }
    let seen = |options: &ReadOptions<'_>| {
        let mut iter = keyspace.range(ALL, options).unwrap();
        iter.seek_to_first().unwrap();
        iter.entries().count()
    };
    assert_eq!(seen(&old), 1000);
    assert_eq!(seen(&ReadOptions::default()), 200);
    drop(snapshot);
    keyspace.compact().unwrap();
    assert_eq!(seen(&ReadOptions::default()), 200);
}

#[test]
fn keyspaces_are_isolated_and_a_batch_can_span_them() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let a = new_keyspace(&db, "a");
    let b = new_keyspace(&db, "b");
    assert!(matches!(
        db.create_keyspace("a", KeyspaceOptions::default()),
        Err(Error::KeyspaceExists { .. })
    ));
    let mut batch = Batch::new();
    batch.put(a.id(), b"k", b"in a").unwrap();
    batch.put(b.id(), b"k", b"in b").unwrap();
    db.write(&batch, Durability::Synced).unwrap();
    assert_eq!(a.get(b"k").unwrap().unwrap(), b"in a");
    assert_eq!(b.get(b"k").unwrap().unwrap(), b"in b");
    db.drop_keyspace("a").unwrap();
    assert!(matches!(a.get(b"k"), Err(Error::NoSuchKeyspace { .. })));
    assert!(matches!(
        db.keyspace("a"),
        Err(Error::NoSuchKeyspace { .. })
    ));
    let again = new_keyspace(&db, "a");
    assert!(
        again.get(b"k").unwrap().is_none(),
        "a name's second life begins empty"
    );
    drop((a, b, again));
    db.close().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    assert_eq!(db.keyspaces(), ["a", "b"]);
    assert!(db.keyspace("a").unwrap().get(b"k").unwrap().is_none());
    assert_eq!(
        db.keyspace("b").unwrap().get(b"k").unwrap().unwrap(),
        b"in b"
    );
}

#[test]
fn concurrent_updates_of_one_key_are_serialized() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = new_keyspace(&db, "data");
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..50 {
                    let add_one = |found: Option<&ringwood_lsm::ValueEntry>| {
                        let count = found.map_or(0, |found| {
                            u32::from_le_bytes(found.value[..].try_into().unwrap())
                        });
                        Update::Put((count + 1).to_le_bytes().to_vec())
                    };
                    keyspace
                        .update(b"counter", Durability::Buffered, add_one)
                        .unwrap();
                }
            });
        }
    });
    assert_eq!(
        keyspace.get(b"counter").unwrap().unwrap(),
        400u32.to_le_bytes()
    );
}

#[test]
fn a_read_limited_to_memory_does_not_wait_for_the_disk() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = db.create_keyspace("data", small_tables()).unwrap();
    keyspace.put(b"k", b"v", Durability::Buffered).unwrap();
    let memory = ReadOptions {
        tier: ReadTier::Memory,
        ..ReadOptions::default()
    };
    assert_eq!(
        keyspace.get_with(b"k", &memory).unwrap().unwrap().value,
        b"v"
    );
    db.flush().unwrap();
    assert!(matches!(
        keyspace.get_with(b"k", &memory),
        Err(Error::WouldBlock)
    ));
    assert_eq!(keyspace.get(b"k").unwrap().unwrap(), b"v");
    assert_eq!(
        keyspace.get_with(b"k", &memory).unwrap().unwrap().value,
        b"v"
    );
    let keys: [&[u8]; 3] = [b"k", b"missing", b"k"];
    let found = keyspace.multi_get(&keys, &ReadOptions::default());
    let values: Vec<_> = found
        .into_iter()
        .map(|one| one.unwrap().map(|f| f.value))
        .collect();
    assert!(values[0].is_some() && values[1].is_none() && values[2].is_some());
}

#[test]
fn checkpoint_opens_as_an_independent_store() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = db.create_keyspace("data", small_tables()).unwrap();
    for i in 0..5000 {
        keyspace
            .put(&key(i), &value(i, 0), Durability::Buffered)
            .unwrap();
    }
    let copy = TempDir::new_in(directory.path().parent().unwrap()).unwrap();
    let copy_path = copy.path().join("copy");
    db.checkpoint(&copy_path).unwrap();
    for i in 0..5000 {
        keyspace.delete(&key(i), Durability::Buffered).unwrap();
    }
    keyspace.compact().unwrap();
    let copied = Db::open(Options::new(&copy_path)).unwrap();
    let keyspace = copied.keyspace("data").unwrap();
    for i in 0..5000 {
        assert_eq!(keyspace.get(&key(i)).unwrap().unwrap(), value(i, 0));
    }
    assert!(
        db.checkpoint(&copy_path).is_err(),
        "it is not empty any more"
    );
}

#[test]
fn open_rejects_a_missing_or_already_open_store() {
    let directory = TempDir::new().unwrap();
    let missing = Options {
        create: false,
        ..small(&directory)
    };
    assert!(matches!(Db::open(missing), Err(Error::NotFound { .. })));
    let db = Db::open(small(&directory)).unwrap();
    assert!(matches!(
        Db::open(small(&directory)),
        Err(Error::Locked { .. })
    ));
    db.close().unwrap();
    Db::open(small(&directory)).unwrap();
}

#[test]
fn approximate_len_is_close_to_the_size_of_the_range() {
    let directory = TempDir::new().unwrap();
    let db = Db::open(small(&directory)).unwrap();
    let keyspace = db.create_keyspace("data", small_tables()).unwrap();
    let measure = |from: u32, to: u32| keyspace.approximate_len(&key(from), &key(to)).unwrap();
    assert_eq!(measure(0, 10_000), 0);
    // Use incompressible values, so that the sizes are known.
    let random = |i: u32| -> Vec<u8> {
        let mut x = u64::from(i) + 1;
        let byte = |_| {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            x.to_le_bytes()[3]
        };
        (0..200).map(byte).collect()
    };
    for i in 0..10_000 {
        let value = random(i);
        keyspace.put(&key(i), &value, Durability::Buffered).unwrap();
    }
    db.flush().unwrap();
    keyspace.compact().unwrap();
    for (from, to) in [(0, 10_000), (0, 5000), (2500, 2600), (9990, 10_000)] {
        let expected = u64::from(to - from) * 213;
        let found = measure(from, to);
        let slack = expected / 10 + 8 * 1024;
        assert!(found.abs_diff(expected) < slack, "{from}..{to}: {found}");
    }
    assert_eq!(measure(20_000, 30_000), 0);
    assert!(keyspace.approximate_len(b"b", b"a").is_err());
}

#[test]
fn inverted_ranges_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options::new(directory.path())).unwrap();
    let space = new_keyspace(&db, "data");
    space.put(b"b", b"", Durability::Buffered).unwrap();
    let range = |lower, upper| space.range((lower, upper), &ReadOptions::default());
    for upper in [Bound::Included(&b"a"[..]), Bound::Excluded(b"a")] {
        let inverted = range(Bound::Included(b"b"), upper);
        assert!(matches!(inverted, Err(Error::InvertedRange)));
    }
    assert!(range(Bound::Included(b"b"), Bound::Included(b"b")).is_ok());
    let inverted = space.compact_range(b"b", b"a");
    assert!(matches!(inverted, Err(Error::InvertedRange)));
    space.compact_range(b"b", b"b").unwrap();
}

#[test]
fn synced_sequence_number_follows_syncs_and_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let open = || Db::open(Options::new(directory.path())).unwrap();
    let db = open();
    let before = db.synced();
    let space = new_keyspace(&db, "data");
    let buffered = space.put(b"a", b"", Durability::Buffered).unwrap();
    assert!(before < buffered && db.synced() < buffered);
    let synced = space.put(b"b", b"", Durability::Synced).unwrap();
    assert_eq!(db.synced(), synced);
    let later = space.put(b"c", b"", Durability::Buffered).unwrap();
    db.sync().unwrap();
    assert_eq!(db.synced(), later);
    db.close().unwrap();
    let db = open();
    assert_eq!(db.open_report().last_change, later);
    assert_eq!(db.synced(), later);
}

/// The memtable's hash index grows several times.
#[test]
fn large_memtable_finds_every_key() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options::new(directory.path())).unwrap();
    let data = new_keyspace(&db, "data");
    for key in (0..10_000_u32).step_by(2) {
        data.put(&key.to_le_bytes(), &[0; 1000], Durability::Buffered)
            .unwrap();
    }
    for key in 0..10_000_u32 {
        assert_eq!(
            data.get(&key.to_le_bytes()).unwrap().is_some(),
            key % 2 == 0
        );
    }
    assert_eq!(db.statistics().gets_from_memtable, 5000);
    assert_eq!(db.statistics().records_written, 5000);
}

#[test]
#[ignore = "slow"]
fn deleted_run_of_keys_is_compacted_without_waiting_for_an_idle_period() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options {
        threads: 0,
        ..Options::new(directory.path())
    })
    .unwrap();
    let data = new_keyspace(&db, "data");
    for key in 0..30_000_u32 {
        data.put(&key.to_be_bytes(), b"", Durability::Buffered)
            .unwrap();
    }
    data.compact().unwrap();
    for key in 0..10_000_u32 {
        data.delete(&key.to_be_bytes(), Durability::Buffered)
            .unwrap();
    }
    db.flush().unwrap();
    run_jobs(&db);
    assert_eq!(db.statistics().keyspaces[0].table_entries, 20_000);
}

#[test]
fn memory_tier_get_reads_from_the_page_cache() {
    use ringwood_env::{Disk, OpenMode, RealDisk};
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options::new(directory.path())).unwrap();
    let data = new_keyspace(&db, "data");
    for key in 0..100 {
        data.put(
            &[key],
            &vec![key; 100 * usize::from(key)],
            Durability::Buffered,
        )
        .unwrap();
    }
    db.flush().unwrap();
    // Opens the table and the value log.
    data.get(&[99]).unwrap();
    // Not every file system supports reads from the cache only.
    let any = RealDisk
        .open(&directory.path().join("CURRENT"), OpenMode::Read)
        .unwrap();
    let can_say = any.read_cached_at(&mut [0], 0);
    let at_once = ReadOptions {
        tier: ReadTier::Memory,
        ..ReadOptions::default()
    };
    for key in [10, 80] {
        match data.get_with(&[key], &at_once) {
            Err(Error::WouldBlock) => assert!(!can_say),
            found => assert_eq!(
                found.unwrap().unwrap().value,
                vec![key; 100 * usize::from(key)]
            ),
        }
    }
}
