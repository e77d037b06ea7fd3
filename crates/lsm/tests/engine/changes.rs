//! The changes since a position: their cost, the events that void a position, and the holds on deletes.
//! `oracle::followers` compares their contents with the model.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{FaultyDisk, ManualClock};
use ringwood_lsm::Durability::{Buffered, Synced};
use ringwood_lsm::{
    ChangePosition, Changes, Db, Error, Keyspace, KeyspaceOptions, ReadOptions, Result,
    ValueLogOptions, repair,
};

use crate::store_kit::{
    after_a_crash, data_keyspace, key, new_keyspace, options, options_at, options_by, run_jobs,
    value,
};

const FOR_EVER: u64 = u64::MAX;

fn open(disk: &FaultyDisk) -> (Db, Keyspace) {
    let db = Db::open(options(disk)).unwrap();
    let data = data_keyspace(&db, KeyspaceOptions::default());
    (db, data)
}

fn fill(data: &Keyspace, keys: std::ops::Range<u32>) {
    for i in keys {
        data.put(&key(i), &value(i, 0), Buffered).unwrap();
    }
}

/// Returns the changes between the keys `first` and `end`.
fn changes(data: &Keyspace, since: ChangePosition, first: u32, end: u32) -> Result<Changes> {
    let range = (Included(&key(first)[..]), Excluded(&key(end)[..]));
    data.changes_since(since, range, &ReadOptions::default())
}

/// Lists the numbers of the changed keys, with a minus sign for a delete.
fn listed(changes: Changes) -> String {
    let (mut keys, mut list) = (changes.keys, Vec::new());
    keys.seek_to_first().unwrap();
    while keys.valid() {
        let number: u32 = str::from_utf8(&keys.key()[4..]).unwrap().parse().unwrap();
        list.push(format!(
            "{}{number}",
            if keys.is_hidden() { "-" } else { "" }
        ));
        keys.next().unwrap();
    }
    list.join(" ")
}

fn is_gone<T>(outcome: &Result<T>) -> bool {
    matches!(outcome, Err(Error::ChangesGone { .. }))
}

fn files(disk: &FaultyDisk, suffix: &str) -> Vec<String> {
    let paths = disk.paths().into_iter();
    paths.filter(|path| path.ends_with(suffix)).collect()
}

fn table_bytes(data: &Keyspace) -> u64 {
    data.statistics().levels.iter().map(|one| one.bytes).sum()
}

#[test]
fn since_1_older_tables_and_unchanged_separated_values_are_not_read() {
    for is_compacted in [false, true] {
        let disk = FaultyDisk::new(1);
        let db = Db::open(options(&disk)).unwrap();
        let value_log = Some(ValueLogOptions {
            value_len_min: value(0, 0).len(),
            ..ValueLogOptions::default()
        });
        let separated = KeyspaceOptions {
            value_log,
            ..KeyspaceOptions::default()
        };
        let data = data_keyspace(&db, separated);
        fill(&data, 0..200);
        data.compact().unwrap();
        run_jobs(&db);
        let mut old = files(&disk, ".sst");
        let since = data.position();
        data.put(&key(7), b"new", Buffered).unwrap();
        match is_compacted {
            true => data.compact().unwrap(),
            false => db.flush().unwrap(),
        }
        data.delete(&key(9), Buffered).unwrap();
        drop((data, db));
        if is_compacted {
            old = files(&disk, ".vlog");
        }
        assert!(!old.is_empty() && old.iter().all(|path| disk.remove(path)));

        let (db, data) = open(&disk);
        assert_eq!(listed(changes(&data, since, 0, 200).unwrap()), "7 -9");
        assert!(data.get(&key(8)).is_err());
        drop(db);
    }
}

