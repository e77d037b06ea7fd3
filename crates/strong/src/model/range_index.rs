//! [`RangeIndex`]: finds the watchers of a key without looking at the others.
//!
//! Clients watch keys and prefixes. A lookup costs one search for the key, and one for each distinct
//! length of the watched prefixes. Any other range is filed under the prefix that its keys share.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::range::KeyRange;

/// The ids of watchers, by the keys that they watch.
#[derive(Debug, Default)]
pub(crate) struct RangeIndex {
    /// The prefixes of each length. `None` has the single keys.
    levels: BTreeMap<Option<usize>, BTreeMap<Bytes, BTreeSet<u64>>>,
}

impl RangeIndex {
    pub(crate) fn insert(&mut self, range: &KeyRange, id: u64) {
        let (len, prefix) = place_of(range);
        self.levels
            .entry(len)
            .or_default()
            .entry(prefix)
            .or_default()
            .insert(id);
    }

    pub(crate) fn remove(&mut self, range: &KeyRange, id: u64) {
        let (len, prefix) = place_of(range);
        let Some(level) = self.levels.get_mut(&len) else {
            return;
        };
        if level
            .get_mut(&prefix)
            .is_some_and(|ids| ids.remove(&id) && ids.is_empty())
        {
            level.remove(&prefix);
        }
        if level.is_empty() {
            self.levels.remove(&len);
        }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> {
        self.levels
            .values()
            .flat_map(BTreeMap::values)
            .flatten()
            .copied()
    }

    /// Returns the watchers of `key`. It may also return a watcher of a nearby range, if that range is
    /// neither a key nor a prefix.
    pub(crate) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let levels = self.levels.range(..=Some(key.len()));
        let ids =
            levels.filter_map(move |(len, level)| level.get(&key[..len.unwrap_or(key.len())]));
        ids.flatten().copied()
    }
}

fn place_of(range: &KeyRange) -> (Option<usize>, Bytes) {
    if let Some(key) = range.only_key() {
        return (None, key.clone());
    }
    let prefix = range.common_prefix();
    (Some(prefix.len()), prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_returns_only_the_watchers_of_the_key() {
        let ranges = [
            KeyRange::ALL,
            KeyRange::key("a".into()),
            KeyRange::prefix("a".into()),
            KeyRange::prefix("ab".into()),
            KeyRange::prefix(Bytes::from_static(b"\xff")),
            KeyRange {
                start: "ca".into(),
                end: Some("cx".into()),
            },
        ];
        let mut index = RangeIndex::default();
        (0..)
            .zip(&ranges)
            .for_each(|(id, range)| index.insert(range, id));
        for key in [&b"a"[..], b"a\0", b"ab", b"abc", b"b", b"cb", b"\xff\xff"] {
            let watching = (0..).zip(&ranges).filter(|(_, range)| range.contains(key));
            let expected: BTreeSet<u64> = watching.map(|(id, _)| id).collect();
            assert_eq!(BTreeSet::from_iter(index.candidates(key)), expected);
        }
        (0..)
            .zip(&ranges)
            .for_each(|(id, range)| index.remove(range, id));
        assert!(index.levels.is_empty());
    }
}
