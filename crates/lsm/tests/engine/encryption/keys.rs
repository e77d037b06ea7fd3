//! Tests of missing, wrong and rotated master keys, and of the file `KEYRING`.

use std::path::Path;
use std::sync::Arc;

use ringwood_env::{CrashMode, DirEntry, Disk, DiskFile, DiskLock, FaultPlan, OpenMode};
use ringwood_lsm::{
    CorruptionKind, Durability, EncryptionKey, master_key_id, repair, reset_clock, verify,
};

use super::*;
use crate::store_kit::{
    as_read_only, closed_store, encrypted_options, encrypted_store, new_keyspace, options,
    options_at,
};

const KEYRING: &str = "/store/KEYRING";

fn with_key(disk: &FaultyDisk, key: &EncryptionKey) -> Options {
    plain_options(disk).encrypted(Encryption::new(key.clone()))
}

/// Checks that every entry point reports `expected` and changes nothing.
fn assert_refused(disk: &FaultyDisk, options: &Options, expected: EncryptionProblem) {
    let before = contents(disk);
    let read_only = as_read_only(options.clone());
    assert_eq!(problem(Db::open(options.clone())), expected);
    assert_eq!(problem(Db::open(read_only)), expected);
    assert_eq!(problem(verify(options)), expected);
    assert_eq!(problem(repair(options)), expected);
    assert_eq!(problem(reset_clock(options)), expected);
    assert!(contents(disk) == before, "{expected}");
}

#[test]
fn crypt_3_a_missing_or_wrong_key_changes_nothing_even_in_a_corrupt_store() {
    let (disk, _) = encrypted_store();
    let other = EncryptionKey::generate();
    let (needed, given) = (master_key().id(), other.id());
    for lost in [None, Some("CURRENT"), Some("MANIFEST")] {
        if let Some(name) = lost {
            disk.remove(path_with(&disk, name));
        }
        assert_refused(&disk, &plain_options(&disk), EncryptionProblem::MissingKey);
        let wrong = EncryptionProblem::WrongKey { needed, given };
        assert_refused(&disk, &with_key(&disk, &other), wrong);
    }
    assert_eq!(master_key_id(&plain_options(&disk)).unwrap(), Some(needed));
}

#[test]
fn crypt_3_a_missing_corrupt_or_outdated_keyring_changes_nothing() {
    let (disk, _) = encrypted_store();
    let outdated = disk.read_file(KEYRING).unwrap();
    let db = Db::open(options(&disk)).unwrap();
    db.rotate_data_key().unwrap();
    db.flush().unwrap();
    db.close().unwrap();
    disk.write_file(KEYRING, outdated);
    assert_refused(
        &disk,
        &converting(&disk),
        EncryptionProblem::KeyringMismatch,
    );
    disk.flip(KEYRING, 50, 0);
    disk.flip(KEYRING, 4096 + 50, 0);
    assert_refused(&disk, &converting(&disk), EncryptionProblem::KeyringCorrupt);
    disk.remove(KEYRING);
    for lost in [None, Some("CURRENT"), Some("MANIFEST")] {
        let disk = disk.image(0);
        if let Some(name) = lost {
            disk.remove(path_with(&disk, name));
        }
        let missing = EncryptionProblem::KeyringMissing;
        for options in [converting(&disk), plain_options(&disk)] {
            let before = contents(&disk);
            assert_eq!(problem(repair(&options)), missing);
            assert!(contents(&disk) == before);
            if lost != Some("CURRENT") {
                assert_refused(&disk, &options, missing);
                assert_eq!(problem(master_key_id(&options)), missing);
            }
        }
    }
}

#[test]
fn a_corrupt_copy_of_the_keys_is_reported_and_replaced() {
    let (disk, expected) = encrypted_store();
    disk.flip(KEYRING, 50, 0);
    assert_eq!(verify(&options(&disk)).unwrap().healed.len(), 1);
    let db = open_and_read(options(&disk), &expected);
    assert_eq!(db.open_report().healed.len(), 1);
    assert!(db.verify().unwrap().healed.is_empty());

    disk.remove(KEYRING);
    assert_eq!(
        db.verify().unwrap().problems[0].kind,
        CorruptionKind::MissingFile
    );
    db.rotate_master_key(&master_key()).unwrap();
    assert!(db.verify().unwrap().is_clean());
}

