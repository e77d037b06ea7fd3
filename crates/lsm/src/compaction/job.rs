//! The merge loop of a compaction: reads the input entries, filters them with the [retention
//! rules](super::retain), and writes the [output tables](super::output).
//!
//! # Invariants
//! - `job-1`: a compaction produces all of its tables or none. It removes them on failure or
//!   cancellation, and never changes its inputs.
//!
//! *Durability on return*: the tables' contents are synced. The caller must sync the directory and
//! write the manifest edit that installs them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ringwood_env::UnixMillis;

use super::output::{Cuts, IoLimit, NewTables, Outputs, Part};
use super::retain::{Dropped, Fate, Retention, RetentionFilter};
use crate::cursor::Cursor;
use crate::error::Result;
use crate::files::DataFile;
use crate::injected_bugs::{Plant, is_planted};
use crate::key::{InternalKey, Kind, SeqNo};
use crate::range_tombstone::RangeTombstones;
use crate::sstable::{TableMeta, ValueLogMeta};
use crate::util::rate_limiter::{IoPriority, RateLimiter};

/// Bytes processed between two checks of the rate limit and the cancellation flag.
const CHECK_INTERVAL_LEN: u64 = 256 << 10;

/// The inputs and settings of one compaction.
pub(crate) struct Compaction<'a, C, T> {
    /// The merged entries of all inputs, read without filling the cache.
    pub(crate) inputs: C,
    /// The range tombstones of all inputs.
    pub(crate) tombstones: Arc<RangeTombstones>,
    pub(crate) retention: Retention<'a>,
    pub(crate) cuts: Cuts,
    pub(crate) tables: T,
    pub(crate) rate: &'a RateLimiter,
    pub(crate) io_priority: IoPriority,
    pub(crate) cancelled: &'a AtomicBool,
}

/// The outputs of a compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// In key order.
    pub(crate) tables: Vec<TableMeta>,
    pub(crate) value_logs: Vec<ValueLogMeta>,
    pub(crate) statistics: CompactionStatistics,
}

impl Compacted {
    pub(crate) fn files(&self) -> Vec<DataFile> {
        let tables = self
            .tables
            .iter()
            .map(|table| DataFile::Table(table.number));
        tables
            .chain(
                self.value_logs
                    .iter()
                    .map(|log| DataFile::ValueLog(log.number)),
            )
            .collect()
    }
}

/// The counters of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionStatistics {
    pub(crate) entries_read: u64,
    pub(crate) entries_written: u64,
    /// The uncompressed size of the keys and values.
    pub(crate) bytes_read: u64,
    /// The total size of the output files.
    pub(crate) bytes_written: u64,
    pub(crate) dropped: Dropped,
}

impl<C: Cursor, T: NewTables> Compaction<'_, C, T> {
    /// Runs the compaction. Returns `None` if cancelled.
    ///
    /// # Errors
    /// If an input cannot be read or an output cannot be written. The inputs are unchanged.
    pub(crate) fn run(mut self) -> Result<Option<Compacted>> {
        let kept = self.retention.kept_ranges(&self.tombstones);
        let io_limit = IoLimit {
            rate: self.rate,
            io_priority: self.io_priority,
            cancelled: self.cancelled,
        };
        let outputs = Outputs::new(&mut self.tables, &self.cuts, kept, io_limit);
        let retention_filter = RetentionFilter::new(&self.retention, self.tombstones);
        let outcome = merge_entries(&mut self.inputs, &self.cuts.part, retention_filter, outputs);
        if !matches!(outcome, Ok(Some(_))) {
            self.tables.abandon();
        }
        outcome
    }
}

/// Copies the retained entries from the inputs to the outputs. Returns `None` if cancelled.
fn merge_entries<T: NewTables>(
    inputs: &mut impl Cursor,
    part: &Part,
    mut retention_filter: RetentionFilter<'_>,
    mut outputs: Outputs<'_, T>,
) -> Result<Option<Compacted>> {
    let mut read = CompactionStatistics::default();
    let mut next_check = 0;
    inputs.seek(InternalKey::seek_to(&part.start, SeqNo::MAX))?;
    while inputs.valid() && part.reaches(inputs.key().user) {
        let done = read.bytes_read + outputs.values_len();
        if done >= next_check {
            if outputs.pay().is_break() {
                return Ok(None);
            }
            next_check = done + CHECK_INTERVAL_LEN;
        }
        let (key, value) = (inputs.key(), inputs.value());
        read.entries_read += 1;
        read.bytes_read += (key.user.len() + value.len()) as u64;
        let (is_new_key, fate) = retention_filter.take(key, || value)?;
        if is_new_key {
            outputs.cut_before(key.user)?;
        }
        match fate {
            Fate::Keep => outputs.add(key, value)?,
            Fate::KeepAsDelete(deadline) => {
                let key = InternalKey::new(key.user, key.seq(), Kind::Delete);
                let deadline = deadline.map(UnixMillis::to_le_bytes);
                outputs.add(key, deadline.as_ref().map_or(&[], |bytes| bytes))?;
            }
            Fate::Drop(reason) => read.dropped.count(reason),
        }
        inputs.next()?;
    }
    let values_len = outputs.values_len();
    let (tables, value_logs) = outputs.finish()?;
    read.entries_written = read.entries_read - read.dropped.total();
    debug_assert!(
        tables.iter().map(|table| table.entries).sum::<u64>() == read.entries_written
            || is_planted(Plant::CollectorDropsValue),
        "job-1: the tables hold all retained entries"
    );
    read.bytes_written = values_len + tables.iter().map(|table| table.len).sum::<u64>();
    Ok(Some(Compacted {
        tables,
        value_logs,
        statistics: read,
    }))
}

#[cfg(test)]
mod tests;
