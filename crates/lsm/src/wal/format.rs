//! The on-disk format of a log segment: the header page and the frames.
//!
//! # Format
//! A segment is a file of fixed size. Its first page (4 KiB) is the header, and frames follow:
//! ```text
//! segment header      twice in the page, at 0 and at 2048
//!                  0  magic "RINGWLOG"
//!                  8  version u32 | reserved u32  1: plain, 2: encrypted
//!                 16  number u64                 the file's: its generation
//!                 24  length u64                 of the whole file
//!                 32  salt u32                   random for each use of the file
//!                 36  checksum u32               of bytes 0..36
//!  if encrypted   40  label 24 | tag 16
//!                 80  checksum u32               of bytes 0..80
//!
//! frame            0  header checksum u32        of bytes 4..64
//!                  4  payload checksum u32
//!                  8  number u64                 of the segment it was written for
//!                 16  first sequence number u64
//!                 24  payload length u32
//!                 28  entries u32
//!                 32  time u64                   milliseconds since the Unix epoch
//!                 40  durable: segment u64 | offset u64
//!                 56  flags u8 | reserved u8 | reserved u16
//!                 60  payload hash u32           0: none, in frames of earlier builds
//!                 64  payload                    batches, one after another
//! ```
//! All integers are little-endian, and reserved fields are zero. Checksums are CRC32C; those of a
//! frame are seeded with the salt. The payload hash is the lower half of XXH3-64.
//!
//! A frame starts at the next multiple of 8 bytes after the previous frame, or on the next page if
//! the previous frame has flag 1. Flag 2 marks a clean close. A frame without entries is a
//! *marker*, which carries only its watermark. In an encrypted segment, every payload is a
//! ciphertext followed by its tag. See also `docs/internals/file-formats.md`.

use crc_fast::{CrcAlgorithm, Digest};
use ringwood_env::disk::DIRECT_ALIGNMENT;
use ringwood_env::encryption::{Label, TAG_LEN};
use twox_hash::XxHash3_64;

use crate::files::FileNumber;
use crate::key::SeqNo;

/// Direct writes write whole pages, and a page with synced bytes is never rewritten.
pub(crate) const PAGE_LEN: usize = DIRECT_ALIGNMENT;
/// The size of a frame header.
pub(crate) const FRAME_HEADER_LEN: usize = 64;
/// Frames start at multiples of this offset.
pub(crate) const FRAME_ALIGNMENT: usize = 8;
/// The offset of the first frame in every segment.
pub(crate) const FIRST_FRAME: u64 = PAGE_LEN as u64;
/// Space at the end of a segment for two markers: one for an explicit sync and one for closing.
pub(crate) const RESERVED_LEN: u64 = 2 * PAGE_LEN as u64;

const MAGIC: [u8; 8] = *b"RINGWLOG";
const PLAIN_VERSION: u32 = 1;
/// The format version of an encrypted segment, and the newest that can be read.
pub(crate) const VERSION: u32 = 2;
const SEGMENT_HEADER_LEN: usize = 40;
const SEALED_HEADER_LEN: usize = SEGMENT_HEADER_LEN + Label::LEN + TAG_LEN + 4;
/// The offsets of the two copies of a segment's header.
const COPIES_AT: [usize; 2] = [0, PAGE_LEN / 2];

const FLAG_PAGE_ALIGNED: u8 = 1;
const FLAG_END: u8 = 2;

const _: () = assert!(SEALED_HEADER_LEN <= PAGE_LEN / 2);
const _: () = assert!(FRAME_HEADER_LEN.is_multiple_of(FRAME_ALIGNMENT));
const _: () = assert!(PAGE_LEN.is_multiple_of(FRAME_ALIGNMENT));

/// A position in the log. Positions compare in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogPosition {
    /// The segment.
    pub(crate) log: FileNumber,
    /// The byte offset within the segment.
    pub(crate) offset: u64,
}

impl LogPosition {
    /// The position of a segment's first frame.
    pub(crate) fn start_of(log: FileNumber) -> Self {
        Self {
            log,
            offset: FIRST_FRAME,
        }
    }
}

