//! Checks each ordering rule, both kept and broken, with the conflicting action between its steps.
//!
//! The action runs on the same thread, at an injected pause, wherever possible. That makes every
//! run deterministic.
//!
//! `cargo xtask crash` runs these tests and shows their reports.

use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::thread;

use ringwood_env::FaultyDisk;
use ringwood_lsm::plant::{IngestionPlant, Pause, Plant, at_next, plant};
use ringwood_lsm::{
    Db, Durability, Job, Keyspace, KeyspaceOptions, Options, ReadOptions, Snapshot,
};

const ALL: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Unbounded);

/// A description of the violation, if there was one.
type Found = Option<String>;

/// One way to look up a key.
type Look = fn(&Keyspace) -> Option<Vec<u8>>;

const LOOKS: [(&str, Look); 3] = [
    ("get", |space| {
        let found = space.get_with(b"k", &ReadOptions::default()).unwrap();
        found.map(|found| found.value.to_vec())
    }),
    ("multi_get", |space| {
        let mut found = space.multi_get(&[b"k"], &ReadOptions::default());
        let found = found.pop().unwrap().unwrap();
        found.map(|found| found.value.to_vec())
    }),
    ("range", |space| {
        let mut iter = space.range(ALL, &ReadOptions::default()).unwrap();
        iter.seek_to_first().unwrap();
        iter.valid().then(|| iter.value().to_vec())
    }),
];

