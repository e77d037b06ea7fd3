//! Tests that a quiet store releases the space of dead data and of its log, and then stays quiet.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_env::{CrashMode, Disk, FaultPlan, FaultyDisk, ManualClock, Random, SeededRandom};
use ringwood_lsm::{Batch, Db, Durability, ExpiryFilter, Keyspace, KeyspaceOptions, Options};

use crate::store_kit::{self, KEYS, closed_store, options_by, read_everything};

const MIB: u64 = 1 << 20;
/// The bytes of values that each test stores.
const DATA_LEN: usize = 8 << 20;
/// Value sizes that go to value logs and to tables.
const LARGE: usize = 256 << 10;
const SMALL: usize = 2 << 10;

/// A store with the default sizes, whose time and jobs the test controls.
struct Rig {
    disk: FaultyDisk,
    clock: Arc<ManualClock>,
    filter: Arc<Gate>,
    db: Db,
    data: Keyspace,
}

/// An expiry filter that keeps all expired values while it is closed.
#[derive(Debug, Default)]
struct Gate {
    is_closed: AtomicBool,
}

impl ExpiryFilter for Gate {
    fn may_forget(&self, _key: &[u8], _deadline: u64) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    fn keeps_values(&self) -> bool {
        true
    }
}

impl Rig {
    fn new() -> Self {
        let clock = Arc::new(ManualClock::new(1_000_000));
        Self::open(FaultyDisk::new(0), clock, Arc::default())
    }

    fn open(disk: FaultyDisk, clock: Arc<ManualClock>, filter: Arc<Gate>) -> Self {
        let expiry_filter = Arc::clone(&filter) as Arc<dyn ExpiryFilter>;
        let options = Options {
            threads: 0,
            disk: Arc::new(disk.clone()),
            clock: Arc::clone(&clock) as _,
            expiry_filters: [("data".to_owned(), Arc::clone(&expiry_filter))].into(),
            ..Options::new("store")
        };
        let db = Db::open(options).unwrap();
        let options = KeyspaceOptions {
            expiry_filter: Some(expiry_filter),
            ..KeyspaceOptions::default()
        };
        let data = db.keyspace("data");
        let data = data.or_else(|_| db.create_keyspace("data", options));
        Self {
            disk,
            clock,
            filter,
            db,
            data: data.unwrap(),
        }
    }

    /// A store with `DATA_LEN` bytes in its bottom level. Also returns the number of keys.
    fn filled(value_len: usize) -> (Self, usize) {
        let (rig, count) = (Self::new(), DATA_LEN / value_len);
        rig.put(0..count, value_len, None);
        rig.data.compact().unwrap();
        rig.run_jobs();
        (rig, count)
    }

    /// Reopens the store after a clean close, or after a kill.
    fn restart(self, is_clean: bool) -> Self {
        if is_clean {
            self.db.clone().close().unwrap();
        }
        Self::open(self.disk.image(0), self.clock, self.filter)
    }

    /// Stores values that do not compress.
    fn put(&self, keys: Range<usize>, value_len: usize, deadline: Option<u64>) {
        let random = SeededRandom::new(1);
        let mut value = vec![0; value_len];
        for i in keys {
            for word in value.as_chunks_mut().0 {
                *word = random.next_u64().to_le_bytes();
            }
            let mut batch = Batch::new();
            (batch.put_parts(self.data.id(), &key(i), &[&value], deadline)).unwrap();
            self.db.write(&batch, Durability::Buffered).unwrap();
            self.run_jobs();
        }
    }

    fn delete(&self, keys: impl Iterator<Item = usize>) {
        let mut batch = Batch::new();
        keys.for_each(|i| batch.delete(self.data.id(), &key(i)).unwrap());
        self.db.write(&batch, Durability::Synced).unwrap();
    }

    fn run_jobs(&self) -> usize {
        let jobs = std::iter::from_fn(|| self.db.next_job());
        jobs.map(|job| self.db.run(job).unwrap()).count()
    }

    /// Lets time pass, and returns the number of jobs that ran.
    fn wait(&self, seconds: u64) -> usize {
        let second = |_| {
            self.clock.advance(Duration::from_secs(1));
            self.run_jobs()
        };
        (0..seconds).map(second).sum()
    }

    /// The total size of the files whose names end with one of `suffixes`.
    fn len_of(&self, suffixes: &[&str]) -> u64 {
        let files = self.disk.read_dir("store".as_ref()).unwrap().into_iter();
        let files = files.filter(|file| suffixes.iter().any(|end| file.name.ends_with(end)));
        files.map(|file| file.len).sum()
    }

