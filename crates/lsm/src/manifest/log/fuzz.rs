//! Fuzz entry points that parse arbitrary bytes as a manifest or as `CURRENT`.
//!
//! A fuzzer cannot guess checksums, so the entry points also compute them for the input.

use std::path::Path;

use super::{encode_checkpoint, replay};
use crate::files::FileNumber;
use crate::manifest::frame::{self, Header};
use crate::manifest::{FORMAT_VERSION, FORMATS_READ, current};

/// Reads arbitrary bytes: an error, or a state that a checkpoint gives back.
///
/// # Panics
/// Where a checkpoint does not.
pub(crate) fn file(path: &Path, bytes: &[u8]) {
    if let Ok(replayed) = replay(None, path, bytes) {
        let (written, _) = encode_checkpoint(None, replayed.number, &replayed.state);
        let read = replay(None, path, &written).expect("a checkpoint is read back");
        assert!(read.damage.is_empty());
        assert_eq!(format!("{:?}", read.state), format!("{:?}", replayed.state));
    }
}

/// Reads arbitrary edits in whole records; each record is a length of two bytes and its edits.
///
/// # Panics
/// As [`file`].
pub(crate) fn records(path: &Path, mut bytes: &[u8]) {
    let header = Header {
        format: FORMAT_VERSION,
        key_id: 0,
        number: FileNumber::new(1),
    };
    let (header, mut chain) = header.encode();
    let mut written = [header, header].concat();
    let mut index = 0;
    while let Some((len, rest)) = bytes.split_first_chunk() {
        let len = usize::from(u16::from_le_bytes(*len)).min(rest.len());
        let (payload, rest) = rest.split_at(len);
        chain = frame::encode_record(&mut written, index, chain, payload);
        index += 1;
        bytes = rest;
    }
    file(path, &written);
}

/// Reads arbitrary bytes as `CURRENT`, and as what a line of it claims.
pub(crate) fn current(path: &Path, bytes: &[u8]) {
    let _ = current::decode(path, bytes);
    let checksum = frame::crc32c(&[bytes]);
    let line = [bytes, format!(" crc32c {checksum:08x}\n").as_bytes()].concat();
    if let Ok(current) = current::decode(path, &line.repeat(2)) {
        let claim = |format| format!("ringwood format {format} manifest {}", current.manifest);
        assert!(
            FORMATS_READ
                .map(claim)
                .any(|claim| bytes == claim.as_bytes())
        );
        assert!(!current.damaged);
    }
}