#[test]
fn pauses_bound_a_move_and_the_cache_stays_empty() {
    let (db, data) = open(&FaultyDisk::new(1));
    fill(&data, 100..900);
    let since = data.position();
    data.put(&key(900), b"new", Buffered).unwrap();
    data.compact().unwrap();
    data.get(&key(900)).unwrap();

    let entry_len = (key(100).len() + value(100, 0).len()) as u64;
    let keys = changes(&data, since, 0, 1000).unwrap().keys;
    let mut keys = keys.with_pauses(100 * entry_len);
    keys.seek_to_first().unwrap();
    for i in (199..900).step_by(100) {
        assert!(keys.is_pause() && !keys.is_hidden() && keys.value().is_empty());
        assert_eq!(keys.key(), key(i));
        keys.next().unwrap();
    }
    assert_eq!((keys.is_pause(), keys.value()), (false, &b"new"[..]));
    let misses = db.statistics().cache_misses;
    data.get(&key(500)).unwrap();
    assert!(db.statistics().cache_misses > misses);
}

#[test]
fn since_2_ingestion_that_was_open_at_the_position_counts() {
    let (_db, data) = open(&FaultyDisk::new(1));
    fill(&data, 0..3);
    let mut load = data.ingest().unwrap();
    load.put(&key(5), b"row").unwrap();
    let since = data.position();
    load.commit().unwrap();
    assert_eq!(listed(changes(&data, since, 0, 9).unwrap()), "5");
    assert_eq!(listed(changes(&data, data.position(), 0, 9).unwrap()), "");
}

#[test]
fn backfill_changes_all_keys_of_its_range_and_of_any_range_after_a_restart() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(&disk);
    fill(&data, 0..3);
    let mut load = data.backfill(b"").unwrap();
    load.add(&[(&key(5), b"row", None)]).unwrap();
    let before = data.position();
    load.commit().unwrap();
    let after = data.position();
    assert_eq!(listed(changes(&data, before, 2, 9).unwrap()), "2 5");
    assert_eq!(listed(changes(&data, before, 0, 5).unwrap()), "");
    assert_eq!(listed(changes(&data, after, 0, 9).unwrap()), "");

    let (_db, data) = open(&after_a_crash(&disk));
    assert_eq!(listed(changes(&data, before, 0, 5).unwrap()), "0 1 2");
    assert_eq!(listed(changes(&data, after, 0, 9).unwrap()), "");
    drop(db);
}

#[test]
fn removal_of_damage_voids_older_positions_in_its_range() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(&disk);
    fill(&data, 0..5);
    db.flush().unwrap();
    let before = data.position();
    assert!(disk.flip(&files(&disk, ".sst")[0], 60, 1));
    assert!(data.get(&key(0)).is_err());
    db.remove_damage(&db.examine_damage()[0]).unwrap();
    let after = data.position();
    assert!(is_gone(&changes(&data, before, 0, 9)));
    assert!(changes(&data, before, 900, 999).is_ok());

    let (_db, data) = open(&after_a_crash(&disk));
    assert!(is_gone(&changes(&data, before, 900, 999)));
    assert!(changes(&data, after, 0, 9).is_ok());
}

#[test]
fn position_is_void_in_another_history() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(&disk);
    data.put(&key(0), b"durable", Synced).unwrap();
    let since = data.position();
    let is_void = |data: &Keyspace| is_gone(&changes(data, since, 0, 9));
    assert!(is_void(&new_keyspace(&db, "other")));

    data.put(&key(1), b"lost", Buffered).unwrap();
    let (_crashed, recovered) = open(&after_a_crash(&disk));
    assert!(!is_void(&recovered));
    assert!(is_gone(&changes(&recovered, data.position(), 0, 9)));

    db.checkpoint("/copy".as_ref()).unwrap();
    let copy = Db::open(options_at(&disk, "/copy".into())).unwrap();
    assert!(is_void(&copy.keyspace("data").unwrap()));

    let repaired = after_a_crash(&disk);
    assert!(repaired.remove("/store/CURRENT"));
    repair(&options(&repaired)).unwrap();
    assert!(is_void(&open(&repaired).1));

    db.drop_keyspace("data").unwrap();
    assert!(is_void(&new_keyspace(&db, "data")));
}

