//! Gives the events of collections their changed rows, for a watch [that wants them](Event::WITH_ROWS).
//!
//! The rows of a write are in the entry of its event, unless the write is [staged](crate::shard::staging).
//! The event of a staged or very large write only names the part of the log that has the rows.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::{Effect, Effects, Table, moved_collection};
use crate::model::{
    Change, Collection, CollectionId, Event, EventRows, Revision, RowChange, row_number,
};

/// The most bytes of rows in the events of one entry. A pipeline ends its entry at about half of this.
const LISTED_LEN_MAX: usize = 4 << 20;

/// The rows of one entry that no event has taken yet.
#[derive(Default)]
pub(super) struct ChangedRows {
    rows: BTreeMap<CollectionId, Vec<RowChange>>,
    /// The collections that have replaced the value of an existing key.
    moved: BTreeSet<CollectionId>,
    /// The number of the piece, if the entry publishes a part of a staged write.
    piece: Option<u64>,
    taken_len: usize,
}

/// Returns the collection that `event` puts, if it has rows.
pub(super) fn collection_with_rows(event: &Event) -> Option<Collection> {
    match &event.change {
        Change::Put { record } => record.collection.filter(|one| one.elements_len > 0),
        Change::Delete { .. } => None,
    }
}

impl ChangedRows {
    pub(super) fn of(effects: Effects) -> Self {
        let mut changed = Self::default();
        for effect in effects.changes {
            let Effect::Row { table, key, value } = effect else {
                continue;
            };
            match table {
                Table::Elements => {
                    if let Some((id, row)) = CollectionId::of_row_key(&key)
                        && let Some(number) = row_number(row)
                    {
                        changed.rows.entry(id).or_default().push((number, value));
                    }
                }
                Table::Fence => changed.moved.extend(moved_collection(&key)),
                Table::Staged => changed.piece = changed.piece.or_else(|| row_number(&key)),
                _ => {}
            }
        }
        changed
    }

    /// Returns the rows of `event`, which puts the collection `id`.
    pub(super) fn take(&mut self, id: CollectionId, event: &Event) -> EventRows {
        let is_new_key =
            matches!(&event.change, Change::Put { record } if record.created == event.revision);
        let listed = EventRows::Listed {
            rows: self.rows.remove(&id).unwrap_or_default(),
            is_moved: is_new_key || self.moved.contains(&id),
        };
        if self.piece.is_none() && self.taken_len + listed.size() <= LISTED_LEN_MAX {
            self.taken_len += listed.size();
            return listed;
        }
        // Earlier pieces can have rows too. The factor leaves room for other entries between them.
        let earlier = self.piece.unwrap_or(0).saturating_mul(2);
        let first = event.revision.get().saturating_sub(earlier);
        EventRows::Logged {
            since: Revision::new(first.saturating_sub(1)),
        }
    }
}
