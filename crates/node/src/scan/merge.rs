//! A k-way merge of sorted partitions into one key order.
//!
//! One iterator per partition would pin hundreds of blocks, so a single engine iterator serves all
//! partitions. It visits each partition in turn and prefetches a few entries. A heap holds the next
//! entry of every partition.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Iter, Slice, Snapshot};
use ringwood_types::{NamespaceId, PartitionId, RecordHead};

use super::bounds::{Bounds, successor};
use crate::error::NodeError;
use crate::request::PageEntry;
use crate::storage::{Entry, PartitionStore, StoredKey, split};

/// Entries prefetched on the first visit to a partition. With many partitions, a page rarely needs
/// more from one of them.
const FIRST_PREFETCH: usize = 2;
/// Entries prefetched on later visits.
const LATER_PREFETCH: usize = 4;
/// Entries prefetched per visit if the scan covers only one partition.
const SINGLE_PARTITION_PREFETCH: usize = 128;
/// A visit ends after it has prefetched this many bytes.
const PREFETCH_BYTES: usize = 32 << 10;
/// Values larger than this many bytes are not prefetched. They are read when they are returned.
const COPIED_LEN_MAX: usize = 8 << 10;
/// Estimated memory of an iterator and its snapshot, in bytes.
const ITERATOR_LEN: usize = 64 << 10;

/// The parameters of a scan.
pub(crate) struct Range {
    pub(crate) namespace: NamespaceId,
    /// In the direction of the scan.
    pub(crate) partitions: Vec<PartitionId>,
    pub(crate) bounds: Bounds,
    pub(crate) shown: Projection,
}

/// The data that a scan returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Projection {
    /// Live keys and their values.
    Entries,
    /// Live keys only.
    Keys,
    /// All stored records, including tombstones and expired versions, for a coordinator that merges
    /// the results of several replicas.
    Records,
    /// Like `Records`, without the values.
    Heads,
}

impl Projection {
    /// Returns whether tombstones and expired versions are skipped.
    fn is_live_only(self) -> bool {
        matches!(self, Self::Entries | Self::Keys)
    }
}

/// A key and its stored record.
pub(crate) struct Stored {
    pub(crate) key: Bytes,
    partition: PartitionId,
    /// `None` in a scan of keys only.
    pub(crate) record: Option<Slice>,
    pub(crate) deadline: Option<UnixMillis>,
}

/// An open scan on one snapshot.
pub(crate) struct Merge {
    pub(crate) namespace: NamespaceId,
    bounds: Bounds,
    shown: Projection,
    started_at: UnixMillis,
    snapshot: Snapshot,
    walk: PartitionIter,
    sources: Vec<Source>,
    heap: BinaryHeap<Head>,
    /// Bytes of prefetched keys and values.
    prefetched_bytes: usize,
}

/// A partition and its prefetched entries.
struct Source {
    partition: PartitionId,
    prefetched: VecDeque<Item>,
    /// Whether all of the partition's entries in the range have been prefetched.
    exhausted: bool,
}

/// A prefetched entry in one allocation: the key, followed by the record if it was copied.
struct Item {
    bytes: Vec<u8>,
    key_len: usize,
    value: Value,
    deadline: Option<UnixMillis>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Value {
    /// The scan does not need the value.
    Omitted,
    /// The value follows the key in the item's bytes.
    Copied,
    /// The value is large and must be read separately.
    Deferred,
}

/// The next entry of a source.
struct Head {
    item: Item,
    source: usize,
    reverse: bool,
}

impl Merge {
    /// Starts a scan, or resumes it after the key `last`.
    pub(crate) fn start(
        store: &PartitionStore,
        range: Range,
        last: Option<&[u8]>,
        now: UnixMillis,
    ) -> Result<Self, NodeError> {
        let Range {
            namespace,
            partitions,
            bounds,
            shown,
        } = range;
        let snapshot = store.db().snapshot();
        let iter = store.iter(namespace, &snapshot, !shown.is_live_only())?;
        let first_prefetch = match partitions.len() {
            1 => SINGLE_PARTITION_PREFETCH,
            _ => FIRST_PREFETCH,
        };
        let source = |&partition: &PartitionId| Source {
            partition,
            prefetched: VecDeque::new(),
            exhausted: false,
        };
        let mut merge = Self {
            namespace,
            shown,
            started_at: now,
            snapshot,
            walk: PartitionIter {
                iter,
                reverse: bounds.reverse,
                sought: None,
            },
            sources: partitions.iter().map(source).collect(),
            heap: BinaryHeap::with_capacity(partitions.len()),
            bounds,
            prefetched_bytes: 0,
        };
        for index in 0..merge.sources.len() {
            merge.prefetch(index, last, first_prefetch)?;
            merge.push_head(index);
        }
        Ok(merge)
    }

