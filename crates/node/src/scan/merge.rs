//! A k-way merge of sorted partitions into one key order.
//!
//! One iterator per partition would pin hundreds of blocks, so a single engine iterator serves all
//! partitions. It visits each partition in turn and prefetches a few entries. A heap holds the next
//! entry of every partition.
//!
//! A visit skips only a few deleted or expired keys. It then leaves the last of them in the heap as
//! a hidden item. All partitions therefore advance through a run of deleted keys together, and the
//! merge can stop inside the run when its [`Budget`] is spent.
//!
//! # Invariants
//! - `merge-1` (23): when an item leaves the heap, every partition has been read up to its key. A
//!   page may therefore end at any item, including a hidden one.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::Snapshot;
use ringwood_types::{NamespaceId, PartitionId, RecordHead};

use super::bounds::Bounds;
use super::budget::Budget;
use super::item::{Item, ItemBuilder, Projection, StoredRecord, Value, head_of};
use super::partition_iter::PartitionIter;
use crate::error::NodeError;
use crate::storage::{PartitionStore, StoredKey};

/// The minimum number of entries prefetched on later visits to a partition.
const LATER_PREFETCH_MIN: usize = 4;
/// The maximum number of entries prefetched on one visit.
const PREFETCH_MAX: usize = 128;
/// A visit ends after it has prefetched this many bytes.
const PREFETCH_BYTES: usize = 32 << 10;
/// The limits of the number of deleted or expired keys after which a visit ends.
const VISIT_SKIPS_MIN: usize = 8;
const VISIT_SKIPS_MAX: usize = 64;
/// The number of partitions whose first seeks are prepared together.
const SEEK_GROUP: usize = 16;
/// Estimated memory of an iterator and its snapshot, in bytes.
const ITERATOR_LEN: usize = 64 << 10;

/// The parameters of a scan.
pub(crate) struct Range {
    pub(crate) namespace: NamespaceId,
    /// In the direction of the scan. Must not be empty.
    pub(crate) partitions: Vec<PartitionId>,
    pub(crate) bounds: Bounds,
    pub(crate) shown: Projection,
    /// The expected number of entries per page. It only sizes the visits.
    pub(crate) page_entries: usize,
    /// The number of deleted or expired keys that a page may skip. It only sizes the visits.
    pub(crate) page_skips: usize,
}

/// The result of [`Merge::next`].
pub(crate) enum Next {
    /// The next key that the projection includes.
    Found(Stored),
    /// The budget ran out at this deleted or expired key. More keys may follow.
    Stopped(Bytes),
    /// The range has no more keys.
    End,
}

/// A key and its stored record.
pub(crate) struct Stored {
    pub(crate) key: Bytes,
    pub(crate) partition: PartitionId,
    /// `None` in a scan of keys only.
    pub(crate) record: Option<StoredRecord>,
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
    items: ItemBuilder,
    sources: Vec<Source>,
    heap: BinaryHeap<Head>,
    /// The number of entries prefetched on later visits.
    later_prefetch: usize,
    /// The number of deleted or expired keys after which a visit ends.
    visit_skips: usize,
    /// Bytes of prefetched keys and values.
    prefetched_bytes: usize,
    /// The size of the large records that were read only for their heads.
    pub(crate) discarded_len: usize,
}

/// A partition and its prefetched entries.
struct Source {
    partition: PartitionId,
    prefetched: VecDeque<Item>,
    /// Whether all of the partition's entries in the range have been prefetched.
    exhausted: bool,
}

/// The next entry of a source.
struct Head {
    item: Item,
    source: usize,
    reverse: bool,
}

impl Range {
    /// Returns `false` for the long pages in which a backup passes over a whole partition. A client's scan of
    /// one partition has a prefix, and thus an upper bound.
    fn fills_cache(&self) -> bool {
        self.partitions.len() > 1
            || self.bounds.upper.is_some()
            || self.page_entries <= PREFETCH_MAX
    }

    /// Returns the number of entries to prefetch on the first visit: slightly more than a
    /// partition's share of a page, or only one if most partitions will contribute nothing.
    fn first_prefetch(&self) -> usize {
        match self.partitions.len() {
            partitions if partitions / 4 >= self.page_entries => 1,
            partitions => (self.page_entries / partitions + 2).min(PREFETCH_MAX),
        }
    }

    /// Returns a partition's share of the keys that a page may skip.
    fn visit_skips(&self) -> usize {
        let share = self.page_skips / self.partitions.len();
        let share = share.clamp(VISIT_SKIPS_MIN, VISIT_SKIPS_MAX);
        share.min(self.page_skips)
    }
}

