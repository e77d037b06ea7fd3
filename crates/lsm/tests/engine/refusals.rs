//! Tests of system calls that fail without effect. They fail one operation, not the whole store.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ringwood_env::faulty::{Class, Delay, Failure, Fault, FaultPlan, Operation};
use ringwood_env::{CrashMode, Disk, FaultyDisk, ManualClock};
use ringwood_lsm::{
    Batch, Compression, Db, Durability, Error, Keyspace, KeyspaceOptions, Options, ReadOptions,
    TargetProblem, verify,
};

use crate::store_kit::{new_keyspace, run_jobs};

struct Site {
    disk: FaultyDisk,
    db: Db,
    space: Keyspace,
}

fn options(disk: &FaultyDisk) -> Options {
    let mut options = Options::new("store");
    options.disk = Arc::new(disk.clone());
    options.threads = 0;
    options.memory_budget = 8 << 20;
    options
}

fn site() -> Site {
    let disk = FaultyDisk::new(7);
    let db = Db::open(options(&disk)).unwrap();
    let space = new_keyspace(&db, "data");
    Site { disk, db, space }
}

impl Site {
    fn put(&self, n: u64) -> Result<(), Error> {
        let written = self
            .space
            .put(&n.to_be_bytes(), &[7; 100], Durability::Synced);
        written.map(drop)
    }

    /// Creates overlapping tables, so that a get may have to open each of them.
    fn make_tables(&self, count: u64) {
        for n in 0..count {
            self.put(n).unwrap();
            self.db.flush().unwrap();
        }
    }

    fn fail(&self, on: Class, fault: Fault) {
        let all = Failure::for_good(on, 1, fault);
        self.disk.set_plan(FaultPlan::fail(all));
    }

    fn mend(&self) {
        self.disk.set_plan(FaultPlan::default());
    }

    fn check_all(&self, count: u64) {
        for n in 0..count {
            assert!(self.space.get(&n.to_be_bytes()).unwrap().is_some(), "{n}");
        }
    }
}

#[test]
fn latch_2_failed_file_creation_fails_only_that_call() {
    for fault in [Fault::TooManyFiles, Fault::Denied] {
        let site = site();
        site.make_tables(3);
        site.put(3).unwrap();
        site.fail(Class::Only(Operation::Create), fault);
        let refused = site.db.flush();
        assert!(matches!(refused, Err(Error::Io { .. })), "{refused:?}");
        assert!(site.db.failure().is_none(), "{fault:?}");
        site.put(4).unwrap();
        site.mend();
        site.db.flush().unwrap();
        site.check_all(5);
    }
}

#[test]
fn latch_2_failure_to_open_a_directory_does_not_count_as_a_failed_sync() {
    let site = site();
    site.put(0).unwrap();
    site.fail(Class::Only(Operation::SyncDir), Fault::TooManyFiles);
    assert!(site.db.flush().is_err());
    assert!(site.db.failure().is_none());
    site.mend();
    site.db.flush().unwrap();
    site.check_all(1);
}

#[test]
fn latch_4_tables_are_closed_when_file_descriptors_run_out() {
    let site = site();
    site.make_tables(8);
    site.check_all(8);
    assert!(site.db.statistics().open_tables >= 4);
    // The next open fails only once, as if closing other files had helped.
    for on in [Operation::Open, Operation::Create] {
        let once = Failure::once(Class::Only(on), 1, Fault::TooManyFiles);
        site.disk.set_plan(FaultPlan::fail(once));
        site.put(8).unwrap();
        site.db.flush().unwrap();
        site.check_all(9);
        site.mend();
    }
    assert!(site.db.failure().is_none());
}

#[test]
fn running_out_of_file_descriptors_in_gets_does_not_fail_the_store() {
    let site = site();
    site.make_tables(8);
    site.fail(Class::Only(Operation::Open), Fault::TooManyFiles);
    let shown = (0..8_u64).map(|n| site.space.get(&n.to_be_bytes()));
    let shown: Vec<_> = shown.collect();
    assert!(
        shown
            .iter()
            .all(|get| !matches!(get, Err(Error::Failed { .. })))
    );
    site.mend();
    site.check_all(8);
    site.put(9).unwrap();
}

