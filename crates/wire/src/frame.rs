//! Framing of peer messages on a byte stream, with checksums over header and payload.
//!
//! # Format
//! ```text
//! 0        2       3       4           8      10      12            20        24
//! ┌────────┬───────┬───────┬───────────┬──────┬───────┬─────────────┬─────────┬─────────┬───────────┐
//! │ "RW"   │ class │ flags │ length    │ kind │ since │ request     │ head    │ payload │ checksum  │
//! │        │ u8    │ u8    │ u32       │ u16  │ u16   │ u64         │ check   │         │ u64       │
//! └────────┴───────┴───────┴───────────┴──────┴───────┴─────────────┴─────────┴─────────┴───────────┘
//! ```
//! All numbers are little-endian, and `length` is the payload's length. The head check is the lower
//! half of XXH3-64 over the preceding 20 bytes. The checksum is XXH3-64 over the payload, seeded
//! with the head check, which ties a payload to its header. `since` is the first protocol version
//! that has the kind, so that an older node can report the version that it would need.
//!
//! # Invariants
//! - `frame-1`: a decoder returns either the frame that was written or an error. After an error it
//!   keeps returning that error.
//! - `frame-2`: a decoder buffers at most one frame, and only the bytes of it that have arrived.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::fmt;

use ringwood_types::bytes::Reader;
use twox_hash::XxHash3_64;
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: [u8; 2] = *b"RW";
const FLAG_ANSWER: u8 = 1;
const CHECKED_LEN: usize = 20;

/// The traffic class of a message. A message never waits behind one of a later class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Class {
    /// Latency-sensitive traffic: client requests, Raft and gossip.
    Requests = 0,
    /// Small messages that can wait, such as status requests and reports.
    Background = 1,
    /// Large transfers: partition streams, scrubs, hints and snapshots.
    Bulk = 2,
}

impl Class {
    /// All classes, the most urgent first.
    pub const ALL: [Self; 3] = [Self::Requests, Self::Background, Self::Bulk];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Head {
    /// The traffic class.
    pub class: Class,
    /// Whether the frame is the response to the receiver's request with this number.
    pub is_answer: bool,
    /// The number of the message's [`Kind`](crate::Kind).
    pub kind: u16,
    /// The first protocol version that has the kind.
    pub since: u16,
    /// The request number that the caller chose, or 0 for a one-way message.
    pub request: u64,
}

impl Head {
    /// The size of an encoded header, in bytes.
    pub const LEN: usize = 24;

    /// Returns the encoded header and trailer for `payload`, without copying the payload.
    ///
    /// # Panics
    /// If the payload is longer than [`Frame::PAYLOAD_LEN_MAX`]. Senders must check that first.
    #[must_use]
    pub fn seal(&self, payload: &[u8]) -> ([u8; Self::LEN], [u8; Frame::TRAILER_LEN]) {
        assert!(payload.len() <= Frame::PAYLOAD_LEN_MAX, "the payload fits");
        let len = u32::try_from(payload.len()).expect("it fits");
        let mut head = [0; Self::LEN];
        head[..2].copy_from_slice(&MAGIC);
        head[2] = self.class as u8;
        head[3] = if self.is_answer { FLAG_ANSWER } else { 0 };
        head[4..8].copy_from_slice(&len.to_le_bytes());
        head[8..10].copy_from_slice(&self.kind.to_le_bytes());
        head[10..12].copy_from_slice(&self.since.to_le_bytes());
        head[12..CHECKED_LEN].copy_from_slice(&self.request.to_le_bytes());
        let check = head_check(&head[..CHECKED_LEN]);
        head[CHECKED_LEN..].copy_from_slice(&check.to_le_bytes());
        (head, checksum(payload, check).to_le_bytes())
    }

