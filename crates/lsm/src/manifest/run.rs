//! Sorted runs: non-overlapping tables in key order, which form a level or an L0 sublevel.

use std::cmp::Ordering;
use std::ops::{Bound, Range};
use std::sync::Arc;

use crate::manifest::table::Table;
use crate::util::bytes::{common_prefix, head, starts_with};

/// Tables in key order that do not overlap. No user key lies in two of them.
#[derive(Debug, Default)]
pub(crate) struct SortedRun {
    tables: Vec<Arc<Table>>,
    fences: Fences,
    /// The tables with range tombstones, in the same order. Usually empty.
    range_deletes: Vec<Arc<Table>>,
    len: u64,
}

/// The error for tables that overlap within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Overlap;

impl SortedRun {
    /// Creates a run from tables in any order.
    pub(crate) fn new(mut tables: Vec<Arc<Table>>) -> Result<Self, Overlap> {
        tables.sort_unstable_by(|a, b| a.smallest().cmp(&b.smallest()));
        Self::of_sorted(tables)
    }

    fn of_sorted(tables: Vec<Arc<Table>>) -> Result<Self, Overlap> {
        let apart = |pair: &[Arc<Table>]| !pair[0].reaches(pair[1].smallest().user);
        if !tables.windows(2).all(apart) {
            return Err(Overlap);
        }
        Ok(Self {
            fences: Fences::new(&tables),
            range_deletes: tables
                .iter()
                .filter(|table| table.range_deletes > 0)
                .map(Arc::clone)
                .collect(),
            len: tables.iter().map(|table| table.weight()).sum(),
            tables,
        })
    }

    /// A copy of this run without the tables selected by `goes`, and with the sorted tables
    /// `added`.
    pub(crate) fn with(
        &self,
        added: Vec<Arc<Table>>,
        goes: impl Fn(&Table) -> bool,
    ) -> Result<Self, Overlap> {
        let mut tables = Vec::with_capacity(self.tables.len() + added.len());
        let mut added = added.into_iter().peekable();
        for table in self.tables.iter().filter(|table| !goes(table)) {
            while let Some(new) = added.next_if(|new| new.smallest() < table.smallest()) {
                tables.push(new);
            }
            tables.push(Arc::clone(table));
        }
        tables.extend(added);
        Self::of_sorted(tables)
    }

    pub(crate) fn tables(&self) -> &[Arc<Table>] {
        &self.tables
    }

    /// The total weight of the tables.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The table whose key range contains `user`.
    #[inline]
    pub(crate) fn table_for(&self, user: &[u8]) -> Option<&Arc<Table>> {
        let index = self.fences.first_reaching(user, &self.tables);
        let table = self.tables.get(index)?;
        self.fences.begins_by(index, user, table).then_some(table)
    }

    /// The tables that may hold user keys from `start` up to `end`.
    pub(crate) fn overlapping(&self, start: &[u8], end: Bound<&[u8]>) -> &[Arc<Table>] {
        &self.tables[self.positions(start, end)]
    }

    /// The indexes of the [overlapping](SortedRun::overlapping) tables.
    pub(crate) fn positions(&self, start: &[u8], end: Bound<&[u8]>) -> Range<usize> {
        let first = self.fences.first_reaching(start, &self.tables);
        let (Bound::Included(key) | Bound::Excluded(key)) = end else {
            return first..self.tables.len();
        };
        // Of the tables that reach the end, only the first can begin before it.
        let last = self.fences.first_reaching(key, &self.tables).max(first);
        let reaching = &self.tables[last..self.tables.len().min(last + 1)];
        first..last + overlapping_from(reaching, end).len()
    }

    /// Like [`SortedRun::overlapping`], but only the tables with range tombstones.
    pub(crate) fn range_deletes(&self, start: &[u8], end: Bound<&[u8]>) -> &[Arc<Table>] {
        overlapping_in(&self.range_deletes, start, end)
    }
}

/// Like [`SortedRun::overlapping`], for tables that could form a run.
#[inline]
pub(super) fn overlapping_in<'a>(
    tables: &'a [Arc<Table>],
    start: &[u8],
    end: Bound<&[u8]>,
) -> &'a [Arc<Table>] {
    let first = tables.partition_point(|table| !table.reaches(start));
    overlapping_from(&tables[first..], end)
}

fn overlapping_from<'a>(tables: &'a [Arc<Table>], end: Bound<&[u8]>) -> &'a [Arc<Table>] {
    let len = tables.partition_point(|table| {
        let smallest = table.smallest().user;
        match end {
            Bound::Included(end) => smallest <= end,
            Bound::Excluded(end) => smallest < end,
            Bound::Unbounded => true,
        }
    });
    &tables[..len]
}

/// Fence keys: eight bytes of each table's first and last key, stored contiguously.
///
/// A search among thousands of tables then touches few cache lines, whereas each full key is three
/// pointers away. The eight bytes are those after the run's common prefix.
#[derive(Debug, Default)]
struct Fences {
    common: Vec<u8>,
    firsts: Vec<u64>,
    lasts: Vec<u64>,
}

impl Fences {
    fn new(tables: &[Arc<Table>]) -> Self {
        let (Some(first), Some(last)) = (tables.first(), tables.last()) else {
            return Self::default();
        };
        let (first, last) = (first.smallest().user, last.largest().user);
        let common = common_prefix(first, last);
        let firsts = tables
            .iter()
            .map(|table| head(table.smallest().user, common));
        let lasts = tables
            .iter()
            .map(|table| head(table.largest().user, common));
        Self {
            common: first[..common].to_vec(),
            firsts: firsts.collect(),
            lasts: lasts.collect(),
        }
    }

    /// The index of the first table that ends at or after `user`, or the number of tables if there
    /// is none.
    #[inline]
    fn first_reaching(&self, user: &[u8], tables: &[Arc<Table>]) -> usize {
        if !starts_with(user, &self.common) {
            let before_all = user < &*self.common;
            return if before_all { 0 } else { tables.len() };
        }
        let wanted = head(user, self.common.len());
        let begin = self.lasts.partition_point(|last| *last < wanted);
        let same = self.lasts[begin..].partition_point(|last| *last == wanted);
        let undecided = &tables[begin..begin + same];
        begin + undecided.partition_point(|table| !table.reaches(user))
    }

    /// Whether `table`, at position `index`, starts at or before `user`.
    #[inline]
    fn begins_by(&self, index: usize, user: &[u8], table: &Table) -> bool {
        if starts_with(user, &self.common) {
            match self.firsts[index].cmp(&head(user, self.common.len())) {
                Ordering::Less => return true,
                Ordering::Greater => return false,
                Ordering::Equal => {}
            }
        }
        table.smallest().user <= user
    }
}
