//! [`Elements`]: the rows of the collections in the stores of stopped nodes.
//!
//! A *collection*, such as a Redis hash or list, keeps its data in separate rows, its *elements*.
//! This module reads them in pages. It merges the stored rows with the changes of the log entries
//! that the stopped node had not applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_lsm::{Keyspace, ReadOptions};

use super::leases::ShardLeases;
use super::rows::row_key;
use crate::format::{Slot, Table};
use crate::log::{seek, unreadable};
use crate::model::{Error, Item, KeyRange, LeaseId, RowPage, SavedLease, ShardId};

/// The elements and the leases of the shards of one namespace.
#[derive(Debug, Default)]
pub struct Elements(pub(super) BTreeMap<ShardId, ShardElements>);

/// The stored rows of one shard, and the changes that its state lacks.
#[derive(Debug)]
pub(super) struct ShardElements {
    pub(super) state: Keyspace,
    pub(super) slot: Slot,
    /// The ranges of stored rows that the changes have deleted. Each consists of whole collections.
    pub(super) deleted: Vec<KeyRange>,
    /// `None` deletes the row.
    pub(super) changed: BTreeMap<Bytes, Option<Bytes>>,
    pub(super) leases: ShardLeases,
}

impl ShardElements {
    /// Deletes a range of rows. The import of a split may write some of them again.
    pub(super) fn delete(&mut self, range: KeyRange) {
        for (_, row) in self.changed.range_mut::<[u8], _>(range.bounds()) {
            *row = None;
        }
        self.deleted.push(range);
    }
}

impl Elements {
    /// Returns the leases of all shards. The lease of a child replaces that of its parent, which has a
    /// lower id. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn leases(&self) -> Result<BTreeMap<LeaseId, SavedLease>, Error> {
        let mut all = BTreeMap::new();
        for shard in self.0.values() {
            all.extend(shard.leases.read(&shard.state, shard.slot)?);
        }
        Ok(all)
    }

    /// Returns about `len_max` bytes of the rows that follow the row `after` in the collection `item`
    /// of `shard`. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn page(
        &self,
        shard: ShardId,
        item: &Item,
        after: Option<&[u8]>,
        len_max: usize,
    ) -> Result<RowPage, Error> {
        let (Some(rows), Some(collection)) = (self.0.get(&shard), item.record.collection) else {
            return Err(unreadable("a collection has no shard"));
        };
        let range = RowPage::range(collection.id, after);
        let start = rows.slot.key(Table::Elements, &range.start);
        let end = (range.end.as_ref()).map(|end| rows.slot.key(Table::Elements, end));
        let end = end.unwrap_or_else(|| rows.slot.end_of(Table::Elements));
        let mut stored = seek(&rows.state, &start, &end, &ReadOptions::default())?;
        let mut changed = rows.changed.range::<[u8], _>(range.bounds()).peekable();
        let mut builder = RowPage::builder(len_max);
        let is_stored = !rows.deleted.iter().any(|one| one.contains(&range.start));
        loop {
            let key = (is_stored && stored.valid()).then(|| row_key(&stored));
            let change = changed.next_if(|(row, _)| key.as_ref().is_none_or(|key| *row <= key));
            let fits = match (change, &key) {
                (Some((row, value)), _) => builder.push(row, value.as_deref()),
                (None, Some(key)) => builder.push(key, Some(stored.value())),
                (None, None) => false,
            };
            if !fits {
                return Ok(builder.page);
            }
            if change.is_none_or(|(row, _)| Some(row) == key.as_ref()) {
                stored.next().map_err(unreadable)?;
            }
        }
    }
}
