//! Ranges of keys, and the summary that detects a change within a range.

use std::ops::Bound;

use bytes::Bytes;
use ringwood_wire::encoded_fields;

use super::id::Revision;

/// The keys from `start` up to, but not including, `end`, in bytewise order. The default is all
/// keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Bytes,
    /// The exclusive upper bound. `None` continues to the last key.
    pub end: Option<Bytes>,
}

encoded_fields!(KeyRange { start, end });

impl KeyRange {
    /// All keys.
    pub const ALL: Self = Self {
        start: Bytes::new(),
        end: None,
    };

    /// Returns the range that contains only `key`.
    #[must_use]
    pub fn key(key: Bytes) -> Self {
        Self {
            end: Some(Self::after(&key).start),
            start: key,
        }
    }

    /// Returns the range of all keys that are greater than `key`.
    #[must_use]
    pub fn after(key: &[u8]) -> Self {
        Self {
            start: [key, &[0]].concat().into(),
            end: None,
        }
    }

    /// Returns the range of all keys that are less than `key`.
    #[must_use]
    pub const fn before(key: Bytes) -> Self {
        Self {
            start: Bytes::new(),
            end: Some(key),
        }
    }

    /// Returns the range of all keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: Bytes) -> Self {
        let end = prefix.iter().rposition(|&byte| byte < u8::MAX).map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        });
        Self { start: prefix, end }
    }

    /// Returns whether no key can be in the range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.ends_after(&self.start)
    }

    /// Returns the key of a range that can contain no other one.
    #[must_use]
    pub fn only_key(&self) -> Option<&Bytes> {
        (self.end.as_deref()?.strip_suffix(&[0])? == &self.start[..]).then_some(&self.start)
    }

    /// Returns whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_after(key)
    }

    /// Returns whether some key is in both ranges.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let start = (&self.start).max(&other.start);
        self.ends_after(start) && other.ends_after(start)
    }

    /// Returns the keys that are in both ranges.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self {
            start: (&self.start).max(&other.start).clone(),
            end: self.end.iter().chain(&other.end).min().cloned(),
        }
    }

    /// Returns the bounds for a range query. The lower bound never exceeds the upper bound.
    #[must_use]
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = self.end.as_ref().map(|end| &**end.max(&self.start));
        (
            Bound::Included(&*self.start),
            end.map_or(Bound::Unbounded, Bound::Excluded),
        )
    }

    /// Returns a prefix of all keys in the range.
    pub(crate) fn common_prefix(&self) -> Bytes {
        if *self == Self::prefix(self.start.clone()) {
            return self.start.clone();
        }
        let pairs = self.start.iter().zip(self.end.iter().flatten());
        self.start
            .slice(..pairs.take_while(|(a, b)| a == b).count())
    }

    /// Returns the size of the bounds in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// A summary of the keys of one shard in a range.
///
/// A put raises `newest` for as long as its key exists, and a delete lowers `keys`. Two equal
/// summaries of a range therefore describe the same keys with the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeState {
    /// The number of keys.
    pub keys: u64,
    /// The greatest revision of these keys.
    pub newest: Revision,
}

encoded_fields!(RangeState { keys, newest });

impl RangeState {
    /// Counts a key that was last written at `revision`.
    pub fn add(&mut self, revision: Revision) {
        self.keys += 1;
        self.newest = self.newest.max(revision);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Bytes> {
        let byte = prop::sample::select(vec![0, 1, 254, 255]);
        prop::collection::vec(byte, 0..3).prop_map(Bytes::from)
    }

    fn ranges() -> impl Strategy<Value = KeyRange> {
        (keys(), prop::option::of(keys())).prop_map(|(start, end)| KeyRange { start, end })
    }

    proptest! {
        #[test]
        fn ranges_contain_the_keys_that_they_name(a in keys(), key in keys()) {
            prop_assert_eq!(KeyRange::prefix(a.clone()).contains(&key), key.starts_with(&a));
            prop_assert_eq!(KeyRange::key(a.clone()).contains(&key), key == a);
            prop_assert_eq!(KeyRange::after(&a).contains(&key), key > a);
        }

        #[test]
        fn intersection_contains_the_common_keys(a in ranges(), b in ranges(), key in keys()) {
            let both = a.intersection(&b);
            prop_assert_eq!(both.contains(&key), a.contains(&key) && b.contains(&key));
            prop_assert_eq!(a.overlaps(&b), !both.is_empty());
            prop_assert_eq!(RangeBounds::<[u8]>::contains(&a.bounds(), &*key), a.contains(&key));
        }
    }
}
