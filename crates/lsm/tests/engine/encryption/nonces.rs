//! Checks `cipher-1` from the bytes on disk: a label and a position determine a cipher key and a
//! nonce, so they must never occur with two different tags.

use std::path::Path;

use ringwood_env::faulty::{Class, Failure, Fault};
use ringwood_env::{CrashMode, FaultPlan};
use ringwood_lsm::{Durability, KeyspaceOptions};

use super::*;
use crate::store_kit::{encrypted_options, new_keyspace};

/// The tag of every pair of label and position that was seen.
#[derive(Default)]
struct Ledger {
    tags: BTreeMap<(Vec<u8>, usize), Vec<u8>>,
    /// The labels that were seen at each path.
    labels: BTreeMap<String, Vec<Vec<u8>>>,
}

impl Ledger {
    fn read(&mut self, disk: &FaultyDisk) {
        for (path, bytes) in contents(disk) {
            let u32_at = |at| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
            if path.ends_with(".sst") || path.ends_with(".vlog") {
                for (index, page) in bytes.chunks(4096).enumerate() {
                    self.note(&path, &page[..24], index, page);
                }
            } else if path.ends_with(".log") {
                // Frames are aligned to 8 bytes, and contain the number of their segment.
                let is_frame = |at: &usize| bytes[at + 8..at + 16] == bytes[16..24];
                for at in (4096..bytes.len() - 64).step_by(8).filter(is_frame) {
                    if bytes[at + 57..at + 60] == [0; 3] && u32_at(at + 24) >= 16 {
                        self.note(
                            &path,
                            &bytes[40..64],
                            at,
                            &bytes[at + 64..][..u32_at(at + 24)],
                        );
                    }
                }
            } else if path.contains("MANIFEST") {
                let mut at = 64;
                while at < bytes.len() {
                    let payload = &bytes[at + 24..][..u32_at(at + 4)];
                    self.note(&path, &payload[..24], 0, payload);
                    at += 24 + payload.len();
                }
            }
        }
    }

    fn note(&mut self, path: &str, label: &[u8], position: usize, sealed: &[u8]) {
        let tag = &sealed[sealed.len() - 16..];
        let known = self.tags.entry((label.to_vec(), position));
        assert_eq!(known.or_insert(tag.to_vec()), tag, "{path} at {position}");
        let labels = self.labels.entry(path.to_owned()).or_default();
        if !labels.iter().any(|known| known == label) {
            labels.push(label.to_vec());
        }
    }
}

/// Every copy has the same keys, file numbers and seeded `Options::random`, and writes other data.
#[test]
fn cipher_1_holds_across_recycled_segments_lost_tails_failed_appends_and_copies() {
    let original = FaultyDisk::new(0);
    let db = Db::open(encrypted_options(&original)).unwrap();
    new_keyspace(&db, "data");
    db.checkpoint(Path::new("/copy")).unwrap();
    db.close().unwrap();
    let mut ledger = Ledger::default();
    let mut has_recycled = false;
    for copy in 0..4_u8 {
        let disk = original.image(copy.into());
        if copy >= 2 {
            for path in contents(&disk).keys() {
                disk.remove(path);
            }
            for path in disk.paths().iter().filter(|path| path.starts_with("copy/")) {
                disk.write_file(path.replace("copy", "store"), disk.read_file(path).unwrap());
            }
        }
        for life in 0..2_u8 {
            let db = Db::open(encrypted_options(&disk)).unwrap();
            let data = db.keyspace("data").unwrap();
            let failure = Failure::once(Class::Writes, 1, Fault::NoSpace);
            disk.set_plan(FaultPlan::fail(failure));
            assert!(db.create_keyspace("x", KeyspaceOptions::default()).is_err());
            for i in 0..30 {
                let durability = [Durability::Synced, Durability::Buffered][usize::from(i % 2)];
                data.put(&[i], &[copy * 2 + life; 4500], durability)
                    .unwrap();
                if i % 10 == 8 {
                    db.flush().unwrap();
                }
                ledger.read(&disk);
                has_recycled |= disk.trace().iter().any(|call| {
                    call.operation == ringwood_env::faulty::Operation::Rename
                        && call.path.ends_with(".log")
                });
            }
            disk.crash(CrashMode::LoseAll);
        }
    }
    assert!(
        has_recycled && ledger.tags.len() > 300,
        "{}",
        ledger.tags.len()
    );
    for kind in [".log", ".sst", ".vlog", "MANIFEST"] {
        let is_reused =
            |(path, labels): (&String, &Vec<_>)| path.contains(kind) && labels.len() > 1;
        assert!(
            ledger.labels.iter().any(is_reused),
            "no {kind} name was reused"
        );
    }
}
