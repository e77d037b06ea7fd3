//! RDB, the format of Redis's snapshots and of the payloads of `DUMP` and `RESTORE`.
//!
//! ```text
//! file     "REDIS" and 4 digits, or "VALKEY" and 3 | opcodes and keys | 0xff | CRC-64
//! key      optional expiry | type | name | value
//! payload  type | value | version u16 | CRC-64
//! ```
//!
//! The reader covers Redis 6 to 8 (versions 9 to 14) and Valkey 8 and 9 (11 and 80). It passes a value
//! on as a sequence of [`Item`]s, so a collection can be larger than memory. It never allocates by a
//! length that the input only claims. The writer uses the plain encodings of version 11, except
//! where the [`Dialect`]s have none in common.

mod encode;
mod file;
mod functions;
mod input;
mod packed;
mod stream;
#[cfg(test)]
mod tests;
mod value;

use bytes::Bytes;
use crc_fast::CrcAlgorithm::Crc64Redis;
use ringwood_strong::model::Kind;

pub use self::encode::{Dialect, Encoder};
pub(crate) use self::file::read_preamble;
pub use self::file::{Event, FileWriter, Key, read_file};
pub(crate) use self::functions::dump_functions;
pub use self::functions::restore_functions;
use self::input::Input;
use crate::collection::stream::Record;
use crate::collection::{Element, Shape};

/// The newest version of Redis that the reader knows.
const REDIS_VERSION_MAX: u16 = 14;
/// The version of Valkey 9, whose newer types differ from those of Redis.
const VALKEY_VERSION: u16 = 80;
/// The limit on the decompressed strings of one payload, in bytes.
const PAYLOAD_LEN_MAX: u64 = 128 << 20;

/// A part of a value. All items of one value have the same variant and shape.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A string. The reader passes it whole, and the [`Encoder`] accepts it in pieces.
    String(Bytes),
    /// An element of a hash, set, list or sorted set.
    Element(Shape, Element),
    /// A record of a stream.
    Record(Record),
    /// Describes a value that Ringwood cannot store, as in "an array".
    Unsupported(String),
}

/// The reason why a file or a payload cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input has failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The input does not have the header of a file.
    #[error("this is not an RDB file; decompress it unless it is compressed with gzip")]
    NotRdb,
    /// The format has this unknown version.
    #[error(
        "RDB version {0} is not supported; Ringwood reads those of Redis 6 to 8.8, and of Valkey 8 and 9"
    )]
    Version(u16),
    /// The input ends too early.
    #[error("the data is truncated or damaged: it ends unexpectedly after {0} bytes")]
    Truncated(u64),
    /// The named structure, which ends at this offset, is malformed.
    #[error("the data is damaged: invalid {0} before byte {1}")]
    Damaged(&'static str, u64),
    /// The type at this offset is unknown, so the length of its value is too.
    #[error("unknown RDB type {0} at byte {1}; the data is damaged, or comes from a newer server")]
    UnknownType(u8, u64),
    /// The checksum does not match.
    #[error("the data is damaged: its checksum does not match")]
    Checksum,
    /// A payload is too large after decompression.
    #[error("the payload expands to more than 128 MiB; use `ringwood import rdb`")]
    TooLarge,
}

impl Item {
    /// Converts an element of a [`Part`](crate::remote::Part) with `kind`. Returns `None` if it is malformed.
    #[must_use]
    pub fn of_part(kind: Kind, element: Element) -> Option<Self> {
        match Shape::of(kind) {
            None => Some(Self::String(element.member)),
            Some(Shape::Stream) => Record::from_element(&element).map(Self::Record),
            Some(shape) => Some(Self::Element(shape, element)),
        }
    }

    /// Returns the approximate memory of the item, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::String(bytes) => bytes.len(),
                Self::Element(_, element) => element.member.len() + element.value.len(),
                Self::Record(Record::Entry(entry)) => entry
                    .fields
                    .iter()
                    .map(|one| one.len() + size_of::<Bytes>())
                    .sum(),
                Self::Record(Record::Group(group)) => group.name.len(),
                Self::Record(Record::Consumer(one)) => one.group.len() + one.name.len(),
                Self::Record(Record::Pending(one)) => one.group.len() + one.consumer.len(),
                Self::Record(Record::State(_)) | Self::Unsupported(_) => 0,
            }
    }
}

/// Passes the items of a payload of `DUMP` to `sink`.
///
/// # Errors
/// If the payload is invalid, or `sink` fails.
pub fn read_payload<E: From<Error>>(
    payload: &[u8],
    sink: impl FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    read_payload_within(payload, PAYLOAD_LEN_MAX, sink)
}

/// Like [`read_payload`], for compressed strings that expand to at most `len_max` bytes.
pub(crate) fn read_payload_within<E: From<Error>>(
    payload: &[u8],
    len_max: u64,
    mut sink: impl FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let (mut body, version) = open_payload(payload)?;
    let mut input = Input::new(&mut body, len_max);
    let [code] = input.array()?;
    value::read(&mut input, code, version, &mut sink)?;
    Ok(input.finish()?)
}

/// Checks the end of a payload, and returns the bytes before it and the version.
fn open_payload(payload: &[u8]) -> Result<(&[u8], u16), Error> {
    let (checked, &checksum) = payload.split_last_chunk().ok_or(Error::Checksum)?;
    let (body, &version) = checked.split_last_chunk().ok_or(Error::Checksum)?;
    if crc_fast::checksum(Crc64Redis, checked) != u64::from_le_bytes(checksum) {
        return Err(Error::Checksum);
    }
    let version = u16::from_le_bytes(version);
    if version > REDIS_VERSION_MAX && version != VALKEY_VERSION {
        return Err(Error::Version(version));
    }
    Ok((body, version))
}
