//! Deletes all keys of a shard (a *flush*) and keeps their past versions, so that a revert can restore them.
//!
//! A shard that keeps no versions is flushed by truncating its tables. That would leave nothing to restore,
//! so a shard that keeps versions deletes each key instead. The log entry then holds the replaced records.
//! The past normally has only a *marker* for a collection, which is a record without its data. A flush also
//! stores the data of each collection that fits, as a [`FlushedCollection`].
//!
//! An atomic flush (`flush_all`) is therefore limited to the size of one write. A larger shard is flushed by
//! repeated calls of `flush_step`, each of which deletes the next keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_wire::Encoded;

use super::writes::Footprint;
use super::{Draft, deletion_size};
use crate::format::Table;
use crate::model::{
    CollectionId, DeleteCause, FlushedCollection, KeyRange, Kind, Limit, Record, limits,
};
use crate::program::Halt;

/// A step ends before its entry exceeds this many bytes, unless it has only one key.
const STEP_LEN: usize = 1 << 20;
/// The bytes that a key counts if it is already deleted. They bound the work after a mass delete.
const DELETED_KEY_LEN: usize = 32;

/// Consecutive keys of the shard.
struct Selection {
    keys: Vec<(Bytes, Footprint)>,
    /// The first key that did not fit.
    next: Option<Bytes>,
}

impl Draft<'_> {
    /// Deletes all keys, or fails if their records do not fit into one write.
    pub(super) fn flush_all(&mut self) -> Result<(), Halt> {
        let entry_len_max = self.environment.entry_len_max;
        let (len_max, limit) = if self.environment.may_be_large {
            (limits::STAGED_LEN_MAX, Limit::StagedLen)
        } else {
            let max = entry_len_max as u64;
            (entry_len_max, Limit::EntryLen { max })
        };
        let selection = self.select_for_flush(Bytes::new(), len_max)?;
        if selection.next.is_some() {
            return Err(limit.into());
        }
        self.flush_keys(selection.keys)
    }

    /// Deletes some keys from `start` on. Returns the start of the next step, or `None` after the last key.
    pub(super) fn flush_step(&mut self, start: Bytes) -> Result<Option<Bytes>, Halt> {
        let len_max = STEP_LEN.min(self.environment.entry_len_max / 8);
        let selection = self.select_for_flush(start, len_max)?;
        self.flush_keys(selection.keys)?;
        Ok(selection.next)
    }

    /// Returns the marker of `record`. It includes the data if the draft is a flush, and the record
    /// is the head of a collection of up to `len_max` bytes.
    pub(super) fn marker_of(&self, record: Record, len_max: usize) -> Result<Record, Halt> {
        // A revert must be able to write the collection with one entry.
        let len_max = len_max.min(self.environment.entry_len_max / 2);
        let collection = record.collection.filter(|one| {
            self.is_flush
                && !self.environment.is_disk_full
                && one.kind != Kind::LARGE
                && one.elements_len + record.value.len() as u64 <= len_max as u64
        });
        let Some(collection) = collection else {
            return Ok(record.into_marker());
        };
        let mut rows = Vec::new();
        if collection.elements_len > 0 {
            let range = collection.id.rows();
            self.view
                .visit(Table::Elements, &range, false, |row_key, found| {
                    if let Some(((_, row), value)) =
                        CollectionId::of_row_key(row_key).zip(found.encoded())
                    {
                        self.view.spend(value.len())?;
                        rows.push((Bytes::copy_from_slice(row), Bytes::copy_from_slice(value)));
                    }
                    Ok(ControlFlow::Continue(()))
                })?;
        }
        let flushed = FlushedCollection {
            kind: collection.kind,
            head: record.value.clone(),
            elements_len: collection.elements_len,
            rows,
        };
        let value = flushed.to_vec();
        let mut marker = record.into_marker();
        if value.len() <= len_max {
            marker.value = value.into();
        }
        Ok(marker)
    }

    /// Selects the keys from `start` on whose deletion takes up to `len_max` bytes, and at least one.
    fn select_for_flush(&mut self, start: Bytes, len_max: usize) -> Result<Selection, Halt> {
        let entry_len_max = self.environment.entry_len_max;
        let mut keys = Vec::new();
        let mut next = None;
        let mut len = 0;
        let select = |key: &[u8], found: Option<Footprint>| {
            let key_len = found.map_or(DELETED_KEY_LEN, |found| {
                deletion_size(1, key.len()) + found.flushed_len(entry_len_max)
            });
            if len > 0 && len + key_len > len_max {
                next = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            len += key_len;
            keys.extend(found.map(|found| (Bytes::copy_from_slice(key), found)));
            Ok(ControlFlow::Continue(()))
        };
        self.with_hidden(|draft| draft.visit(&KeyRange { start, end: None }, select))?;
        Ok(Selection { keys, next })
    }

    fn flush_keys(&mut self, keys: Vec<(Bytes, Footprint)>) -> Result<(), Halt> {
        self.is_flush = true;
        for (key, footprint) in keys {
            self.delete(&key, footprint, DeleteCause::Requested)?;
        }
        Ok(())
    }
}
