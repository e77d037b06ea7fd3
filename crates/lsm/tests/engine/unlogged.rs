//! The crash oracle for changes that skip the log (E9), and the tests of their other guarantees.
//!
//! Each batch has a number. It logs that number in the keyspace `log`. Without the log, it stores the
//! number and some random changes in the keyspace `state`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ringwood_env::{CrashMode, FaultPlan, FaultyDisk, SeededRandom};
use ringwood_lsm::{
    Batch, Db, Durability, Error, Keyspace, KeyspaceOptions, Options, ReadOptions, Result, SeqNo,
};

use crate::oracle::world::scan;
use crate::store_kit::{after_a_crash, encrypted_options, options_at, plain_options, run_jobs};

const NUMBER_KEY: &[u8] = b"number";

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

struct Store {
    db: Db,
    log: Keyspace,
    state: Keyspace,
}

#[derive(Default)]
struct Model {
    /// The rows of `state` after each batch, by its number.
    states: BTreeMap<usize, Rows>,
    /// The batch whose rows are visible.
    visible: usize,
    /// The last batches whose logged and whose unlogged changes must survive.
    synced: usize,
    flushed: usize,
    /// The batches since the last restart, by their last sequence number.
    written: BTreeMap<SeqNo, usize>,
}

/// Runs one schedule. Returns the number of restarts that lost only the unlogged part of a batch.
pub fn run(seed: u64) -> usize {
    let (random, disk) = (SeededRandom::new(seed), FaultyDisk::new(seed));
    let options = Options {
        memtable_len: Some(*random.pick(&[2 << 10, 16 << 10, 1 << 20])),
        log_len_max: Some(64 << 10),
        random: Arc::new(random.fork()),
        ..random.pick(&[plain_options, encrypted_options][..])(&disk)
    };
    let (mut model, mut losses) = (Model::default(), 0);
    model.states.insert(0, Rows::new());
    for _ in 0..6 {
        let store = Store::open(options.clone());
        let (logged, unlogged) = (number_in(&store.log), number_in(&store.state));
        assert!(logged >= model.synced, "E1, seed {seed}");
        assert!(
            (model.flushed..=logged).contains(&unlogged),
            "E9, seed {seed}"
        );
        assert_eq!(
            rows_of(&store.state),
            model.states[&unlogged],
            "E9, seed {seed}"
        );
        let issued = model.written.keys().next_back();
        assert!(
            issued <= Some(&store.db.snapshot().seq()),
            "E6, seed {seed}"
        );
        losses += usize::from(unlogged < logged);
        (model.synced, model.flushed, model.visible) = (logged, unlogged, unlogged);
        model.written.clear();

        disk.set_plan(FaultPlan::crash_at(1 + random.below(300)));
        let ran = (0..60).try_for_each(|_| model.step(&store, &random));
        let closed = ran.and_then(|()| store.db.clone().close());
        if !disk.is_crashed() {
            closed.unwrap();
            model.flushed = model.visible;
        }
        drop(store);
        disk.crash(*random.pick(&CrashMode::ALL));
        disk.set_plan(FaultPlan::default());
    }
    losses
}

impl Model {
    fn step(&mut self, store: &Store, random: &SeededRandom) -> Result<()> {
        let db = &store.db;
        match random.below(30) {
            0 => db.flush()?,
            1..10 => db.next_job().map_or(Ok(()), |job| db.run(job))?,
            _ => match self.write(store, random) {
                Err(Error::Stalled) => {}
                written => written?,
            },
        }
        let mut written = self.written.iter();
        if let Some((_, &number)) = written.rfind(|(seq, _)| store.state.is_flushed(**seq)) {
            self.flushed = number;
        }
        Ok(())
    }