#[test]
fn plain_store_is_encrypted_only_by_a_writable_open_with_encrypt_existing() {
    let (disk, expected) = closed_store();
    let options = encrypted_options(&disk);
    assert_refused(&disk, &options, EncryptionProblem::NotEncrypted);
    let before = contents(&disk);
    assert!(verify(&converting(&disk)).unwrap().is_clean());
    assert!(repair(&converting(&disk)).unwrap().is_clean());
    let read_only = as_read_only(converting(&disk));
    let db = open_and_read(read_only, &expected);
    assert!(db.encryption_status().is_none());
    assert_eq!(
        problem(db.rotate_data_key()),
        EncryptionProblem::NotEncrypted
    );
    assert!(contents(&disk) == before);
    assert_eq!(master_key_id(&options).unwrap(), None);
}

#[test]
fn master_key_rotation_changes_only_the_keyring_and_no_checkpoint() {
    let (disk, expected) = encrypted_store();
    let new = EncryptionKey::generate();
    let db = Db::open(options(&disk)).unwrap();
    db.checkpoint(Path::new("/copy")).unwrap();
    let mut before = contents(&disk);
    db.rotate_master_key(&new).unwrap();
    assert_eq!(db.encryption_status().unwrap().master_key, new.id());
    let after = contents(&disk);
    before.retain(|path, bytes| after[path] != *bytes);
    assert_eq!(before.keys().collect::<Vec<_>>(), ["store/KEYRING"]);

    db.clone().close().unwrap();
    assert!(matches!(
        db.rotate_master_key(&master_key()),
        Err(Error::Closed)
    ));
    let (needed, given) = (new.id(), master_key().id());
    assert_refused(
        &disk,
        &options(&disk),
        EncryptionProblem::WrongKey { needed, given },
    );
    open_and_read(with_key(&disk, &new), &expected);
    let copy = options_at(&disk, "/copy".into());
    open_and_read(copy, &expected);
}

#[test]
fn store_opens_after_a_crash_at_any_call_of_an_open_with_a_previous_key() {
    let (disk, expected) = encrypted_store();
    let new = EncryptionKey::generate();
    let both = Encryption::new(new.clone()).previous_key(master_key());
    let both = |disk: &FaultyDisk| plain_options(disk).encrypted(both.clone());
    assert!(verify(&both(&disk)).unwrap().is_clean());
    assert_eq!(
        master_key_id(&both(&disk)).unwrap(),
        Some(master_key().id())
    );
    for call in 1.. {
        let disk = disk.image(call);
        disk.set_plan(FaultPlan::crash_at(call));
        let opened = Db::open(both(&disk)).is_ok();
        disk.crash(CrashMode::Subset);
        disk.set_plan(FaultPlan::default());
        if opened {
            open_and_read(with_key(&disk, &new), &expected);
            return;
        }
        Db::open(both(&disk)).unwrap();
    }
}

#[test]
fn the_largest_batch_fits_with_its_tag() {
    let db = Db::open(encrypted_options(&FaultyDisk::new(0))).unwrap();
    let data = new_keyspace(&db, "data");
    let put = |len| data.put(b"k", &vec![7; len], Durability::Synced);
    let Err(Error::BatchTooLarge { len, limit }) = put(40_000) else {
        panic!("a segment has 32 KiB");
    };
    let largest = limit - (len - 40_000);
    assert!(matches!(put(largest + 1), Err(Error::BatchTooLarge { .. })));
    put(largest).unwrap();
    assert_eq!(data.get(b"k").unwrap().unwrap().len(), largest);
}

#[test]
fn open_fails_if_a_disk_wrapper_hides_the_encryption_key() {
    #[derive(Debug)]
    struct Hiding(Arc<dyn Disk>);
    macro_rules! forward {
        ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
            $(fn $name(&self, $($arg: $type),*) -> std::io::Result<$result> {
                self.0.$name($($arg),*)
            })*
        };
    }
    impl Disk for Hiding {
        forward! {
            open(path: &Path, mode: OpenMode) -> Arc<dyn DiskFile>;
            create_dir_all(path: &Path) -> ();
            read_dir(path: &Path) -> Vec<DirEntry>;
            file_len(path: &Path) -> u64;
            rename(from: &Path, to: &Path) -> ();
            hard_link(from: &Path, to: &Path) -> ();
            remove_file(path: &Path) -> ();
            remove_dir(path: &Path) -> ();
            sync_dir(path: &Path) -> ();
            lock(path: &Path) -> Box<dyn DiskLock>;
            available_space(path: &Path) -> u64;
        }
    }

    let disk = FaultyDisk::new(0);
    let mut options = encrypted_options(&disk);
    options.disk = Arc::new(Hiding(options.disk));
    let error = Db::open(options).unwrap_err().to_string();
    assert!(error.contains("hides the encryption key"), "{error}");
    assert!(contents(&disk).is_empty());
}
