//! Repair tests: a repaired store opens, verifies, has lost only the reported data, and needs no
//! second repair.

use std::sync::Arc;
use std::time::Duration;

use ringwood_env::faulty::{Class, Failure, Fault, Operation};
use ringwood_env::{CrashMode, FaultPlan, FaultyDisk, ManualClock};
use ringwood_lsm::{Db, Durability, Error, Keyspace, RepairReport, repair, verify};

use crate::damage::is_drawn;
use crate::store_kit;
use crate::store_kit::{
    Expected, KEYS, closed_store, encrypted_store, key, new_keyspace, options, read_everything,
    run_jobs,
};

/// The ways to damage a file.
const DAMAGES: [&str; 7] = [
    "flip",
    "two flips",
    "zeros",
    "start lost",
    "cut",
    "emptied",
    "missing",
];

fn damage(disk: &FaultyDisk, path: &str, how: &str, at: usize) {
    let mut bytes = disk.read_file(path).unwrap();
    let at = at.min(bytes.len() - 1);
    match how {
        "flip" => bytes[at] ^= 1,
        "two flips" => [at - 1, at].into_iter().for_each(|at| bytes[at] ^= 1),
        "zeros" => bytes
            .iter_mut()
            .skip(at)
            .take(700)
            .for_each(|byte| *byte = 0),
        "start lost" => bytes.iter_mut().take(100).for_each(|byte| *byte = 0xff),
        "cut" => bytes.truncate(at),
        "emptied" => bytes.clear(),
        _ => {
            disk.remove(path);
            return;
        }
    }
    disk.write_file(path, bytes);
}

fn files(disk: &FaultyDisk) -> Vec<String> {
    let paths = disk.paths().into_iter();
    paths.filter(|path| !path.ends_with("LOCK")).collect()
}

fn files_of(disk: &FaultyDisk, suffix: &str) -> Vec<String> {
    let is_named = |path: &String| path.rsplit('/').next().unwrap().contains(suffix);
    files(disk).into_iter().filter(is_named).collect()
}

/// Opens the repaired store and checks all data that the report does not list as lost.
fn check(disk: &FaultyDisk, expected: &Expected, report: &RepairReport, what: &str) {
    let again = verify(&options(disk)).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(again.is_clean(), "{what}: {:?}", again.problems);
    assert!(
        repair(&options(disk)).unwrap().is_clean(),
        "{what}: repaired twice"
    );
    let db = Db::open(options(disk)).unwrap_or_else(|error| panic!("{what}: {error}"));
    if report.lost.is_empty() {
        assert!(read_everything(&db, expected, &what).is_empty(), "{what}");
    }
    for (name, model) in expected {
        let keyspace = match db.keyspace(name) {
            Ok(keyspace) => keyspace,
            Err(error) => {
                assert!(!report.lost.is_empty(), "{what}: {error}");
                continue;
            }
        };
        for key in (0..KEYS).map(key) {
            let found = keyspace
                .get(&key)
                .unwrap_or_else(|error| panic!("{what}: {error}"));
            let is_right = found.as_deref() == model.get(&key).map(|value| &value[..]);
            assert!(
                is_right || is_lost(report, name, &key),
                "{what}: {name} {key:?}"
            );
        }
        keyspace.put(b"new", b"value", Durability::Synced).unwrap();
        assert_eq!(keyspace.get(b"new").unwrap().unwrap(), b"value");
    }
    db.close().unwrap();
}

fn is_lost(report: &RepairReport, keyspace: &str, key: &[u8]) -> bool {
    report.lost.iter().any(|loss| {
        let of_other = loss.keyspace.as_ref().is_some_and(|name| name != keyspace);
        let within = loss.keys.is_empty()
            || loss.keys.iter().any(|range| {
                range.start.as_ref().is_none_or(|start| &start[..] <= key)
                    && range.end.as_ref().is_none_or(|end| key <= &end[..])
            });
        !of_other && within
    })
}

