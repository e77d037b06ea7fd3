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
fn headers_that_are_short_foreign_or_of_two_files_are_told_apart() {
    let foreign = [7; 2 * HEADER_LEN];
    assert_eq!(damage(&foreign), Some(CorruptionKind::Magic));
    assert_eq!(damage(&foreign[1..]), Some(CorruptionKind::Truncated));
    let mut mixed = checkpoint(1).0;
    mixed[HEADER_LEN..][..HEADER_LEN].copy_from_slice(&checkpoint(2).0[..HEADER_LEN]);
    assert_eq!(damage(&mixed), Some(CorruptionKind::Encoding));
}

#[test]
fn manifest_frame_2_a_record_counts_only_in_its_file_and_its_place() {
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
fn a_sequence_number_beyond_the_last_is_malformed() {
    let encoded = |edit: Edit| {
        let mut bytes = Vec::new();
        edit.encode_to(&mut bytes);
        bytes
    };
    let last = encoded(Edit::LastSeq(SeqNo::MAX));
    assert!(Edit::decode_all(&last).is_ok());
    // Of the same shape, and takes any number.
    let mut beyond = encoded(Edit::ClockHigh(SeqNo::MAX.get() + 1));
    beyond[0] = last[0];
    assert!(Edit::decode_all(&beyond).is_err());
}

#[test]
fn a_call_that_fails_is_not_taken_for_a_file_that_is_not_there() {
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
fn a_closed_manifest_takes_no_change() {
    let mut manifest = Manifest::create(Arc::new(FaultyDisk::new(0)), Path::new(""), 1).unwrap();
    manifest.close();
    assert!(manifest.append(&[create_keyspace()]).is_err());
}