impl Merge {
    /// Starts a scan, or resumes it after the key `last`. Visits every partition once.
    pub(crate) fn start(
        store: &PartitionStore,
        range: Range,
        last: Option<&[u8]>,
        now: UnixMillis,
    ) -> Result<Self, NodeError> {
        let (first_prefetch, visit_skips) = (range.first_prefetch(), range.visit_skips());
        let fills_cache = range.fills_cache();
        let Range {
            namespace,
            partitions,
            bounds,
            shown,
            ..
        } = range;
        let snapshot = store.db().snapshot();
        let iter = store.iter(namespace, &snapshot, !shown.is_live_only(), fills_cache)?;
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
            walk: PartitionIter::new(iter, namespace, bounds.reverse),
            items: ItemBuilder::default(),
            sources: partitions.iter().map(source).collect(),
            heap: BinaryHeap::with_capacity(partitions.len()),
            bounds,
            later_prefetch: first_prefetch.max(LATER_PREFETCH_MIN),
            visit_skips,
            prefetched_bytes: 0,
            discarded_len: 0,
        };
        for (number, group) in partitions.chunks(SEEK_GROUP).enumerate() {
            merge.walk.prefetch_seeks(group, &merge.bounds, last);
            for index in (number * SEEK_GROUP..).take(group.len()) {
                merge.prefetch(index, last, first_prefetch)?;
                merge.push_head(index);
            }
        }
        Ok(merge)
    }

    /// Advances to the next key that the projection includes, as far as `budget` allows.
    pub(crate) fn next(
        &mut self,
        store: &PartitionStore,
        budget: &mut Budget,
        now: UnixMillis,
    ) -> Result<Next, NodeError> {
        while let Some(Head { item, source, .. }) = self.heap.pop() {
            self.prefetched_bytes -= item.len();
            // INVARIANT merge-1: a partition has an item in the heap until it is exhausted.
            if self.sources[source].prefetched.is_empty() {
                self.prefetch(source, Some(&item.key), self.later_prefetch)?;
            }
            self.push_head(source);
            budget.charge(store.db(), item.skipped);
            match self.read(store, self.sources[source].partition, item, now)? {
                Next::Stopped(_) if !budget.is_spent() || !self.has_more() => {}
                next => return Ok(next),
            }
        }
        Ok(Next::End)
    }

    /// Returns an item with its record, or [`Next::Stopped`] if its key is hidden.
    fn read(
        &mut self,
        store: &PartitionStore,
        partition: PartitionId,
        item: Item,
        now: UnixMillis,
    ) -> Result<Next, NodeError> {
        let Item { key, deadline, .. } = item;
        if let Some(deadline) = deadline
            && self.shown.is_live_only()
            && store.db().has_expired(deadline, now)?
        {
            return Ok(Next::Stopped(key)); // expired after it was prefetched
        }
        let record = match item.value {
            Value::Hidden => return Ok(Next::Stopped(key)),
            Value::Omitted => None,
            Value::Prefetched(record) => Some(record),
            Value::Deferred => {
                let stored = StoredKey::new(self.namespace, partition, &key);
                match store.get_at(&stored, &self.snapshot, !self.shown.is_live_only())? {
                    Some(found) if self.shown == Projection::Heads => {
                        self.discarded_len += found.value.len();
                        Some(StoredRecord::Copied(Bytes::copy_from_slice(head_of(
                            &found.value,
                        ))))
                    }
                    Some(found) => Some(StoredRecord::Pinned(found.value)),
                    None => return Ok(Next::Stopped(key)), // expired just now
                }
            }
        };
        Ok(Next::Found(Stored {
            key,
            partition,
            record,
            deadline,
        }))
    }

    /// Visits a partition and prefetches up to `count` entries, from the start of the range or
    /// after `last`.
    fn prefetch(
        &mut self,
        source: usize,
        last: Option<&[u8]>,
        count: usize,
    ) -> Result<(), NodeError> {
        let source = &mut self.sources[source];
        if source.exhausted {
            return Ok(());
        }
        self.walk.seek(source.partition, &self.bounds, last)?;
        let (mut len, mut skipped, mut skips_left) = (0, 0, self.visit_skips);
        while let Some((key, iter)) = self.walk.entry_in(source.partition, &self.bounds) {
            let is_hidden = iter.is_hidden()
                || (self.shown.is_live_only() && RecordHead::is_tombstone_stored(iter.value()));
            if is_hidden {
                skipped += 1;
                skips_left = skips_left.saturating_sub(1);
            }
            let is_last_skip = is_hidden && skips_left == 0;
            if is_last_skip || !is_hidden {
                let item = match is_hidden {
                    true => self.items.hidden(key, skipped),
                    false => self.items.entry(key, iter, self.shown, skipped),
                };
                skipped = 0;
                len += item.len();
                self.prefetched_bytes += item.len();
                source.prefetched.push_back(item);
            }
            if is_last_skip || source.prefetched.len() >= count || len >= PREFETCH_BYTES {
                return Ok(());
            }
            self.walk.advance()?;
        }
        source.exhausted = true;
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

    /// Returns whether more keys may follow. They may all be deleted or expired.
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

/// Orders heads so that the scan's next key is the maximum of the heap.
impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let ascending = self.item.key[..].cmp(&other.item.key[..]);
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