#[test]
fn repair_does_not_change_an_intact_store() {
    let (disk, expected) = closed_store();
    let before: Vec<_> = files(&disk)
        .iter()
        .map(|path| disk.read_file(path))
        .collect();
    let report = repair(&options(&disk)).unwrap();
    assert!(report.is_clean() && report.lost.is_empty() && report.set_aside.is_empty());
    let after: Vec<_> = files(&disk)
        .iter()
        .map(|path| disk.read_file(path))
        .collect();
    assert!(before == after);
    check(&disk, &expected, &report, "sound");
}

#[test]
#[ignore = "slow"]
fn repair_handles_every_kind_of_corruption_in_every_file() {
    for (disk, expected) in [closed_store(), encrypted_store()] {
        // A repair cannot replace the keys; `encryption::keys` tests their loss.
        let paths = files(&disk)
            .into_iter()
            .filter(|path| !path.ends_with("KEYRING"));
        let mut cases = (0..).map(|case| is_drawn(&disk, case));
        for path in paths {
            for how in DAMAGES {
                for at in [40, 300, 4200, 5000, 9000]
                    .into_iter()
                    .filter(|_| cases.next() == Some(true))
                {
                    let image = disk.image(1);
                    damage(&image, &path, how, at);
                    let what = format!("{path}: {how} at {at}");
                    let report = repair(&options(&image)).unwrap_or_else(|e| panic!("{what}: {e}"));
                    let kept = report
                        .set_aside
                        .iter()
                        .all(|path| image.read_file(path).is_some());
                    assert!(kept, "{what}");
                    check(&image, &expected, &report, &what);
                }
            }
        }
    }
}

#[test]
fn repair_of_a_corrupt_block_loses_only_its_entries() {
    let (disk, _) = closed_store();
    let path = &files_of(&disk, ".sst")[0];
    damage(&disk, path, "flip", 100);
    let report = repair(&options(&disk)).unwrap();
    let [loss] = &report.lost[..] else {
        panic!("{path}: {report:?}");
    };
    assert_eq!(loss.bytes.len(), 1, "{path}");
    assert!(
        loss.entries
            .is_some_and(|entries| (1..=40).contains(&entries)),
        "{loss:?}"
    );
    assert!(loss.keyspace.is_some() && loss.keys.len() == 1);
    assert!(report.table_entries_saved > 0 || report.tables_rewritten == 0);
    assert_eq!(report.set_aside.len(), 1);
}

#[test]
fn lost_manifest_is_rebuilt_from_the_tables_and_the_log() {
    let (disk, expected) = closed_store();
    for gone in [&["CURRENT"][..], &["MANIFEST"], &["CURRENT", "MANIFEST"]] {
        let image = disk.image(1);
        for name in gone {
            for path in files_of(&image, name) {
                image.remove(&path);
            }
        }
        assert!(matches!(
            Db::open(options(&image)),
            Err(Error::Corruption(_))
        ));
        let report = repair(&options(&image)).unwrap();
        assert_eq!(report.manifest_rebuilt, gone.contains(&"MANIFEST"));
        assert!(report.lost.is_empty(), "{report:?}");
        check(&image, &expected, &report, &format!("{gone:?}"));
    }
}

#[test]
fn repair_of_a_corrupt_log_frame_keeps_the_later_frames() {
    let (disk, expected) = closed_store();
    let logs = files_of(&disk, ".log");
    let with_data = |path: &&String| {
        let bytes = disk.read_file(path).unwrap();
        bytes[4096..4160].iter().any(|byte| *byte != 0)
    };
    let path = logs.iter().find(with_data).unwrap();
    damage(&disk, path, "two flips", 4096 + 70);
    let second = second_frame(&disk.read_file(path).unwrap());
    damage(&disk, path, "flip", second + 70);
    assert!(matches!(
        Db::open(options(&disk)),
        Err(Error::Corruption(_))
    ));
    let report = repair(&options(&disk)).unwrap();
    let [loss] = &report.lost[..] else {
        panic!("{report:?}");
    };
    let hole = 4096..second as u64;
    assert_eq!(loss.bytes, std::slice::from_ref(&hole));
    assert!(report.log_entries_saved > 20, "{report:?}");
    // One byte of the next frame was changed, and its position is reported.
    let [mended] = &report.healed[..] else {
        panic!("{report:?}");
    };
    assert_eq!(mended.offset, second as u64 + 70);
    check(&disk, &expected, &report, "hole");
    let db = Db::open(options(&disk)).unwrap();
    for name in expected.keys() {
        let found = db.keyspace(name).unwrap().get(b"last").unwrap();
        assert_eq!(found.unwrap(), b"of all", "written behind the hole");
    }
}