#[test]
fn flush_and_checkpoint_ignore_the_failure_of_a_concurrent_compaction() {
    let site = site();
    let other = site
        .db
        .create_keyspace("other", KeyspaceOptions::default())
        .unwrap();
    let put_both = || {
        site.put(0).unwrap();
        other.put(b"key", b"value", Durability::Buffered).unwrap();
    };
    for _ in 0..12 {
        put_both();
        site.db.flush().unwrap();
    }
    let unreadable = Failure::for_good(Class::Only(Operation::Read), 1, Fault::Io).of(".sst");
    site.disk.set_plan(FaultPlan {
        delays: vec![Delay {
            on: Class::Writes,
            suffix: ".sst",
            chance: 1.0,
            by: Duration::from_secs(1),
        }],
        ..FaultPlan::fail(unreadable)
    });
    for wait in [Db::flush, |db: &Db| db.checkpoint(Path::new("copy"))] {
        put_both();
        // A compaction cannot read its inputs while the first of the two tables is written.
        let job = loop {
            match site.db.next_job().unwrap() {
                job if format!("{job:?}").contains("compact") => break job,
                job => site.db.run(job).unwrap(),
            }
        };
        let beside = Mutex::new(Some((site.db.clone(), job)));
        site.disk.on_delay(move |_| {
            if let Some((db, job)) = beside.lock().unwrap().take() {
                db.run(job).unwrap_err();
            }
        });
        wait(&site.db).unwrap();
    }
    assert_eq!(site.db.statistics().job_failures, 2);
    site.mend();
    site.check_all(1);
}

/// Otherwise writes would stall indefinitely with no indication of the cause.
#[test]
fn long_write_stall_reports_the_unreadable_table_that_causes_it() {
    let (disk, clock) = (FaultyDisk::new(7), Arc::new(ManualClock::default()));
    let mut options = options(&disk);
    options.clock = Arc::clone(&clock) as _;
    let db = Db::open(options).unwrap();
    let space = new_keyspace(&db, "data");
    // Make all tables overlap.
    let submit = || {
        let mut batch = Batch::new();
        for key in [b"a", b"z"] {
            batch.put(space.id(), key, &[7; 100]).unwrap();
        }
        let ticket = db.submit(&batch, Durability::Buffered)?;
        let writer = db.next_job().unwrap();
        db.run(writer).unwrap();
        ticket.wait()
    };
    let unreadable = Failure::for_good(Class::Only(Operation::Read), 1, Fault::Io).of(".sst");
    disk.set_plan(FaultPlan::fail(unreadable));
    let stopped = (0..1000).find_map(|_| {
        let refused = submit().err();
        if refused.is_none() {
            db.flush().unwrap();
        }
        refused
    });
    let stopped = stopped.expect("tables pile up");
    assert!(matches!(stopped, Error::Stalled), "{stopped}");
    let mut jobs = (0..100).map_while(|_| db.next_job());
    assert!(jobs.any(|job| db.run(job).is_err()), "nothing is read");
    assert!(matches!(submit(), Err(Error::Stalled)), "it is tried again");
    clock.advance(Duration::from_secs(10));
    let blocked = submit().unwrap_err();
    assert!(matches!(blocked, Error::Blocked { .. }), "{blocked}");
    assert!(blocked.to_string().contains(".sst"), "{blocked}");
    disk.set_plan(FaultPlan::default());
    run_jobs(&db);
    submit().unwrap();
}

fn problem_of(made: Result<(), Error>) -> TargetProblem {
    match made {
        Err(Error::CheckpointTarget { problem, .. }) => problem,
        other => panic!("{other:?}"),
    }
}

#[test]
fn checkpoint_2_invalid_target_is_rejected_before_any_file_is_created() {
    let site = site();
    site.make_tables(2);
    site.disk.create_dir_all(Path::new("full/thing")).unwrap();
    site.disk.create_dir_all(Path::new("empty")).unwrap();
    let problem = |path: &str| problem_of(site.db.checkpoint(Path::new(path)));
    assert!(matches!(problem("full"), TargetProblem::NotEmpty));
    assert!(matches!(problem("store"), TargetProblem::NotEmpty));
    assert!(matches!(
        problem("store/copy"),
        TargetProblem::InsideTheStore
    ));
    assert!(matches!(
        problem("empty/../store/copy"),
        TargetProblem::InsideTheStore
    ));
    assert!(matches!(problem("missing/copy"), TargetProblem::NoParent));
    assert!(matches!(
        problem("store/CURRENT"),
        TargetProblem::NotADirectory
    ));
    let names = |path: &str| site.disk.read_dir(Path::new(path)).unwrap().len();
    assert_eq!((names(""), names("full"), names("empty")), (3, 1, 0));
    site.db.checkpoint(Path::new("empty")).unwrap();
    site.put(2).unwrap();
}

