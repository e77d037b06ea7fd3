//! The tables that a flush or compaction makes, and where each ends.
//!
//! *Invariants*
//! - `output-1`: tables do not overlap. Each covers the user keys from where the one before ended, so
//!   all changes of a user key lie in one table, and range deletes are clipped to it.
//! - `output-2`: a table has an entry or a range delete.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Result;
use crate::key::InternalKey;
use crate::range_tombstone::{Fragment, RangeTombstone, RangeTombstones};
use crate::sstable::{TableMeta, ValueLogMeta};
use crate::util::rate_limiter::{IoPriority, RateLimiter};

/// Where output tables end.
#[derive(Clone, Debug)]
pub(crate) struct Cuts {
    /// Bytes at which a table is full.
    pub(crate) target_len: u64,
    /// Where tables of the level below the output begin, in order.
    pub(crate) boundaries: Vec<Boundary>,
    /// Bytes of that level that one table may overlap, so that moving it on stays cheap.
    pub(crate) overlap_max: u64,
    /// Where the first begins and the last ends.
    pub(crate) part: Part,
}

/// The user keys that one of several workers takes of a compaction; by default all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) start: Vec<u8>,
    /// Excluded.
    pub(crate) end: Option<Vec<u8>>,
}

impl Part {
    pub(crate) fn reaches(&self, user: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| user < end)
    }
}

/// A user key at which it is good to end a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) key: Vec<u8>,
    /// Bytes that lie between the boundary before and this one.
    pub(crate) len: u64,
}

/// How many tables' worth of the level below one table may overlap.
const OVERLAP_RATIO: u64 = 10;

impl Cuts {
    /// Tables of `target_len` that end where those of the level below do, if they are half full, and
    /// that overlap few of them.
    pub(crate) fn beside<'t>(
        target_len: u64,
        below: impl IntoIterator<Item = &'t TableMeta>,
    ) -> Self {
        let mut len_before = 0;
        let boundary = |table: &TableMeta| Boundary {
            key: table.smallest().user.to_vec(),
            len: std::mem::replace(&mut len_before, table.weight()),
        };
        Self {
            target_len,
            boundaries: below.into_iter().map(boundary).collect(),
            overlap_max: OVERLAP_RATIO.saturating_mul(target_len),
            part: Part::default(),
        }
    }

    /// The same, for a part of the keys.
    pub(crate) fn within(mut self, part: Part) -> Self {
        self.boundaries
            .retain(|one| one.key > part.start && part.reaches(&one.key));
        Self { part, ..self }
    }
}

/// A table being written; `sstable::TableWriter`, but for tests.
pub(crate) trait NewTable {
    fn add(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<()>;

    fn add_range_tombstone(&mut self, tombstone: &RangeTombstone) -> Result<()>;

    /// Bytes the file would have if it was finished now, about.
    fn estimated_len(&self) -> u64;

    /// The same with the values that it points to.
    fn weight(&self) -> u64 {
        self.estimated_len()
    }

    /// Writes the rest and syncs.
    fn finish(self) -> Result<TableMeta>;
}

/// Makes tables, and unmakes them.
pub(crate) trait NewTables {
    type Table: NewTable;

    fn create(&mut self) -> Result<Self::Table>;

    /// Adds an entry to one of its tables; the value may go elsewhere.
    fn add(&mut self, table: &mut Self::Table, key: InternalKey<'_>, value: &[u8]) -> Result<()> {
        table.add(key, value)
    }

    /// Bytes that went into value logs so far.
    fn values_len(&self) -> u64 {
        0
    }

    /// Writes the rest of the value logs, and syncs them and their names.
    fn finish_values(&mut self) -> Result<Vec<ValueLogMeta>> {
        Ok(Vec::new())
    }

    /// Removes every file made so far.
    fn abandon(&mut self);
}

/// On whose account bytes are written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Paying<'a> {
    pub(crate) rate: &'a RateLimiter,
    pub(crate) io_priority: IoPriority,
    pub(crate) cancelled: &'a AtomicBool,
}

