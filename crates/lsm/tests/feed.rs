//! The change feed, and stores that are only read.

#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, dead_code)]

mod store_kit;

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use ringwood_env::{CrashMode, FaultyDisk, SeededRandom};
use ringwood_lsm::Durability::{Buffered, Synced};
use ringwood_lsm::{
    ChangeFeed, Db, Error, Keyspace, KeyspaceOptions, Operation, Options, ReadOptions, SeqNo,
};
use store_kit::key;

type Copy = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(options: Options) -> (Db, Keyspace) {
    let db = Db::open(options).unwrap();
    let data = db
        .keyspace("data")
        .or_else(|_| db.create_keyspace("data", KeyspaceOptions::default()));
    (db, data.unwrap())
}

fn copy_of(data: &Keyspace) -> Copy {
    let all = data
        .range((Unbounded, Unbounded), &ReadOptions::default())
        .unwrap();
    all.entries()
        .map(Result::unwrap)
        .map(|(key, value)| (key, value.to_vec()))
        .collect()
}

fn follow(feed: &mut ChangeFeed, copy: &mut Copy) -> Result<(), Error> {
    loop {
        let changes = feed.poll()?;
        if changes.is_empty() {
            return Ok(());
        }
        for change in changes {
            match change.operation {
                Operation::Put(value) | Operation::PutExpiring(value, _) => {
                    drop(copy.insert(change.key, value))
                }
                Operation::Delete => drop(copy.remove(&change.key)),
                Operation::DeleteRange(end) => {
                    copy.retain(|key, _| !(&change.key..&end).contains(&key))
                }
            }
        }
    }
}

/// Lives of a store that end in every way, and a follower; how often that had to begin anew.
fn lives(seed: u64, log_len_kept: u64) -> u32 {
    let random = SeededRandom::new(seed);
    let mut disk = FaultyDisk::new(seed);
    let (mut copy, mut position, mut anew) = (Copy::new(), SeqNo::ZERO, 0);
    for _ in 0..6 {
        let (db, data) = open(Options {
            log_len_kept,
            ..store_kit::options(&disk)
        });
        if db.open_report().created {
            data.put(b"first", b"", Synced).unwrap();
        }
        let mut feed = db.changes(position);
        for _ in 0..*random.pick(&[0, 3, 60]) {
            let i = u32::try_from(random.below(200)).unwrap();
            let value = vec![7; random.index(3000)];
            let durability = *random.pick(&[Buffered, Buffered, Buffered, Synced]);
            match random.below(12) {
                0 => db.flush().unwrap(),
                1 => {
                    if let Err(error) = follow(&mut feed, &mut copy) {
                        assert!(matches!(error, Error::ChangesGone { .. }), "{error}");
                        (copy, feed) = (copy_of(&data), db.changes(db.snapshot().seq()));
                        anew += 1;
                    }
                    assert!(copy == copy_of(&data), "seed {seed}");
                }
                2 => drop(data.delete(&key(i), durability).unwrap()),
                3 => drop(data.delete_range(&key(i), &key(i + 9), durability).unwrap()),
                4 => drop(
                    data.put_expiring(&key(i), &value, u64::MAX, durability)
                        .unwrap(),
                ),
                _ => drop(data.put(&key(i), &value, durability).unwrap()),
            }
            while let Some(job) = db.next_job() {
                db.run(job).unwrap();
            }
        }
        position = feed.position();
        if random.chance(0.7) {
            disk = disk.image(seed);
            disk.crash(CrashMode::LoseAll);
        }
    }
    anew
}

#[test]
fn feed_1_feed_2_a_follower_has_what_the_store_has_or_is_told() {
    assert!((0..100).map(|seed| lives(seed, 0)).sum::<u32>() > 100);
    for seed in 0..200 {
        assert_eq!(lives(seed, u64::MAX), 0, "seed {seed}");
    }
}

