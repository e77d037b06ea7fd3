//! Chunked strings: values that are stored as element rows, so that a change rewrites only its chunks.
//!
//! The interpreter writes them. The shard knows their format only to [join](Record::joined) a short
//! one for the clients that read it as a value.
//!
//! # Format
//! ```text
//! header   format (1) | length (varint) | is joined (0 or 1)
//! row      number of the chunk (8 bytes, big-endian)  ->  up to 4 KiB
//! ```
//! The bytes that a row lacks are zeros, and a chunk of only zeros has no row.

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer};

use super::collection::{CollectionId, Kind};
use super::error::Error;
use super::limits;
use super::record::Record;

const FORMAT: u8 = 1;

/// The header of a key of the kind [`Kind::CHUNKED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunked {
    /// The length of the string, in bytes.
    pub len: usize,
    /// Whether gets, scans and conditions see a plain value. It is cleared for good when the string
    /// outgrows the limit for plain values.
    pub is_joined: bool,
}

impl Chunked {
    /// The size of a chunk, in bytes.
    pub const CHUNK_LEN: usize = 4 << 10;

    /// Returns the key of the row of a chunk.
    #[must_use]
    pub const fn row(number: usize) -> [u8; 8] {
        (number as u64).to_be_bytes()
    }

    /// Returns the string and the offset of the chunk that has `row_key` in the elements table.
    pub(crate) fn locate(row_key: &[u8]) -> Option<(CollectionId, u64)> {
        let (id, row) = CollectionId::of_row_key(row_key)?;
        let number = u64::from_be_bytes(row.try_into().ok()?);
        Some((id, number.checked_mul(Self::CHUNK_LEN as u64)?))
    }

    /// Returns all bytes of the chunk that is stored as `row`.
    pub(crate) fn padded(row: Option<&[u8]>) -> [u8; Self::CHUNK_LEN] {
        let (row, mut chunk) = (row.unwrap_or_default(), [0; Self::CHUNK_LEN]);
        let len = row.len().min(Self::CHUNK_LEN);
        chunk[..len].copy_from_slice(&row[..len]);
        chunk
    }
}

impl Encoded for Chunked {
    fn write(&self, to: &mut Writer) {
        to.u8(FORMAT);
        to.varint(self.len as u64);
        to.bool(self.is_joined);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u8().filter(|&format| format == FORMAT)?;
        let (len, is_joined) = (usize::try_from(from.varint()?).ok()?, from.bool()?);
        let len_max = match is_joined {
            true => limits::TRANSACTION_LEN_MAX,
            false => limits::STRING_LEN_MAX,
        };
        (len <= len_max).then_some(Self { len, is_joined })
    }
}

impl Record {
    /// Returns whether the record is the head of a chunked string.
    #[must_use]
    #[inline]
    pub fn is_chunked(&self) -> bool {
        matches!(&self.collection, Some(one) if one.kind == Kind::CHUNKED)
    }

    /// Returns the header of a chunked string, unless it is omitted, damaged or not yet restored.
    #[must_use]
    #[inline]
    pub fn chunked(&self) -> Option<Chunked> {
        self.is_chunked()
            .then(|| Chunked::decode(&self.value).ok())?
    }

    /// Returns whether the record is the head of a chunked string that [is joined](Chunked::is_joined).
    #[must_use]
    #[inline]
    pub fn is_joined(&self) -> bool {
        self.chunked().is_some_and(|header| header.is_joined)
    }

    /// Turns a chunked string that [is joined](Chunked::is_joined) into a plain value, and returns any
    /// other record unchanged. `read` reads a row of the elements table.
    pub(crate) fn joined<E: From<Error>>(
        mut self,
        mut read: impl FnMut(&[u8]) -> Result<Option<Bytes>, E>,
    ) -> Result<Self, E> {
        let header = self.chunked().filter(|header| header.is_joined);
        let Some((header, collection)) = header.zip(self.collection) else {
            return Ok(self);
        };
        let mut value = vec![0; header.len];
        for (number, chunk) in value.chunks_mut(Chunked::CHUNK_LEN).enumerate() {
            let row = read(&collection.id.row_key(&Chunked::row(number)))?.unwrap_or_default();
            let start = chunk.get_mut(..row.len()).ok_or_else(|| Error::Storage {
                why: "a chunk of a string is too long".into(),
            })?;
            start.copy_from_slice(&row);
        }
        (self.value, self.collection) = (value.into(), None);
        Ok(self)
    }
}
