//! Tests of the rewrite that encrypts a store in place or retires its old data key.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringwood_env::{CrashMode, FaultPlan, ManualClock, SeededRandom};
use ringwood_lsm::{Durability, ReadOptions, repair, verify};

use super::*;
use crate::store_kit::{
    closed_store, encrypted_options, encrypted_store, new_keyspace, options, options_at, run_jobs,
};

/// Parts of the keys, the values and a keyspace's name in a `closed_store`.
const MARKERS: [&[u8]; 4] = [b"key-00", b"value-", b"of all", b"plain\x80"];

fn data_key(db: &Db) -> [u8; 8] {
    db.encryption_status().unwrap().data_key.0
}

fn run_a_job(db: &Db) {
    db.run(db.next_job().unwrap()).unwrap();
}

/// Stores `count` incompressible values of 100 kB in a new keyspace, and flushes them.
fn add_large_values(db: &Db, count: u8) -> Vec<u8> {
    let large = new_keyspace(db, "large");
    let mut value = vec![0; 100_000];
    SeededRandom::new(1).fill(&mut value);
    for i in 0..count {
        large.put(&[i], &value, Durability::Buffered).unwrap();
    }
    db.flush().unwrap();
    value
}

fn for_large_values(options: Options) -> Options {
    Options {
        memory_budget: 16 << 20,
        memtable_len: Some(8 << 20),
        log_segment_len: 256 << 10,
        log_len_max: Some(64 << 20),
        ..options
    }
}

#[test]
fn encrypted_store_has_no_plaintext_in_any_file() {
    let plain = files_with(&closed_store().0, &MARKERS);
    for kind in [".log", ".sst", ".vlog", "MANIFEST"] {
        assert!(plain.iter().any(|path| path.contains(kind)), "{kind}");
    }
    assert_eq!(files_with(&encrypted_store().0, &MARKERS), [""; 0]);
}

#[test]
fn a_conversion_also_covers_recycled_retained_and_quarantined_files() {
    let (disk, _) = closed_store();
    disk.flip(path_with(&disk, ".sst"), 100, 0);
    disk.remove("/store/CURRENT");
    repair(&options(&disk)).unwrap();
    let retaining = |options| Options {
        log_len_kept: 64 << 10,
        ..options
    };
    let db = Db::open(retaining(options(&disk))).unwrap();
    let keyspace = db.keyspace("plain").unwrap();
    for i in 0..60 {
        keyspace
            .put(b"key-0001", b"value-", Durability::Synced)
            .unwrap();
        if i % 20 == 0 {
            db.flush().unwrap();
        }
    }
    let killed = disk.image(0);
    let lost = |path: &String| path.contains("lost/");
    let quarantined = files_with(&killed, &MARKERS)
        .into_iter()
        .filter(lost)
        .count();
    assert!(quarantined >= 2, "a table and a manifest");

    let db = Db::open(retaining(converting(&killed))).unwrap();
    assert!(
        db.encryption_status()
            .unwrap()
            .rewrite
            .unwrap()
            .has_plain_files
    );
    db.wait_for_rewrite().unwrap();
    killed.crash(CrashMode::LoseAll);
    assert_eq!(files_with(&killed, &MARKERS), [""; 0]);
    assert!(contents(&killed).into_keys().filter(lost).count() >= quarantined);
    assert!(verify(&options(&killed)).unwrap().is_clean());
}

#[test]
#[ignore = "slow"]
fn crypt_1_a_crash_at_any_call_of_a_rewrite_loses_nothing_and_the_rewrite_resumes() {
    for (disk, expected) in [closed_store(), encrypted_store()] {
        let rewrite = |disk: &FaultyDisk| {
            let db = Db::open(converting(disk))?;
            if db.encryption_status().unwrap().rewrite.is_none() {
                db.rotate_data_key()?;
            }
            db.wait_for_rewrite()
        };
        let stride = crate::damage::stride().min(7);
        for call in (1..).step_by(stride) {
            let disk = disk.image(call);
            disk.set_plan(FaultPlan::crash_at(call));
            if rewrite(&disk).is_ok() {
                assert!(call > 100);
                break;
            }
            disk.crash(CrashMode::Subset);
            disk.set_plan(FaultPlan::default());
            let db = Db::open(converting(&disk)).unwrap();
            db.wait_for_rewrite().unwrap();
            db.close().unwrap();
            open_and_read(options(&disk), &expected);
            assert_eq!(files_with(&disk, &MARKERS), [""; 0], "call {call}");
        }
    }
}