#[test]
fn checkpoint_2_and_3_failed_checkpoint_leaves_no_files_and_the_store_writable() {
    for (on, fault) in [
        (Operation::Link, Fault::Io),
        (Operation::Link, Fault::NoSpace),
        (Operation::CreateDir, Fault::Denied),
    ] {
        let site = site();
        site.make_tables(3);
        site.fail(Class::Only(on), fault);
        let made = site.db.checkpoint(Path::new("copy"));
        assert!(
            matches!(made, Err(Error::CheckpointNotMade { .. })),
            "{made:?}"
        );
        site.mend();
        assert!(
            site.disk.read_dir(Path::new("copy")).is_err(),
            "{on:?} {fault:?}"
        );
        assert!(site.db.failure().is_none());
        site.put(3).unwrap();
        site.db.checkpoint(Path::new("copy")).unwrap();
    }
}

#[test]
fn checkpoint_3_fresh_volume_is_accepted_and_keeps_its_own_entries() {
    let site = site();
    site.make_tables(2);
    let volume = Path::new("volume");
    site.disk
        .create_dir_all(&volume.join("lost+found"))
        .unwrap();
    let keep = site
        .disk
        .open(&volume.join(".keep"), ringwood_env::OpenMode::CreateNew);
    drop(keep.unwrap());
    site.fail(Class::Only(Operation::Link), Fault::Io);
    let made = site.db.checkpoint(volume);
    assert!(
        matches!(made, Err(Error::CheckpointNotMade { .. })),
        "{made:?}"
    );
    site.mend();
    assert_eq!(site.disk.read_dir(volume).unwrap().len(), 2);
    site.db.checkpoint(volume).unwrap();
}

#[test]
fn checkpoint_copies_tables_that_it_cannot_link_and_reports_progress() {
    let site = site();
    site.make_tables(5);
    site.fail(Class::Only(Operation::Link), Fault::OtherFileSystem);
    let mut told = Vec::new();
    site.db
        .checkpoint_with(Path::new("copy"), |now| told.push(now))
        .unwrap();
    let last = *told.last().unwrap();
    assert_eq!(
        (last.tables_done, last.bytes_done),
        (last.tables, last.bytes)
    );
    assert!(last.tables >= 1 && last.bytes_copied == last.bytes);
    assert!(told.is_sorted_by_key(|now| now.bytes_done));
    assert_eq!(site.db.checkpoint_progress(), None);
    site.mend();
    site.put(5).unwrap();
    let copy = Options {
        path: "copy".into(),
        create: false,
        ..options(&site.disk)
    };
    let copy = Db::open(copy).unwrap();
    let space = copy.keyspace("data").unwrap();
    for n in 0..5_u64 {
        assert!(space.get(&n.to_be_bytes()).unwrap().is_some());
    }
    assert!(space.get(&5_u64.to_be_bytes()).unwrap().is_none());
}