    fn len(&self) -> u64 {
        self.len_of(&[".sst", ".vlog", ".log"])
    }

    /// Checks that the store shrinks to a tenth within two minutes, and then runs no more jobs.
    #[track_caller]
    fn assert_shrinks(&self, case: &str) {
        self.wait(120);
        let len = self.len();
        assert!(len < DATA_LEN as u64 / 10, "{case}: {len} bytes remain");
        self.assert_settles(case);
    }

    /// Checks `survey-2` and `survey-3`: after two minutes, the idle store runs no jobs and does no
    /// I/O.
    #[track_caller]
    fn assert_settles(&self, case: &str) {
        self.wait(120);
        let operations = self.disk.operations();
        assert_eq!(self.wait(600), 0, "{case}: an idle store runs jobs");
        assert_eq!(self.disk.operations(), operations, "{case}");
    }
}

fn key(i: usize) -> [u8; 8] {
    (i as u64).to_be_bytes()
}

#[test]
#[ignore = "slow"]
fn deletes_overwrites_and_range_deletes_release_their_space() {
    for value_len in [LARGE, SMALL] {
        for how in ["delete", "overwrite", "range delete"] {
            let (rig, count) = Rig::filled(value_len);
            match how {
                "delete" => rig.delete(0..count),
                "overwrite" => rig.put(0..count, 8, None),
                _ => {
                    let (start, end) = (key(0), key(count));
                    (rig.data.delete_range(&start, &end, Durability::Synced)).unwrap();
                }
            }
            rig.assert_shrinks(&format!("{how} of {value_len} bytes"));
            let found = rig.data.get(&key(count - 1)).unwrap();
            let found = found.map(|value| value.len());
            assert_eq!(found, (how == "overwrite").then_some(8));
        }
    }
}

#[test]
#[ignore = "slow"]
fn space_is_released_after_a_restart() {
    for is_clean in [true, false] {
        let (rig, count) = Rig::filled(LARGE);
        rig.delete(0..count);
        rig.restart(is_clean).assert_shrinks("in the log");
    }
    let (rig, count) = Rig::filled(LARGE);
    rig.put(0..count, 8, None);
    rig.db.flush().unwrap();
    rig.restart(true).assert_shrinks("in a table");
}

#[test]
#[ignore = "slow"]
fn data_removed_before_its_flush_releases_the_log() {
    let count = DATA_LEN / LARGE;
    let rig = Rig::new();
    rig.put(0..count, LARGE, None);
    rig.delete(0..count);
    rig.assert_shrinks("deleted");
    rig.put(0..count, LARGE, Some(rig.db.now() + 1000));
    rig.assert_shrinks("expired");
    rig.put(0..count, LARGE, None);
    rig.db.drop_keyspace("data").unwrap();
    rig.assert_shrinks("dropped");
}

#[test]
#[ignore = "slow"]
fn expired_values_are_released_as_soon_as_the_filter_allows() {
    let rig = Rig::new();
    rig.filter.is_closed.store(true, Ordering::Relaxed);
    rig.put(0..DATA_LEN / LARGE, LARGE, Some(rig.db.now() + 1000));
    // The picker's own retries back off to more than an hour meanwhile.
    rig.wait(4000);
    assert!(rig.len() > DATA_LEN as u64);
    rig.filter.is_closed.store(false, Ordering::Relaxed);
    rig.assert_shrinks("expired");
}

#[test]
#[ignore = "slow"]
fn snapshot_postpones_the_sweep_without_causing_work() {
    let (rig, count) = Rig::filled(LARGE);
    let snapshot = rig.db.snapshot();
    rig.put(0..count, 8, None);
    rig.db.flush().unwrap();
    rig.data.compact().unwrap();
    rig.assert_settles("pinned");
    assert!(rig.len() > DATA_LEN as u64);
    drop(snapshot);
    rig.assert_shrinks("released");
}

#[test]
fn trickle_of_writes_does_not_postpone_the_cleanup() {
    let (rig, count) = Rig::filled(LARGE);
    rig.delete(0..count);
    for _ in 0..120 {
        rig.data.put(b"beat", b"", Durability::Synced).unwrap();
        rig.wait(1);
    }
    assert!(rig.len() < DATA_LEN as u64 / 10, "{}", rig.len());
}

