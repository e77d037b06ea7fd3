//! [`Unsorted`]: a few rows of an overlay in a hash table.
//!
//! A leader's put stays in the overlay of proposals only until its commit, and is rarely part of a
//! range read meanwhile. A hash table inserts and removes it faster than a tree. The limit on the
//! number of rows bounds the cost of a range read, and of keys whose hashes collide.

use std::collections::hash_map::Entry;
use std::mem;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::Version;
use crate::id_map::IdMap;
use crate::model::{KeyRange, Revision};

const ROWS_MAX: usize = 200;

/// A key and its newest version. The box keeps the table of an idle shard small.
type KeyedRow = Box<(Bytes, Version)>;

/// Rows by the hash of their key.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsorted(IdMap<u64, KeyedRow>);

impl Unsorted {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Version> {
        let row = self.0.get(&xxh3_64(key))?;
        (*row.0 == *key).then_some(&row.1)
    }

    /// Adds `row`, and returns the row that it replaces. Returns `row` as the error if the table is
    /// full, or has another key with the same hash.
    #[inline]
    pub(super) fn insert(&mut self, row: KeyedRow) -> Result<Option<KeyedRow>, KeyedRow> {
        let has_room = self.0.len() < ROWS_MAX;
        match self.0.entry(xxh3_64(&row.0)) {
            Entry::Vacant(place) if has_room => {
                place.insert(row);
                Ok(None)
            }
            Entry::Occupied(mut place) if place.get().0 == row.0 => Ok(Some(place.insert(row))),
            _ => Err(row),
        }
    }

    /// Removes the row of `key`, unless an entry after `revision` has changed it.
    #[inline]
    pub(super) fn release(&mut self, key: &[u8], revision: Revision) -> Option<KeyedRow> {
        let Entry::Occupied(place) = self.0.entry(xxh3_64(key)) else {
            return None;
        };
        let is_released = place.get().1.revision <= revision && *place.get().0 == *key;
        is_released.then(|| place.remove())
    }

    /// Returns the rows in `range`, in key order.
    pub(super) fn range(&self, range: &KeyRange) -> Vec<(&[u8], &Version)> {
        let rows = self.0.values().map(|row| (&row.0[..], &row.1));
        let mut rows = Vec::from_iter(rows.filter(|&(key, _)| range.contains(key)));
        rows.sort_unstable_by_key(|&(key, _)| key);
        rows
    }

    /// Removes all rows, and returns them in any order.
    pub(super) fn take(&mut self) -> impl Iterator<Item = (Bytes, Version)> + use<> {
        mem::take(&mut self.0).into_values().map(|row| *row)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::super::Overlay;
    use super::*;
    use crate::format::{Effect, Table};
    use crate::model::Record;

    #[test]
    fn overlay_with_unsorted_rows_equals_a_sorted_one() {
        let rows = |overlay: &Overlay, range: &KeyRange| {
            let rows = overlay.range(Table::Keys, range).rev();
            Vec::from_iter(rows.map(|(key, version)| (key.to_vec(), version.revision)))
        };
        for (keys, in_flight, puts_per_truncation) in [(5, 8, 50), (300, 20, 70), (9000, 300, 450)]
        {
            let (mut proposed, mut sorted) = (Overlay::default(), Overlay::default());
            let (mut revision, mut uncommitted) = (Revision::NONE, VecDeque::new());
            for step in 1..1000_u64 {
                revision = revision.next();
                let start = Bytes::from((xxh3_64(&step.to_le_bytes()) % keys).to_string());
                let effect = match step % puts_per_truncation {
                    0 => Effect::Truncate {
                        table: Table::Keys,
                        from: start.clone(),
                    },
                    _ => Effect::Put {
                        key: start.clone(),
                        record: Record::default(),
                    },
                };
                proposed.propose(&effect, revision);
                sorted.apply(effect.clone(), revision);
                uncommitted.push_back((effect, revision));
                let kept = if step % (2 * in_flight) == 0 {
                    0
                } else {
                    in_flight
                };
                while uncommitted.len() as u64 > kept {
                    let (effect, revision) = uncommitted.pop_front().unwrap();
                    proposed.release(&effect, revision);
                    sorted.release(&effect, revision);
                }
                let found = |one: &Overlay| one.get(Table::Keys, &start).map(|row| row.revision);
                assert_eq!(found(&proposed), found(&sorted));
                assert_eq!(proposed.size(), sorted.size());
                let range = KeyRange { start, end: None };
                assert_eq!(rows(&proposed, &range), rows(&sorted, &range));
            }
        }
    }
}
