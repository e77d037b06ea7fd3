//! [`CollectionPatch`]: changed rows of a collection, with which another namespace keeps a copy of it.
//!
//! Rows contain neither the key nor the id of their collection, so a copy can have exactly the same rows.
//! A patch describes the state that it leads to, by the header and by the size and the *checksum* of all rows.
//! The copy applies the patch, and keeps the result only if it has that size and checksum. A repeated,
//! missed or incomplete patch therefore never produces a state that the original did not have.
//!
//! The checksum is the wrapping sum of the [hashes](row_hash) of the rows, so a write updates it without
//! reading other rows. Every hash is even. A collection that a release before 0.20.0 has written has no
//! checksum, and computing one would read all its rows. Its sum starts at an
//! [assumed](super::Collection::assumed_checksum) odd number instead, which a whole copy adopts.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{encoded_fields, encoded_variants};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{CollectionId, Kind};
use crate::model::id::Revision;

/// The size of a row's key in the elements table: the id of the collection, and the number of the row.
const ROW_KEY_LEN: usize = 12 + 8;

/// The number of a row, and its new value. A deleted row has none.
pub type RowChange = (u64, Option<Bytes>);

/// One state of a collection, and some rows that lead to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionPatch {
    /// The type of the collection.
    pub kind: Kind,
    /// The header.
    pub header: Bytes,
    /// The time at which the key expires.
    pub expires_at: Option<UnixMillis>,
    /// The size of all rows with their keys, in bytes.
    pub rows_len: u64,
    /// The checksum of all rows.
    pub checksum: u64,
    /// Whether the rows start from an empty collection, so that the patch replaces the key.
    pub is_whole: bool,
    /// The rows, in the order in which to apply them.
    pub rows: Vec<RowChange>,
}

encoded_fields!(CollectionPatch {
    kind,
    header,
    expires_at,
    rows_len,
    checksum,
    is_whole,
    rows
});

impl CollectionPatch {
    /// Returns whether the rows, which must be distinct, are all rows of the collection.
    #[must_use]
    pub fn has_all_rows(&self) -> bool {
        let values = self.rows.iter().filter_map(|(_, value)| value.as_ref());
        let len: usize = values.map(|value| ROW_KEY_LEN + value.len()).sum();
        len as u64 == self.rows_len
    }

    /// Returns whether the checksum started at an assumed number, so that the rows do not determine it.
    #[must_use]
    pub const fn has_assumed_checksum(&self) -> bool {
        self.checksum % 2 == 1
    }
}

/// The rows that the write of an [event](crate::model::Event) has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum EventRows {
    /// All changed `rows`. If `is_moved`, the collection is new to the key, and may have had another key.
    Listed {
        rows: Vec<RowChange>,
        is_moved: bool,
    },
    /// The rows are too large for an event. The entries after the revision `since` have them.
    Logged { since: Revision },
}

encoded_variants!(EventRows {
    1 => Listed { rows, is_moved },
    2 => Logged { since },
});

impl EventRows {
    /// Returns the size of the listed rows, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let Self::Listed { rows, .. } = self else {
            return 0;
        };
        let size = |(_, value): &RowChange| ROW_KEY_LEN + value.as_ref().map_or(0, Bytes::len);
        rows.iter().map(size).sum()
    }
}

/// The rows of a collection, as a [program](crate::program::Store::row_summary) sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowSummary {
    /// The id of the collection.
    pub id: CollectionId,
    /// The revision of the collection's latest write.
    pub revision: Revision,
    /// The size of the rows with their keys, in bytes.
    pub len: u64,
    /// The checksum of the rows.
    pub checksum: u64,
    /// Whether the head has the checksum. Otherwise it is the one that the next write will assume.
    pub has_checksum: bool,
}

/// Returns the number of the row with the key `row`, which excludes the id of its collection.
#[must_use]
pub fn row_number(row: &[u8]) -> Option<u64> {
    row.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the share of one row in the checksum of its collection. Heads store the sums, so this function
/// must never change.
pub(crate) fn row_hash(row: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(row, xxh3_64(value)) << 1
}
