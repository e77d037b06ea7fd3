//! The store of the stress test, and the progress counters that its threads share.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringwood_env::SeededRandom;
use ringwood_lsm::{Db, Durability, Keyspace, Options};

use crate::oracle::coverage::Coverage;
use crate::oracle::draw;

/// The keyspaces for the writers' random changes.
const DATA: [&str; 2] = ["data", "more data"];
/// The keyspace in which each writer numbers its batches; see [`writer`](super::writer).
const JOURNAL: &str = "journal";
/// The keyspace that holds a second copy of each writer's last batch number.
const MIRROR: &str = "mirror";

/// An open store.
pub struct Site {
    pub db: Db,
    pub data: Vec<Keyspace>,
    pub journal: Keyspace,
    pub mirror: Keyspace,
    progress: Vec<Progress>,
    is_done: AtomicBool,
    coverage: Mutex<Coverage>,
}

/// The numbers of a writer's last started and last acknowledged batches.
#[derive(Default)]
struct Progress {
    begun: AtomicU64,
    acknowledged: AtomicU64,
}

impl Site {
    /// Opens the store and creates any missing keyspaces. `written` gives the number of batches
    /// that each writer has written.
    pub fn open(options: Options, random: &SeededRandom, written: &[u64]) -> Self {
        let db = Db::open(options).unwrap();
        let space = |name: &str| match db.keyspace(name) {
            Ok(space) => space,
            Err(_) => db
                .create_keyspace(name, draw::keyspace_options(random))
                .unwrap(),
        };
        let progress = |written: &u64| Progress {
            begun: AtomicU64::new(*written),
            acknowledged: AtomicU64::new(*written),
        };
        await_expiry(&db, &space(DATA[0]));
        Self {
            data: DATA.map(space).into(),
            journal: space(JOURNAL),
            mirror: space(MIRROR),
            db,
            progress: written.iter().map(progress).collect(),
            is_done: AtomicBool::new(false),
            coverage: Mutex::default(),
        }
    }

    pub fn writers(&self) -> usize {
        self.progress.len()
    }

    /// Every keyspace.
    pub fn spaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.data.iter().chain([&self.journal, &self.mirror])
    }

    /// Records that a writer is starting this batch.
    pub fn begin(&self, writer: usize, number: u64) {
        self.progress[writer].begun.store(number, Ordering::SeqCst);
    }

    /// Records that this batch and all earlier ones were acknowledged.
    pub fn acknowledge(&self, writer: usize, number: u64) {
        let progress = &self.progress[writer];
        progress.acknowledged.store(number, Ordering::SeqCst);
    }

    pub fn begun(&self, writer: usize) -> u64 {
        self.progress[writer].begun.load(Ordering::SeqCst)
    }

    pub fn acknowledged(&self, writer: usize) -> u64 {
        self.progress[writer].acknowledged.load(Ordering::SeqCst)
    }

    pub fn is_done(&self) -> bool {
        self.is_done.load(Ordering::SeqCst)
    }

    /// Returns a guard that stops the reader and maintenance threads when dropped, including on a
    /// panic.
    pub fn until_dropped(&self) -> impl Drop + '_ {
        struct Done<'a>(&'a AtomicBool);
        impl Drop for Done<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::SeqCst);
            }
        }
        Done(&self.is_done)
    }

    pub fn note(&self, what: &'static str) {
        self.coverage.lock().unwrap().note(what);
    }

    /// Returns the states reached since the store was opened.
    pub fn coverage(&self) -> Coverage {
        let mut coverage = self.coverage.lock().unwrap().clone();
        let statistics = self.db.statistics();
        coverage.add("flushes", statistics.flushes);
        coverage.add("compactions", statistics.compactions);
        coverage.add("stalls", statistics.stalls);
        coverage.add("waits for a log segment", statistics.log_waits);
        let levels = |space: &ringwood_lsm::KeyspaceStatistics| {
            space.levels.iter().filter(|level| level.tables > 0).count()
        };
        let deepest = statistics.keyspaces.iter().map(levels).max();
        coverage.note_if(deepest >= Some(3), "three levels or more");
        assert_eq!(
            statistics.job_failures, 0,
            "nothing goes wrong on this disk"
        );
        coverage
    }
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Site").finish_non_exhaustive()
    }
}

/// Waits until values expire on time. A store's first deadline passes only after a time bound for
/// it is on disk (`expiry-1`), a delay that the models do not include. Later bounds are written
/// seconds in advance.
fn await_expiry(db: &Db, space: &Keyspace) {
    let key = b"of no writer";
    let put = space.put_expiring(key, b"", db.now(), Durability::Buffered);
    put.unwrap();
    while space.get(key).unwrap().is_some() {
        std::thread::yield_now();
    }
}