/// The largest frame payload that fits in a segment of `segment_len` bytes.
pub(crate) fn payload_len_max(segment_len: u64) -> usize {
    to_usize(segment_len.saturating_sub(FIRST_FRAME + RESERVED_LEN + FRAME_HEADER_LEN as u64))
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) number: FileNumber,
    pub(crate) len: u64,
    /// The seed of the frames' checksums. Clients cannot know it, so a stored value cannot imitate
    /// a frame after the segment is recycled (`wal-1`).
    pub(crate) salt: u32,
    /// `None` in a plain segment.
    pub(crate) seal: Option<HeaderSeal>,
}

/// The additional fields in the header of an encrypted segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeaderSeal {
    pub(crate) label: Label,
    /// Authenticates the header.
    pub(crate) tag: [u8; TAG_LEN],
}

/// The reason why a page is not a valid segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeaderFault {
    Magic,
    Checksum,
    Version(u32),
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; SEGMENT_HEADER_LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        put_u32(&mut bytes, 8, self.seal.map_or(PLAIN_VERSION, |_| VERSION));
        put_u64(&mut bytes, 16, self.number.get());
        put_u64(&mut bytes, 24, self.len);
        put_u32(&mut bytes, 32, self.salt);
        let sum = checksum(0, &bytes[..36]);
        put_u32(&mut bytes, 36, sum);
        if let Some(seal) = self.seal {
            bytes.extend(seal.label.0);
            bytes.extend(seal.tag);
            bytes.extend(checksum(0, &bytes).to_le_bytes());
        }
        bytes
    }

    /// Encodes a segment's first page. It holds the header twice, in separate sectors, because no
    /// frame can be read without the salt.
    pub(crate) fn to_page(self) -> Vec<u8> {
        let mut page = vec![0; PAGE_LEN];
        let bytes = self.encode();
        for at in COPIES_AT {
            page[at..at + bytes.len()].copy_from_slice(&bytes);
        }
        page
    }

    /// Decodes the first intact copy of the header.
    pub(crate) fn decode(page: &[u8; PAGE_LEN]) -> Result<Self, SegmentHeaderFault> {
        let [first, second] = COPIES_AT.map(|at| Self::decode_copy(&page[at..]));
        match (first, second) {
            (Err(SegmentHeaderFault::Magic | SegmentHeaderFault::Checksum), Ok(second)) => {
                Ok(second)
            }
            (first, _) => first,
        }
    }

    /// Whether the two copies differ, which means that one is corrupt.
    pub(crate) fn is_half(page: &[u8; PAGE_LEN]) -> bool {
        let [first, second] = COPIES_AT.map(|at| Self::decode_copy(&page[at..]));
        first != second
    }

    fn decode_copy(copy: &[u8]) -> Result<Self, SegmentHeaderFault> {
        if copy[..8] != MAGIC {
            return Err(SegmentHeaderFault::Magic);
        }
        if u32_at(copy, 36) != checksum(0, &copy[..36]) {
            return Err(SegmentHeaderFault::Checksum);
        }
        let seal = match u32_at(copy, 8) {
            PLAIN_VERSION => None,
            VERSION if u32_at(copy, 80) != checksum(0, &copy[..80]) => {
                return Err(SegmentHeaderFault::Checksum);
            }
            VERSION => Some(HeaderSeal {
                label: Label(std::array::from_fn(|at| copy[40 + at])),
                tag: std::array::from_fn(|at| copy[64 + at]),
            }),
            version => return Err(SegmentHeaderFault::Version(version)),
        };
        Ok(Self {
            number: FileNumber::new(u64_at(copy, 16)),
            len: u64_at(copy, 24),
            salt: u32_at(copy, 32),
            seal,
        })
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) payload_checksum: u32,
    /// Confirms a single-byte correction of the frame. 0 means that there is no hash.
    pub(crate) payload_hash: u32,
    pub(crate) payload_len: u32,
    /// The segment for which the frame was written.
    pub(crate) log: FileNumber,
    /// The sequence number of the first entry.
    pub(crate) first_seq: SeqNo,
    /// The number of entries, including unlogged ones that the payload lacks. 0 for a marker.
    pub(crate) count: u32,
    pub(crate) time_ms: u64,
    /// The watermark: the end of the last frame that was known to be durable when this one was
    /// built.
    pub(crate) durable: LogPosition,
    /// Whether the next frame starts on the next page.
    pub(crate) page_aligned: bool,
    /// Whether the log was closed cleanly after this frame.
    pub(crate) end: bool,
}