#[test]
#[ignore = "slow"]
fn few_deletes_do_not_rewrite_live_data() {
    let (rig, count) = Rig::filled(SMALL);
    let written = || rig.db.statistics().compaction_written_bytes;
    let before = written();
    rig.delete([0, count / 2, count - 1].into_iter());
    rig.db.flush().unwrap();
    rig.assert_settles("flushed deletes");
    rig.delete((0..count).step_by(10));
    rig.assert_settles("a tenth");
    assert_eq!(written(), before);
}

#[test]
#[ignore = "slow"]
fn sweep_keeps_the_live_half() {
    for value_len in [LARGE, SMALL] {
        let (rig, count) = Rig::filled(value_len);
        rig.delete((0..count).step_by(2));
        rig.assert_settles("half");
        assert!(rig.len() < DATA_LEN as u64 * 6 / 10, "{}", rig.len());
        for i in 0..count {
            assert_eq!(rig.data.get(&key(i)).unwrap().is_some(), i % 2 == 1);
        }
    }
}

#[test]
#[ignore = "slow"]
fn few_large_values_are_found_among_many_small_keys() {
    let (rig, count) = Rig::filled(LARGE);
    rig.put(count..count + 5000, 8, None);
    rig.data.compact().unwrap();
    rig.put(0..count, 8, None);
    rig.assert_shrinks("mixed");
}

/// survey-1
#[test]
#[ignore = "slow"]
fn store_that_keeps_flushing_is_not_surveyed() {
    let (rig, count) = Rig::filled(LARGE);
    for _ in 0..12 {
        rig.put(0..count, 8, None);
        rig.db.flush().unwrap();
        rig.clock.advance(Duration::from_secs(10));
        while let Some(job) = rig.db.next_job() {
            assert_ne!(format!("{job:?}"), "survey for dead data");
            rig.db.run(job).unwrap();
        }
    }
}

#[test]
#[ignore = "slow"]
fn log_and_reserve_shrink_after_a_burst() {
    for is_killed in [false, true] {
        let mut rig = Rig::new();
        rig.put(0..DATA_LEN / LARGE, LARGE, None);
        if is_killed {
            rig = rig.restart(false);
        }
        assert!(rig.len_of(&[".log"]) > DATA_LEN as u64);
        rig.wait(60);
        assert!(rig.len_of(&[".log"]) < MIB, "{}", rig.len_of(&[".log"]));
        assert!(rig.len_of(&["RESERVE"]) <= 4 * MIB);
        rig.assert_settles("burst");
        assert_eq!(rig.data.get(&key(0)).unwrap().unwrap().len(), LARGE);
    }
}

/// E1, E2: the power fails at each disk call of a sweep and of a release of the log.
#[test]
#[ignore = "slow"]
fn crash_during_the_cleanup_loses_no_write_and_revives_no_key() {
    let (closed, mut expected) = closed_store();
    let (doomed, beats) = (store_kit::key(0)..store_kit::key(KEYS - 20), 40);
    for model in expected.values_mut() {
        model.retain(|key, _| !doomed.contains(key));
    }
    for n in 1.. {
        let (disk, clock) = (closed.image(n), Arc::new(ManualClock::new(1_000_000)));
        let options = || Options {
            memtable_len: Some(256 << 10),
            ..options_by(&disk, &clock)
        };
        let db = Db::open(options()).unwrap();
        // Each synced write takes a page of the log.
        for name in expected.keys().cycle().take(beats) {
            let keyspace = db.keyspace(name).unwrap();
            (keyspace.delete_range(&doomed.start, &doomed.end, Durability::Synced)).unwrap();
        }
        disk.set_plan(FaultPlan::crash_at(n));
        let mut jobs = String::new();
        for _ in 0..4 {
            while let Some(job) = db.next_job().filter(|_| !disk.is_crashed()) {
                jobs += &format!("{job:?}");
                assert!(db.run(job).is_ok() || disk.is_crashed());
            }
            clock.advance_monotonic(Duration::from_secs(30));
        }
        if !disk.is_crashed() {
            assert!(jobs.contains("kind: Sweep") && jobs.contains("release unused space"));
            break;
        }
        drop(db);
        disk.crash(CrashMode::ALL[usize::try_from(n % 3).unwrap()]);
        let db = Db::open(options()).unwrap();
        let errors = read_everything(&db, &expected, &n);
        assert!(errors.is_empty(), "call {n}: {errors:?}");
    }
}
