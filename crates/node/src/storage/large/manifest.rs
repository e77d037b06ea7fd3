//! [`Manifest`]: the small value that is stored under the user's key in place of a large value.
//!
//! A reserved content type marks a manifest. In all other respects it is an ordinary value, so
//! versions, siblings, expiry and replication apply to it unchanged.
//!
//! # Format
//! ```text
//! format u8 = 1 | upload id u128 | length u64 | chunk length u32 | optional content type
//! ```
//! `ringwood-redis` reads the length from its fixed position.

use std::ops::Range;

use bytes::Bytes;
use ringwood_strong::model::MANIFEST_CONTENT_TYPE;
use ringwood_wire::{Encoded, encoded_fields};

use super::keys::{UploadId, chunk_checksum, chunk_key};
use crate::error::NodeError;

const FORMAT: u8 = 1;

/// The size of every chunk but the last, in bytes, unless the write-ahead log needs a smaller one.
pub const CHUNK_LEN: usize = 1 << 20;

/// Returns whether a stored value with this content type is a [`Manifest`].
#[inline]
#[must_use]
pub fn is_manifest(content_type: Option<&str>) -> bool {
    content_type == Some(MANIFEST_CONTENT_TYPE)
}

/// The description of a large value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The upload that stored the chunks.
    pub upload: UploadId,
    /// The size of the value in bytes.
    pub len: u64,
    /// The size of every chunk but the last, in bytes.
    pub chunk_len: u32,
    /// The content type that the client supplied.
    pub content_type: Option<String>,
}

encoded_fields!(Manifest {
    upload,
    len,
    chunk_len,
    content_type
});

impl Manifest {
    /// Decodes a stored value if it is a manifest.
    ///
    /// # Errors
    /// [`NodeError::DamagedLargeValue`] if the value is marked as a manifest but is malformed.
    #[inline]
    pub fn of(content_type: Option<&str>, value: &[u8]) -> Result<Option<Self>, NodeError> {
        if !is_manifest(content_type) {
            return Ok(None);
        }
        match Self::parse(value) {
            Some(manifest) => Ok(Some(manifest)),
            None => Err(NodeError::DamagedLargeValue { chunk: None }),
        }
    }

    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let manifest = <Self as Encoded>::decode(value.strip_prefix(&[FORMAT])?).ok()?;
        let chunk_len = u64::from(manifest.chunk_len);
        let is_valid = (1..=CHUNK_LEN as u64).contains(&chunk_len)
            && u32::try_from(manifest.len.div_ceil(chunk_len)).is_ok();
        is_valid.then_some(manifest)
    }

    pub(crate) fn to_value(&self) -> Bytes {
        [&[FORMAT], &Encoded::to_vec(self)[..]].concat().into()
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunk_count(&self) -> u32 {
        self.chunks_of(0..self.len).end
    }

    /// Returns the chunks that contain the bytes in `range`.
    #[must_use]
    pub fn chunks_of(&self, range: Range<u64>) -> Range<u32> {
        let (chunk_len, end) = (u64::from(self.chunk_len), range.end.min(self.len));
        let index = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        match range.start < end {
            true => index(range.start / chunk_len)..index(end.div_ceil(chunk_len)),
            false => 0..0,
        }
    }

    /// Returns the bytes of the value that chunk `index` contains.
    #[must_use]
    pub fn chunk_range(&self, index: u32) -> Range<u64> {
        let offset = |index: u64| (index * u64::from(self.chunk_len)).min(self.len);
        offset(index.into())..offset(u64::from(index) + 1)
    }

    /// Returns whether a stored value, with its content type, is the intact chunk `index`.
    #[must_use]
    pub fn verify_chunk(&self, index: u32, content_type: Option<&str>, bytes: &[u8]) -> bool {
        let range = self.chunk_range(index);
        bytes.len() as u64 == range.end - range.start
            && content_type == Some(&chunk_checksum(&chunk_key(self.upload, index), bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(len: u64, chunk_len: u32) -> Manifest {
        Manifest {
            upload: UploadId::new(7),
            len,
            chunk_len,
            content_type: Some("video/mp4".into()),
        }
    }

    #[test]
    fn manifest_is_read_back_only_under_its_content_type() {
        let (manifest, marker) = (manifest(10, 4), Some(MANIFEST_CONTENT_TYPE));
        let value = manifest.to_value();
        assert_eq!(Manifest::of(marker, &value).unwrap(), Some(manifest));
        assert_eq!(Manifest::of(Some("manifest"), &value).unwrap(), None);
        assert!(Manifest::of(marker, &value[..value.len() - 1]).is_err());
    }

    #[test]
    fn manifest_with_impossible_sizes_is_refused() {
        for (len, chunk_len) in [(1, 0), (1, u32::MAX), (u64::MAX, 1)] {
            assert_eq!(Manifest::parse(&manifest(len, chunk_len).to_value()), None);
        }
    }

    #[test]
    fn ranges_map_to_the_chunks_that_contain_them() {
        let manifest = manifest(10, 4);
        assert_eq!(manifest.chunk_count(), 3);
        assert_eq!(manifest.chunks_of(3..4), 0..1);
        assert_eq!(manifest.chunks_of(3..5), 0..2);
        assert_eq!(manifest.chunks_of(8..99), 2..3);
        assert!(manifest.chunks_of(10..11).is_empty());
        assert_eq!(manifest.chunk_range(2), 8..10);
    }

    #[test]
    fn checksum_covers_the_bytes_the_index_and_the_upload() {
        let manifest = manifest(8, 4);
        let checksum = chunk_checksum(&chunk_key(manifest.upload, 0), b"abcd");
        assert!(manifest.verify_chunk(0, Some(&checksum), b"abcd"));
        assert!(!manifest.verify_chunk(0, Some(&checksum), b"abce"));
        assert!(!manifest.verify_chunk(1, Some(&checksum), b"abcd"));
        let upload = UploadId::new(8);
        assert!(!Manifest { upload, ..manifest }.verify_chunk(0, Some(&checksum), b"abcd"));
    }
}