impl FrameHeader {
    pub(crate) fn encode(&self, salt: u32) -> [u8; FRAME_HEADER_LEN] {
        let mut bytes = self.without_checksums();
        put_u32(&mut bytes, 4, self.payload_checksum);
        put_u32(&mut bytes, 60, self.payload_hash);
        let sum = checksum(salt, &bytes[4..]);
        put_u32(&mut bytes, 0, sum);
        bytes
    }

    /// The encoded header with zeros for its checksums and its hash. The tag of an encrypted frame
    /// authenticates these bytes.
    pub(crate) fn without_checksums(&self) -> [u8; FRAME_HEADER_LEN] {
        let mut bytes = [0; FRAME_HEADER_LEN];
        put_u64(&mut bytes, 8, self.log.get());
        put_u64(&mut bytes, 16, self.first_seq.get());
        put_u32(&mut bytes, 24, self.payload_len);
        put_u32(&mut bytes, 28, self.count);
        put_u64(&mut bytes, 32, self.time_ms);
        put_u64(&mut bytes, 40, self.durable.log.get());
        put_u64(&mut bytes, 48, self.durable.offset);
        bytes[56] = u8::from(self.page_aligned) * FLAG_PAGE_ALIGNED + u8::from(self.end) * FLAG_END;
        bytes
    }

    /// Decodes a frame header of segment `log`. Returns `None` if the bytes are not one.
    pub(crate) fn decode(
        bytes: &[u8; FRAME_HEADER_LEN],
        log: FileNumber,
        salt: u32,
    ) -> Option<Self> {
        if u64_at(bytes, 8) != log.get() || u32_at(bytes, 0) != checksum(salt, &bytes[4..]) {
            return None;
        }
        let (first_seq, count) = (u64_at(bytes, 16), u32_at(bytes, 28));
        if first_seq.checked_add(u64::from(count))? > SeqNo::MAX.get() {
            return None;
        }
        Some(Self {
            payload_checksum: u32_at(bytes, 4),
            payload_hash: u32_at(bytes, 60),
            payload_len: u32_at(bytes, 24),
            log,
            first_seq: SeqNo::new(first_seq),
            count,
            time_ms: u64_at(bytes, 32),
            durable: LogPosition {
                log: FileNumber::new(u64_at(bytes, 40)),
                offset: u64_at(bytes, 48),
            },
            page_aligned: bytes[56] & FLAG_PAGE_ALIGNED != 0,
            end: bytes[56] & FLAG_END != 0,
        })
    }

    /// The size of the frame, including its header.
    pub(crate) fn frame_len(&self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.payload_len)
    }

    /// The offset of the next frame, if this frame is at `offset`.
    pub(crate) fn next_offset(&self, offset: u64) -> u64 {
        let end = offset + self.frame_len();
        let alignment = if self.page_aligned {
            PAGE_LEN
        } else {
            FRAME_ALIGNMENT
        };
        end.next_multiple_of(alignment as u64)
    }

    /// The sequence number that follows the last entry.
    pub(crate) fn next_seq(&self) -> SeqNo {
        SeqNo::new(self.first_seq.get() + u64::from(self.count))
    }
}

/// Whether these bytes are probably a corrupt frame header of segment `log`: either they contain
/// the segment's number, or only that number is wrong.
pub(crate) fn was_header(bytes: &[u8; FRAME_HEADER_LEN], log: FileNumber, salt: u32) -> bool {
    let mut named = *bytes;
    put_u64(&mut named, 8, log.get());
    named == *bytes || FrameHeader::decode(&named, log, salt).is_some()
}

