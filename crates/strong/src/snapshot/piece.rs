//! Consecutive rows that one replica contributes to a snapshot that is assembled from several damaged copies.
//!
//! A replica reads from a requested key until a chunk is full or it meets an unreadable row. It returns the
//! rows and the key at which to continue, so that the leader can request the rest from another replica (see
//! `group::replica::assembly`).
//!
//! Each copy of a shard stores its rows under a key prefix that is local to its node, the *slot*. The keys in
//! a piece omit that prefix, so pieces from different nodes fit together.

use bytes::Bytes;
use ringwood_lsm::{ReadOptions, Snapshot};
use ringwood_wire::encoded_fields;

use super::Content;
use super::chunk::RowsBuilder;
use crate::format::Slot;
use crate::injected_bugs::{Plant, is_planted};
use crate::log::{Store, seek};

/// All rows of a shard's state from a requested key up to `next`. Keys lack the slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotPiece {
    pub(crate) content: Content,
    /// The key at which the following piece starts, or `None` at the end of the state.
    pub(crate) next: Option<Bytes>,
}

encoded_fields!(SnapshotPiece { content, next });

impl SnapshotPiece {
    /// Reads from `start` until a chunk is full or a row is unreadable. Returns `None` if the first
    /// row is unreadable. This may wait for the disk.
    pub(crate) fn read(
        store: &Store,
        snapshot: &Snapshot,
        slot: Slot,
        start: &[u8],
        chunk_len: usize,
    ) -> Option<Self> {
        let options = ReadOptions {
            snapshot: Some(snapshot),
            fill_cache: false,
            ..ReadOptions::default()
        };
        let start = [&slot.prefix(), start].concat();
        let mut stored = seek(&store.state, &start, &slot.next().prefix(), &options).ok()?;
        let mut rows = RowsBuilder::with_capacity(chunk_len);
        let mut key = Vec::new();
        let next = loop {
            if !stored.valid() {
                break None;
            }
            stored.key()[Slot::LEN..].clone_into(&mut key);
            if !rows.fits(&key, stored.value(), chunk_len) {
                break Some(key.into());
            }
            rows.push(&key, stored.value());
            if stored.next().is_err() {
                // INVARIANT assembly-2: any key after the last readable one may exist.
                key.push(0);
                break (!is_planted(Plant::UnreadableRowsOmitted)).then(|| key.into());
            }
        };
        let content = Content::State {
            rows: rows.finish(),
        }
        .compress();
        Some(Self { content, next })
    }

    /// Returns the approximate size in a message, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.content.size() + self.next.as_ref().map_or(0, Bytes::len)
    }
}