    /// Appends a frame with this head to a stream.
    ///
    /// # Panics
    /// As [`Head::seal`].
    pub fn write(&self, payload: &[u8], stream: &mut Vec<u8>) {
        let (head, trailer) = self.seal(payload);
        stream.reserve(payload.len() + Frame::OVERHEAD);
        stream.extend_from_slice(&head);
        stream.extend_from_slice(payload);
        stream.extend_from_slice(&trailer);
    }
}

/// The header of a frame, and its payload, which may still be in the read buffer.
pub type FrameParts<'a> = (Head, Cow<'a, [u8]>);

/// One message on the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The header.
    pub head: Head,
    /// The encoded message body.
    pub payload: Vec<u8>,
}

impl Frame {
    /// The maximum payload in bytes. It fits a page of 8 MiB that ends with a value of 16 MiB.
    pub const PAYLOAD_LEN_MAX: usize = 25 << 20;
    /// The size of the checksum after the payload, in bytes.
    pub const TRAILER_LEN: usize = 8;
    /// Bytes that a frame adds to its payload.
    pub const OVERHEAD: usize = Head::LEN + Self::TRAILER_LEN;

    /// Appends the frame to a stream.
    ///
    /// # Panics
    /// As [`Head::seal`].
    pub fn write(&self, stream: &mut Vec<u8>) {
        self.head.write(&self.payload, stream);
    }
}

const _: () = assert!(Frame::PAYLOAD_LEN_MAX <= u32::MAX as usize);

/// A framing error. The start of the next frame is then unknown, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame does not start with the magic bytes, so the peer is not a Ringwood node.
    NoFrame([u8; 2]),
    /// The header is corrupt.
    HeadCheck,
    /// The header is intact but has an unknown traffic class.
    Class(u8),
    /// The header is intact but has unknown flags.
    Flags(u8),
    /// The payload exceeds the receiver's limit.
    TooLong {
        /// The length in the header.
        len: u32,
        /// The receiver's limit.
        max: usize,
    },
    /// The payload is corrupt.
    Checksum {
        /// The kind of the corrupt message.
        kind: u16,
    },
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoFrame(found) => write!(
                f,
                "the peer does not use the Ringwood peer protocol (its message starts with {:02x} {:02x})",
                found[0], found[1]
            ),
            Self::HeadCheck => f.write_str("checksum mismatch in a message header"),
            Self::Class(class) => write!(f, "a message has the unknown class {class}"),
            Self::Flags(flags) => {
                write!(f, "a message has unknown flags {flags:#04x}")
            }
            Self::TooLong { len, max } => {
                write!(
                    f,
                    "a message of {len} bytes exceeds the limit of {max} bytes"
                )
            }
            Self::Checksum { kind } => {
                write!(f, "checksum mismatch in a message of kind {kind}")
            }
        }
    }
}

impl core::error::Error for FrameError {}

/// An incremental decoder that extracts frames from chunks of a byte stream.
///
/// ```
/// use ringwood_wire::frame::{Class, Decoder, Frame, Head};
///
/// let head = Head { class: Class::Requests, is_answer: false, kind: 32, since: 1, request: 0 };
/// let mut stream = Vec::new();
/// Frame { head, payload: b"hello".to_vec() }.write(&mut stream);
///
/// let mut decoder = Decoder::new(1024);
/// let (mut first, mut second) = stream.split_at(30);
/// assert_eq!(decoder.feed(&mut first), Ok(None));
/// let frame = decoder.feed(&mut second)?.expect("a whole one");
/// assert_eq!((frame.head, &frame.payload[..]), (head, &b"hello"[..]));
/// # Ok::<(), ringwood_wire::frame::FrameError>(())
/// ```
#[derive(Debug)]
pub struct Decoder {
    payload_len_max: usize,
    /// The bytes received so far of the header, or of the payload and trailer.
    held: Vec<u8>,
    /// The decoded header, its check and the payload's length.
    head: Option<(Head, u32, usize)>,
    failed: Option<FrameError>,
}