    fn write(&mut self, store: &Store, random: &SeededRandom) -> Result<()> {
        let (number, mut rows) = (self.states.len(), self.states[&self.visible].clone());
        let (mut batch, state, encoded) = (Batch::new(), store.state.id(), number.to_be_bytes());
        for _ in 0..random.below(5) {
            let key = random.below(30);
            let [key, end] = [key, key + 5].map(|key| key.to_be_bytes().to_vec());
            batch.without_log(|batch| match random.below(8) {
                0 => {
                    rows.retain(|row, _| !(&key..&end).contains(&row));
                    batch.delete_range(state, &key, &end)
                }
                1 => {
                    rows.remove(&key);
                    batch.delete(state, &key)
                }
                _ => {
                    rows.insert(key.clone(), encoded.repeat(random.index(40)));
                    batch.put(state, &key, &rows[&key])
                }
            })?;
        }
        batch.without_log(|batch| batch.put(state, NUMBER_KEY, &encoded))?;
        batch.put(store.log.id(), NUMBER_KEY, &encoded)?;
        rows.insert(NUMBER_KEY.to_vec(), encoded.to_vec());
        self.states.insert(number, rows);

        let durability = *random.pick(&[Durability::Synced, Durability::Buffered]);
        store.db.write(&batch, durability)?;
        self.visible = number;
        self.written.insert(store.db.snapshot().seq(), number);
        if durability == Durability::Synced {
            self.synced = number;
        }
        Ok(())
    }
}

impl Store {
    fn open(options: Options) -> Self {
        let db = Db::open(options).unwrap();
        let [log, state] = ["log", "state"].map(|name| {
            let create = |_| db.create_keyspace(name, KeyspaceOptions::default());
            db.keyspace(name).or_else(create).unwrap()
        });
        Self { db, log, state }
    }

    /// Returns a batch without any logged change.
    fn unlogged_put(&self, key: &[u8]) -> Batch {
        let mut batch = Batch::new();
        (batch.without_log(|batch| batch.put(self.state.id(), key, b"unlogged"))).unwrap();
        batch
    }
}

fn number_in(keyspace: &Keyspace) -> usize {
    let value = keyspace.get(NUMBER_KEY).unwrap();
    value.map_or(0, |value| {
        usize::from_be_bytes(value[..].try_into().unwrap())
    })
}

fn rows_of(keyspace: &Keyspace) -> Rows {
    let rows = scan(keyspace, &ReadOptions::default()).unwrap();
    Rows::from_iter(rows.into_iter().map(|(key, value, _)| (key, value)))
}

#[test]
fn group_commit_6_queued_batches_keep_their_order() {
    let store = Store::open(plain_options(&FaultyDisk::new(1)));
    let mut delete = Batch::new();
    delete.delete_range(store.state.id(), b"a", b"z").unwrap();
    let batches = [store.unlogged_put(b"a"), delete, store.unlogged_put(b"b")];
    for ticket in batches.map(|batch| store.db.submit(&batch, Durability::Synced).unwrap()) {
        store.db.wait_for(ticket).unwrap();
    }
    assert!(rows_of(&store.state).into_keys().eq([b"b"]));
}

#[test]
fn feeds_and_recovery_omit_unlogged_changes_but_a_checkpoint_has_them() {
    for options in [plain_options, encrypted_options] {
        let disk = FaultyDisk::new(1);
        let store = Store::open(options(&disk));
        let (db, synced) = (&store.db, Durability::Synced);
        let mut feed = db.changes(db.snapshot().seq());
        db.write(&store.unlogged_put(b"a"), synced).unwrap();
        assert!(feed.poll().unwrap().is_empty());
        let mut mixed = store.unlogged_put(b"b");
        mixed.put(store.log.id(), b"c", b"").unwrap();
        let logged = [db.write(&mixed, synced), store.log.put(b"d", b"", synced)];
        let fed = feed.poll().unwrap().into_iter().map(|change| change.seq);
        assert!(fed.eq(logged.map(Result::unwrap)));

        let recovered = Store::open(options(&after_a_crash(&disk)));
        assert_eq!(recovered.db.open_report().replayed, 2);
        assert_eq!(recovered.db.verify().unwrap().log_entries, 2);
        assert_eq!(rows_of(&recovered.state).len(), 0);

        db.checkpoint(Path::new("/copy")).unwrap();
        let copy = Store::open(options_at(&after_a_crash(&disk), "/copy".into()));
        assert_eq!(rows_of(&copy.state).len(), 2);
    }
}

#[test]
fn the_size_limit_of_the_log_flushes_unlogged_changes() {
    let store = Store::open(Options {
        log_len_max: Some(64 << 10),
        ..plain_options(&FaultyDisk::new(1))
    });
    let (db, synced) = (&store.db, Durability::Synced);
    db.write(&store.unlogged_put(b"a"), synced).unwrap();
    let written = db.snapshot().seq();
    assert!(!store.state.is_flushed(written));
    for _ in 0..40 {
        store.log.put(b"b", b"", synced).unwrap();
        run_jobs(db);
    }
    assert!(store.state.is_flushed(written));
}
