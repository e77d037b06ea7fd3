//! [`Read`]: one piece of a shard's data that another node asks for, and the [`Answer`] to it.

use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_strong::model::{Chunked, KeyRange, Kind, ShardId, Sharding};
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::{Encoded, encoded_variants};
use xxhash_rust::xxh3::xxh3_128;

use crate::chunks;

/// A page of keys ends once it has this many bytes.
const PAGE_LEN_MAX: usize = 1 << 20;
/// The memory of a key in a page apart from its bytes.
const LISTED_OVERHEAD: usize = size_of::<(Bytes, Kind)>();

/// A hash of an answer.
pub type Digest = u128;

/// A read that has the same answer as long as the data is the same.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Read {
    /// The head of `key`.
    Head { key: Bytes },
    /// One `row` of the collection `key`.
    Row { key: Bytes, row: Bytes },
    /// Up to `limit` keys of `shard`, from `start` and before `end`.
    Keys {
        shard: ShardId,
        end: Option<Bytes>,
        start: Bytes,
        limit: u32,
    },
    /// The number of keys in `shard`.
    Count { shard: ShardId },
}

encoded_variants!(Read {
    1 => Head { key },
    2 => Row { key, row },
    3 => Keys { shard, end, start, limit },
    4 => Count { shard },
});

/// The result of the [`Read`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Head {
        head: Option<Head>,
    },
    Row {
        value: Option<Bytes>,
    },
    /// `next` is the first key after the page.
    Keys {
        keys: Vec<(Bytes, Kind)>,
        next: Option<Bytes>,
    },
    Count {
        keys: u64,
    },
}

encoded_variants!(Answer {
    1 => Head { head },
    2 => Row { value },
    3 => Keys { keys, next },
    4 => Count { keys },
});

impl Read {
    /// Returns the key, or `None` if the answer depends on many keys.
    pub(crate) const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Head { key } | Self::Row { key, .. } => Some(key),
            Self::Keys { .. } | Self::Count { .. } => None,
        }
    }

    pub(crate) fn shard(&self, sharding: &Sharding) -> ShardId {
        match self {
            Self::Head { key } | Self::Row { key, .. } => sharding.of_key(key),
            Self::Keys { shard, .. } | Self::Count { shard } => *shard,
        }
    }

    pub(super) fn perform(&self, store: &mut dyn Store) -> Result<Answer, Halt> {
        Ok(match self {
            Self::Head { key } => Answer::Head {
                head: joined_head(store, key)?,
            },
            Self::Row { key, row } => Answer::Row {
                value: store.element(key, row)?,
            },
            Self::Keys {
                start, end, limit, ..
            } => {
                let (start, end) = (start.clone(), end.clone());
                page(store, &KeyRange { start, end }, *limit as usize)?
            }
            Self::Count { .. } => Answer::Count {
                keys: store.key_count()?,
            },
        })
    }
}

impl Answer {
    pub(crate) const ABSENT: Self = Self::Head { head: None };

    pub(crate) fn digest(&self) -> Digest {
        xxh3_128(&self.to_vec())
    }

    /// Returns the size of the data, in bytes.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Head { head } => head.as_ref().map_or(0, |head| head.value.len()),
            Self::Row { value } => value.as_ref().map_or(0, Bytes::len),
            Self::Keys { keys, .. } => keys
                .iter()
                .map(|(key, _)| LISTED_OVERHEAD + key.len())
                .sum(),
            Self::Count { .. } => 0,
        }
    }
}

/// Returns the length of a string that is stored in chunks, but that other nodes see as a plain value.
pub(super) fn joined_len(head: &Head) -> Option<usize> {
    let header = (head.kind == Kind::CHUNKED).then(|| Chunked::decode(&head.value).ok())??;
    header.is_joined.then_some(header.len)
}

fn joined_head(store: &mut dyn Store, key: &Bytes) -> Result<Option<Head>, Halt> {
    let mut head = store.get(key)?;
    if let Some(head) = &mut head
        && let Some(len) = joined_len(head)
    {
        (head.kind, head.value) = (Kind::PLAIN, chunks::read(store, key, 0..len)?);
    }
    Ok(head)
}

fn page(store: &mut dyn Store, range: &KeyRange, limit: usize) -> Result<Answer, Halt> {
    let (mut keys, mut next, mut len) = (Vec::new(), None, 0);
    store.keys(range, &mut |key, kind| {
        let key = Bytes::copy_from_slice(key);
        if keys.len() == limit || len >= PAGE_LEN_MAX {
            next = Some(key);
            return ControlFlow::Break(());
        }
        len += key.len();
        keys.push((key, kind));
        ControlFlow::Continue(())
    })?;
    Ok(Answer::Keys { keys, next })
}