/// CRC32C seeded with `salt`.
pub(crate) fn checksum(salt: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(salt));
    digest.update(bytes);
    u32::try_from(digest.finalize()).expect("a 32-bit checksum")
}

/// The hash field of frames written before the hash was introduced.
pub(crate) const NO_HASH: u32 = 0;

/// A payload hash that is independent of the checksum. It is never 0.
///
/// The salt does not protect the CRC against chosen values, because a given change alters a CRC in
/// the same way for every seed. A client could therefore store values whose torn write keeps a
/// valid CRC. The salted hash prevents that.
#[allow(clippy::cast_possible_truncation)] // the lower half is what is kept
pub(crate) fn payload_hash(salt: u32, payload: &[u8]) -> u32 {
    (XxHash3_64::oneshot_with_seed(salt.into(), payload) as u32).max(1)
}

/// Converts a length or offset within a segment, which is at most 1 GiB.
pub(crate) fn to_usize(len: u64) -> usize {
    usize::try_from(len).expect("segments are shorter than the address space")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let (field, _) = bytes[at..].split_first_chunk().expect("a field inside");
    u32::from_le_bytes(*field)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let (field, _) = bytes[at..].split_first_chunk().expect("a field inside");
    u64::from_le_bytes(*field)
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: FileNumber = FileNumber::new(7);

    fn frame() -> FrameHeader {
        FrameHeader {
            payload_checksum: 1,
            payload_hash: 2,
            payload_len: 100,
            log: LOG,
            first_seq: SeqNo::new(3),
            count: 4,
            time_ms: 5,
            durable: LogPosition {
                log: FileNumber::new(6),
                offset: 8192,
            },
            page_aligned: true,
            end: false,
        }
    }

    #[test]
    fn headers_are_read_back() {
        let header = frame();
        assert_eq!(FrameHeader::decode(&header.encode(9), LOG, 9), Some(header));
        assert_eq!(header.next_offset(4096), 8192);
        let packed = FrameHeader {
            page_aligned: false,
            ..header
        };
        assert_eq!(packed.next_offset(4096), 4096 + 168);

        let segment = SegmentHeader {
            number: LOG,
            len: 1 << 16,
            salt: 3,
            seal: None,
        };
        let page: [u8; PAGE_LEN] = segment.to_page().try_into().unwrap();
        assert_eq!(SegmentHeader::decode(&page), Ok(segment));
        for at in COPIES_AT {
            for bit in 0..8 * SEGMENT_HEADER_LEN {
                let mut flipped = page;
                flipped[at + bit / 8] ^= 1 << (bit % 8);
                assert_eq!(SegmentHeader::decode(&flipped), Ok(segment), "bit {bit}");
                assert!(SegmentHeader::is_half(&flipped), "bit {bit}");
            }
        }
    }

    #[test]
    fn frame_of_another_segment_or_salt_is_rejected() {
        let bytes = frame().encode(9);
        assert_eq!(FrameHeader::decode(&bytes, FileNumber::new(8), 9), None);
        assert_eq!(FrameHeader::decode(&bytes, LOG, 10), None);
    }

    #[test]
    fn every_flipped_bit_of_a_frame_header_is_detected() {
        let bytes = frame().encode(9);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FrameHeader::decode(&flipped, LOG, 9), None, "bit {bit}");
        }
    }

    #[test]
    fn frame_with_sequence_numbers_above_the_maximum_is_rejected() {
        let mut last = frame();
        last.first_seq = SeqNo::new(SeqNo::MAX.get() - u64::from(last.count));
        let mut bytes = last.encode(9);
        assert_eq!(FrameHeader::decode(&bytes, LOG, 9), Some(last));
        put_u64(&mut bytes, 16, u64::MAX - 1);
        let sum = checksum(9, &bytes[4..]);
        put_u32(&mut bytes, 0, sum);
        assert_eq!(FrameHeader::decode(&bytes, LOG, 9), None);
    }
}
