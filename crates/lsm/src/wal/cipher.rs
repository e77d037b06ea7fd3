//! The encryption of log segments.
//!
//! Each use of a segment file is a new stream, whose label is in the segment's header. A frame's
//! position is its offset, which the writer uses only once (`cipher-1`): after a failure it
//! repeats the same bytes or leaves the segment, and no process continues the segment of another.
//!
//! The checksums of a frame cover its ciphertext. They decide, as in a plain segment, whether a
//! frame is complete, torn or correctable. A complete frame that fails authentication was altered
//! on purpose, and is always corruption.

use std::sync::Arc;

use ringwood_env::Disk;
use ringwood_env::encryption::{Opener, Sealer};

use super::format::{HeaderSeal, SegmentHeader};
use crate::encryption::{DataKeys, data_keys_of};
use crate::error::CorruptionKind;
use crate::files::FileNumber;

/// Returns the header for a new use of a segment file, and the sealer of its frames if the store is
/// encrypted.
pub(super) fn new_header(
    disk: &dyn Disk,
    number: FileNumber,
    len: u64,
    salt: u32,
) -> (SegmentHeader, Option<Arc<Sealer>>) {
    let mut header = SegmentHeader {
        number,
        len,
        salt,
        seal: None,
    };
    let sealer = data_keys_of(disk).map(|keys| Sealer::new(&keys.active, &context(&header)));
    header.seal = sealer.as_ref().map(|sealer| HeaderSeal {
        label: sealer.label(),
        tag: sealer.seal(0, &[], &mut []),
    });
    (header, sealer.map(Arc::new))
}

/// Authenticates a header. Returns the opener of the segment's frames, or `None` if they are plain.
pub(super) fn opener(
    keys: Option<&DataKeys>,
    header: &SegmentHeader,
) -> Result<Option<Opener>, CorruptionKind> {
    let Some(HeaderSeal { label, mut tag }) = header.seal else {
        let is_accepted = keys.is_none_or(DataKeys::accepts_plain);
        return is_accepted
            .then_some(None)
            .ok_or(CorruptionKind::Authentication);
    };
    match keys.and_then(|keys| keys.opener(label, &context(header))) {
        Some(opener) if opener.open(0, &[], &mut tag).is_ok() => Ok(Some(opener)),
        _ => Err(CorruptionKind::Authentication),
    }
}

/// The context covers all fields of the header. A smaller size or another salt would hide frames.
fn context(header: &SegmentHeader) -> Vec<u8> {
    let (number, len) = (header.number.get().to_le_bytes(), header.len.to_le_bytes());
    [&b"log"[..], &number, &len, &header.salt.to_le_bytes()].concat()
}
