//! Backfills: their cost, and their results beside writes, ingestions, compactions and crashes.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_env::{Disk, FaultyDisk, SeededRandom};
use ringwood_lsm::{
    Backfill, Db, Durability::Synced, Error, Keyspace, KeyspaceOptions, ValueLogOptions, repair,
};

use crate::store_kit::{
    after_a_crash, data_keyspace, key, options, read_everything, run_jobs, value,
};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(disk: &FaultyDisk) -> (Db, Keyspace) {
    let db = Db::open(options(disk)).unwrap();
    let value_log = Some(ValueLogOptions {
        value_len_min: value(50, 100).len(),
        ..ValueLogOptions::default()
    });
    let data = data_keyspace(
        &db,
        KeyspaceOptions {
            block_len: 1 << 10,
            table_len: 4 << 10,
            value_log,
            ..KeyspaceOptions::default()
        },
    );
    (db, data)
}

/// Offers the ten keys of a group, and returns the rows that the backfill has taken.
fn stage(data: &Keyspace, group: u32, round: u32) -> ringwood_lsm::Result<(Backfill, Rows)> {
    let rows = Vec::from_iter((10 * group..10 * group + 10).map(|i| (key(i), value(i, round))));
    let mut load = data.backfill(&rows[0].0[..7])?;
    let skipped = load.add(&Vec::from_iter(
        rows.iter()
            .map(|(key, value)| (&key[7..], &value[..], None)),
    ))?;
    Ok((
        load,
        (0..10)
            .filter(|at| !skipped.contains(at))
            .map(|at| rows[at].clone())
            .collect(),
    ))
}

#[test]
fn backfills_beside_writes_cause_no_flush_and_no_compaction() {
    let (db, data) = open(&FaultyDisk::new(1));
    for group in 0..50 {
        data.put(&key(10 * group + 5), b"", Synced).unwrap();
        let (load, rows) = stage(&data, group, 0).unwrap();
        assert_eq!(rows.len(), 9);
        assert!(matches!(
            data.backfill(b"key"),
            Err(Error::BackfillInProgress)
        ));
        load.commit().unwrap();
        run_jobs(&db);
    }
    assert_eq!(
        (db.statistics().flush_bytes, db.statistics().compactions),
        (0, 0)
    );
}

#[test]
fn repair_without_a_manifest_keeps_the_rows_and_earlier_unflushed_writes() {
    let disk = FaultyDisk::new(1);
    let (_db, data) = open(&disk);
    data.put(&key(50), b"logged", Synced).unwrap();
    let (load, mut rows) = stage(&data, 0, 0).unwrap();
    load.commit().unwrap();
    rows.insert(key(50), b"logged".to_vec());
    let disk = after_a_crash(&disk);
    disk.remove_file("/store/MANIFEST-000001".as_ref()).unwrap();
    assert!(repair(&options(&disk)).unwrap().manifest_rebuilt);
    assert!(read_everything(&open(&disk).0, &[("data", rows)].into(), &"repaired").is_empty());
}

/// A store and the model of its contents.
struct Run {
    disk: FaultyDisk,
    db: Db,
    data: Keyspace,
    model: Rows,
    /// Each open backfill with its rows, and the keys that have changed since it began.
    open: Vec<(Backfill, Rows, BTreeSet<Vec<u8>>)>,
}

impl Run {
    fn new(disk: FaultyDisk, model: Rows) -> Self {
        let (db, data) = open(&disk);
        Self {
            disk,
            db,
            data,
            model,
            open: Vec::new(),
        }
    }

    fn note(&mut self, i: u32, value: Option<Vec<u8>>) {
        for (.., changed) in &mut self.open {
            changed.insert(key(i));
        }
        match value {
            Some(value) => self.model.insert(key(i), value),
            None => self.model.remove(&key(i)),
        };
    }

    /// Returns the number of rows that a later change hides.
    fn commit(&mut self, at: usize) -> usize {
        let (load, rows, changed) = self.open.swap_remove(at);
        let committed = load.commit().unwrap();
        run_jobs(&self.db);
        for key in (0..120).map(key) {
            assert_eq!(
                committed
                    .get(&key)
                    .unwrap()
                    .map(|found| found.value.to_vec())
                    .as_ref(),
                rows.get(&key)
            );
        }
        let (hidden, shown): (Rows, Rows) =
            rows.into_iter().partition(|(key, _)| changed.contains(key));
        for (key, value) in shown {
            assert_eq!(self.model.insert(key, value), None);
        }
        hidden.len()
    }
}

#[test]
#[ignore = "slow"]
fn backfills_match_a_model() {
    let mut hidden = 0;
    for seed in 0..30 {
        let (random, mut run) = (
            SeededRandom::new(seed),
            Run::new(FaultyDisk::new(seed), Rows::new()),
        );
        for step in 0..200 {
            let i = u32::try_from(random.below(120)).unwrap();
            match random.below(30) {
                0..6 => {
                    run.data.put(&key(i), &value(i, step), Synced).unwrap();
                    run.note(i, Some(value(i, step)));
                }
                6..8 => {
                    run.data.delete(&key(i), Synced).unwrap();
                    run.note(i, None);
                }
                8..10 => {
                    run.data
                        .delete_range(&key(i), &key(i + 25), Synced)
                        .unwrap();
                    (i..i + 25).for_each(|i| run.note(i, None));
                }
                10 => {
                    let mut ingestion = run.data.ingest().unwrap();
                    ingestion.put(&key(i), b"ingested").unwrap();
                    ingestion.commit().unwrap();
                    run.note(i, Some(b"ingested".to_vec()));
                }
                11..15 => run.db.flush().unwrap(),
                15..17 => run.data.compact().unwrap(),
                17 => run = Run::new(after_a_crash(&run.disk), run.model),
                18..24 => match stage(&run.data, i / 10, step) {
                    Ok((load, rows)) => run.open.push((load, rows, BTreeSet::new())),
                    Err(error) => assert!(matches!(error, Error::BackfillInProgress), "{error}"),
                },
                _ if run.open.is_empty() => {}
                _ => {
                    hidden += run.commit(random.index(run.open.len()));
                    let expected = [("data", run.model.clone())].into();
                    assert!(
                        read_everything(&run.db, &expected, &format!("seed {seed}, step {step}"))
                            .is_empty()
                    );
                }
            }
        }
        assert!(run.db.verify().unwrap().problems.is_empty());
    }
    assert!(hidden > 50, "{hidden}");
}
