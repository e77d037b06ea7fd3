//! [`Overlay`]: changed rows that the engine does not hold yet.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::format::{Effect, Table};
use crate::model::{CollectionId, KeyRange, Record, Revision};

/// The memory that a row occupies in addition to its key and value, in bytes.
const ROW_OVERHEAD: usize = 200;

/// The newest version of each changed row. A deleted row stays as a marker that hides the stored
/// one.
///
/// A range delete removes the overlay's earlier rows at once, so all its rows follow its range deletes.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    tables: [BTreeMap<Bytes, Version>; Table::ALL.len()],
    truncations: Vec<Truncation>,
    /// The collections whose elements are deleted, and the entry that did so. Reads need not hide
    /// these elements, because no head leads to them.
    dropped: BTreeMap<CollectionId, Revision>,
    size: usize,
}

/// The deletion of the rows of `table` from the key `from` on, by the entry at `revision`.
#[derive(Clone, Debug)]
pub(super) struct Truncation {
    pub(super) table: Table,
    pub(super) from: Bytes,
    pub(super) revision: Revision,
}

/// The state of a row after the entry at `revision`.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) revision: Revision,
    pub(super) row: Row,
}

#[derive(Clone, Debug)]
pub(super) enum Row {
    Deleted,
    /// A row of [`Table::Keys`]. It stays decoded, so that its value is never copied.
    Record(Record),
    /// A row of any other table.
    Encoded(Bytes),
}

impl Version {
    fn size(&self, key_len: usize) -> usize {
        let value_len = match &self.row {
            Row::Deleted => 0,
            Row::Record(record) => record.value.len(),
            Row::Encoded(value) => value.len(),
        };
        ROW_OVERHEAD + key_len + value_len
    }
}

impl Overlay {
    /// Returns the memory that the rows occupy, in bytes.
    pub(super) fn size(&self) -> usize {
        self.size + ROW_OVERHEAD * (self.truncations.len() + self.dropped.len())
    }

    pub(super) fn get(&self, table: Table, key: &[u8]) -> Option<&Version> {
        self.tables[table.index()].get(key)
    }

    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Version)> + use<'a> {
        self.tables[table.index()].range::<[u8], _>(range.bounds())
    }

    pub(super) fn truncations(&self) -> &[Truncation] {
        &self.truncations
    }

    pub(super) const fn dropped(&self) -> &BTreeMap<CollectionId, Revision> {
        &self.dropped
    }

    /// Adds an effect of the entry at `revision`.
    pub(super) fn apply(&mut self, effect: Effect, revision: Revision) {
        let (table, key, row) = match effect {
            Effect::Put { key, record } => {
                (Table::Keys, key, Row::Record(record.written_at(revision)))
            }
            Effect::Delete { key, .. } => (Table::Keys, key, Row::Deleted),
            Effect::Row { table, key, value } => {
                (table, key, value.map_or(Row::Deleted, Row::Encoded))
            }
            Effect::Truncate { table, from } => {
                return self.truncate(Truncation {
                    table,
                    from,
                    revision,
                });
            }
            Effect::DropElements { id } => {
                self.dropped.insert(id, revision);
                return self.remove_range(Table::Elements, &id.rows());
            }
        };
        self.insert(table, key, Version { revision, row });
    }

    pub(super) fn truncate(&mut self, new: Truncation) {
        let (start, end) = (new.from.clone(), None);
        self.remove_range(new.table, &KeyRange { start, end });
        let is_covered = |old: &Truncation| {
            old.table == new.table && old.from >= new.from && old.revision <= new.revision
        };
        self.truncations.retain(|old| !is_covered(old));
        self.truncations.push(new);
    }

    pub(super) fn insert(&mut self, table: Table, key: Bytes, version: Version) {
        let key_len = key.len();
        self.size += version.size(key_len);
        if let Some(replaced) = self.tables[table.index()].insert(key, version) {
            self.size -= replaced.size(key_len);
        }
    }

    /// Removes an effect of the entry at `revision`, unless a later entry has replaced it.
    pub(super) fn release(&mut self, effect: &Effect, revision: Revision) {
        let Some((table, key)) = effect.row() else {
            if let Effect::DropElements { id } = effect {
                self.dropped.remove(id);
            }
            return self.truncations.retain(|one| one.revision > revision);
        };
        let rows = &mut self.tables[table.index()];
        // A row is rarely newer, so removing it first usually saves a lookup.
        match rows.remove_entry(key) {
            Some((key, newer)) if newer.revision > revision => drop(rows.insert(key, newer)),
            Some((key, removed)) => self.size -= removed.size(key.len()),
            None => {}
        }
    }

    /// Removes all rows that no entry after `revision` has changed.
    pub(super) fn clear_through(&mut self, revision: Revision) {
        self.truncations.retain(|one| one.revision > revision);
        self.dropped.retain(|_, dropped| *dropped > revision);
        for rows in &mut self.tables {
            rows.retain(|key, version| {
                let stays = version.revision > revision;
                if !stays {
                    self.size -= version.size(key.len());
                }
                stays
            });
        }
    }

    fn remove_range(&mut self, table: Table, range: &KeyRange) {
        let rows = &mut self.tables[table.index()];
        let end = range.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let bounds = (Bound::Included(range.start.clone()), end);
        for (key, removed) in rows.extract_if(bounds, |_, _| true) {
            self.size -= removed.size(key.len());
        }
    }
}
