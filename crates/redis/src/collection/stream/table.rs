//! [`Table`]: the two trees of a stream as one ordered map.
//!
//! The first byte of a key selects the tree. The entries have the tree that a sorted set uses for its
//! scores. All other records share the tree of members, which is therefore never empty.

use std::ops::{ControlFlow, Range, RangeInclusive};

use bytes::Bytes;

use super::id::StreamId;
use super::record::{ENTRY, Stored, id_key, id_of_key};
use crate::collection::node::Entry;
use crate::collection::rows::Pages;
use crate::collection::tree::Tree;
use crate::collection::{Collection, Damaged, Element, Rows};

/// The estimated memory of one string in a decoded record and in its reply, in bytes.
const STRING_MEMORY: usize = 80;

#[derive(Debug)]
pub(super) struct Table<R> {
    pub(super) collection: Collection<R>,
    pub(super) has_changed: bool,
}

impl<R: Rows> Table<R> {
    /// Returns the number of keys in the tree that holds the records with `tag`.
    pub(super) fn tree_len(&self, tag: u8) -> u64 {
        match tag {
            ENTRY => self.collection.scores.root.len(),
            _ => self.collection.members.root.len(),
        }
    }

    /// Returns the rank of `key` in its tree as a range, which is empty if the key is missing.
    pub(super) fn find(&mut self, key: &[u8]) -> Result<Range<u64>, R::Error> {
        let (tree, pages) = self.tree(key[0]);
        let (rank, entry) = tree.find(pages, key)?;
        Ok(rank..rank + u64::from(entry.is_some()))
    }

    /// Returns the ranks of the keys with `prefix`. Not for entries.
    pub(super) fn find_prefix(&mut self, prefix: &[u8]) -> Result<Range<u64>, R::Error> {
        let mut end = prefix.to_vec();
        end[prefix.len() - 1] += 1;
        let start = self.find(prefix)?.start;
        Ok(start..self.find(&end)?.start.max(start))
    }

    /// Returns the ranks of the keys that consist of `prefix` and one of `ids`.
    pub(super) fn find_ids(
        &mut self,
        prefix: &[u8],
        ids: &RangeInclusive<StreamId>,
    ) -> Result<Range<u64>, R::Error> {
        let start = self.find(&id_key(prefix, *ids.start()))?.start;
        Ok(start..self.find(&id_key(prefix, *ids.end()))?.end.max(start))
    }

    pub(super) fn get<T: Stored>(&mut self, key: &[u8]) -> Result<Option<T>, R::Error> {
        let ranks = self.find(key)?;
        Ok(self.read(ranks)?.pop())
    }

    pub(super) fn read<T: Stored>(&mut self, ranks: Range<u64>) -> Result<Vec<T>, R::Error> {
        let mut records = Vec::new();
        self.visit(T::TAG, ranks, |rows, element| {
            let record = T::from_element(&element).ok_or(Damaged)?;
            rows.reserve(record.strings() * STRING_MEMORY)?;
            records.push(record);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(records)
    }

    /// Returns the ids that end the keys with `ranks`, without reading the values.
    pub(super) fn ids(&mut self, tag: u8, ranks: Range<u64>) -> Result<Vec<StreamId>, R::Error> {
        let ((tree, pages), mut ids) = (self.tree(tag), Vec::new());
        tree.visit(pages, ranks, false, &mut |_, entry| {
            ids.push(id_of_key(&entry.key).ok_or(Damaged)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(ids)
    }

    pub(super) fn visit(
        &mut self,
        tag: u8,
        ranks: Range<u64>,
        mut visitor: impl FnMut(&mut R, Element) -> Result<ControlFlow<()>, R::Error>,
    ) -> Result<(), R::Error> {
        let (tree, pages) = self.tree(tag);
        tree.visit(pages, ranks, false, &mut |pages, entry| {
            let value = pages.value(&entry.value)?;
            visitor(&mut pages.rows, Element::field(entry.key.clone(), value))
        })
    }

    pub(super) fn put(&mut self, record: &impl Stored) -> Result<(), R::Error> {
        let element = record.to_element();
        self.put_raw(element.member, element.value)
    }

    pub(super) fn put_raw(&mut self, key: Bytes, value: Bytes) -> Result<(), R::Error> {
        self.has_changed = true;
        let old = self.find(&key)?;
        let (tree, pages) = self.tree(key[0]);
        pages.rows.reserve(key.len() + STRING_MEMORY)?;
        let value = pages.store(value)?;
        tree.put(pages, old.start, Entry { key, value }, !old.is_empty())
    }

    /// Removes `key`, and returns whether it existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> Result<bool, R::Error> {
        let ranks = self.find(key)?;
        self.remove_ranks(key[0], ranks.clone())?;
        Ok(!ranks.is_empty())
    }

    pub(super) fn remove_ranks(&mut self, tag: u8, ranks: Range<u64>) -> Result<(), R::Error> {
        if ranks.is_empty() {
            return Ok(());
        }
        self.has_changed = true;
        let (tree, pages) = self.tree(tag);
        tree.remove(pages, ranks)
    }

    const fn tree(&mut self, tag: u8) -> (&mut Tree, &mut Pages<R>) {
        let collection = &mut self.collection;
        match tag {
            ENTRY => (&mut collection.scores, &mut collection.pages),
            _ => (&mut collection.members, &mut collection.pages),
        }
    }
}