/// Writes continue while a checkpoint flushes the memtables, and are not included in it.
#[test]
fn checkpoint_1_writes_continue_during_the_flush_and_the_copy_is_consistent() {
    let directory = tempfile::tempdir().unwrap();
    let mut options = Options::new(directory.path().join("store"));
    // Give the memtables room for all writes, so that backpressure does not delay the writer.
    options.memory_budget = 256 << 20;
    let db = Db::open(options).unwrap();
    let spaces = ["a", "b"].map(|name| {
        // Disable compression, so that the flush time is proportional to the bytes written.
        let options = KeyspaceOptions {
            compression: Compression::None,
            ..KeyspaceOptions::default()
        };
        db.create_keyspace(name, options).unwrap()
    });
    let put_both = |n: u64| {
        let mut batch = ringwood_lsm::Batch::new();
        for space in &spaces {
            batch.put(space.id(), b"count", &n.to_be_bytes()).unwrap();
            batch.put(space.id(), &n.to_be_bytes(), &[5; 2000]).unwrap();
        }
        db.write(&batch, Durability::Buffered).unwrap();
    };
    let count_in = |space: &Keyspace| {
        let found = space.get_with(b"count", &ReadOptions::default()).unwrap();
        u64::from_be_bytes(found.unwrap().value[..].try_into().unwrap())
    };
    (0..1000).for_each(put_both);
    // Limit the rate to 1 MiB/s, so that the flush is slow.
    db.set_background_rate(Some(1 << 20));
    let copy = directory.path().join("copy");
    let mut written = 1000;
    thread::scope(|scope| {
        let making = scope.spawn(|| db.checkpoint(&copy));
        while !making.is_finished() {
            put_both(written);
            written += 1;
            thread::yield_now();
            if written > 1300 {
                db.set_background_rate(None);
            }
        }
        making.join().unwrap().unwrap();
    });
    assert!(written > 1300, "{written}: nobody wrote while it was made");
    let copy = Db::open(Options::new(copy)).unwrap();
    let counts = ["a", "b"].map(|name| count_in(&copy.keyspace(name).unwrap()));
    assert_eq!(counts[0], counts[1], "one moment");
    assert!((999..written).contains(&counts[0]));
    for name in ["a", "b"] {
        let space = copy.keyspace(name).unwrap();
        let has = |n: u64| space.get(&n.to_be_bytes()).unwrap().is_some();
        assert!((0..=counts[0]).all(has), "all before it");
        assert!(!(counts[0] + 1..written).any(has), "none behind it");
    }
}

#[test]
fn raising_the_background_rate_unblocks_a_throttled_flush() {
    let db = Db::open(Options {
        disk: Arc::new(FaultyDisk::new(1)),
        ..Options::new("/store")
    })
    .unwrap();
    let data = db.create_keyspace("data", KeyspaceOptions::default());
    let data = data.unwrap();
    data.put(b"k", &[1; 1000], Durability::Buffered).unwrap();
    db.set_background_rate(Some(1));
    let (done, flushed) = std::sync::mpsc::channel();
    let flusher = db.clone();
    std::thread::spawn(move || done.send(flusher.flush()));
    assert!(flushed.recv_timeout(Duration::from_millis(300)).is_err());
    db.set_background_rate(Some(1 << 30));
    flushed
        .recv_timeout(Duration::from_secs(10))
        .unwrap()
        .unwrap();
}

#[test]
fn unreadable_table_does_not_block_compactions_of_other_keyspaces() {
    for threads in [0, 1] {
        let disk = FaultyDisk::new(7);
        let fill = |db: &Db, name, tables| {
            let space = db.keyspace(name).unwrap();
            for _ in 0..tables {
                space.put(b"k", b"v", Durability::Synced).unwrap();
                db.flush().unwrap();
            }
        };
        let db = Db::open(options(&disk)).unwrap();
        for name in ["bad", "good"] {
            let eager = KeyspaceOptions {
                l0_trigger: 1,
                ..KeyspaceOptions::default()
            };
            db.create_keyspace(name, eager).unwrap();
            fill(&db, name, 3);
        }
        db.close().unwrap();
        let first = disk.paths().into_iter().find(|path| path.ends_with(".sst"));
        let unreadable = Failure::for_good(Class::Only(Operation::Read), 1, Fault::Io);
        disk.set_plan(FaultPlan::fail(unreadable.of(&first.unwrap())));
        // The clock is frozen, so a job that backs off is not retried.
        let clock = Arc::new(ManualClock::new(1_000_000));
        let db = Db::open(Options {
            threads,
            clock: clock.clone(),
            ..options(&disk)
        });
        let db = db.unwrap();
        let depth = |name| {
            let mut all = db.statistics().keyspaces.into_iter();
            all.find(|one| one.name == name).unwrap().l0_sublevels
        };
        let work_until = |is_done: &dyn Fn() -> bool| {
            for _ in (0..500).take_while(|_| !is_done()) {
                match threads {
                    0 => drop(db.next_job().map(|job| db.run(job))),
                    _ => thread::sleep(Duration::from_millis(10)),
                }
            }
        };
        work_until(&|| depth("good") == 0 && db.statistics().job_failures > 0);
        assert_eq!((depth("bad"), depth("good")), (3, 0), "{threads} threads");
        if threads > 0 {
            thread::sleep(Duration::from_millis(50));
            assert_eq!(db.statistics().job_failures, 1, "it rests");
        }
        disk.set_plan(FaultPlan::default());
        clock.advance(Duration::from_secs(1));
        work_until(&|| depth("bad") == 0);
        assert_eq!(depth("bad"), 0, "the rest has an end");
    }
}