/// Returns the offset of a log's second frame: right after the first, or on the next page if the
/// first frame's flags say so.
fn second_frame(log: &[u8]) -> usize {
    let len = u32::from_le_bytes(log[4096 + 24..4096 + 28].try_into().unwrap());
    let alignment = if log[4096 + 56] & 1 == 0 { 8 } else { 4096 };
    (4096 + 64 + usize::try_from(len).unwrap()).next_multiple_of(alignment)
}

#[test]
fn single_corrupt_log_byte_is_corrected_without_loss() {
    let (disk, expected) = closed_store();
    let path = files_of(&disk, ".log").remove(0);
    damage(&disk, &path, "flip", 4096 + 70);
    let sound = verify(&options(&disk)).unwrap();
    assert!(sound.is_clean() && sound.healed.len() == 1, "{sound:?}");
    let report = repair(&options(&disk)).unwrap();
    assert!(report.is_clean() && report.lost.is_empty(), "{report:?}");
    assert_eq!(report.healed, sound.healed);
    let db = Db::open(options(&disk)).unwrap();
    assert_eq!(db.open_report().healed, sound.healed);
    assert!(read_everything(&db, &expected, &"opened").is_empty());
    db.close().unwrap();
    let sound = verify(&options(&disk)).unwrap();
    assert!(sound.is_clean() && sound.healed.is_empty(), "{sound:?}");
}

#[test]
fn a_store_that_was_opened_and_crashed_before_any_write_opens_again() {
    let (disk, expected) = closed_store();
    let mut image = disk;
    for round in 0..3 {
        let db = Db::open(options(&image)).unwrap();
        assert!(read_everything(&db, &expected, &format!("round {round}")).is_empty());
        let crashed = image.image(round);
        crashed.crash(CrashMode::LoseAll);
        image = crashed;
    }
}

#[test]
#[ignore = "slow"]
fn repair_can_be_repeated_after_a_crash_at_any_call() {
    let (disk, expected) = closed_store();
    let table = files_of(&disk, ".sst").pop().unwrap();
    damage(&disk, &table, "zeros", 300);
    let log = files_of(&disk, ".log").remove(0);
    damage(&disk, &log, "two flips", 4200);
    for crash_at in 1.. {
        let mode = CrashMode::ALL[crash_at % 3];
        let image = disk.image(crash_at as u64);
        image.set_plan(FaultPlan::crash_at(crash_at as u64));
        let first = repair(&options(&image));
        let crashed = image.is_crashed();
        image.crash(mode);
        let what = format!("crash at {crash_at}, {mode:?}");
        let second = repair(&options(&image)).unwrap_or_else(|error| panic!("{what}: {error}"));
        // If the crash came after the last step, the first report applies.
        let report = match first {
            Ok(first) if second.is_clean() => first,
            _ if second.is_clean() => continue,
            _ => second,
        };
        check(&image, &expected, &report, &what);
        if !crashed {
            return;
        }
    }
}

#[test]
fn repair_rejects_a_missing_or_locked_store() {
    let disk = FaultyDisk::new(1);
    assert!(matches!(
        repair(&options(&disk)),
        Err(Error::NotFound { .. })
    ));
    assert!(matches!(
        verify(&options(&disk)),
        Err(Error::NotFound { .. })
    ));
    let (disk, _) = closed_store();
    let db = Db::open(options(&disk)).unwrap();
    assert!(matches!(repair(&options(&disk)), Err(Error::Locked { .. })));
    drop(db);
}