    /// Returns the next live key.
    pub(crate) fn next(
        &mut self,
        store: &PartitionStore,
        now: UnixMillis,
    ) -> Result<Option<PageEntry>, NodeError> {
        let Some(Stored {
            key,
            partition,
            record,
            deadline,
        }) = self.next_stored(store, now)?
        else {
            return Ok(None);
        };
        let entry = record
            .map(|record| Entry::decode((self.namespace, partition), record, deadline))
            .transpose()
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?
            .map(|entry| entry.expect("tombstones were skipped"));
        Ok(Some(PageEntry {
            key,
            entry,
            siblings: Vec::new(),
        }))
    }

    /// Returns the next key that the projection includes.
    pub(crate) fn next_stored(
        &mut self,
        store: &PartitionStore,
        now: UnixMillis,
    ) -> Result<Option<Stored>, NodeError> {
        while let Some(Head { item, source, .. }) = self.heap.pop() {
            self.prefetched_bytes -= item.len();
            if self.sources[source].prefetched.is_empty() {
                let prefetched = match self.sources.len() {
                    1 => SINGLE_PARTITION_PREFETCH,
                    _ => LATER_PREFETCH,
                };
                self.prefetch(source, Some(item.key()), prefetched)?;
            }
            self.push_head(source);
            if let Some(deadline) = item.deadline
                && self.shown.is_live_only()
                && store.db().has_expired(deadline, now)?
            {
                continue; // expired after it was prefetched
            }
            let partition = self.sources[source].partition;
            if let Some(stored) = self.read(store, partition, item)? {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    fn read(
        &self,
        store: &PartitionStore,
        partition: PartitionId,
        item: Item,
    ) -> Result<Option<Stored>, NodeError> {
        let key = Bytes::copy_from_slice(item.key());
        let record = match item.value {
            Value::Omitted => None,
            Value::Copied => Some(Slice::from(item.bytes).skip(item.key_len)),
            Value::Deferred => {
                let key = StoredKey::new(self.namespace, partition, &key);
                let show_expired = !self.shown.is_live_only();
                let Some(found) = store.get_at(&key, &self.snapshot, show_expired)? else {
                    return Ok(None); // expired just now
                };
                Some(found.value)
            }
        };
        Ok(Some(Stored {
            key,
            partition,
            record,
            deadline: item.deadline,
        }))
    }

    /// Prefetches up to `count` entries of a partition, from the start of the range or after
    /// `last`.
    fn prefetch(
        &mut self,
        source: usize,
        last: Option<&[u8]>,
        count: usize,
    ) -> Result<(), NodeError> {
        let Self {
            namespace,
            bounds,
            shown,
            walk,
            sources,
            prefetched_bytes,
            ..
        } = self;
        let source = &mut sources[source];
        if source.exhausted {
            return Ok(());
        }
        walk.seek(*namespace, source.partition, bounds, last)?;
        let mut len = 0;
        while source.prefetched.len() < count && len < PREFETCH_BYTES {
            let Some(key) = walk.key_in(source.partition, bounds) else {
                source.exhausted = true;
                break;
            };
            if !shown.is_live_only() || !RecordHead::is_tombstone_stored(walk.iter.value()) {
                let item = Item::copy(key, &walk.iter, *shown);
                len += item.len();
                source.prefetched.push_back(item);
            }
            walk.advance()?;
        }
        *prefetched_bytes += len;
        Ok(())
    }

    /// Moves the next prefetched entry of a source into the heap.
    fn push_head(&mut self, source: usize) {
        if let Some(item) = self.sources[source].prefetched.pop_front() {
            self.heap.push(Head {
                item,
                source,
                reverse: self.bounds.reverse,
            });
        }
    }

    /// Returns whether nothing has been written since the scan's snapshot.
    pub(crate) fn is_current(&self, store: &PartitionStore) -> bool {
        store.db().snapshot().seq() == self.snapshot.seq()
    }

    pub(crate) fn has_more(&self) -> bool {
        !self.heap.is_empty()
    }

    pub(crate) fn shown(&self) -> Projection {
        self.shown
    }

    /// Returns the time at which the scan started.
    pub(crate) fn started_at(&self) -> UnixMillis {
        self.started_at
    }

    /// Returns the estimated memory of the scan in bytes.
    pub(crate) fn memory_used(&self) -> usize {
        let sources = self.sources.len() * (size_of::<Source>() + size_of::<Head>());
        ITERATOR_LEN + sources + self.prefetched_bytes
    }
}

impl Item {
    fn copy(key: &[u8], iter: &Iter, shown: Projection) -> Self {
        let stored = iter.value();
        let (value, stored) = match stored.len() {
            _ if shown == Projection::Keys => (Value::Omitted, &[][..]),
            // Copy a corrupt record in full, so that its reader reports the corruption.
            len if shown == Projection::Heads => {
                let end = RecordHead::decode(stored).map_or(len, |head| head.value_start());
                (Value::Copied, &stored[..end])
            }
            0..=COPIED_LEN_MAX => (Value::Copied, stored),
            _ => (Value::Deferred, &[][..]),
        };
        Self {
            bytes: [key, stored].concat(),
            key_len: key.len(),
            value,
            deadline: iter.deadline(),
        }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len]
    }

    fn len(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }
}

/// Orders heads so that the scan's next key is the maximum of the heap.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let ascending = self.item.key().cmp(other.item.key());
        if self.reverse {
            ascending
        } else {
            ascending.reverse()
        }
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

/// The shared engine iterator, which moves between partitions in the direction of the scan.
struct PartitionIter {
    iter: Iter,
    reverse: bool,
    /// The last seek target. All entries between it and the iterator's position have been
    /// prefetched.
    sought: Option<Vec<u8>>,
}

impl PartitionIter {
    /// Positions the iterator at a partition's first entry in the range, or at the entry after
    /// `last`.
    fn seek(
        &mut self,
        namespace: NamespaceId,
        partition: PartitionId,
        bounds: &Bounds,
        last: Option<&[u8]>,
    ) -> Result<(), NodeError> {
        let stored = |key: &[u8]| StoredKey::new(namespace, partition, key).as_ref().to_vec();
        // Going forwards, the target is inclusive. Going backwards, it is exclusive.
        let target = match (self.reverse, last, bounds.upper.as_deref()) {
            (false, None, _) => StoredKey::new(namespace, partition, &bounds.lower)
                .as_ref()
                .to_vec(),
            (false, Some(last), _) => {
                let mut after = StoredKey::new(namespace, partition, last).as_ref().to_vec();
                after.push(0);
                after
            }
            (true, Some(last), _) | (true, None, Some(last)) => {
                StoredKey::new(namespace, partition, last).as_ref().to_vec()
            }
            (true, None, None) => {
                successor(&stored(&[])).expect("namespaces end before the last prefix")
            }
        };
        if !self.is_positioned_for(&target) {
            if self.reverse {
                self.iter.seek_back(&target)?;
            } else {
                self.iter.seek(&target)?;
            }
        }
        if self.reverse && self.iter.valid() && self.iter.key() == &target[..] {
            self.iter.prev()?;
        }
        self.sought = Some(target);
        Ok(())
    }

    /// Returns whether the iterator is already where a seek to `target` would put it. This saves
    /// the seek for partitions that have no entries in the range.
    fn is_positioned_for(&self, target: &[u8]) -> bool {
        let Some(sought) = &self.sought else {
            return false;
        };
        let order = |a: &[u8], b: &[u8]| if self.reverse { a >= b } else { a <= b };
        order(sought, target) && (!self.iter.valid() || order(target, self.iter.key()))
    }

    /// Returns the current user key if it belongs to the partition and the range.
    fn key_in(&self, partition: PartitionId, bounds: &Bounds) -> Option<&[u8]> {
        if !self.iter.valid() {
            return None;
        }
        let (_, here, key) = split(self.iter.key())?;
        (here == partition && bounds.contains(key)).then_some(key)
    }

    fn advance(&mut self) -> Result<(), NodeError> {
        if self.reverse {
            self.iter.prev()?;
        } else {
            self.iter.next()?;
        }
        Ok(())
    }
}
