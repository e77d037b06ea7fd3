//! [`Overlay`]: changed rows that the engine does not hold yet.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::format::{Effect, Table};
use crate::model::{KeyRange, Record, Revision};

/// The memory that a row occupies in addition to its key and value, in bytes.
const ROW_OVERHEAD: usize = 200;

/// The newest version of each changed row. A deleted row stays as a marker that hides the stored
/// one.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    tables: [BTreeMap<Bytes, Version>; Table::ALL.len()],
    size: usize,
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
    /// Returns the table and the key of the row that `effect` changes, and its version at `revision`.
    pub(super) fn of(effect: Effect, revision: Revision) -> (Table, Bytes, Self) {
        let (table, key, row) = match effect {
            Effect::Put { key, record } => {
                (Table::Keys, key, Row::Record(record.written_at(revision)))
            }
            Effect::Delete { key, .. } => (Table::Keys, key, Row::Deleted),
            Effect::Row { table, key, value } => {
                (table, key, value.map_or(Row::Deleted, Row::Encoded))
            }
        };
        (table, key, Self { revision, row })
    }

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
    pub(super) const fn size(&self) -> usize {
        self.size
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

    pub(super) fn insert(&mut self, table: Table, key: Bytes, version: Version) {
        let key_len = key.len();
        self.size += version.size(key_len);
        if let Some(replaced) = self.tables[table.index()].insert(key, version) {
            self.size -= replaced.size(key_len);
        }
    }

    /// Removes a row, unless an entry after `revision` has changed it again.
    pub(super) fn remove_through(&mut self, table: Table, key: &[u8], revision: Revision) {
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
}
