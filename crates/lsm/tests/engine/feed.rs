//! Tests of the change feed and of read-only stores.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::{Arc, Mutex};

use ringwood_env::faulty::{Class, Delay};
use ringwood_env::{CrashMode, Disk, FaultPlan, FaultyDisk, OpenMode, SeededRandom};
use ringwood_lsm::Durability::{Buffered, Synced};
use ringwood_lsm::{
    ChangeFeed, Db, Durability, Error, Keyspace, KeyspaceOptions, Operation, Options, ReadOptions,
    SeqNo,
};

use crate::store_kit;
use crate::store_kit::{after_a_crash, as_read_only, data_keyspace, key, options, run_jobs};

const LONG: [u8; 4096] = [1; 4096];

type Copy = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(options: Options) -> (Db, Keyspace) {
    let db = Db::open(options).unwrap();
    let data = data_keyspace(&db, KeyspaceOptions::default());
    (db, data)
}

fn keeping(disk: &FaultyDisk, log_len_kept: u64) -> Options {
    Options {
        log_len_kept,
        ..options(disk)
    }
}

fn first_file(disk: &FaultyDisk, ending: &str) -> String {
    disk.paths()
        .into_iter()
        .filter(|path| path.ends_with(ending))
        .min()
        .unwrap()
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

/// Restarts a store in every way while a follower reads its feed. Returns how often the follower
/// had to start over.
fn lives(seed: u64, log_len_kept: u64) -> u32 {
    let random = SeededRandom::new(seed);
    let mut disk = FaultyDisk::new(seed);
    let (mut copy, mut position, mut anew) = (Copy::new(), SeqNo::ZERO, 0);
    for _ in 0..6 {
        let (db, data) = open(Options {
            log_len_kept,
            ..options(&disk)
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
            run_jobs(&db);
        }
        position = feed.position().after;
        if random.chance(0.7) {
            disk = disk.image(seed);
            disk.crash(CrashMode::LoseAll);
        }
    }
    anew
}

#[test]
#[ignore = "slow"]
fn feed_1_feed_2_follower_matches_the_store_or_gets_changes_gone() {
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
fn log_retention_follows_log_len_kept() {
    let (db, data) = open(Options {
        log_len_kept: 100_000,
        ..options(&FaultyDisk::new(1))
    });
    for i in 0..500 {
        data.put(&key(i), &[1; 1000], Buffered).unwrap();
        run_jobs(&db);
    }
    db.flush().unwrap();
    assert!((100_000..200_000).contains(&db.statistics().log_disk_bytes));
    assert_eq!(db.changes(SeqNo::new(430)).poll().unwrap().len(), 70);
}

#[test]
fn read_only_store_changes_no_file_even_after_a_crash() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(options(&disk));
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
fn read_only_opens_share_a_store_but_exclude_a_writer() {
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

#[test]
fn feed_2_read_only_store_returns_no_change_that_a_crash_can_lose() {
    let disk = FaultyDisk::new(1);
    let (_db, data) = open(options(&disk));
    data.put(b"k", b"v", Buffered).unwrap();
    let killed = disk.image(0);
    let (reader, _) = open(as_read_only(options(&killed)));
    let seen = reader.changes(SeqNo::ZERO).poll().unwrap();
    let (_db, data) = open(options(&after_a_crash(&killed)));
    assert!(
        seen.is_empty() || data.get(b"k").unwrap().is_some(),
        "taken back: {seen:?}"
    );
}

#[test]
fn feed_1_resuming_on_a_restored_checkpoint_returns_changes_gone() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(keeping(&disk, u64::MAX));
    data.put(b"a", b"", Synced).unwrap();
    db.checkpoint(Path::new("/backup")).unwrap();
    data.put(b"undone", b"", Synced).unwrap();
    let mut feed = db.changes(SeqNo::ZERO);
    feed.poll().unwrap();

    let (db, data) = open(Options {
        path: "/backup".into(),
        ..keeping(&disk, u64::MAX)
    });
    data.put(b"passed over", b"", Synced).unwrap();
    data.put(b"z", b"", Synced).unwrap();
    let polled = db.resume_changes(feed.position());
    assert!(
        matches!(polled, Err(Error::ChangesGone { .. })),
        "{polled:?}"
    );
}

#[test]
fn feed_1_resuming_after_a_repair_deleted_keys_returns_changes_gone() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(keeping(&disk, u64::MAX));
    let position = db
        .changes(data.put(b"lost", &LONG, Synced).unwrap())
        .position();
    assert!(db.resume_changes(position).is_ok());
    db.flush().unwrap();
    db.close().unwrap();
    disk.remove_file(Path::new(&first_file(&disk, ".vlog")))
        .unwrap();
    ringwood_lsm::repair(&options(&disk)).unwrap();
    let (db, data) = open(keeping(&disk, u64::MAX));
    assert!(data.get(b"lost").unwrap().is_none());
    data.put(b"z", b"", Synced).unwrap();
    let polled = db.resume_changes(position);
    assert!(
        matches!(polled, Err(Error::ChangesGone { .. })),
        "{polled:?}"
    );
}

#[test]
fn a_spare_segment_does_not_count_as_kept_log() {
    let disk = FaultyDisk::new(1);
    let options = Options {
        log_segment_len: 64 << 20,
        ..keeping(&disk, 1 << 20)
    };
    let (db, data) = open(options.clone());
    for i in 0..200 {
        data.put(&key(i), &LONG, Buffered).unwrap();
        run_jobs(&db);
    }
    db.flush().unwrap();
    db.close().unwrap();
    let (db, _) = open(options);
    assert_eq!(db.changes(SeqNo::new(199)).poll().unwrap().len(), 1);
}

#[test]
fn corruption_in_log_retained_only_for_feeds_does_not_prevent_opening() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(keeping(&disk, u64::MAX));
    for i in 0..50 {
        data.put(&key(i), &LONG, Buffered).unwrap();
    }
    db.flush().unwrap();
    db.close().unwrap();
    let oldest = disk.open(Path::new(&first_file(&disk, ".log")), OpenMode::Write);
    oldest.unwrap().write_at(&[9; 512], 8192).unwrap();
    Db::open(options(&disk)).unwrap();
}

/// Uses two keyspaces, torn writes, kills, and a different `log_len_kept` for each open.
#[test]
#[ignore = "slow"]
fn crash_leaves_a_prefix_of_the_writes_and_the_feed_matches_it() {
    for seed in 0..300 {
        let random = SeededRandom::new(seed);
        let mut disk = FaultyDisk::new(seed);
        let (mut history, mut durable) = (Vec::<(SeqNo, usize, u32)>::new(), 0);
        let (mut issued, mut count) = (vec![SeqNo::ZERO], 0);
        for life in 0..8 {
            let (db, data) = open(Options {
                memtable_len: Some(24 << 10),
                random: Arc::new(SeededRandom::new(life)),
                ..keeping(&disk, *random.pick(&[0, 0, 70_000, u64::MAX]))
            });
            let other = db
                .keyspace("other")
                .or_else(|_| db.create_keyspace("other", KeyspaceOptions::default()));
            let spaces = [data, other.unwrap()];
            let is_there = |(_, space, i): &(SeqNo, usize, u32)| {
                spaces[*space].get(&key(*i)).unwrap().is_some()
            };
            let left = history.iter().take_while(|one| is_there(one)).count();
            assert!(
                left >= durable && !history[left..].iter().any(is_there),
                "seed {seed}"
            );
            history.truncate(left);
            durable = left;
            for _ in 0..*random.pick(&[0, 2, 30]) {
                let (space, is_synced) = (usize::from(random.chance(0.05)), random.chance(0.1));
                count += 1;
                let durability = if is_synced { Synced } else { Buffered };
                let seq = spaces[space].put(&key(count), &LONG, durability).unwrap();
                assert!(seq > *issued.last().unwrap(), "seed {seed}");
                issued.push(seq);
                history.push((seq, space, count));
                run_jobs(&db);
                if is_synced {
                    durable = history.len();
                    let after = *random.pick(&issued);
                    match db.changes(after).poll() {
                        Ok(given) => {
                            let due = history.iter().map(|one| one.0).filter(|seq| *seq > after);
                            assert!(
                                due.take(given.len().max(1))
                                    .eq(given.iter().map(|one| one.seq)),
                                "seed {seed}"
                            );
                            assert!(
                                after == SeqNo::ZERO || history.iter().any(|one| one.0 == after),
                                "seed {seed}"
                            );
                        }
                        Err(error) => {
                            assert!(matches!(error, Error::ChangesGone { .. }), "{error}")
                        }
                    }
                }
            }
            if random.chance(0.8) {
                disk = disk.image(seed);
                if random.chance(0.8) {
                    disk.crash(*random.pick(&[
                        CrashMode::LoseAll,
                        CrashMode::Prefix,
                        CrashMode::Subset,
                    ]));
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn space_2_a_full_disk_keeps_no_log_for_feeds() {
    let disk = FaultyDisk::new(1);
    disk.set_capacity(Some(8 << 20));
    let clock = Arc::new(ringwood_env::ManualClock::new(1));
    let (db, data) = open(Options {
        log_len_kept: u64::MAX,
        ..store_kit::options_by(&disk, &clock)
    });
    for _ in 0..5000 {
        if data.put(b"k", &LONG, Buffered).is_err() {
            clock.advance(std::time::Duration::from_secs(1));
            run_jobs(&db);
            data.put(b"k", &LONG, Buffered).unwrap();
        }
        run_jobs(&db);
    }
}

#[test]
fn feed_2_buffered_write_after_a_synced_one_is_returned_only_if_durable() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(options(&disk));
    data.put(b"synced", b"", Synced).unwrap();
    data.put(b"buffered", &LONG, Buffered).unwrap();
    let given = db.changes(SeqNo::ZERO).poll().unwrap();
    let (_db, left) = open(options(&after_a_crash(&disk)));
    assert_eq!(given.len(), copy_of(&left).len());
}

#[test]
fn feed_returns_expiry_times() {
    let (db, data) = open(options(&FaultyDisk::new(1)));
    data.put_expiring(b"k", b"v", 1 << 50, Synced).unwrap();
    let given = db.changes(SeqNo::ZERO).poll().unwrap().remove(0);
    assert_eq!(
        given.operation,
        Operation::PutExpiring(b"v".to_vec(), 1 << 50)
    );
}

#[test]
fn poll_succeeds_while_a_flush_removes_older_log_segments() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(keeping(&disk, 70_000));
    for i in 0..100 {
        data.put(&key(i), &LONG, Synced).unwrap();
    }
    let beside = Mutex::new(Some(db.clone()));
    disk.on_delay(move |_| {
        let db = beside.lock().unwrap().take();
        db.inspect(|db| db.flush().unwrap());
    });
    disk.set_plan(FaultPlan {
        delays: vec![Delay {
            on: Class::Any,
            suffix: ".log",
            chance: 1.0,
            by: std::time::Duration::from_secs(1),
        }],
        ..FaultPlan::default()
    });
    assert_eq!(db.changes(SeqNo::new(99)).poll().unwrap().len(), 1);
    assert_eq!(db.statistics().flushes, 1);
}

/// Writes to a keyspace, drops it, lets the log free its space, and reopens the store after a
/// crash. Also returns the sequence number of the last write.
fn dropped_and_given_back(durability: Durability, log_len_kept: u64) -> (Db, Keyspace, SeqNo) {
    let disk = FaultyDisk::new(1);
    let options = |disk| Options {
        log_segment_len: 4 << 20,
        ..keeping(disk, log_len_kept)
    };
    let (db, data) = open(options(&disk));
    let mut last = SeqNo::ZERO;
    for i in 0..200 {
        last = data.put(&key(i), &LONG, durability).unwrap();
    }
    db.drop_keyspace("data").unwrap();
    run_jobs(&db);
    db.sync().unwrap();
    assert_eq!(db.synced(), last);
    let left = after_a_crash(&disk);
    let (db, data) = open(options(&left));
    (db, data, last)
}

#[test]
fn last_sequence_number_survives_releasing_the_log_of_a_dropped_keyspace() {
    for durability in [Synced, Buffered] {
        let (db, data, last) = dropped_and_given_back(durability, 0);
        assert_eq!(db.open_report().last_change, last);
        data.put(b"k", b"v", Synced).unwrap();
        assert_eq!(db.changes(last).poll().unwrap().len(), 1);
    }
}

#[test]
fn retained_log_is_complete_after_a_crash_without_any_flush() {
    let (db, data, _) = dropped_and_given_back(Buffered, u64::MAX);
    data.put(b"k", b"v", Synced).unwrap();
    assert_eq!(db.changes(SeqNo::ZERO).poll().unwrap().len(), 201);
}

#[test]
fn feed_1_read_only_position_of_a_lost_write_returns_changes_gone() {
    let disk = FaultyDisk::new(1);
    let (_db, data) = open(keeping(&disk, u64::MAX));
    data.put(b"synced", b"", Synced).unwrap();
    data.put(b"taken back", &LONG, Buffered).unwrap();
    let killed = disk.image(0);
    let (reader, data) = open(as_read_only(options(&killed)));
    let mut copy = copy_of(&data);
    let position = reader.changes(reader.snapshot().seq()).position();

    let (db, data) = open(keeping(&after_a_crash(&killed), u64::MAX));
    data.put(b"passed over", b"", Synced).unwrap();
    data.put(b"z", b"", Synced).unwrap();
    let followed = follow(&mut db.resume_changes(position).unwrap(), &mut copy);
    assert!(
        matches!(followed, Err(Error::ChangesGone { .. })),
        "{followed:?}, with {:?}",
        copy.keys()
            .map(|key| key.escape_ascii().to_string())
            .collect::<Vec<_>>()
    );
}

#[test]
fn feed_1_position_ahead_of_the_store_stays_invalid_after_new_writes() {
    let disk = FaultyDisk::new(1);
    open(keeping(&disk, u64::MAX)).0.close().unwrap();
    let older = disk.image(0);
    let (db, data) = open(keeping(&disk, u64::MAX));
    let undone = data.put(b"undone", b"", Synced).unwrap();
    let position = db.changes(undone).position();

    let (db, data) = open(keeping(&older, u64::MAX));
    let mut feed = db.resume_changes(position).unwrap();
    data.put(b"passed over", b"", Synced).unwrap();
    data.put(b"z", b"", Synced).unwrap();
    let polled = feed.poll();
    assert!(
        matches!(polled, Err(Error::ChangesGone { .. })),
        "{polled:?}"
    );
}
