//! [`RangeRead`]: the read of a range inside a transaction.

use std::cmp::Reverse;

use bytes::Bytes;
use ringwood_wire::{encoded_fields, encoded_variants};

use super::id::Revision;
use super::range::KeyRange;
use super::record::{Item, Record};

const LAST_REVISION: Revision = Revision::new(u64::MAX);

/// Selects the first keys of a range in some order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRead {
    /// The keys to read.
    pub range: KeyRange,
    /// The maximum number of items. Only a [`Step`](super::Step) may exceed
    /// [`RANGE_KEYS_MAX`](super::limits::RANGE_KEYS_MAX).
    pub limit: u32,
    /// The order of the items. Equal ones are always in the ascending order of their keys.
    pub sort_by: SortBy,
    /// Whether the order is reversed.
    pub descending: bool,
    /// Whether to leave the values empty.
    pub keys_only: bool,
    /// Whether to count all keys in the range. The count ignores the limit and both filters.
    pub count: bool,
    /// Inclusive bounds on the revision that created an item.
    pub created: (Revision, Revision),
    /// Inclusive bounds on the revision of an item's latest write.
    pub written: (Revision, Revision),
    /// A past revision to read. The range must then lie in one shard.
    pub at: Option<Revision>,
}

encoded_fields!(RangeRead {
    range,
    limit,
    sort_by,
    descending,
    keys_only,
    count,
    created,
    written,
    at
});

/// The field by which a [`RangeRead`] orders its items. The revisions of different shards are unrelated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortBy {
    /// The key. Only this order lets the read stop at its limit.
    #[default]
    Key,
    /// The version count.
    Version,
    /// The revision that created the key.
    Created,
    /// The revision of the latest write.
    Revision,
    /// The bytes of the value.
    Value,
}

encoded_variants!(SortBy {
    1 => Key {},
    2 => Version {},
    3 => Created {},
    4 => Revision {},
    5 => Value {},
});

/// The position of an item in ascending order: a number or a value, and then the key. The key is in the last
/// field if it breaks the ties of a descending read. Unused fields are `None`, because `memcmp` is slow for the
/// dangling pointer of an empty slice.
pub(crate) type Rank = (u64, Option<Bytes>, Option<Bytes>, Option<Reverse<Bytes>>);

impl RangeRead {
    /// Returns the read of the first `limit` keys in `range`, with their present values.
    #[must_use]
    pub const fn new(range: KeyRange, limit: u32) -> Self {
        Self {
            range,
            limit,
            sort_by: SortBy::Key,
            descending: false,
            keys_only: false,
            count: false,
            created: (Revision::NONE, LAST_REVISION),
            written: (Revision::NONE, LAST_REVISION),
            at: None,
        }
    }

    /// Returns whether `record` passes the filters. A revision that is not assigned yet counts as the last.
    pub(crate) fn accepts(&self, record: &Record) -> bool {
        (self.created.0..=self.created.1).contains(&record.created.or(LAST_REVISION))
            && (self.written.0..=self.written.1).contains(&record.revision.or(LAST_REVISION))
    }

    pub(crate) fn rank(&self, Item { key, record }: &Item) -> Rank {
        let number = match self.sort_by {
            SortBy::Key | SortBy::Value => 0,
            SortBy::Version => record.version,
            SortBy::Created => record.created.or(LAST_REVISION).get(),
            SortBy::Revision => record.revision.or(LAST_REVISION).get(),
        };
        let value = (self.sort_by == SortBy::Value).then(|| record.value.clone());
        if self.descending && self.sort_by != SortBy::Key {
            (number, value, None, Some(Reverse(key.clone())))
        } else {
            (number, value, Some(key.clone()), None)
        }
    }

    /// Orders `items` and applies the limit. Returns whether the limit has removed any.
    pub(crate) fn select(&self, items: &mut Vec<Item>) -> bool {
        items.sort_by_cached_key(|item| self.rank(item));
        if self.descending {
            items.reverse();
        }
        let has_more = items.len() > self.limit as usize;
        items.truncate(self.limit as usize);
        has_more
    }

    /// Empties the values of the final `items`, if the read asks for that. Their order may have needed them.
    pub(crate) fn omit_values(&self, items: &mut [Item]) {
        if self.keys_only {
            for item in items {
                item.record.value = Bytes::new();
            }
        }
    }
}