#[test]
fn a_rotation_reports_progress_and_leaves_nothing_with_the_old_key() {
    let (disk, expected) = encrypted_store();
    let db = Db::open(for_large_values(options(&disk))).unwrap();
    let value = add_large_values(&db, 25);
    let old = data_key(&db);
    db.rotate_data_key().unwrap();
    assert_eq!(
        problem(db.rotate_data_key()),
        EncryptionProblem::RewriteInProgress
    );
    assert!(files_with(&disk, &[&old]).len() > 10);
    let mut done = vec![0];
    while let Some(progress) = db.encryption_status().unwrap().rewrite {
        assert!(progress.bytes_done <= progress.bytes && !progress.has_plain_files);
        done.push(progress.bytes_done);
        run_a_job(&db);
    }
    let is_small_step = |pair: &[u64]| (pair[0]..=pair[0] + (1 << 20)).contains(&pair[1]);
    assert!(done.windows(2).all(is_small_step), "{done:?}");
    assert!(done[done.len() - 1] > 2_500_000);
    assert_eq!(files_with(&disk, &[&old]), [""; 0]);
    db.close().unwrap();
    let db = open_and_read(options(&disk), &expected);
    assert_eq!(
        db.keyspace("large").unwrap().get(&[24]).unwrap().unwrap(),
        value[..]
    );
}

#[test]
fn an_iterator_reads_obsolete_tables_after_their_key_is_dropped() {
    let (disk, expected) = encrypted_store();
    let db = Db::open(options(&disk)).unwrap();
    let keyspace = db.keyspace("lz4").unwrap();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut iter = keyspace.range(all, &ReadOptions::default()).unwrap();
    keyspace.compact().unwrap();
    db.rotate_data_key().unwrap();
    db.wait_for_rewrite().unwrap();
    iter.seek_to_first().unwrap();
    for (key, value) in &expected["lz4"] {
        assert_eq!((iter.key(), iter.value()), (&key[..], &value[..]));
        iter.next().unwrap();
    }
}

#[test]
fn a_checkpoint_keeps_the_old_key_while_a_rewrite_overtakes_it() {
    let (disk, expected) = encrypted_store();
    let db = Db::open(options(&disk)).unwrap();
    db.checkpoint_with(Path::new("/copy"), |progress| {
        if progress.tables_done == 3 {
            db.rotate_data_key().unwrap();
            run_jobs(&db);
            let rewrite = db.encryption_status().unwrap().rewrite.unwrap();
            assert_eq!(rewrite.files_done, rewrite.files);
        }
    })
    .unwrap();
    db.wait_for_rewrite().unwrap();
    let copy = options_at(&disk, "/copy".into());
    open_and_read(copy, &expected).wait_for_rewrite().unwrap();
}

#[test]
fn key_rotation_keeps_a_corrupt_page_detectable_and_other_pages_readable() {
    for page in [0, 3] {
        let disk = FaultyDisk::new(0);
        let db = Db::open(for_large_values(encrypted_options(&disk))).unwrap();
        let value = add_large_values(&db, 3);
        disk.flip(path_with(&disk, ".vlog"), page * 4096 + 2, 0);
        db.rotate_data_key().unwrap();
        db.wait_for_rewrite().unwrap();
        let large = db.keyspace("large").unwrap();
        assert!(matches!(large.get(&[0]), Err(Error::Corruption(_))));
        assert_eq!(large.get(&[1]).unwrap().unwrap(), value[..]);
        assert_eq!(db.verify().unwrap().problems.len(), 1);
    }
}

#[test]
#[ignore = "slow"]
fn transient_read_corruption_is_not_copied_into_rewritten_files() {
    for (disk, expected) in [closed_store(), encrypted_store()] {
        let db = Db::open(converting(&disk)).unwrap();
        let _unless_converting = db.rotate_data_key();
        while db.encryption_status().unwrap().rewrite.unwrap().files == 0 {
            run_a_job(&db);
        }
        for seed in 0..20 {
            let image = disk.image(seed);
            let db = Db::open(converting(&image)).unwrap();
            image.set_plan(FaultPlan {
                flipped_reads: 0.2,
                ..FaultPlan::default()
            });
            while db.wait_for_rewrite().is_err() {}
            image.set_plan(FaultPlan::default());
            db.close().unwrap();
            open_and_read(options(&image), &expected);
        }
    }
}

#[test]
fn the_rewrite_waits_for_its_rate_limit() {
    let (disk, clock) = (FaultyDisk::new(0), Arc::new(ManualClock::new(1_000_000)));
    let options = Options {
        threads: 2,
        clock: Arc::clone(&clock) as _,
        ..for_large_values(plain_options(&disk))
    };
    let encryption = Encryption::new(master_key()).rewrite_rate(Some(1 << 20));
    let db = Db::open(options.encrypted(encryption)).unwrap();
    add_large_values(&db, 25);
    db.rotate_data_key().unwrap();
    let copied = || {
        db.encryption_status()
            .unwrap()
            .rewrite
            .map(|one| one.bytes_done)
    };
    while copied().unwrap() < 1_000_000 {
        std::thread::sleep(Duration::from_millis(1));
    }
    // The store's clock is frozen, so the rate limiter allows nothing after the first megabyte.
    std::thread::sleep(Duration::from_millis(50));
    assert!(copied().unwrap() < 1_200_000);
    while copied().is_some() {
        clock.advance(Duration::from_secs(1));
        db.flush().unwrap();
        std::thread::sleep(Duration::from_millis(1));
    }
}
