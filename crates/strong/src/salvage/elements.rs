//! [`Elements`]: the rows of the collections in the stores of stopped nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_lsm::{Keyspace, ReadOptions};

use super::row_key;
use crate::format::{Slot, Table};
use crate::log::{seek, unreadable};
use crate::model::{Error, Item, RowPage, ShardId};

/// The elements tables of the shards of one namespace.
///
/// A collection id is never reused, so the rows of a deleted collection are never asked for. The
/// entries that delete ranges of rows can therefore be ignored.
#[derive(Debug, Default)]
pub struct Elements(pub(super) BTreeMap<ShardId, ShardElements>);

/// The stored rows of one shard, and the changes that its state lacks.
#[derive(Debug)]
pub(super) struct ShardElements {
    pub(super) state: Keyspace,
    pub(super) slot: Slot,
    /// The keys of the collections that the changes have written.
    pub(super) heads: BTreeSet<Bytes>,
    /// `None` deletes the row.
    pub(super) changed: BTreeMap<Bytes, Option<Bytes>>,
}

impl Elements {
    /// Searches for the shard of the collection `key`, for a caller that lacks the hash seed. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn find_shard(&self, key: &[u8]) -> Result<ShardId, Error> {
        for (&shard, rows) in &self.0 {
            let stored = rows.state.get(&rows.slot.key(Table::Keys, key));
            if rows.heads.contains(key) || stored.map_err(unreadable)?.is_some() {
                return Ok(shard);
            }
        }
        Err(unreadable("a collection has no shard"))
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
        loop {
            let key = stored.valid().then(|| row_key(&stored));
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
