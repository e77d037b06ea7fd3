//! Maintains the [checksums](crate::model::CollectionPatch) of the collections that a draft writes.
//!
//! The commands of a pipeline often rewrite the same rows. Within a draft, the checksum in a head therefore
//! leaves out the rows that the draft has written: the first write of a row subtracts its stored value, and
//! the end of the draft adds the last values. Each changed row is thus hashed twice for each log entry.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Draft;
use super::writes::Writes;
use crate::model::{Collection, CollectionId, Record, RowSummary, row_hash};

impl Draft<'_> {
    /// Returns the checksum of `collection` without the row `row_key`, which has the value `old` and is about
    /// to be written.
    pub(super) fn checksum_without(
        &self,
        collection: Collection,
        row_key: &[u8],
        old: Option<&Bytes>,
    ) -> Option<u64> {
        let checksum = match collection.checksum {
            None if self.environment.has_checksums => self.first_checksum(collection),
            stored => stored?,
        };
        let stored = old.filter(|_| !self.writes.elements.contains_key(row_key));
        Some(checksum.wrapping_sub(stored.map_or(0, |value| hash_of(row_key, value))))
    }

    /// Describes the rows of `record` as this draft has left them.
    pub(super) fn row_summary(&self, record: &Record) -> Option<RowSummary> {
        let collection = record.collection?;
        let checksum = match collection.checksum {
            Some(others) if collection.elements_len > 0 => {
                others.wrapping_add(self.writes.written_sum(collection.id))
            }
            _ => self.first_checksum(collection),
        };
        Some(RowSummary {
            id: collection.id,
            revision: record.revision,
            len: collection.elements_len,
            checksum,
            has_checksum: collection.known_checksum().is_some(),
        })
    }

    fn first_checksum(&self, collection: Collection) -> u64 {
        match collection.elements_len {
            0 => 0,
            _ => collection.assumed_checksum(self.environment.lease_salt),
        }
    }
}

impl Writes {
    /// Returns the sum of the hashes of the rows that the draft has written in the collection `id`.
    pub(super) fn written_sum(&self, id: CollectionId) -> u64 {
        written_sum(&self.elements, id)
    }

    /// Adds the written rows to the checksums of their collections, at the end of the draft.
    pub(super) fn complete_checksums(&mut self) {
        if self.elements.is_empty() {
            return;
        }
        let records = (self.keys.values_mut()).filter_map(|change| change.after.as_mut().ok());
        for collection in records.filter_map(|record| record.collection.as_mut()) {
            let others = collection.checksum.filter(|_| collection.elements_len > 0);
            let add = |others: u64| others.wrapping_add(written_sum(&self.elements, collection.id));
            collection.checksum = others.map(add);
        }
    }
}

fn written_sum(elements: &BTreeMap<Bytes, Option<Bytes>>, id: CollectionId) -> u64 {
    let prefix = id.row_key(&[]);
    let following = elements.range::<Bytes, _>(&prefix..);
    let rows = following.take_while(|(row_key, _)| row_key.starts_with(&prefix));
    let hashes = rows.filter_map(|(row_key, value)| Some(hash_of(row_key, value.as_ref()?)));
    hashes.fold(0, u64::wrapping_add)
}

fn hash_of(row_key: &[u8], value: &[u8]) -> u64 {
    CollectionId::of_row_key(row_key).map_or(0, |(_, row)| row_hash(row, value))
}
