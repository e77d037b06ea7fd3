//! The requests and results of reads of the past.
//!
//! A namespace can keep the records that writes have replaced. A client can then list the versions
//! of a key, or read as of a [`Moment`], which is a revision or a time. The oldest moment that a
//! shard can still read is its *floor*.

use std::fmt;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, encoded_fields, encoded_variants};

use super::collection::{Collection, CollectionId, Kind};
use super::event::DeleteCause;
use super::id::Revision;
use super::read::Scan;
use super::record::{Record, large_value_len};

/// Selects a past state of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Moment {
    /// The state after the entry at `revision`.
    Revision { revision: Revision },
    /// The state after all writes that are dated `time` or earlier.
    Time { time: UnixMillis },
}

encoded_variants!(Moment {
    1 => Revision { revision },
    2 => Time { time },
});

/// A bound on both kinds of [`Moment`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The revision.
    pub revision: Revision,
    /// The time.
    pub time: UnixMillis,
}

encoded_fields!(Point { revision, time });

/// The moments at which one shard can be read. Both bounds are inclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readable {
    /// The floor.
    pub oldest: Point,
    /// The present.
    pub newest: Point,
}

encoded_fields!(Readable { oldest, newest });

impl fmt::Display for Readable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        write!(
            f,
            "revisions {} to {}, or Unix times {} to {} ms",
            oldest.revision, newest.revision, oldest.time, newest.time
        )
    }
}

/// A request that concerns the past of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum PastRequest {
    /// Reads `key` as it was `at` a moment.
    Get { key: Bytes, at: Moment },
    /// Reads one page of `scan` as it was `at` a moment.
    Scan { scan: Scan, at: Moment },
    /// Lists up to `limit` versions of `key` whose revisions are less than `before`.
    Versions {
        key: Bytes,
        before: Option<Revision>,
        limit: u32,
    },
    /// Makes the revisions before `revision` unreadable. If that raises the floor, it also makes the
    /// times before the shard's latest write unreadable.
    RaiseFloor { revision: Revision },
}

encoded_variants!(PastRequest {
    1 => Get { key, at },
    2 => Scan { scan, at },
    3 => Versions { key, before, limit },
    4 => RaiseFloor { revision },
});

impl PastRequest {
    pub(crate) const fn moment(&self) -> Option<Moment> {
        match *self {
            Self::Get { at, .. } | Self::Scan { at, .. } => Some(at),
            Self::RaiseFloor { revision } => Some(Moment::Revision { revision }),
            Self::Versions { .. } => None,
        }
    }

    /// Returns the maximum number of records that the request returns.
    pub(crate) const fn limit(&self) -> u32 {
        match self {
            Self::Scan {
                scan: Scan { limit, .. },
                ..
            }
            | Self::Versions { limit, .. } => *limit,
            Self::Get { .. } | Self::RaiseFloor { .. } => 1,
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Get { key, .. } | Self::Versions { key, .. } => key.len(),
            Self::Scan { scan, .. } => scan.range.size(),
            Self::RaiseFloor { .. } => 0,
        }
    }
}

/// One write or deletion of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The revision of the change.
    pub revision: Revision,
    /// The time of the change, or `None` if it precedes the readable range.
    pub time: Option<UnixMillis>,
    /// Set if the change deleted the key.
    pub deleted: Option<DeleteCause>,
    /// The version count of the key, or 0 for a deletion.
    pub version: u64,
    /// The size of the value in bytes, or 0 for a deletion.
    pub size: u64,
    /// See [`Record::is_kept`]. It is `true` for a deletion.
    pub is_kept: bool,
}

encoded_fields!(KeyVersion {
    revision,
    time,
    deleted,
    version,
    size,
    is_kept
});

/// Consecutive versions of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionPage {
    /// The versions, newest first.
    pub versions: Vec<KeyVersion>,
    /// The value of `before` for the next page. `None` ends the list.
    pub next: Option<Revision>,
    /// The readable range of the key's shard.
    pub readable: Readable,
}

encoded_fields!(VersionPage {
    versions,
    next,
    readable
});

/// The data of a collection that a flush has deleted. It is the value of the collection's
/// [marker](Record::into_marker). Reads of the past do not show it, but a revert recreates the key from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlushedCollection {
    /// The type of the collection.
    pub kind: Kind,
    /// The value of its head.
    pub head: Bytes,
    /// The size of its element rows, as in [`Collection::elements_len`].
    pub elements_len: u64,
    /// The keys of its element rows without the collection's id, and their values.
    pub rows: Vec<(Bytes, Bytes)>,
}

encoded_fields!(FlushedCollection {
    kind,
    head,
    elements_len,
    rows
});

impl Record {
    /// Returns `false` for a past record that lacks its value, such as that of a collection or a large value.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.kind() != Kind::NOT_KEPT
    }

    /// Returns the size of the key's data in bytes, including the parts that the record does not contain.
    #[must_use]
    pub fn size(&self) -> u64 {
        match self.chunked() {
            Some(header) => header.len as u64,
            None if self.is_manifest() => large_value_len(&self.value),
            None if !self.is_kept() => self.collection.map_or(0, |marker| marker.elements_len),
            None => self
                .collection
                .map_or(0, |collection| collection.elements_len)
                .saturating_add(self.value.len() as u64),
        }
    }

    /// Returns the collection that this marker holds, if a flush has deleted it.
    #[must_use]
    pub fn flushed_collection(&self) -> Option<FlushedCollection> {
        if self.is_kept() {
            return None;
        }
        FlushedCollection::decode(&self.value).ok()
    }

    /// Returns the past record that has the metadata and the size of this one, and is not [kept](Self::is_kept).
    #[must_use]
    pub fn into_marker(self) -> Self {
        let collection = Collection {
            kind: Kind::NOT_KEPT,
            id: CollectionId {
                revision: Revision::NONE,
                number: 0,
            },
            elements_len: self.size(),
            checksum: None,
        };
        Self {
            collection: Some(collection),
            content_type: None,
            value: Bytes::new(),
            ..self
        }
    }
}
