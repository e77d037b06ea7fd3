//! [`Deletions`]: the leader's memory of recently deleted keys.
//!
//! A key that was created and deleted again leaves no row. To evaluate
//! [`Check::AbsentSince`](crate::model::Check::AbsentSince), the leader notes a hash of each deleted
//! key with the revision of the key's last write. If the key was absent at some revision, it has
//! existed since then only if that write is later.
//!
//! The memory is bounded. Notes that are dropped raise a floor, and a check from before the floor
//! fails. The deletion of old keys hardly raises it, because their last writes are old.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Revision, Sharding};

/// The shards of a namespace together keep at least this many notes, and at most twice as many.
const NOTES_MIN: usize = 32_768;
/// The lower bound of one shard's share of them.
const SHARD_NOTES_MIN: usize = 256;

/// The keys that one entry deletes.
#[derive(Debug, Default)]
pub(super) struct Deleted {
    /// The hash of each key, and the revision of its last write.
    keys: Vec<(u64, Revision)>,
    /// If the entry clears the shard, a revision that no write of a deleted key follows.
    pub(super) all_through: Option<Revision>,
    /// The number of the keys that have expired.
    pub(super) expired: u64,
}

impl Deleted {
    pub(super) fn revisions_mut(&mut self) -> impl Iterator<Item = &mut Revision> {
        self.keys
            .iter_mut()
            .map(|(_, written)| written)
            .chain(&mut self.all_through)
    }

    pub(super) fn push(&mut self, key: &[u8], written: Revision) {
        self.keys.push((xxh3_64(key), written));
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Deletions {
    /// Every deleted key that was written after this revision has a note.
    floor: Revision,
    /// The newer notes come first.
    notes: [BTreeMap<u64, Revision>; 2],
    capacity: usize,
}

impl Deletions {
    /// Creates the memory of a leader that starts at `revision`.
    pub(super) fn new(revision: Revision, sharding: &Sharding) -> Self {
        Self {
            floor: revision,
            notes: Default::default(),
            capacity: SHARD_NOTES_MIN.max(NOTES_MIN / sharding.count() as usize),
        }
    }

    pub(super) fn add(&mut self, deleted: Deleted) {
        if is_planted(Plant::DeletionUnnoticed) {
            return;
        }
        self.floor = self.floor.max(deleted.all_through.unwrap_or_default());
        for (hash, written) in deleted.keys {
            let [newer, older] = &mut self.notes;
            if newer.len() >= self.capacity {
                let dropped = std::mem::replace(older, std::mem::take(newer));
                self.floor = dropped.into_values().fold(self.floor, Revision::max);
            }
            if written > self.floor {
                let noted = newer.entry(hash).or_default();
                *noted = written.max(*noted);
            }
        }
    }

    /// Returns whether `key` may have been written after `revision` and then deleted.
    pub(super) fn may_include(&self, key: &[u8], revision: Revision) -> bool {
        let hash = xxh3_64(key);
        let mut noted = self.notes.iter().filter_map(|notes| notes.get(&hash));
        self.floor > revision || noted.any(|&written| written > revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_notes_make_only_older_checks_fail() {
        let mut deletions = Deletions {
            capacity: 2,
            ..Deletions::default()
        };
        let mut deleted = Deleted::default();
        for written in 1..=5 {
            deleted.push(&[written], Revision::new(written.into()));
        }
        deletions.add(deleted);
        let may_include = |key, since| deletions.may_include(&[key], Revision::new(since));
        assert!(may_include(1, 0) && may_include(9, 1) && may_include(4, 3));
        assert!(!may_include(9, 2) && !may_include(4, 4));
    }
}
