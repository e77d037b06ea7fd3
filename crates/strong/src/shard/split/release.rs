//! [`Release`]: frees the disk space of a shard that has split (a *retired parent*). The shard stays for
//! a while only so that watches can read the events in its log.
//!
//! Events need no rows, with one exception. A *reversible* string is stored in chunks, and its log
//! entries hold only the changed parts, so the value for an event is restored from the stored chunks.
//! These lie among the elements of other collections. Jobs therefore read the elements from the end, and
//! collect such chunks. One entry then truncates the tables and puts the chunks back. If they do not fit
//! into that entry, the elements that the jobs have not reached stay too.

use std::mem;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::format::{Effect, Effects, Seal, Table};
use crate::model::{Chunked, KeyRange, Usage};
use crate::program::{Halt, ROW_WORK};
use crate::shard::view::View;

/// The tables that are emptied. The keys must not come first: watches would take the entry for one that
/// [clears](Effects::clears) the shard, and would fail.
const TABLES: [Table; 9] = [
    Table::Deadlines,
    Table::Keys,
    Table::Leases,
    Table::LeaseKeys,
    Table::Requests,
    Table::LeaseCheckpoints,
    Table::LeaseHomes,
    Table::Results,
    Table::Past,
];

/// A leader's progress towards the entry that releases the rows.
#[derive(Debug, Default)]
pub(in crate::shard) enum Release {
    #[default]
    NotStarted,
    /// The job with this ticket has the search.
    Reading(u64),
    Paused(Box<ChunkSearch>),
}

/// The search for the chunks of reversible strings.
#[derive(Debug)]
pub(in crate::shard) struct ChunkSearch {
    /// The lowest row of the elements that has been examined.
    from: Option<Bytes>,
    chunks: Vec<Effect>,
    /// The bytes that further chunks may add to the entry.
    room: usize,
    /// The bytes that one job reads.
    step_len: usize,
    pub(in crate::shard) is_done: bool,
}

impl Release {
    /// Returns the search, unless a job has it.
    pub(in crate::shard) fn take(&mut self, entry_len_max: usize) -> Option<Box<ChunkSearch>> {
        if matches!(self, Self::Reading(_)) {
            return None;
        }
        Some(match mem::take(self) {
            Self::Paused(search) => search,
            _ => Box::new(ChunkSearch {
                from: None,
                chunks: Vec::new(),
                room: entry_len_max / 2,
                step_len: entry_len_max / 2,
                is_done: false,
            }),
        })
    }

    pub(in crate::shard) fn on_searched(&mut self, job: u64, search: Box<ChunkSearch>) {
        if matches!(*self, Self::Reading(ticket) if ticket == job) {
            *self = Self::Paused(search);
        }
    }
}

impl ChunkSearch {
    /// Examines the next rows. Blocks on disk I/O.
    pub(in crate::shard) fn step(&mut self, view: &View<'_>) {
        let range = KeyRange {
            start: Bytes::new(),
            end: self.from.clone(),
        };
        let mut read_len = 0;
        let read = view.visit(Table::Elements, &range, true, |key, found| {
            let (key, row) = (Bytes::copy_from_slice(key), found.encoded());
            if row.is_some() && Chunked::locate(&key).is_some_and(|(id, _)| id.is_reversible()) {
                let chunk = Effect::Row {
                    table: Table::Elements,
                    key: key.clone(),
                    value: row.map(Bytes::copy_from_slice),
                };
                let Some(room) = self.room.checked_sub(chunk.size()) else {
                    return Ok(ControlFlow::Break(()));
                };
                self.room = room;
                self.chunks.push(chunk);
            }
            read_len += ROW_WORK + row.map_or(0, <[u8]>::len);
            self.from = Some(key);
            Ok(match read_len < self.step_len {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            })
        });
        if let Err(error) = read.map_err(Halt::into_error) {
            tracing::warn!(%error, "cannot read a retired shard; it keeps some elements until its removal");
        }
        self.is_done = read_len < self.step_len;
    }

    /// Returns whether the entry needs space on the disk.
    pub(in crate::shard) const fn has_chunks(&self) -> bool {
        !self.chunks.is_empty()
    }

    /// INVARIANT split-8: returns the entry that releases the rows, which amount to `usage`.
    pub(in crate::shard) fn into_effects(self, seal: Seal, usage: Usage) -> Effects {
        let whole = TABLES.into_iter().map(|table| (table, Bytes::new()));
        let ranges = whole.chain(self.from.map(|from| (Table::Elements, from)));
        let truncations = ranges.map(|(table, from)| Effect::Truncate { table, from });
        let mut effects = Effects::default();
        effects.usage -= usage;
        effects.changes.extend(truncations.chain(self.chunks));
        effects.put_row(Table::Split, Seal::KEY.into(), seal.released().to_row());
        debug_assert!(
            !effects.clears(),
            "split-8: watches must be able to pass this entry"
        );
        effects
    }
}