impl Decoder {
    /// Creates a decoder that accepts payloads of up to `payload_len_max` bytes.
    #[must_use]
    pub fn new(payload_len_max: usize) -> Self {
        Self {
            payload_len_max: payload_len_max.min(Frame::PAYLOAD_LEN_MAX),
            held: Vec::new(),
            head: None,
            failed: None,
        }
    }

    /// Changes the payload limit, starting with the next header. Used to raise it after the
    /// handshake.
    pub fn set_payload_len_max(&mut self, payload_len_max: usize) {
        self.payload_len_max = payload_len_max.min(Frame::PAYLOAD_LEN_MAX);
    }

    /// Consumes bytes from the front of `chunk` until a frame is complete or the chunk is empty.
    ///
    /// # Errors
    /// [`FrameError`]. Every later call returns the same error.
    pub fn feed(&mut self, chunk: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        let found = self.feed_in_place(chunk)?;
        Ok(found.map(|(head, payload)| Frame {
            head,
            payload: payload.into_owned(),
        }))
    }

    /// Like [`feed`](Self::feed), but borrows a payload that lies in `chunk` together with its trailer.
    ///
    /// # Errors
    /// As [`feed`](Self::feed).
    pub fn feed_in_place<'a>(
        &mut self,
        chunk: &mut &'a [u8],
    ) -> Result<Option<FrameParts<'a>>, FrameError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let found = self.advance(chunk);
        if let Err(error) = found {
            self.failed = Some(error);
            self.held = Vec::new();
        }
        found
    }

    /// Returns whether no partial frame is buffered, so that the stream may end here.
    #[must_use]
    pub fn is_between_frames(&self) -> bool {
        self.failed.is_none() && self.head.is_none() && self.held.is_empty()
    }

    fn advance<'a>(&mut self, chunk: &mut &'a [u8]) -> Result<Option<FrameParts<'a>>, FrameError> {
        let (head, check, payload_len) = match self.head {
            Some(known) => known,
            None => {
                let Some(bytes) = self.take(Head::LEN, chunk) else {
                    // Check the magic bytes at once, to reject other protocols however little they
                    // send.
                    return check_magic(&self.held).map(|()| None);
                };
                *self.head.insert(read_head(&bytes, self.payload_len_max)?)
            }
        };
        let Some(bytes) = self.take(payload_len + Frame::TRAILER_LEN, chunk) else {
            return Ok(None);
        };
        let (payload, trailer) = bytes.split_at(payload_len);
        if trailer != checksum(payload, check).to_le_bytes() {
            return Err(FrameError::Checksum { kind: head.kind });
        }
        let payload = match bytes {
            Cow::Borrowed(bytes) => Cow::Borrowed(&bytes[..payload_len]),
            Cow::Owned(mut bytes) => {
                bytes.truncate(payload_len);
                Cow::Owned(bytes)
            }
        };
        self.head = None;
        Ok(Some((head, payload)))
    }

    /// Returns the next `len` bytes once they have arrived, without copying if one chunk has them
    /// all.
    fn take<'a>(&mut self, len: usize, chunk: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let missing = (len - self.held.len()).min(chunk.len());
        let (taken, rest) = chunk.split_at(missing);
        *chunk = rest;
        if taken.len() == len {
            return Some(Cow::Borrowed(taken));
        }
        // Doubling would copy a large payload twice. A header alone must not cause an allocation.
        if self.held.len() + taken.len() >= len / 4 {
            self.held.reserve_exact(len - self.held.len());
        }
        self.held.extend_from_slice(taken);
        (self.held.len() == len).then(|| Cow::Owned(core::mem::take(&mut self.held)))
    }
}

