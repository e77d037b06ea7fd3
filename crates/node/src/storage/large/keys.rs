//! The keys of a chunk namespace: the chunks of an upload, and the records that describe it.
//!
//! # Format
//! ```text
//! "c" upload id "." index    a chunk; its content type is its checksum
//! "u" upload id "/commit"    the upload may have a manifest
//! "u" upload id "/open"      replicas may mint the upload's manifest
//! "u" upload id "/size"      the upload has at most this many chunks
//! "p/" ...                   the position of a feeder, which the service defines
//!
//! upload id  32 hexadecimal digits
//! index      8 hexadecimal digits
//! checksum   16 hexadecimal digits: XXH3-64 of the bytes, seeded with XXH3-64 of the key
//! record     node u64 | chunks u32 | commit limit u64 | the user's key, with its length
//! ```
//! A chunk namespace hashes the part of a key before the slash. The chunks of an upload therefore
//! spread over the ring, and its records share one partition.

use std::fmt;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};
use twox_hash::XxHash3_64;
use xxhash_rust::xxh3::xxh3_64;

/// The first byte of the key of a chunk.
pub(crate) const CHUNK_PREFIX: u8 = b'c';
/// The first byte of the key of an upload record.
pub(crate) const RECORD_PREFIX: u8 = b'u';
/// The number of hexadecimal digits of an upload id.
const ID_LEN: usize = 32;

/// The random id of one attempt to store a large value. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId(u128);

impl UploadId {
    /// Wraps a number.
    #[must_use]
    pub const fn new(n: u128) -> Self {
        Self(n)
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u128 {
        self.0
    }

    /// Returns the upload to which the key of a chunk or a record belongs.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let digits = std::str::from_utf8(key.get(1..=ID_LEN)?).ok()?;
        u128::from_str_radix(digits, 16).ok().map(Self)
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Encoded for UploadId {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        u128::read(from).map(Self)
    }
}

/// Returns the key of a chunk in the [chunk namespace](crate::Namespace::chunks).
#[must_use]
pub fn chunk_key(upload: UploadId, index: u32) -> Bytes {
    format!("{}{upload}.{index:08x}", char::from(CHUNK_PREFIX)).into()
}

/// Returns the checksum of the chunk that is stored under `key`.
pub(crate) fn chunk_checksum(key: &[u8], bytes: &[u8]) -> String {
    format!(
        "{:016x}",
        XxHash3_64::oneshot_with_seed(xxh3_64(key), bytes)
    )
}

/// One of the three records of an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// Written first and only once. Deleting it closes the upload for good.
    Open,
    /// Written after `Open` is acknowledged, and again whenever the upload outgrows it.
    Size,
    /// Written after the last chunk. It stays until the chunks have been reclaimed.
    Commit,
}

impl RecordKind {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Open => "/open",
            Self::Size => "/size",
            Self::Commit => "/commit",
        }
    }

    pub(crate) fn key(self, upload: UploadId) -> Bytes {
        format!("{}{upload}{}", char::from(RECORD_PREFIX), self.suffix()).into()
    }

    pub(crate) fn of_key(key: &[u8]) -> Option<Self> {
        let suffix = key.get(1 + ID_LEN..)?;
        let mut kinds = [Self::Open, Self::Size, Self::Commit].into_iter();
        kinds.find(|kind| kind.suffix().as_bytes() == suffix)
    }
}

/// The value of an upload record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UploadRecord {
    /// The node that receives the value.
    pub(crate) node: NodeId,
    /// An upper bound on the number of chunks. It is exact in a commit record.
    pub(crate) chunks: u32,
    /// In the commit record of a strong key, the time from which its shard refuses the manifest.
    pub(crate) commit_limit: UnixMillis,
    /// The user's key.
    pub(crate) key: Bytes,
}

encoded_fields!(UploadRecord {
    node,
    chunks,
    commit_limit,
    key
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_name_their_upload_and_kind() {
        let upload = UploadId::new(0xab);
        let chunk = chunk_key(upload, 17);
        assert_eq!(&chunk[..], b"c000000000000000000000000000000ab.00000011");
        assert_eq!(UploadId::of_key(&chunk), Some(upload));
        assert_eq!(RecordKind::of_key(&chunk), None);
        for kind in [RecordKind::Open, RecordKind::Size, RecordKind::Commit] {
            let key = kind.key(upload);
            assert_eq!(UploadId::of_key(&key), Some(upload));
            assert_eq!(RecordKind::of_key(&key), Some(kind));
        }
        assert_eq!(UploadId::of_key(b"uab/open"), None);
    }
}
