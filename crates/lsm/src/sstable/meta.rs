//! The table metadata that the manifest stores, which lets reads and the compaction picker skip a
//! table without opening it.

use std::sync::Arc;

use crate::batch::KeyspaceNumber;
use crate::files::FileNumber;
use crate::key::{InternalKey, SeqNo};
use crate::sstable::expiry_histogram::ExpiryHistogram;
use crate::sstable::pointer::References;

/// The keyspace of a table. A repair uses it if the manifest is lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableOwner {
    pub(crate) id: KeyspaceNumber,
    pub(crate) name: Arc<str>,
}

/// A table's manifest entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableMeta {
    pub(crate) number: FileNumber,
    /// Length of the file in bytes.
    pub(crate) len: u64,
    /// The first encoded internal key, including the starts of range tombstones.
    pub(crate) smallest: Vec<u8>,
    /// The last encoded internal key. If a range tombstone extends furthest, this is its exclusive
    /// end with [`SeqNo::MAX`], which sorts before every change to that key.
    pub(crate) largest: Vec<u8>,
    pub(crate) first_seq: SeqNo,
    pub(crate) last_seq: SeqNo,
    /// The number of entries, excluding range tombstones.
    pub(crate) entries: u64,
    pub(crate) deletes: u64,
    pub(crate) range_deletes: u64,
    /// The earliest and latest expiry time, if any entry expires.
    pub(crate) deadlines: Option<(u64, u64)>,
    /// The distribution of bytes over those times.
    pub(crate) expiry_histogram: ExpiryHistogram,
    /// The uncompressed size of the keys and values. Values in value logs count with their stored
    /// size.
    pub(crate) raw_key_len: u64,
    pub(crate) raw_value_len: u64,
    pub(crate) created_at_ms: u64,
    pub(crate) references: References,
    /// The sum of the blocks' checks, which distinguishes the table from a similar one of another
    /// store. `None` for tables written before format 3.
    pub(crate) fingerprint: Option<u64>,
}

impl TableMeta {
    /// Whether the table has tombstones or range tombstones.
    pub(crate) fn removes(&self) -> bool {
        self.deletes > 0 || self.range_deletes > 0
    }

    /// A table without entries.
    pub(crate) fn empty(number: FileNumber, created_at_ms: u64) -> Self {
        Self {
            number,
            len: 0,
            smallest: Vec::new(),
            largest: Vec::new(),
            first_seq: SeqNo::MAX,
            last_seq: SeqNo::ZERO,
            entries: 0,
            deletes: 0,
            range_deletes: 0,
            deadlines: None,
            expiry_histogram: ExpiryHistogram::default(),
            raw_key_len: 0,
            raw_value_len: 0,
            created_at_ms,
            references: References::default(),
            fingerprint: None,
        }
    }

    /// The size of the file plus the values that it points to. Levels are measured by weight, so
    /// that key-value separation does not change the shape of the tree.
    pub(crate) fn weight(&self) -> u64 {
        self.len.saturating_add(self.references.len())
    }

    pub(crate) fn smallest(&self) -> InternalKey<'_> {
        InternalKey::decode(&self.smallest).expect("bounds are checked when they are read")
    }

    pub(crate) fn largest(&self) -> InternalKey<'_> {
        InternalKey::decode(&self.largest).expect("bounds are checked when they are read")
    }

    /// Whether `largest` is the exclusive end of a range tombstone.
    pub(crate) fn largest_is_excluded(&self) -> bool {
        self.largest().seq() == SeqNo::MAX
    }

    /// Whether any change to a user key from `start` to `end` (both included) may be in the table.
    #[cfg(test)]
    pub(crate) fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        self.smallest().user <= end && self.reaches(start)
    }

    /// Whether the table's key range extends to `user` or beyond.
    pub(crate) fn reaches(&self, user: &[u8]) -> bool {
        let largest = self.largest();
        if self.largest_is_excluded() {
            user < largest.user
        } else {
            user <= largest.user
        }
    }
}