impl Paying<'_> {
    fn take(&self, bytes: u64) {
        self.rate.take(bytes, self.io_priority, self.cancelled);
    }
}

/// The tables being made, one at a time.
pub(crate) struct Outputs<'a, T: NewTables> {
    tables: &'a mut T,
    cuts: &'a Cuts,
    /// Range deletes, for the outputs to share.
    kept: RangeTombstones,
    paying: Paying<'a>,
    /// How many boundaries lie behind.
    passed: usize,
    /// Bytes of the level below that lie beside the present table.
    overlapped: u64,
    /// Where the present table begins.
    lower: Vec<u8>,
    /// `None`: it has no entries yet.
    table: Option<T::Table>,
    /// Bytes of the tables that are finished.
    finished_len: u64,
    /// Bytes of all files that the rate limiter has allowed.
    paid: u64,
    made: Vec<TableMeta>,
}

impl<'a, T: NewTables> Outputs<'a, T> {
    /// `kept` are the range deletes to be shared out.
    pub(crate) fn new(
        tables: &'a mut T,
        cuts: &'a Cuts,
        kept: RangeTombstones,
        paying: Paying<'a>,
    ) -> Self {
        Self {
            tables,
            cuts,
            kept,
            paying,
            passed: 0,
            overlapped: 0,
            lower: cuts.part.start.clone(),
            table: None,
            finished_len: 0,
            paid: 0,
            made: Vec::new(),
        }
    }

    /// Adds an entry behind all others.
    pub(crate) fn add(&mut self, key: InternalKey<'_>, value: &[u8]) -> Result<()> {
        let table = match &mut self.table {
            Some(table) => table,
            none => none.insert(self.tables.create()?),
        };
        self.tables.add(table, key, value)
    }

    /// Before the first change of a user key: ends the present table where it is good to.
    pub(crate) fn cut_before(&mut self, user: &[u8]) -> Result<()> {
        self.pass_boundaries(Some(user))?;
        if self.present_len() >= self.cuts.target_len {
            self.cut(user)?;
        }
        Ok(())
    }

    /// Passes the boundaries up to `user`, cutting at some. Any key will do that lies behind the last
    /// entry; so a range delete is shared out even where there are no entries.
    fn pass_boundaries(&mut self, user: Option<&[u8]>) -> Result<()> {
        let cuts = self.cuts;
        while let Some(boundary) = cuts.boundaries.get(self.passed)
            && user.is_none_or(|user| &boundary.key[..] <= user)
        {
            self.passed += 1;
            self.overlapped += boundary.len;
            // A table half full that ends with one of the level below saves moving that one for
            // the sake of a few keys.
            if self.overlapped > cuts.overlap_max || self.present_len() >= cuts.target_len / 2 {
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

    /// Finishes the present table, which ends before `upper`, if there is anything in it.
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
        self.finished_len += meta.len;
        self.pay_for_written();
        self.made.push(meta);
        Ok(())
    }

    /// Waits until what was written since the last time may be; breaks off when cancelled.
    pub(crate) fn pay(&mut self) -> ControlFlow<()> {
        self.pay_for_written();
        match self.paying.cancelled.load(Ordering::Relaxed) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    fn pay_for_written(&mut self) {
        let present = self.table.as_ref().map_or(0, NewTable::estimated_len);
        let len = self.finished_len + present + self.values_len();
        self.paying.take(len.saturating_sub(self.paid));
        self.paid = self.paid.max(len);
    }

    /// Bytes that went into value logs so far.
    pub(crate) fn values_len(&self) -> u64 {
        self.tables.values_len()
    }

    /// Finishes the last files; all tables, in key order, and all value logs.
    pub(crate) fn finish(mut self) -> Result<(Vec<TableMeta>, Vec<ValueLogMeta>)> {
        // ORDER: a repair without a manifest takes a flush whose table is whole for done.
        let value_logs = self.tables.finish_values()?;
        self.pass_boundaries(None)?;
        self.finish_table(self.cuts.part.end.as_deref())?;
        Ok((self.made, value_logs))
    }
}