#[test]
fn a_follower_keeps_up_with_writers_on_a_real_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (db, data) = open(Options {
        log_len_kept: 1 << 30,
        memtable_len: Some(256 << 10),
        ..Options::new(directory.path())
    });
    let (mut feed, mut copy) = (db.changes(SeqNo::ZERO), Copy::new());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for i in 0..3000 {
                data.put(
                    &key(i),
                    &[1; 1000],
                    if i % 100 < 10 { Synced } else { Buffered },
                )
                .unwrap();
            }
        });
        while !writer.is_finished() {
            follow(&mut feed, &mut copy).unwrap();
        }
    });
    follow(&mut feed, &mut copy).unwrap();
    assert_eq!(copy.len(), 3000);
    assert!((500..1100).contains(&db.changes(SeqNo::ZERO).poll().unwrap().len()));
    assert!(matches!(
        db.changes(SeqNo::new(3001)).poll(),
        Err(Error::ChangesGone { .. })
    ));
    db.close().unwrap();
    assert!(matches!(feed.poll(), Err(Error::Closed)));
}

#[test]
fn no_more_log_is_kept_than_was_asked_for() {
    let (db, data) = open(Options {
        log_len_kept: 100_000,
        ..store_kit::options(&FaultyDisk::new(1))
    });
    for i in 0..500 {
        data.put(&key(i), &[1; 1000], Buffered).unwrap();
        while let Some(job) = db.next_job() {
            db.run(job).unwrap();
        }
    }
    db.flush().unwrap();
    assert!((100_000..200_000).contains(&db.statistics().log_disk_bytes));
    assert_eq!(db.changes(SeqNo::new(430)).poll().unwrap().len(), 70);
}

#[test]
fn who_only_reads_changes_no_byte_even_after_a_crash() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(store_kit::options(&disk));
    data.put(b"flushed", &[1; 5000], Synced).unwrap();
    db.flush().unwrap();
    data.put(b"logged", b"2", Synced).unwrap();
    data.put_expiring(b"expired", b"3", 2_000_000, Synced)
        .unwrap();
    let disk = store_kit::after_a_crash(&disk);
    let files = || -> Vec<_> {
        disk.paths()
            .into_iter()
            .map(|path| (disk.read_file(&path), path))
            .collect()
    };
    let before = files();

    let later = ringwood_env::ManualClock::new(3_000_000).into();
    let options = Options {
        read_only: true,
        threads: 2,
        ..store_kit::options_by(&disk, &later)
    };
    let (db, data) = open(options.clone());
    assert_eq!(copy_of(&data).len(), 2);
    assert!(db.verify().unwrap().is_clean() && db.next_job().is_none());
    let refused = [
        data.put(b"k", b"v", Buffered).err(),
        data.compact().err(),
        db.flush().err(),
        db.sync().err(),
        db.drop_keyspace("data").err(),
        db.create_keyspace("more", KeyspaceOptions::default()).err(),
        ringwood_lsm::repair(&options).err(),
        ringwood_lsm::reset_clock(&options).err(),
    ];
    assert!(
        refused
            .iter()
            .all(|error| matches!(error, Some(Error::ReadOnly))),
        "{refused:?}"
    );
    db.check_directory();
    db.close().unwrap();
    assert!(files() == before);
}

#[test]
fn readers_share_a_store_with_each_other_and_with_no_writer() {
    let directory = tempfile::tempdir().unwrap();
    let open = |read_only| {
        Db::open(Options {
            read_only,
            ..Options::new(directory.path())
        })
    };
    assert!(matches!(open(true), Err(Error::NotFound { .. })));
    let writer = open(false).unwrap();
    assert!(matches!(open(true), Err(Error::Locked { .. })));
    drop(writer);
    let _readers = [open(true).unwrap(), open(true).unwrap()];
    assert!(matches!(open(false), Err(Error::Locked { .. })));
}
