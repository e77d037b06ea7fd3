//! The flush: writes sealed memtables to one L0 table.
//!
//! A flush is a compaction whose inputs are in memory. Older data may exist in any level, so it
//! keeps all tombstones.
//!
//! *Durability on return*: as for a [`Compaction`]. The log may be released only after the manifest
//! edit that lists the tables is durable.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ringwood_env::UnixMillis;

use crate::compaction::job::{Compacted, Compaction};
use crate::compaction::output::{Cuts, NewTables};
use crate::compaction::retain::Retention;
use crate::error::Result;
use crate::iter::MergeCursor;
use crate::key::SeqNo;
use crate::memtable::Memtable;
use crate::options::ExpiryFilter;
use crate::range_tombstone::{RangeTombstones, Readers};
use crate::util::rate_limiter::{IoPriority, RateLimiter};

/// The inputs and settings of one flush.
pub(crate) struct Flush<'a, T> {
    /// Sealed memtables of one keyspace.
    pub(crate) memtables: &'a [Arc<Memtable>],
    /// See [`Retention::snapshots`].
    pub(crate) snapshots: Vec<SeqNo>,
    pub(crate) expiry_filter: Option<Arc<dyn ExpiryFilter>>,
    pub(crate) now: UnixMillis,
    pub(crate) tables: T,
    pub(crate) rate: &'a RateLimiter,
    pub(crate) cancelled: &'a AtomicBool,
}

impl<T: NewTables> Flush<'_, T> {
    /// Runs the flush. Returns `None` if cancelled. Empty memtables produce no table.
    ///
    /// # Errors
    /// If a table cannot be written. No file is left behind, and the memtables are unchanged.
    pub(crate) fn run(self) -> Result<Option<Compacted>> {
        let ranges: Vec<_> = self
            .memtables
            .iter()
            .map(|m| m.range_tombstones())
            .collect();
        let compaction = Compaction {
            inputs: MergeCursor::new(self.memtables.iter().map(Memtable::cursor).collect()),
            tombstones: RangeTombstones::merged(&ranges, Readers::At(&self.snapshots)),
            retention: Retention {
                snapshots: self.snapshots,
                held_after: SeqNo::MAX,
                older_below: &|_, _| true,
                expiry_filter: self.expiry_filter,
                now: self.now,
                recent: None,
            },
            cuts: Cuts::beside(u64::MAX, []),
            tables: self.tables,
            rate: self.rate,
            io_priority: IoPriority::Flush,
            cancelled: self.cancelled,
        };
        compaction.run()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compaction::testing::{NOT_CANCELLED, Shelf, no_limit};
    use crate::iter::testing::TestTable;
    use crate::key::{InternalKey, Kind};

    fn flush(memtables: &[Arc<Memtable>], snapshots: &[u64]) -> Vec<Arc<TestTable>> {
        let shelf = Shelf::default();
        let flush = Flush {
            memtables,
            snapshots: snapshots.iter().copied().map(SeqNo::new).collect(),
            expiry_filter: None,
            now: 50,
            tables: shelf.maker(),
            rate: &no_limit(),
            cancelled: &NOT_CANCELLED,
        };
        let compacted = flush.run().unwrap().expect("nobody cancels");
        compacted
            .tables
            .iter()
            .map(|meta| shelf.get(meta))
            .collect()
    }

    fn memtable(changes: &[(&str, u64, Kind, &[u8])]) -> Arc<Memtable> {
        let memtable = Memtable::new();
        for (user, seq, kind, value) in changes {
            memtable.insert(
                InternalKey::new(user.as_bytes(), SeqNo::new(*seq), *kind),
                value,
            );
        }
        memtable
    }

    fn contents(table: &TestTable) -> Vec<(&str, u64, Kind)> {
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let entries = table.entries.iter();
        entries
            .map(|entry| (text(&entry.user), entry.seq.get(), entry.kind))
            .collect()
    }

    #[test]
    fn flush_merges_memtables_and_drops_invisible_entries() {
        let older = memtable(&[
            ("a", 1, Kind::Put, b"v"),
            ("b", 2, Kind::Put, b"v"),
            ("c", 3, Kind::Put, b"v"),
            ("d", 4, Kind::PutExpiring, b"\x32\0\0\0\0\0\0\0v"),
        ]);
        let newer = memtable(&[
            ("a", 5, Kind::Put, b"v"),
            ("b", 6, Kind::Delete, b""),
            ("c", 7, Kind::RangeDelete, b"d"),
        ]);
        let tables = flush(&[newer, older], &[7]);
        let [table] = &tables[..] else {
            panic!("{} tables", tables.len());
        };
        let expected = [
            ("a", 5, Kind::Put),
            ("b", 6, Kind::Delete),
            ("d", 4, Kind::Delete),
        ];
        assert_eq!(
            contents(table),
            expected,
            "deletes stay, as older data may lie below"
        );
        assert_eq!(
            table.ranges.newest_covering(b"c", SeqNo::MAX),
            Some(SeqNo::new(7))
        );
    }

    #[test]
    fn flush_keeps_the_versions_that_snapshots_need() {
        let changes: Vec<_> = (1..=6)
            .map(|seq| ("a", seq, Kind::Put, &b"v"[..]))
            .collect();
        let tables = flush(&[memtable(&changes)], &[2, 4]);
        let seqs: Vec<_> = tables[0]
            .entries
            .iter()
            .map(|entry| entry.seq.get())
            .collect();
        assert_eq!(seqs, [6, 4, 2]);
    }

    #[test]
    fn empty_memtables_make_no_table() {
        assert!(flush(&[Memtable::new(), Memtable::new()], &[]).is_empty());
        let only_range = memtable(&[("a", 1, Kind::RangeDelete, b"b")]);
        assert_eq!(flush(&[only_range], &[]).len(), 1);
    }
}
