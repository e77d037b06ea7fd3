//! Splits the output of a flush or compaction into tables.
//!
//! A table ends when it reaches the target size, or earlier at a table boundary of the bottom level,
//! which keeps later compactions cheap.
//!
//! # Invariants
//! - `output-1`: the tables do not overlap. Each covers the user keys from the end of the previous
//!   one, so all changes to a user key are in one table, and range tombstones are clipped to it.
//! - `output-2`: every table has an entry or a range tombstone.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::error::Result;
use crate::key::InternalKey;
use crate::range_tombstone::{Fragment, RangeTombstone, RangeTombstones};
use crate::sstable::{TableMeta, ValueLogMeta};
use crate::util::rate_limiter::{IoPriority, Pauses, RateLimiter};

/// The rules for where output tables end.
#[derive(Clone, Debug)]
pub(crate) struct Cuts {
    /// The target size of a table, in bytes.
    pub(crate) target_len: u64,
    /// The start keys of the tables in the bottom level, in order.
    pub(crate) boundaries: Vec<Boundary>,
    /// The most bytes of that level that one output table may overlap.
    pub(crate) overlap_max: u64,
    /// The key range of all output tables.
    pub(crate) part: Part,
}

/// The key range of one subcompaction. The default covers all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) start: Vec<u8>,
    /// The exclusive end, or `None` if unbounded.
    pub(crate) end: Option<Vec<u8>>,
}

impl Part {
    pub(crate) fn reaches(&self, user: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| user < end)
    }
}

/// A user key at which it is advantageous to end a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) key: Vec<u8>,
    /// The bytes of the lower level between the previous boundary and this one.
    pub(crate) len: u64,
    /// Whether a [column](super::columns) starts here, so that a table must end however small it is.
    pub(crate) starts_column: bool,
}

/// The most that one output table may overlap in the level below, as a multiple of the target size.
const OVERLAP_RATIO: u64 = 10;

impl Cuts {
    /// Rules for tables of `target_len` bytes that align with the tables `below` once they are half
    /// full, and that overlap few of them.
    pub(crate) fn beside<'t>(
        target_len: u64,
        below: impl IntoIterator<Item = &'t TableMeta>,
    ) -> Self {
        let mut len_before = 0;
        let boundary = |table: &TableMeta| Boundary {
            key: table.smallest().user.to_vec(),
            len: std::mem::replace(&mut len_before, table.weight()),
            starts_column: false,
        };
        Self {
            target_len,
            boundaries: below.into_iter().map(boundary).collect(),
            overlap_max: OVERLAP_RATIO.saturating_mul(target_len),
            part: Part::default(),
        }
    }

    /// Restricts the rules to the key range `part`.
    pub(crate) fn within(mut self, part: Part) -> Self {
        self.boundaries
            .retain(|one| one.key > part.start && part.reaches(&one.key));
        Self { part, ..self }
    }
}

/// A table being written. Tests substitute an in-memory table for `sstable::TableWriter`.
pub(crate) trait NewTable {
    fn add(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<()>;

    fn add_range_tombstone(&mut self, tombstone: &RangeTombstone) -> Result<()>;

    /// The approximate size of the file if it were finished now.
    fn estimated_len(&self) -> u64;

    /// The estimated size plus the values that the table points to.
    fn weight(&self) -> u64 {
        self.estimated_len()
    }

    /// Writes the remaining blocks and syncs the file.
    fn finish(self) -> Result<TableMeta>;
}

/// A factory for output tables that can also remove them.
pub(crate) trait NewTables {
    type Table: NewTable;

    fn create(&mut self) -> Result<Self::Table>;

    /// Adds an entry to `table`. The value may be written to a value log instead.
    fn add(&mut self, table: &mut Self::Table, key: InternalKey<'_>, value: &[u8]) -> Result<()> {
        table.add(key, value)
    }

    /// Bytes written to value logs so far.
    fn values_len(&self) -> u64 {
        0
    }

    /// Finishes the value logs, and syncs them and their directory entries.
    fn finish_values(&mut self) -> Result<Vec<ValueLogMeta>> {
        Ok(Vec::new())
    }

    /// Removes all files created so far.
    fn abandon(&mut self);
}

/// The rate limit that applies to the outputs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IoLimit<'a> {
    pub(crate) rate: &'a RateLimiter,
    pub(crate) io_priority: IoPriority,
    pub(crate) cancelled: &'a AtomicBool,
}

impl IoLimit<'_> {
    fn take(&self, bytes: u64) {
        self.rate.take(bytes, self.io_priority, self.cancelled);
    }
}

/// Writes the output tables, one at a time.
pub(crate) struct Outputs<'a, T: NewTables> {
    tables: &'a mut T,
    cuts: &'a Cuts,
    /// The range tombstones to distribute over the tables.
    kept: RangeTombstones,
    io_limit: IoLimit<'a>,
    /// The number of boundaries passed.
    passed: usize,
    /// Bytes of the level below that the current table overlaps.
    overlapped: u64,
    /// The lower bound of the current table.
    lower: Vec<u8>,
    /// `None` until the current table has an entry.
    table: Option<T::Table>,
    /// The total size of the finished tables.
    finished_len: u64,
    /// Bytes already charged to the rate limiter.
    paid: u64,
    /// The start of the work since the last pause, if compactions must pause.
    slice: Option<Duration>,
    pauses: Pauses,
    made: Vec<TableMeta>,
}

