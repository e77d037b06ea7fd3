//! Reads of a pinned snapshot, for backups and exports.
//!
//! A backup reads a shard in many requests, which must all see the same state. The leader therefore
//! *pins* a snapshot: it keeps the state of one revision readable while requests keep it alive. The
//! reads of an incremental backup also list the rows that the log has changed since an earlier
//! revision.

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::collection::CollectionId;
use super::id::Revision;
use super::range::KeyRange;
use super::read::Scan;
use super::record::Usage;
use super::transaction::Transaction;

/// A read of the snapshot that a leader has [pinned](super::Operation::Pin).
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum PinnedRead {
    /// Reads about `len_max` bytes of the rows of the collection `id` that follow the row `after`.
    Rows {
        id: CollectionId,
        after: Option<Bytes>,
        len_max: u32,
    },
    /// Runs a read-only `transaction` that lies within the shard. It sees overdue keys.
    Transact { transaction: Transaction },
    /// Reads one page of keys. A limit of 0 only keeps the snapshot alive.
    Keys { scan: Scan },
    /// Keeps the snapshot alive for a backup, and protects it from being displaced by the snapshots of
    /// scans.
    Hold,
    /// Keeps the snapshot alive for a scan. Once the scan `has_ended`, its snapshot no longer displaces
    /// those of running scans.
    Keep { has_ended: bool },
    /// Lists the changes in the log that follow `after`, up to the revision of the request. It needs no
    /// snapshot.
    Changes { after: Revision },
    /// Makes all replicas keep the log that follows `after` for some days, within a size limit. It logs
    /// `stamp` with the revision of the snapshot, for [`LoggedChanges::holds`].
    KeepChanges { after: Revision, stamp: u64 },
    /// Like `Keys`, but reads those of the ascending `keys` that exist.
    Items { keys: Vec<Bytes>, len_max: u32 },
    /// Like `Rows`, but reads those of the ascending `rows` that exist.
    Elements {
        id: CollectionId,
        rows: Vec<Bytes>,
        len_max: u32,
    },
}

encoded_variants!(PinnedRead {
    1 => Rows { id, after, len_max },
    2 => Transact { transaction },
    3 => Keys { scan },
    4 => Hold {},
    5 => Keep { has_ended },
    6 => Changes { after },
    7 => KeepChanges { after, stamp },
    8 => Items { keys, len_max },
    9 => Elements { id, rows, len_max },
});

impl PinnedRead {
    /// Returns an estimate of the read's size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Rows { after, .. } => after.as_ref().map_or(0, Bytes::len),
            Self::Transact { transaction } => transaction.size(),
            Self::Keys { scan } => scan.range.size(),
            Self::Items { keys, .. } | Self::Elements { rows: keys, .. } => {
                keys.iter().map(|key| key.len() + 4).sum()
            }
            Self::Hold | Self::Keep { .. } | Self::Changes { .. } | Self::KeepChanges { .. } => 0,
        }
    }
}

/// The rows that consecutive entries of a shard's log have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoggedChanges {
    /// The last of the entries.
    pub through: Revision,
    /// The keys that were written or deleted. Every change of a collection also writes its key.
    pub keys: Vec<Bytes>,
    /// The [row keys](CollectionId::row_key) of the elements that were written or deleted, and those of
    /// the changed [leases](CollectionId::LEASES).
    pub elements: Vec<Bytes>,
    /// The collections that have taken the place of an existing key.
    pub moved: Vec<CollectionId>,
    /// Whether a flush or a load has changed further keys.
    pub has_unlisted: bool,
    /// The revision and the stamp of each [`PinnedRead::KeepChanges`]. A log without the expected pair
    /// belongs to another history of the shard, such as that of a restored disk.
    pub holds: Vec<(Revision, u64)>,
    /// Whether the entries include every write that was acknowledged before the request, and the shard's
    /// hold needs no renewal.
    pub is_current: bool,
    /// The amount of data in the shard at the time of the response.
    pub usage: Usage,
}

encoded_fields!(LoggedChanges {
    through,
    keys,
    elements,
    moved,
    has_unlisted,
    holds,
    is_current,
    usage
});

/// Consecutive rows of one collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowPage {
    /// The row keys with their values, in ascending order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The last row that the page covers, or `None` if no rows follow. It may be a deleted row.
    pub resume_after: Option<Bytes>,
}

encoded_fields!(RowPage { rows, resume_after });

impl RowPage {
    /// The maximum number of rows that one page covers, including deleted ones.
    const ROWS_MAX: usize = 10_000;

    /// Returns the keys of the elements table that belong to `id` and follow the row `after`.
    pub(crate) fn range(id: CollectionId, after: Option<&[u8]>) -> KeyRange {
        match after {
            Some(after) => id.rows().intersection(&KeyRange::after(&id.row_key(after))),
            None => id.rows(),
        }
    }

    /// Starts a page of at most `len_max` bytes. Its first row may exceed that.
    pub(crate) fn builder(len_max: usize) -> RowPageBuilder {
        RowPageBuilder {
            page: Self::default(),
            last: Bytes::new(),
            room: len_max,
            covered: 0,
        }
    }
}

/// Fills a [`RowPage`].
pub(crate) struct RowPageBuilder {
    pub(crate) page: RowPage,
    last: Bytes,
    room: usize,
    covered: usize,
}

impl RowPageBuilder {
    /// Adds the row with the key `row_key` in the elements table. A deleted row has no value. Returns
    /// false, and ends the page, if the row does not fit.
    pub(crate) fn push(&mut self, row_key: &[u8], value: Option<&[u8]>) -> bool {
        let len = value.map_or(0, |value| row_key.len() + value.len());
        if self.covered == RowPage::ROWS_MAX || len > self.room && !self.page.rows.is_empty() {
            self.page.resume_after = Some(self.last.clone());
            return false;
        }
        (self.covered, self.room) = (self.covered + 1, self.room.saturating_sub(len));
        let (_, row) = CollectionId::of_row_key(row_key).unzip();
        self.last = Bytes::copy_from_slice(row.unwrap_or_default());
        let row = value.map(|value| (self.last.clone(), Bytes::copy_from_slice(value)));
        self.page.rows.extend(row);
        true
    }
}
