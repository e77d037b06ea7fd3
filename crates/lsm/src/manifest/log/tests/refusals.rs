//! Tests of invalid manifests with valid checksums, and of I/O errors that are not corruption.

use super::*;
use crate::manifest::frame::HEADER_LEN;

fn checkpoint(number: u64) -> (Vec<u8>, u32) {
    encode_checkpoint(None, FileNumber::new(number), &State::default())
}

fn damage(bytes: &[u8]) -> Option<CorruptionKind> {
    match replay(None, Path::new("m"), bytes).err()? {
        Error::Corruption(found) => Some(found.kind),
        other => panic!("{other}"),
    }
}

#[test]
fn truncated_foreign_and_mismatched_headers_give_distinct_errors() {
    let foreign = [7; 2 * HEADER_LEN];
    assert_eq!(damage(&foreign), Some(CorruptionKind::Magic));
    assert_eq!(damage(&foreign[1..]), Some(CorruptionKind::Truncated));
    let mut mixed = checkpoint(1).0;
    mixed[HEADER_LEN..][..HEADER_LEN].copy_from_slice(&checkpoint(2).0[..HEADER_LEN]);
    assert_eq!(damage(&mixed), Some(CorruptionKind::Encoding));
}

#[test]
fn manifest_frame_2_record_is_valid_only_in_its_own_file_and_position() {
    let (bytes, chain) = checkpoint(1);
    let with_record = |gap: &[u8], index, chain| {
        let mut bytes = [&bytes, gap].concat();
        frame::encode_record(&mut bytes, index, chain, &[]);
        damage(&bytes)
    };
    let missing = Some(CorruptionKind::MissingRecord);
    assert_eq!(with_record(&[], 1, chain), None);
    assert_eq!(with_record(&[], 2, chain), missing);
    assert_eq!(with_record(&[], 1, checkpoint(2).1), missing);
    assert_eq!(with_record(&[0], 1, chain), Some(CorruptionKind::Checksum));
}

#[test]
fn sequence_number_above_the_maximum_is_malformed() {
    let encoded = |edit: Edit| {
        let mut bytes = Vec::new();
        edit.encode_to(&mut bytes);
        bytes
    };
    let last = encoded(Edit::LastSeq(SeqNo::MAX));
    assert!(Edit::decode_all(&last).is_ok());
    // `ClockHigh` has the same layout as `LastSeq`, but accepts any number.
    let mut beyond = encoded(Edit::ClockHigh(SeqNo::MAX.get() + 1));
    beyond[0] = last[0];
    assert!(Edit::decode_all(&beyond).is_err());
}

#[test]
fn io_error_is_not_mistaken_for_a_missing_file() {
    let (disk, here) = (Arc::new(FaultyDisk::new(0)), Path::new(""));
    let fail = |call| {
        disk.set_plan(FaultPlan::fail(Failure::once(
            Class::Only(call),
            1,
            Fault::Io,
        )))
    };
    fail(Operation::Remove);
    assert!(Manifest::create(disk.clone(), here, 1).is_err());
    Manifest::create(disk.clone(), here, 1).unwrap();
    fail(Operation::Read);
    assert!(matches!(Manifest::open(disk, here), Err(Error::Io { .. })));
}

#[test]
fn closed_manifest_rejects_appends() {
    let mut manifest = Manifest::create(Arc::new(FaultyDisk::new(0)), Path::new(""), 1).unwrap();
    manifest.close();
    assert!(manifest.append(&[create_keyspace()]).is_err());
}