impl<'a, T: NewTables> Outputs<'a, T> {
    /// `kept` are the range tombstones to distribute over the tables.
    pub(crate) fn new(
        tables: &'a mut T,
        cuts: &'a Cuts,
        kept: RangeTombstones,
        io_limit: IoLimit<'a>,
    ) -> Self {
        Self {
            tables,
            cuts,
            kept,
            io_limit,
            passed: 0,
            overlapped: 0,
            lower: cuts.part.start.clone(),
            table: None,
            finished_len: 0,
            paid: 0,
            slice: None,
            pauses: io_limit.rate.pauses(io_limit.io_priority),
            made: Vec::new(),
        }
    }

    /// Appends an entry.
    pub(crate) fn add(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<()> {
        let table = match &mut self.table {
            Some(table) => table,
            none => none.insert(self.tables.create()?),
        };
        self.tables.add(table, key, value)
    }

    /// Ends the current table if appropriate. Call this before the first change to each user key.
    pub(crate) fn cut_before(&mut self, user: &[u8]) -> Result<()> {
        self.pass_boundaries(Some(user))?;
        if self.present_len() >= self.cuts.target_len {
            self.cut(user)?;
        }
        Ok(())
    }

    /// Passes the boundaries up to `user` and ends tables at some of them. A table can end at any
    /// key after its last entry, so range tombstones are also split in ranges without entries.
    fn pass_boundaries(&mut self, user: Option<&[u8]>) -> Result<()> {
        let cuts = self.cuts;
        while let Some(boundary) = cuts.boundaries.get(self.passed)
            && user.is_none_or(|user| &boundary.key[..] <= user)
        {
            self.passed += 1;
            self.overlapped += boundary.len;
            // Ending a half-full table at a boundary avoids rewriting the next lower table for a
            // few keys.
            if boundary.starts_column
                || self.overlapped > cuts.overlap_max
                || self.present_len() >= cuts.target_len / 2
            {
                self.cut(&boundary.key)?;
            }
        }
        Ok(())
    }

    fn present_len(&self) -> u64 {
        self.table.as_ref().map_or(0, NewTable::weight)
    }

    fn cut(&mut self, at: &[u8]) -> Result<()> {
        self.finish_table(Some(at))?;
        self.overlapped = 0;
        self.lower.clear();
        self.lower.extend_from_slice(at);
        Ok(())
    }

    /// Finishes the current table with the exclusive bound `upper`, unless it is empty.
    fn finish_table(&mut self, upper: Option<&[u8]>) -> Result<()> {
        let mut ranges = self.kept.clip(&self.lower, upper).peekable();
        let mut table = match self.table.take() {
            Some(table) => table,
            None if ranges.peek().is_none() => return Ok(()),
            None => self.tables.create()?,
        };
        for tombstone in ranges.flat_map(Fragment::tombstones) {
            table.add_range_tombstone(&tombstone)?;
        }
        let meta = table.finish()?;
        debug_assert!(
            (self.made.last()).is_none_or(|last| !last.reaches(meta.smallest().user)),
            "output-1: a table starts after the previous one"
        );
        self.finished_len += meta.len;
        self.pay_for_written();
        self.made.push(meta);
        Ok(())
    }

    /// Charges the newly written bytes to the rate limiter, which may sleep. Breaks if cancelled.
    pub(crate) fn pay(&mut self) -> ControlFlow<()> {
        let rate = self.io_limit.rate;
        let paused = self.slice.map(|began| rate.end_slice(began));
        rate.give_way(&mut self.pauses, paused.unwrap_or_default());
        self.pay_for_written();
        if self.io_limit.io_priority == IoPriority::Compaction {
            self.slice = self.io_limit.rate.begin_slice();
        }
        match self.io_limit.cancelled.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    fn pay_for_written(&mut self) {
        let present = self.table.as_ref().map_or(0, NewTable::estimated_len);
        let len = self.finished_len + present + self.values_len();
        self.io_limit.take(len.saturating_sub(self.paid));
        self.paid = self.paid.max(len);
    }

    /// Bytes written to value logs so far.
    pub(crate) fn values_len(&self) -> u64 {
        self.tables.values_len()
    }

    /// Finishes the last files. Returns all tables in key order, and all value logs.
    pub(crate) fn finish(mut self) -> Result<(Vec<TableMeta>, Vec<ValueLogMeta>)> {
        // ORDER: value logs first. A repair without a manifest treats an intact table as a
        // completed flush.
        let value_logs = self.tables.finish_values()?;
        self.pass_boundaries(None)?;
        self.finish_table(self.cuts.part.end.as_deref())?;
        Ok((self.made, value_logs))
    }
}