#[test]
fn failing_flushes_of_two_keyspaces_are_retried_in_turn() {
    let site = site();
    let other = site.db.create_keyspace("other", KeyspaceOptions::default());
    other.unwrap().put(b"k", b"v", Durability::Synced).unwrap();
    site.put(0).unwrap();
    let refused = Failure::for_good(Class::Only(Operation::Create), 1, Fault::Denied);
    site.disk.set_plan(FaultPlan::fail(refused.of(".sst")));
    site.db.flush().unwrap_err();
    let mut tried = Vec::new();
    while tried.len() < 4 {
        let job = site.db.next_job().unwrap();
        let name = format!("{job:?}");
        tried.extend(site.db.run(job).err().map(|_| name));
    }
    assert!(tried.is_sorted_by(|one, next| one != next), "{tried:?}");
}

#[test]
fn store_works_with_the_largest_option_values() {
    let disk = FaultyDisk::new(7);
    let largest = Options {
        memory_budget: usize::MAX,
        cache_len_max: Some(usize::MAX),
        memtable_len: Some(usize::MAX / 2),
        log_len_kept: u64::MAX,
        subcompactions: Some(usize::MAX),
        background_rate: Some(u64::MAX),
        open_tables_max: usize::MAX,
        clock_leap_max: Duration::MAX,
        ..options(&disk)
    };
    for (l0_trigger, log_len_max) in [(1, None), (usize::MAX - 1, Some(u64::MAX))] {
        let db = Db::open(Options {
            log_len_max,
            ..largest.clone()
        });
        let db = db.unwrap();
        let options = KeyspaceOptions {
            table_len: u64::MAX,
            level_ratio: 100,
            l0_trigger,
            l0_stop: usize::MAX,
            ..KeyspaceOptions::default()
        };
        let space = db.create_keyspace(&format!("of-{l0_trigger}"), options);
        let space = space.unwrap();
        for _ in 0..40 {
            space.put(b"k", &[7; 10_000], Durability::Synced).unwrap();
            db.flush().unwrap();
            run_jobs(&db);
        }
        space.compact().unwrap();
        assert_eq!(space.get(b"k").unwrap().unwrap().len(), 10_000);
        assert_eq!(db.statistics().job_failures, 0);
        db.close().unwrap();
    }
}

#[test]
fn wal_6_open_with_background_threads_rewrites_the_replayed_log() {
    let Site { disk, db, space } = site();
    space.put(b"k", b"needle", Durability::Synced).unwrap();
    disk.crash(CrashMode::LoseAll);
    drop((space, db));
    for path in disk.paths() {
        let bytes = disk.read_file(&path).unwrap();
        if let Some(at) = bytes.windows(6).position(|bytes| bytes == b"needle") {
            disk.flip(&path, at, 0);
        }
    }
    let healed = || verify(&options(&disk)).unwrap().healed.len();
    assert_eq!(healed(), 1);
    let db = Db::open(Options {
        threads: 1,
        ..options(&disk)
    });
    disk.crash(CrashMode::LoseAll);
    drop(db.unwrap());
    assert_eq!(healed(), 0);
}

#[test]
fn open_reports_corruption_even_if_log_writes_also_fail() {
    let Site { disk, db, space } = site();
    let mut paths = disk.paths().into_iter();
    let manifest = paths.find(|path| path.contains("MANIFEST")).unwrap();
    let older = disk.read_file(&manifest).unwrap();
    let late = db.create_keyspace("late", KeyspaceOptions::default());
    late.unwrap().put(b"k", b"v", Durability::Synced).unwrap();
    disk.crash(CrashMode::LoseAll);
    drop((space, db));
    disk.write_file(&manifest, older);
    let refused = Failure::for_good(Class::Only(Operation::Write), 1, Fault::Io);
    for threads in [0, 1] {
        disk.set_plan(FaultPlan::fail(refused.clone().of(".log")));
        let opened = Db::open(Options {
            threads,
            ..options(&disk)
        });
        let error = opened.unwrap_err();
        assert!(matches!(error, Error::Corruption(_)), "{threads}: {error}");
    }
}