fn read_head(bytes: &[u8], len_max: usize) -> Result<(Head, u32, usize), FrameError> {
    check_magic(bytes)?;
    let (checked, check) = bytes.split_at(CHECKED_LEN);
    let found = head_check(checked);
    if check != found.to_le_bytes() {
        return Err(FrameError::HeadCheck);
    }
    let mut reader = Reader(&checked[MAGIC.len()..]);
    let mut fields = || {
        let (class, flags, len) = (reader.u8()?, reader.u8()?, reader.u32()?);
        Some((
            class,
            flags,
            len,
            reader.u16()?,
            reader.u16()?,
            reader.u64()?,
        ))
    };
    let (class, flags, len, kind, since, request) = fields().expect("a head has its length");
    let class = Class::from_byte(class).ok_or(FrameError::Class(class))?;
    if flags & !FLAG_ANSWER != 0 {
        return Err(FrameError::Flags(flags));
    }
    let too_long = FrameError::TooLong { len, max: len_max };
    let payload_len = usize::try_from(len).map_err(|_| too_long)?;
    if payload_len > len_max {
        return Err(too_long);
    }
    let is_answer = flags & FLAG_ANSWER != 0;
    let head = Head {
        class,
        is_answer,
        kind,
        since,
        request,
    };
    Ok((head, found, payload_len))
}

fn check_magic(bytes: &[u8]) -> Result<(), FrameError> {
    let len = bytes.len().min(MAGIC.len());
    if bytes[..len] == MAGIC[..len] {
        return Ok(());
    }
    let mut found = [0; MAGIC.len()];
    found[..len].copy_from_slice(&bytes[..len]);
    Err(FrameError::NoFrame(found))
}

#[allow(clippy::cast_possible_truncation)] // the lower half is what is kept
fn head_check(checked: &[u8]) -> u32 {
    xxh3_64(checked) as u32
}

