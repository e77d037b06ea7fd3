//! Finds the keys that a backfill may write (`ingest-6`).

use std::ops::Bound;
use std::sync::Arc;

use crate::cursor::{BlockRead, Cursor, ReadTier};
use crate::error::{Error, Result};
use crate::iter::MergeCursor;
use crate::key::{InternalKey, SeqNo};
use crate::manifest::{LEVELS, Version};
use crate::range_tombstone::RangeTombstones;
use crate::store::keyspaces::OpenKeyspace;
use crate::store::view::LoggedMemtable;
use crate::tables::TableCache;
use crate::util::locks::lock;

/// The exclusive right to backfill the keys with one prefix.
pub(crate) struct Claim {
    keyspace: Arc<OpenKeyspace>,
    pub(crate) prefix: Vec<u8>,
}

impl Claim {
    pub(crate) fn take(keyspace: &Arc<OpenKeyspace>, prefix: &[u8]) -> Result<Self> {
        let mut open = lock(&keyspace.backfills);
        if open
            .iter()
            .any(|other| other.starts_with(prefix) || prefix.starts_with(other))
        {
            return Err(Error::BackfillInProgress);
        }
        open.push(prefix.to_vec());
        Ok(Self {
            keyspace: Arc::clone(keyspace),
            prefix: prefix.to_vec(),
        })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&self.keyspace.backfills).retain(|prefix| *prefix != self.prefix);
    }
}

/// The keys of one range that have any stored change: a value of any age, a delete or a range delete.
pub(crate) struct Occupied {
    entries: MergeCursor,
    ranges: Vec<Arc<RangeTombstones>>,
}

impl Occupied {
    pub(crate) fn between<'a>(
        first: &[u8],
        last: &[u8],
        memtables: impl Iterator<Item = &'a Arc<LoggedMemtable>>,
        version: &Version,
        cache: &TableCache,
    ) -> Result<Self> {
        let (mut cursors, mut ranges) = (Vec::<Box<dyn Cursor>>::new(), Vec::new());
        for memtable in memtables {
            cursors.push(Box::new(memtable.table.cursor()));
            ranges.push(memtable.table.range_tombstones());
        }
        for level in 0..LEVELS {
            for table in version.overlapping(level, first, Bound::Included(last)) {
                let reader = cache.reader(table, ReadTier::Disk)?;
                ranges.push(Arc::clone(reader.range_tombstones()));
                cursors.push(Box::new(reader.cursor(BlockRead {
                    fill_cache: false,
                    ..BlockRead::default()
                })));
            }
        }
        ranges.retain(|set| {
            set.clip(first, None)
                .next()
                .is_some_and(|range| range.start <= last)
        });
        let mut entries = MergeCursor::new(cursors);
        entries.seek(InternalKey::seek_to(first, SeqNo::MAX))?;
        Ok(Self { entries, ranges })
    }

    /// Returns whether the oldest change of `key` is the row of a backfill.
    pub(crate) fn has_backfilled(&mut self, key: &[u8]) -> Result<bool> {
        self.entries.seek(InternalKey::seek_to(key, SeqNo::ZERO))?;
        Ok(self.entries.valid() && self.entries.key().user == key)
    }

    /// The keys of successive calls must ascend.
    pub(crate) fn contains(&mut self, key: &[u8]) -> Result<bool> {
        let is_behind = |entries: &MergeCursor| entries.valid() && entries.key().user < key;
        // One step usually suffices. The seek bounds the work if the stored keys are much denser.
        if is_behind(&self.entries) {
            self.entries.next()?;
            if is_behind(&self.entries) {
                self.entries.seek(InternalKey::seek_to(key, SeqNo::MAX))?;
            }
        }
        Ok(self.entries.valid() && self.entries.key().user == key
            || self
                .ranges
                .iter()
                .any(|set| set.newest_covering(key, SeqNo::MAX).is_some()))
    }
}