#[test]
fn every_rule_of_order_is_needed_and_tested() {
    let _exclusive = crate::exclusive();
    type Scenario<'a> = &'a dyn Fn() -> Found;
    let read = || {
        LOOKS
            .iter()
            .find_map(|(name, look)| overwritten_in_a_read(name, *look))
    };
    let flush = || snapshot_taken_in_a_flush(Pause::Flush);
    let cases: [(Plant, Scenario<'_>); 3] = [
        (Plant::MomentBeforeView, &read),
        (Plant::MomentsBeforeInputs, &flush),
        (Plant::CurrentLogAfterMemtables, &log_begun_in_an_install),
    ];
    for (defect, scenario) in cases {
        plant(None);
        assert_eq!(scenario(), None, "{defect:?} is not planted");
        plant(Some(defect));
        let found = scenario().unwrap_or_else(|| panic!("{defect:?}: not found"));
        println!("{defect:?}: {found}");
    }
    // Check `lookup-1` separately for each way of reading.
    plant(Some(Plant::MomentBeforeView));
    for (name, look) in LOOKS {
        assert!(overwritten_in_a_read(name, look).is_some(), "{name}");
    }
    // This order alone is not required, as long as the inputs are chosen first.
    for defect in [None, Some(Plant::PublishedAfterSnapshots)] {
        plant(defect);
        assert_eq!(snapshot_taken_in_a_flush(Pause::Moments), None);
    }
    plant(None);
}

fn open(disk: &FaultyDisk) -> Db {
    let options = Options {
        memory_budget: 8 << 20,
        memtable_len: Some(32 << 10),
        log_segment_len: 64 << 10,
        threads: 0,
        disk: Arc::new(disk.clone()),
        ..Options::new("store")
    };
    Db::open(options).unwrap()
}

fn create(db: &Db, name: &str) -> Keyspace {
    db.create_keyspace(name, KeyspaceOptions::default())
        .unwrap()
}

fn put(space: &Keyspace, key: &[u8], value: &[u8]) {
    space.put(key, value, Durability::Buffered).unwrap();
}

/// Writes more than a memtable holds, which seals the earlier writes.
fn put_much(space: &Keyspace) {
    put(space, b"much", &[7; 40 << 10]);
}

/// lookup-1: a key is overwritten, and its older version compacted away, in the middle of a read.
fn overwritten_in_a_read(name: &str, look: Look) -> Found {
    let db = open(&FaultyDisk::new(1));
    let space = create(&db, "data");
    put(&space, b"k", b"old");
    let (store, inside) = (db.clone(), space.clone());
    at_next(Pause::Read, move || {
        put(&inside, b"k", b"new");
        store.flush().unwrap();
        inside.compact().unwrap();
    });
    let found = look(&space);
    let is_right = matches!(found.as_deref(), Some(b"old" | b"new"));
    (!is_right).then(|| format!("{name} found {found:?} of a key that always was there"))
}

/// A snapshot is taken between two versions of a key in the middle of a flush.
fn snapshot_taken_in_a_flush(pause: Pause) -> Found {
    let db = open(&FaultyDisk::new(1));
    let space = create(&db, "data");
    put(&space, b"k", b"1");
    put_much(&space);
    let taken: Arc<Mutex<Option<Snapshot>>> = Arc::default();
    let (store, inside, slot) = (db.clone(), space.clone(), Arc::clone(&taken));
    at_next(pause, move || {
        put(&inside, b"k", b"2");
        *slot.lock().unwrap() = Some(store.snapshot());
        put(&inside, b"k", b"3");
        put_much(&inside);
    });
    while let Some(job) = db.next_job() {
        db.run(job).unwrap();
    }
    let snapshot = taken.lock().unwrap().take();
    let options = ReadOptions {
        snapshot: Some(&snapshot.expect("there was a flush")),
        ..ReadOptions::default()
    };
    let found = space.get_with(b"k", &options).unwrap();
    let found = found.map(|found| found.value.to_vec());
    (found.as_deref() != Some(b"2")).then(|| format!("a snapshot shows {found:?}, not 2"))
}

/// `install-3`: a keyspace gets its first write, and a new log segment starts, while another
/// keyspace's flush determines the oldest log that is needed. The process is then killed.
fn log_begun_in_an_install() -> Found {
    let disk = FaultyDisk::new(1);
    let db = open(&disk);
    let (flushed, other) = (create(&db, "flushed"), create(&db, "other"));
    put_much(&flushed);
    let flush = the_flush(&db);
    let writer: Arc<Mutex<Option<thread::JoinHandle<()>>>> = Arc::default();
    let slot = Arc::clone(&writer);
    at_next(Pause::NeededLog, move || {
        put(&other, b"k", b"v");
        let space = other.clone();
        // After its write, the new thread waits for the manifest lock, which this thread holds.
        *slot.lock().unwrap() = Some(thread::spawn(move || put_much(&space)));
        while other
            .get_with(b"much", &ReadOptions::default())
            .unwrap()
            .is_none()
        {
            thread::yield_now();
        }
    });
    db.run(flush).unwrap();
    let writer = writer.lock().unwrap().take();
    writer.expect("there was an install").join().unwrap();
    let after = Db::open(Options {
        memory_budget: 8 << 20,
        threads: 0,
        disk: Arc::new(disk.image(2)),
        ..Options::new("store")
    });
    let space = match after.and_then(|db| db.keyspace("other")) {
        Ok(space) => space,
        Err(error) => return Some(format!("the store does not open: {error}")),
    };
    let found = space.get_with(b"k", &ReadOptions::default()).unwrap();
    found
        .is_none()
        .then(|| "a write is lost with its log".to_owned())
}

/// Runs all other jobs and returns the pending flush.
fn the_flush(db: &Db) -> Job {
    let mut flush = None;
    while let Some(job) = db.next_job() {
        if format!("{job:?}").starts_with("flush") {
            flush = Some(job);
        } else {
            db.run(job).unwrap();
        }
    }
    flush.expect("a memtable was sealed")
}

#[test]
fn lookup_4_scan_that_sees_a_write_also_sees_an_earlier_ingestion() {
    let _exclusive = crate::exclusive();
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options::new(directory.path())).unwrap();
    let data = db
        .create_keyspace("data", KeyspaceOptions::default())
        .unwrap();
    let (mut ingestion, writer) = (data.ingest().unwrap(), data.clone());
    ingestion.put(b"row", b"").unwrap();
    at_next(Pause::Read, move || {
        ingestion.commit().unwrap();
        writer.put(b"done", b"", Durability::Buffered).unwrap();
    });
    assert_eq!(
        crate::oracle::world::scan(&data, &ReadOptions::default())
            .unwrap()
            .len(),
        2
    );
}

/// Commits a row while a compaction is writing a table that spans it. Returns whether the row and the
/// outcome of the commit agree.
fn ingests_beside_a_compaction() -> bool {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(Options {
        threads: 0,
        ..Options::new(directory.path())
    })
    .unwrap();
    let data = db
        .create_keyspace("data", KeyspaceOptions::default())
        .unwrap();
    let mut ingestion = data.ingest().unwrap();
    ingestion.put(b"m", b"").unwrap();
    // Beside an open ingestion, L0 grows to three times its trigger.
    for _ in 0..3 * KeyspaceOptions::default().l0_trigger {
        data.put(b"a", b"", Durability::Buffered).unwrap();
        data.put(b"z", b"", Durability::Buffered).unwrap();
        db.flush().unwrap();
    }
    let jobs = Vec::from_iter(std::iter::from_fn(|| db.next_job()));
    let is_committed = ingestion.commit().is_ok();
    jobs.into_iter().for_each(|job| db.run(job).unwrap());
    data.get(b"m").unwrap().is_some() == is_committed
}

#[test]
fn ingest_3_commit_does_not_overtake_a_running_compaction() {
    let _exclusive = crate::exclusive();
    assert!(ingests_beside_a_compaction());
    IngestionPlant::IgnoresCompaction.plant();
    assert!(!std::panic::catch_unwind(ingests_beside_a_compaction).unwrap_or(false));
}
