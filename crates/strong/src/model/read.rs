//! Reads outside of transactions: their freshness, scans and pages.

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::id::Revision;
use super::range::KeyRange;
use super::record::Item;

/// Which replica serves a read, and how fresh the result is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// The leader serves a linearizable read.
    #[default]
    Leader,
    /// Any replica serves a linearizable read, after it has asked the leader for a read index.
    Follower,
    /// Any replica serves the read from the state that it has applied.
    Stale {
        /// The result includes every write that was acknowledged this many milliseconds before the
        /// read. `None` accepts any age.
        max_stale_ms: Option<u64>,
        /// The replica must have applied this revision.
        min_revision: Revision,
    },
}

encoded_variants!(ReadMode {
    1 => Leader {},
    2 => Follower {},
    3 => Stale { max_stale_ms, min_revision },
});

impl ReadMode {
    /// Returns the mode of a read that must also include the committed `revision`.
    #[must_use]
    pub(crate) fn including(mut self, revision: Revision) -> Self {
        if let Self::Stale { min_revision, .. } = &mut self {
            *min_revision = revision.max(*min_revision);
        }
        self
    }
}

/// A request for one page of the keys of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The keys to read.
    pub range: KeyRange,
    /// Whether to return keys in descending order.
    pub reverse: bool,
    /// Whether to leave the values empty.
    pub keys_only: bool,
    /// The maximum number of items.
    pub limit: u32,
    /// The page ends once its keys and values reach this many bytes.
    pub len_max: u32,
}

encoded_fields!(Scan {
    range,
    reverse,
    keys_only,
    limit,
    len_max
});

impl Scan {
    /// Returns the part of the range that follows `key` in the direction of the scan.
    #[must_use]
    pub fn rest_after(&self, key: &Bytes) -> KeyRange {
        self.range.intersection(&match self.reverse {
            true => KeyRange::before(key.clone()),
            false => KeyRange::after(key),
        })
    }
}

/// One page of a scan: a snapshot of part of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys, in the order of the scan.
    pub items: Vec<Item>,
    /// The last key that the page covers, or `None` if the page reaches the end of the range. This
    /// may be a deleted key, so a page with no items can still have a continuation.
    pub resume_after: Option<Bytes>,
    /// The revision of the snapshot. A watch that starts after it misses no change.
    pub revision: Revision,
}

encoded_fields!(Page {
    items,
    resume_after,
    revision
});