fn checksum(payload: &[u8], head_check: u32) -> u64 {
    XxHash3_64::oneshot_with_seed(head_check.into(), payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::format;
    use std::string::String;
    use std::vec;

    #[test]
    fn checksum_equals_that_of_earlier_releases() {
        let bytes = vec::Vec::from_iter((0..251).cycle().take(70_000));
        for len in (0..2200).chain([bytes.len()]) {
            for seed in [0, 1, u32::MAX] {
                let expected = xxhash_rust::xxh3::xxh3_64_with_seed(&bytes[..len], seed.into());
                assert_eq!(checksum(&bytes[..len], seed), expected, "{len} bytes");
            }
        }
    }

    fn frames() -> impl Strategy<Value = Frame> {
        let numbers = (
            0..3u8,
            any::<bool>(),
            any::<u16>(),
            any::<u16>(),
            any::<u64>(),
        );
        (numbers, prop::collection::vec(any::<u8>(), 0..40)).prop_map(|(numbers, payload)| {
            let (class, is_answer, kind, since, request) = numbers;
            let class = Class::from_byte(class).unwrap();
            let head = Head {
                class,
                is_answer,
                kind,
                since,
                request,
            };
            Frame { head, payload }
        })
    }

    /// Decodes a stream in chunks, cycling through these lengths.
    fn decode(stream: &[u8], lens: &[usize]) -> (Vec<Frame>, Result<bool, FrameError>) {
        let mut decoder = Decoder::new(1000);
        let (mut frames, mut rest) = (Vec::new(), stream);
        let mut lens = lens.iter().cycle();
        while !rest.is_empty() {
            let len = *lens.next().unwrap();
            let (mut chunk, behind) = rest.split_at(len.min(rest.len()));
            rest = behind;
            while !chunk.is_empty() {
                match decoder.feed(&mut chunk) {
                    Ok(frame) => frames.extend(frame),
                    Err(error) => {
                        assert_eq!(decoder.feed(&mut &stream[..]), Err(error));
                        assert!(decoder.held.is_empty());
                        return (frames, Err(error));
                    }
                }
                assert!(decoder.held.len() < 1000 + Frame::TRAILER_LEN);
            }
        }
        (frames, Ok(decoder.is_between_frames()))
    }

    proptest! {
        #[test]
        fn frame_1_streams_are_read_back_in_any_chunks(
            frames in prop::collection::vec(frames(), 0..5), lens in prop::collection::vec(1..50usize, 1..8),
        ) {
            let mut stream = Vec::new();
            frames.iter().for_each(|frame| frame.write(&mut stream));
            prop_assert_eq!(decode(&stream, &lens), (frames, Ok(true)));
        }

        #[test]
        fn frame_2_any_bytes_are_refused_or_waited_for(bytes: Vec<u8>, lens in prop::collection::vec(1..50usize, 1..8)) {
            let _ = decode(&bytes, &lens);
            let _ = decode(&[&MAGIC, &bytes[..]].concat(), &lens);
        }

        #[test]
        fn every_truncation_waits_and_every_flip_is_noticed(frame in frames(), lens in prop::collection::vec(1..50usize, 1..4)) {
            let mut stream = Vec::new();
            frame.write(&mut stream);
            for cut in 1..stream.len() {
                prop_assert_eq!(decode(&stream[..cut], &lens), (vec![], Ok(false)));
            }
            for bit in 0..stream.len() * 8 {
                let mut changed = stream.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                let (frames, end) = decode(&changed, &lens);
                prop_assert_eq!(frames, vec![]);
                prop_assert!(end.is_err(), "bit {} is not noticed", bit);
            }
        }
    }

    fn sealed(class: u8, flags: u8, len: u32) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &[class, flags], &len.to_le_bytes(), &[0; 12]].concat();
        let check = head_check(&bytes).to_le_bytes();
        bytes.extend_from_slice(&check);
        bytes
    }

    #[test]
    fn invalid_header_is_rejected_before_the_payload_is_buffered() {
        let fails = |bytes: &[u8]| decode(bytes, &[1]).1.unwrap_err();
        assert_eq!(fails(b"GET / HTTP/1.1"), FrameError::NoFrame(*b"G\0"));
        assert_eq!(fails(b"RV"), FrameError::NoFrame(*b"RV"));
        assert_eq!(fails(&sealed(3, 0, 0)), FrameError::Class(3));
        assert_eq!(fails(&sealed(0, 2, 0)), FrameError::Flags(2));
        let (len, max) = (1001, 1000);
        assert_eq!(fails(&sealed(0, 0, len)), FrameError::TooLong { len, max });
        assert_eq!(decode(&sealed(0, 0, 1000), &[1]).1, Ok(false));
        let largest = Decoder::new(usize::MAX).payload_len_max;
        assert_eq!(largest, Frame::PAYLOAD_LEN_MAX);
    }

    #[test]
    fn payload_under_another_header_fails_the_checksum() {
        let head = |request| Head {
            class: Class::Requests,
            is_answer: false,
            kind: 1,
            since: 1,
            request,
        };
        let sealed = [1, 2].map(|request| head(request).seal(b"payload"));
        let swapped = [&sealed[0].0[..], b"payload", &sealed[1].1].concat();
        assert_eq!(
            decode(&swapped, &[9]).1,
            Err(FrameError::Checksum { kind: 1 })
        );
    }

    #[test]
    fn limits_change_between_frames() {
        let mut decoder = Decoder::new(2);
        let mut stream = Vec::new();
        let head = Head {
            class: Class::Bulk,
            is_answer: true,
            kind: 1,
            since: 1,
            request: 3,
        };
        let frame = Frame {
            head,
            payload: vec![0; 3],
        };
        frame.write(&mut stream);
        decoder.set_payload_len_max(3);
        assert_eq!(decoder.feed(&mut &stream[..]), Ok(Some(frame)));
        decoder.set_payload_len_max(2);
        assert!(decoder.feed(&mut &stream[..]).is_err());
    }

    #[test]
    fn encoding_is_stable() {
        let head = Head {
            class: Class::Background,
            is_answer: true,
            kind: 0x0201,
            since: 0x0403,
            request: 0x0c0b_0a09_0807_0605,
        };
        let mut stream = Vec::new();
        Frame {
            head,
            payload: b"payload".to_vec(),
        }
        .write(&mut stream);
        let text: String = stream.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            text,
            "52570101070000000102030405060708090a0b0cef3032907061796c6f6164050cd7d41d22b1f0"
        );
    }
}
