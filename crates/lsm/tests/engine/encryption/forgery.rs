//! Tests of deliberate changes that keep every checksum valid.

use ringwood_lsm::{CorruptionKind, Durability, repair, verify};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;
use crate::store_kit::{closed_store, encrypted_options, new_keyspace, options};

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn crc32c(seed: u32, parts: &[&[u8]]) -> u32 {
    let algorithm = crc_fast::CrcAlgorithm::Crc32Iscsi;
    let mut digest = crc_fast::Digest::new_with_init_state(algorithm, seed.into());
    parts.iter().for_each(|part| digest.update(part));
    u32::try_from(digest.finalize()).unwrap()
}

fn assert_altered<T: std::fmt::Debug>(outcome: Result<T>, what: &str) {
    match outcome {
        Err(Error::Corruption(damage)) if damage.kind == CorruptionKind::Authentication => {}
        other => panic!("{what}: {other:?}"),
    }
}

/// A store that was killed after one synced write, which is its log's last frame.
fn killed_store() -> FaultyDisk {
    let disk = FaultyDisk::new(0);
    let db = Db::open(encrypted_options(&disk)).unwrap();
    let data = new_keyspace(&db, "data");
    data.put(b"key", b"value", Durability::Synced).unwrap();
    disk.image(0)
}

/// Changes a file of a killed store, and checks that the store refuses to open.
fn assert_refused(part: &str, what: &str, forge: impl Fn(&mut Vec<u8>)) {
    let disk = killed_store();
    let path = path_with(&disk, part);
    let mut bytes = disk.read_file(&path).unwrap();
    forge(&mut bytes);
    disk.write_file(&path, bytes);
    assert_altered(Db::open(options(&disk)), what);
    assert!(!verify(&options(&disk)).unwrap().is_clean(), "{what}");
    assert!(!repair(&options(&disk)).unwrap().is_clean(), "{what}");
    Db::open(options(&disk)).unwrap();
}

#[test]
fn a_forged_last_frame_is_corruption_and_not_a_torn_tail() {
    for (what, at) in [("seq", 16), ("count", 28), ("time", 32), ("payload", 70)] {
        assert_refused(".log", what, |log| {
            let salt = u32_at(log, 32);
            let frame = &mut log[4096..];
            frame[at] ^= 1;
            let payload = frame[64..][..u32_at(frame, 24) as usize].to_vec();
            put_u32(frame, 4, crc32c(salt, &[&payload]));
            let hash = xxh3_64_with_seed(&payload, salt.into()).to_le_bytes();
            frame[60..64].copy_from_slice(&hash[..4]);
            put_u32(frame, 0, crc32c(salt, &[&frame[4..64]]));
        });
    }
}

#[test]
fn forged_segment_header_is_reported_as_corruption() {
    for (what, at, value) in [("plain", 8, 1), ("size", 24, 4096), ("salt", 32, 7)] {
        assert_refused(".log", what, |log| {
            for header in log[..4096].chunks_mut(2048) {
                put_u32(header, at, value);
                put_u32(header, 36, crc32c(0, &[&header[..36]]));
                put_u32(header, 80, crc32c(0, &[&header[..80]]));
            }
        });
    }
}

#[test]
fn a_forged_last_manifest_record_is_corruption() {
    assert_refused("MANIFEST", "manifest", |manifest| {
        let second = manifest.windows(4).rposition(|at| at == b"RWmr").unwrap();
        let len = manifest.len() - second;
        for copy in manifest[second - len..].chunks_mut(len) {
            copy[24 + 30] ^= 1;
            put_u32(copy, 20, crc32c(u32::MAX, &[&copy[..20], &copy[24..]]));
        }
    });
}

#[test]
fn pages_cannot_be_moved_within_a_file_or_between_copies_of_a_store() {
    let base = killed_store();
    // Both copies write the same data to the same file number with the same data key.
    let [disk, twin] = [(); 2].map(|()| {
        let disk = base.image(0);
        let db = Db::open(options(&disk)).unwrap();
        let mut value = vec![0; 15_000];
        ringwood_env::SeededRandom::new(1).fill(&mut value);
        let data = db.keyspace("data").unwrap();
        data.put(b"large", &value, Durability::Synced).unwrap();
        db.flush().unwrap();
        disk
    });
    let path = path_with(&disk, ".vlog");
    let [own, foreign] = [&disk, &twin].map(|disk| disk.read_file(&path).unwrap());
    for (what, page) in [("moved", &own[8192..]), ("foreign", &foreign[4096..])] {
        let mut bytes = own.clone();
        bytes[4096..8192].copy_from_slice(&page[..4096]);
        disk.write_file(&path, bytes);
        let db = Db::open(options(&disk)).unwrap();
        assert_altered(db.keyspace("data").unwrap().get(b"large"), what);
    }
}

#[test]
#[ignore = "slow"]
fn crypt_2_plain_files_are_refused_once_the_conversion_is_complete() {
    let (disk, expected) = closed_store();
    let plain = contents(&disk);
    let db = Db::open(converting(&disk)).unwrap();
    db.wait_for_rewrite().unwrap();
    db.close().unwrap();
    let mut tried = 0;
    for (path, bytes) in &plain {
        if disk.read_file(path).is_some() && (path.ends_with(".sst") || path.ends_with(".vlog")) {
            let image = disk.image(0);
            image.write_file(path, bytes.clone());
            let problems = verify(&converting(&image)).unwrap().problems;
            assert!(
                problems.iter().any(|one| one.file.ends_with(path)),
                "{path}"
            );
            let db = Db::open(converting(&image)).unwrap();
            tried += usize::from(!read_everything(&db, &expected, path).is_empty());
        }
    }
    assert!(tried >= 2);
    for (path, bytes) in plain {
        disk.write_file(path, bytes);
    }
    assert_altered(Db::open(converting(&disk)), "the whole plain store");
}
