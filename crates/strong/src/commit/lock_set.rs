//! [`LockSet`]: the locks that one request needs on the keys, ranges and leases of a shard.
//!
//! A transaction across shards holds its locks from its prepare until its outcome. Other requests
//! compare their own sets with the held ones to find out whether they must wait (see `lock_table`).

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_wire::{Encoded, Reader, Writer, encoded_variants};

use crate::model::{KeyRange, LeaseId};

/// The strength of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    /// For reading. Conflicts with exclusive locks.
    Shared,
    /// For writing. Conflicts with all locks.
    Exclusive,
}

encoded_variants!(LockMode {
    1 => Shared {},
    2 => Exclusive {},
});

impl LockMode {
    fn conflicts_with(self, other: Self) -> bool {
        self.max(other) == Self::Exclusive
    }
}

/// A set of locks. Locking a key or a lease twice keeps the stronger mode.
///
/// Ranges are only read: a range delete also takes an exclusive lock on each key that it deletes.
/// The shared lock on the range keeps out the keys that would have been deleted too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockSet {
    keys: BTreeMap<Bytes, LockMode>,
    ranges: Vec<KeyRange>,
    leases: BTreeMap<LeaseId, LockMode>,
}

impl LockSet {
    /// Adds a lock on `key`, which need not exist.
    pub fn lock_key(&mut self, key: Bytes, mode: LockMode) {
        lock(&mut self.keys, key, mode);
    }

    /// Adds a shared lock on all present and future keys in `range`.
    pub fn lock_range(&mut self, range: KeyRange) {
        self.ranges.push(range);
    }

    /// Adds an exclusive lock on all keys and leases of the shard. It is stored as the lock on the
    /// empty key, which is not a valid key.
    pub fn lock_shard(&mut self) {
        self.lock_key(Bytes::new(), LockMode::Exclusive);
    }

    /// Adds a lock on `lease`, which need not exist.
    pub fn lock_lease(&mut self, lease: LeaseId, mode: LockMode) {
        lock(&mut self.leases, lease, mode);
    }

    /// Returns whether the set has an exclusive lock.
    #[must_use]
    pub fn has_exclusive(&self) -> bool {
        let mut modes = self.keys.values().chain(self.leases.values());
        modes.any(|&mode| mode == LockMode::Exclusive)
    }

    /// Returns whether the two sets cannot be held at the same time.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        points_conflict(&self.keys, &other.keys)
            || points_conflict(&self.leases, &other.leases)
            || self.ranges.iter().any(|range| other.writes_in(range))
            || other.ranges.iter().any(|range| self.writes_in(range))
            || self.has_shard() && *other != Self::default()
            || other.has_shard() && *self != Self::default()
    }

    fn has_shard(&self) -> bool {
        self.keys.get(&[][..]) == Some(&LockMode::Exclusive)
    }

    /// Returns whether the set has an exclusive lock on a key in `range`.
    pub(crate) fn writes_in(&self, range: &KeyRange) -> bool {
        let mut locks = self.keys.range::<[u8], _>(range.bounds());
        locks.any(|(_, &mode)| mode == LockMode::Exclusive)
    }

    /// Removes the shared locks.
    pub(super) fn retain_exclusive(&mut self) {
        self.keys.retain(|_, mode| *mode == LockMode::Exclusive);
        self.leases.retain(|_, mode| *mode == LockMode::Exclusive);
        self.ranges.clear();
    }
}

impl Encoded for LockSet {
    fn write(&self, to: &mut Writer) {
        write_points(&self.keys, to);
        self.ranges.write(to);
        write_points(&self.leases, to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            keys: read_points(from)?,
            ranges: Encoded::read(from)?,
            leases: read_points(from)?,
        })
    }
}

type Points<K> = BTreeMap<K, LockMode>;

fn lock<K: Ord>(points: &mut Points<K>, point: K, mode: LockMode) {
    let held = points.entry(point).or_insert(mode);
    *held = mode.max(*held);
}

fn points_conflict<K: Ord>(a: &Points<K>, b: &Points<K>) -> bool {
    let (few, many) = if a.len() <= b.len() { (a, b) } else { (b, a) };
    few.iter().any(|(point, mode)| {
        many.get(point)
            .is_some_and(|&other| mode.conflicts_with(other))
    })
}

fn write_points<K: Encoded>(points: &Points<K>, to: &mut Writer) {
    to.count(points.len());
    for (point, mode) in points {
        point.write(to);
        mode.write(to);
    }
}

fn read_points<K: Encoded + Ord>(from: &mut Reader<'_>) -> Option<Points<K>> {
    let points = Vec::<(K, LockMode)>::read(from)?;
    let is_canonical = points.is_sorted_by(|a, b| a.0 < b.0);
    is_canonical.then(|| points.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::LockMode::{Exclusive, Shared};
    use super::*;

    fn key(key: &'static str, mode: LockMode) -> LockSet {
        let mut locks = LockSet::default();
        locks.lock_key(key.into(), mode);
        locks
    }

    #[test]
    fn only_exclusive_locks_conflict() {
        let mut range = LockSet::default();
        range.lock_range(KeyRange::prefix("a".into()));
        let lease = |mode| {
            let mut locks = LockSet::default();
            locks.lock_lease(LeaseId::new(1), mode);
            locks
        };
        for (a, b, conflict) in [
            (key("a", Shared), key("a", Shared), false),
            (key("a", Shared), key("a", Exclusive), true),
            (key("a", Exclusive), key("b", Exclusive), false),
            (range.clone(), key("ab", Exclusive), true),
            (range.clone(), key("ab", Shared), false),
            (range.clone(), key("b", Exclusive), false),
            (range.clone(), range, false),
            (lease(Shared), lease(Shared), false),
            (lease(Shared), lease(Exclusive), true),
        ] {
            assert_eq!(a.conflicts_with(&b), conflict, "{a:?} {b:?}");
            assert_eq!(b.conflicts_with(&a), conflict, "{b:?} {a:?}");
        }
    }

    #[test]
    fn stronger_mode_stays_and_is_encoded() {
        let mut locks = key("a", Exclusive);
        locks.lock_key("a".into(), Shared);
        locks.lock_range(KeyRange::ALL);
        locks.lock_lease(LeaseId::new(7), Shared);
        assert!(locks.has_exclusive());
        assert_eq!(LockSet::decode(&locks.to_vec()), Ok(locks));
    }
}
