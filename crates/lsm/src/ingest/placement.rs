//! Chooses the level of an ingested table.
//!
//! Most tables that overlap an ingested one only span its range, and have no key in it. They occupy
//! their own level, but the ingested table may pass them. One seek in each finds that out.

use std::ops::Bound;
use std::sync::Arc;

use crate::cursor::{BlockRead, Cursor, ReadTier};
use crate::error::Result;
use crate::injected_bugs::IngestionPlant;
use crate::key::{InternalKey, SeqNo};
use crate::manifest::{LEVELS, Table, Version};
use crate::sstable::TableMeta;
use crate::tables::TableCache;

/// Whether some changes are older or newer than an ingestion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Ages {
    older: bool,
    newer: bool,
}

/// INVARIANT ingest-2: returns the deepest level that can take `new`, if any. The levels between L0 and
/// `base` stay empty, because all later writes would have to pass through them.
///
/// Only the changes above `horizon` can be newer changes of the keys in `new`.
pub(super) fn level_for(
    new: &TableMeta,
    horizon: SeqNo,
    version: &Version,
    base: usize,
    cache: &TableCache,
) -> Option<usize> {
    let (first, last) = (new.smallest().user, Bound::Included(new.largest().user));
    let mut overlapping = Vec::new();
    for level in 0..LEVELS {
        for table in version.overlapping(level, first, last) {
            // A damaged table must not keep out the data that replaces it.
            let within = Ages::within(table, new, horizon, cache);
            overlapping.push((
                level,
                table,
                within.unwrap_or_else(|_| Ages::of(table, new.last_seq, horizon)),
            ));
        }
    }
    let fits = |&target: &usize| {
        overlapping.iter().all(|&(level, table, within)| {
            if level < target {
                !within.older || IngestionPlant::BelowOlderChange.is_planted()
            } else if level > target {
                !within.newer || IngestionPlant::HidesNewerChange.is_planted()
            } else {
                // INVARIANT levels-2: the sequence numbers of L0 tables decide their order.
                level == 0 && !(table.first_seq..=table.last_seq).contains(&new.last_seq)
            }
        })
    };
    (base..LEVELS).rev().chain([0]).find(fits)
}

impl Ages {
    fn of(table: &TableMeta, seq: SeqNo, horizon: SeqNo) -> Self {
        Self {
            older: table.first_seq < seq,
            newer: table.last_seq > horizon,
        }
    }

    /// Reads the changes of `table` in the key range of `new`.
    fn within(
        table: &Arc<Table>,
        new: &TableMeta,
        horizon: SeqNo,
        cache: &TableCache,
    ) -> Result<Self> {
        let (first, last, seq) = (new.smallest().user, new.largest().user, new.last_seq);
        let (reader, mut ages) = (cache.reader(table, ReadTier::Disk)?, Self::default());
        let ranges = reader.range_tombstones().clip(first, None);
        for range in ranges.take_while(|range| range.start <= last) {
            range
                .tombstones()
                .for_each(|one| ages.add(one.seq, seq, horizon));
        }
        let mut entries = reader.cursor(BlockRead {
            fill_cache: false,
            ..BlockRead::default()
        });
        entries.seek(InternalKey::seek_to(first, SeqNo::MAX))?;
        while ages != Self::of(table, seq, horizon) && entries.valid() && entries.key().user <= last
        {
            ages.add(entries.key().seq(), seq, horizon);
            entries.next()?;
        }
        Ok(ages)
    }

    fn add(&mut self, change: SeqNo, ingestion: SeqNo, horizon: SeqNo) {
        self.older |= change < ingestion;
        self.newer |= change > horizon;
    }
}