#[test]
fn expiries_are_read_only_from_the_tables_that_have_them() {
    let disk = FaultyDisk::new(1);
    let (db, data) = open(&disk);
    fill(&data, 0..5);
    data.compact().unwrap();
    let unneeded = files(&disk, ".sst");
    let soon = db.now() + 5000;
    for (i, deadline) in [(5, soon), (6, soon), (7, soon + 1)] {
        data.put_expiring(&key(i), b"v", deadline, Buffered)
            .unwrap();
    }
    db.flush().unwrap();
    data.put(&key(6), b"no longer expires", Buffered).unwrap();
    db.flush().unwrap();
    let since = data.position();
    assert!(disk.flip(unneeded.last().unwrap(), 60, 1));
    let all = (Unbounded, Unbounded);
    let found = data.changes_or_expiries(since, soon..=soon, all, &ReadOptions::default());
    assert_eq!(listed(found.unwrap()), "5");
}

/// Returns a store in which a hold keeps 100 deletes and a range delete in the bottom level.
fn with_held_deletes(
    disk: &FaultyDisk,
    clock: &Arc<ManualClock>,
) -> (Db, Keyspace, ChangePosition) {
    let db = Db::open(options_by(disk, clock)).unwrap();
    let data = new_keyspace(&db, "data");
    fill(&data, 0..200);
    let since = data.position();
    data.hold_deletes(1, since, db.now() + 3_600_000, FOR_EVER)
        .unwrap();
    for i in 0..100 {
        data.delete(&key(i), Buffered).unwrap();
    }
    data.delete_range(&key(100), &key(200), Synced).unwrap();
    data.compact().unwrap();
    (db, data, since)
}

#[test]
fn since_4_hold_survives_a_crash_and_causes_no_compactions() {
    let (disk, clock) = (FaultyDisk::new(1), Arc::new(ManualClock::new(1_000_000)));
    let (_db, _, since) = with_held_deletes(&disk, &clock);
    let db = Db::open(options_by(&after_a_crash(&disk), &clock)).unwrap();
    for _ in 0..20 {
        clock.advance(Duration::from_secs(60));
        for job in std::iter::from_fn(|| db.next_job()).take(20) {
            db.run(job).unwrap();
        }
    }
    assert_eq!(db.statistics().compactions, 0);
    let data = db.keyspace("data").unwrap();
    data.compact().unwrap();
    let found = changes(&data, since, 98, 150).unwrap();
    assert!(found.has_all_deletes && data.delete_hold(1).is_some());
    assert_eq!(found.range_deletes, [key(100)..key(150)]);
    assert_eq!(listed(found), "-98 -99");
}

#[test]
fn hold_that_ends_frees_its_space_and_is_reported() {
    for cause in ["release", "time", "size", "full disk"] {
        let (disk, clock) = (FaultyDisk::new(1), Arc::new(ManualClock::new(1_000_000)));
        let (db, data, since) = with_held_deletes(&disk, &clock);
        run_jobs(&db);
        assert!(table_bytes(&data) > 0);
        match cause {
            "release" => data.release_deletes(1).unwrap(),
            "time" => clock.advance(Duration::from_secs(3600)),
            "size" => data.hold_deletes(1, since, FOR_EVER, 1000).unwrap(),
            _ => {
                disk.set_capacity(Some(0));
                assert!(db.flush().is_err() || fills_the_disk(&data));
                run_some_jobs(&db);
                assert!(db.is_disk_full());
                assert_eq!(data.delete_hold(1), None);
                disk.set_capacity(None);
                data.delete_range(b"", b"z", Synced).unwrap();
                data.compact().unwrap();
            }
        }
        run_jobs(&db);
        assert_eq!(
            (table_bytes(&data), data.delete_hold(1)),
            (0, None),
            "{cause}"
        );
        let reopened = Db::open(options_by(&after_a_crash(&disk), &clock)).unwrap();
        for data in [data, reopened.keyspace("data").unwrap()] {
            assert!(!changes(&data, since, 0, 9).unwrap().has_all_deletes);
            assert!(is_gone(&data.hold_deletes(1, since, FOR_EVER, FOR_EVER)));
        }
    }
}

fn fills_the_disk(data: &Keyspace) -> bool {
    (0..1000).any(|i| data.put(&key(i), &[0; 1000], Synced).is_err())
}

fn run_some_jobs(db: &Db) {
    for job in std::iter::from_fn(|| db.next_job()).take(20) {
        // Jobs fail on a full disk.
        let _ = db.run(job);
    }
}