/// The put is in the log, and neither it nor its delete is in any table.
#[test]
fn repair_does_not_restore_compacted_away_keys_from_the_log() {
    let ends: [fn(&Keyspace) -> _; 3] = [
        |data| data.delete(b"k", Durability::Buffered),
        |data| data.delete_range(b"k", b"l", Durability::Buffered),
        |data| data.put_expiring(b"k", b"gone", 1_060_000, Durability::Buffered),
    ];
    for end in ends {
        let clock = Arc::new(ManualClock::new(1_000_000));
        let options = |disk: &FaultyDisk| store_kit::options_by(disk, &clock);
        let disk = FaultyDisk::new(1);
        let db = Db::open(options(&disk)).unwrap();
        let data = new_keyspace(&db, "data");
        data.put(b"a", b"stays", Durability::Synced).unwrap();
        data.put(b"k", b"goes", Durability::Synced).unwrap();
        end(&data).unwrap();
        db.flush().unwrap();
        clock.advance(Duration::from_secs(120));
        data.compact().unwrap();
        run_jobs(&db);
        ringwood_env::Disk::sync_dir(&disk, store_kit::PATH.as_ref()).unwrap();
        let left = store_kit::after_a_crash(&disk);
        for path in files_of(&left, "MANIFEST") {
            left.remove(&path);
        }
        assert!(repair(&options(&left)).unwrap().manifest_rebuilt);
        let db = Db::open(options(&left)).unwrap();
        assert!(db.keyspace("data").unwrap().get(b"k").unwrap().is_none());
    }
}

#[test]
fn checkpoint_of_a_truncated_file_fails_and_names_the_file() {
    for kind in [".sst", ".vlog"] {
        let (disk, _) = closed_store();
        let path = files_of(&disk, kind).remove(0);
        damage(&disk, &path, "cut", 40);
        let db = Db::open(options(&disk)).unwrap();
        let said = db.checkpoint("/copy".as_ref()).unwrap_err().to_string();
        assert!(
            said.contains(&path) && said.contains("ends too early"),
            "{said}"
        );
        assert!(files(&disk).iter().all(|path| !path.contains("copy")));
    }
}

#[test]
fn table_corruption_found_by_verify_is_listed_while_the_table_is_in_use() {
    let (disk, _) = closed_store();
    let path = files_of(&disk, ".sst").remove(0);
    damage(&disk, &path, "flip", 40);
    let db = Db::open(options(&disk)).unwrap();
    for _ in 0..2 {
        assert_eq!(
            db.verify().unwrap().problems,
            db.statistics().damaged_tables
        );
    }
    for name in db.keyspaces() {
        db.drop_keyspace(&name).unwrap();
    }
    assert_eq!(db.statistics().damaged_tables, []);
}

#[test]
fn log_corruption_found_by_verify_is_listed_until_the_next_flush() {
    let (disk, _) = closed_store();
    let db = Db::open(options(&disk)).unwrap();
    let old_logs = files_of(&disk, ".log").into_iter().rev().skip(1);
    old_logs.for_each(|log| damage(&disk, &log, "zeros", 4096));
    assert!(!db.verify().unwrap().is_clean());
    assert_ne!(db.statistics().damaged_tables, []);
    db.flush().unwrap();
    assert_eq!(db.statistics().damaged_tables, []);
}

#[test]
#[ignore = "slow"]
fn file_that_cannot_be_opened_is_not_reported_as_corrupt() {
    let (sound, _) = closed_store();
    for fault in [Fault::TooManyFiles, Fault::Denied] {
        for ending in [".log", ".sst", ".vlog", "CURRENT"] {
            for (nth, for_good) in (1..5).flat_map(|nth| [(nth, false), (nth, true)]) {
                let refusing = || {
                    let disk = sound.image(0);
                    let once = Failure::once(Class::Only(Operation::Open), nth, fault).of(ending);
                    disk.set_plan(FaultPlan::fail(Failure { for_good, ..once }));
                    options(&disk)
                };
                let repaired = repair(&refusing()).map(|report| report.problems);
                let verified = verify(&refusing()).map(|report| report.problems);
                for found in [repaired, verified] {
                    assert!(
                        matches!(found.as_deref(), Ok([]) | Err(Error::Io { .. })),
                        "{fault:?} at {ending} {nth}: {found:?}"
                    );
                }
            }
        }
    }
}
