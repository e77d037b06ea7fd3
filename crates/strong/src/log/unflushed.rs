//! Tracks the part of a copy's state that is only in the engine's memtables.
//!
//! The entries of the log are durable, so their changes of the state skip the write-ahead log. Each such
//! batch also stores a *mark* with its applied index. The mark is in the state keyspace and skips the
//! log too, so a crash keeps or loses it together with the rows. The record of the copy is logged. If the
//! mark is behind the record's applied index, the copy replays the entries between them.
//!
//! ```text
//! slot 0 | slot  ->  index
//! ```

use std::collections::VecDeque;

use ringwood_lsm::{Batch, ReadOptions, SeqNo};
use ringwood_protocol::raft::Index;
use ringwood_wire::Encoded;

use super::{
    CopyRecord, Entry, Store, Unflushed, entry_key, entry_len, record_key, row, seek, unreadable,
};
use crate::format::Slot;
use crate::injected_bugs::{Plant, is_planted};
use crate::model::Error;

/// Finds out when the engine has flushed the state of a running copy, without reading the disk.
#[derive(Debug, Default)]
pub(crate) struct FlushTracker {
    /// The oldest and the newest sample that are not flushed. Each has a stored index, and a sequence
    /// number at which the engine had the state at that index.
    samples: VecDeque<(Index, SeqNo)>,
}

impl FlushTracker {
    /// Takes the index of the stored state. Returns an index whose state has become durable, if any.
    pub(crate) fn poll(&mut self, store: &Store, stored: Index) -> Option<Index> {
        if self.samples.back().is_none_or(|newest| newest.0 < stored) {
            self.samples.push_back((stored, store.db.snapshot().seq()));
        }
        let is_flushed = |(_, seq): &mut (Index, SeqNo)| {
            store.state.is_flushed(*seq) || is_planted(Plant::LogDroppedBeforeFlush)
        };
        let flushed = std::iter::from_fn(|| self.samples.pop_front_if(is_flushed)).last();
        if self.samples.len() > 2 {
            self.samples.remove(1);
        }
        flushed.map(|(index, _)| index)
    }
}

impl Store {
    /// Returns the index up to which the engine has the changes of all entries of a copy. After a crash,
    /// it can be below the applied index. The rows must then not be read before a replay.
    #[must_use]
    pub fn present_through(&self, record: &CopyRecord) -> Index {
        self.marked_through(record, |_| true)
    }

    /// Returns an index up to which the changes of all entries of a copy would survive a crash.
    pub(crate) fn durable_through(&self, record: &CopyRecord) -> Index {
        self.marked_through(record, |seq| self.state.is_flushed(seq))
    }

    fn marked_through(&self, record: &CopyRecord, accepts: impl Fn(SeqNo) -> bool) -> Index {
        let applied = record.applied.position.index;
        let Some(Unflushed { after, .. }) = record.unflushed else {
            return applied;
        };
        // A mark only shortens a replay. The marks of all copies share a few blocks, so an unreadable
        // one must not keep its copy from starting.
        let mark = (self.state).get_with(&record_key(record.slot), &ReadOptions::default());
        let mark = mark.ok().flatten().filter(|mark| accepts(mark.seq));
        let marked = mark.and_then(|mark| Index::decode(&mark.value).ok());
        marked.unwrap_or(after).max(after).min(applied)
    }

    /// Returns about `len_max` bytes of the applied entries that follow `after`. It passes over entries
    /// that an offline repair has dropped.
    pub(crate) fn surviving_entries(
        &self,
        record: &CopyRecord,
        mut after: Index,
        len_max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let (slot, applied) = (record.slot, record.applied.position.index);
        let (mut entries, mut len) = (Vec::new(), 0);
        if after >= applied {
            return Ok(entries);
        }
        let (start, end) = (entry_key(slot, after.next()), slot.next().prefix());
        let mut rows = seek(&self.log, &start, &end, &ReadOptions::default())?;
        while rows.valid() {
            for entry in row::decode(rows.value())? {
                if after < entry.index && entry.index <= applied {
                    (after, len) = (entry.index, len + entry_len(&entry));
                    entries.push(entry);
                }
            }
            if after == applied || len >= len_max {
                break;
            }
            rows.next().map_err(unreadable)?;
        }
        Ok(entries)
    }

    /// Records that the engine has the changes of all entries up to `index` once it has `batch`.
    pub(crate) fn put_mark(&self, batch: &mut Batch, slot: Slot, index: Index) {
        let put =
            |batch: &mut Batch| batch.put(self.state.id(), &record_key(slot), &index.to_vec());
        let added = match is_planted(Plant::MarkOutlivesState) {
            true => put(batch),
            false => batch.without_log(put),
        };
        added.expect("a mark is small");
    }

    pub(crate) fn delete_mark(&self, batch: &mut Batch, slot: Slot) {
        let deleted = batch.delete(self.state.id(), &record_key(slot));
        deleted.expect("the key is short");
    }
}
