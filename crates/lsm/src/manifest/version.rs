//! Versions: immutable sets of one keyspace's tables, arranged in levels. A reader holds a version
//! for the duration of its read.
//!
//! # Invariants
//! - `levels-1`: the tables of a level below L0, and of an L0 sublevel, are in key order and share
//!   no user key.
//! - `levels-2`: of two overlapping L0 tables, the one with the newer changes is in the higher
//!   sublevel. The newest change to a key is therefore in the first table of
//!   [`Version::tables_for`] that contains the key.

use std::array;
use std::ops::Bound;
use std::sync::Arc;

use crate::files::FileNumber;
use crate::manifest::run::{Overlap, SortedRun, overlapping_in};
use crate::manifest::table::Table;
use crate::manifest::value_logs::ValueLogs;
use crate::manifest::{BOTTOM, LEVELS};

/// An immutable set of one keyspace's tables. A change creates a new version that shares the
/// unchanged levels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Version {
    /// L0 from its oldest sublevel to its newest.
    sublevels: Vec<Arc<SortedRun>>,
    /// L1 to L6.
    levels: [Arc<SortedRun>; BOTTOM],
    value_logs: Arc<ValueLogs>,
}

impl Version {
    /// Builds a version from tables and their levels.
    ///
    /// # Errors
    /// [`Overlap`] if the tables violate an invariant.
    pub(crate) fn load(
        tables: impl IntoIterator<Item = (usize, Arc<Table>)>,
    ) -> Result<Self, Overlap> {
        let mut by_level: [Vec<_>; LEVELS] = array::from_fn(|_| Vec::new());
        for (level, table) in tables {
            by_level[level].push(table);
        }
        let [l0, lower @ ..] = by_level;
        let mut levels = Vec::with_capacity(lower.len());
        for tables in lower {
            levels.push(Arc::new(SortedRun::new(tables)?));
        }
        Ok(Self {
            sublevels: sublevels(l0)?,
            levels: array::from_fn(|i| Arc::clone(&levels[i])),
            value_logs: Arc::default(),
        })
    }

    /// This version with tables added and removed, each with its level.
    ///
    /// # Panics
    /// If the result violates an invariant. Compactions are planned so that it cannot.
    #[must_use]
    pub(crate) fn with(
        &self,
        added: &[(usize, Arc<Table>)],
        removed: &[(usize, FileNumber)],
    ) -> Self {
        self.try_with(added, removed)
            .expect("levels-1, levels-2: a change keeps levels in order")
    }

    /// The same tables, with the value logs that they point into.
    #[must_use]
    pub(crate) fn pointing_into(self, value_logs: ValueLogs) -> Self {
        Self {
            value_logs: Arc::new(value_logs),
            ..self
        }
    }

    pub(crate) fn value_logs(&self) -> &ValueLogs {
        &self.value_logs
    }

    fn try_with(
        &self,
        added: &[(usize, Arc<Table>)],
        removed: &[(usize, FileNumber)],
    ) -> Result<Self, Overlap> {
        let mut version = self.clone();
        for level in 0..LEVELS {
            let mut new: Vec<_> = at_level(added, level).map(Arc::clone).collect();
            let mut gone: Vec<_> = at_level(removed, level).copied().collect();
            if new.is_empty() && gone.is_empty() {
                continue;
            }
            gone.sort_unstable();
            let goes = |table: &Table| gone.binary_search(&table.number).is_ok();
            if level == 0 {
                new.extend(self.l0().filter(|table| !goes(table)).map(Arc::clone));
                version.sublevels = sublevels(new)?;
            } else {
                new.sort_unstable_by(|a, b| a.smallest().cmp(&b.smallest()));
                version.levels[level - 1] = Arc::new(self.level(level).with(new, goes)?);
            }
        }
        Ok(version)
    }

    /// L0 from its oldest sublevel to its newest.
    pub(crate) fn sublevels(&self) -> &[Arc<SortedRun>] {
        &self.sublevels
    }

    /// A level below L0.
    ///
    /// # Panics
    /// For L0, which consists of several runs.
    pub(crate) fn level(&self, level: usize) -> &Arc<SortedRun> {
        &self.levels[level - 1]
    }

    /// All runs from newest to oldest: the L0 sublevels from the top, then L1 to L6.
    pub(crate) fn runs(&self) -> impl DoubleEndedIterator<Item = &Arc<SortedRun>> {
        self.sublevels.iter().rev().chain(&self.levels)
    }

    /// The tables that may hold a change to `user`, newest first.
    pub(crate) fn tables_for<'a>(&'a self, user: &[u8]) -> impl Iterator<Item = &'a Arc<Table>> {
        // Most levels are empty, and searching one costs more than this check.
        let runs = self.runs().filter(|run| !run.tables().is_empty());
        runs.filter_map(move |run| run.table_for(user))
    }

    /// Estimates the number of tables that a lookup searches, from one key of the newest run.
    pub(crate) fn lookup_depth(&self) -> usize {
        let middle = |run: &Arc<SortedRun>| run.tables().get(run.tables().len() / 2).cloned();
        let newest = self.runs().find_map(middle);
        newest.map_or(0, |table| self.tables_for(table.smallest().user).count())
    }

    /// The tables whose range tombstones may overlap the range from `start` to `end`.
    pub(crate) fn range_delete_tables<'a>(
        &'a self,
        start: &'a [u8],
        end: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = &'a Arc<Table>> {
        self.runs()
            .flat_map(move |run| run.range_deletes(start, end))
    }

    /// Tables of a level that may hold user keys from `start` up to `end`.
    pub(crate) fn overlapping<'a>(
        &'a self,
        level: usize,
        start: &'a [u8],
        end: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = &'a Arc<Table>> {
        self.runs_of(level)
            .iter()
            .flat_map(move |run| run.overlapping(start, end))
    }

    /// Whether a level below `level` may hold a change to `user`.
    #[cfg(test)]
    pub(crate) fn has_below(&self, level: usize, user: &[u8]) -> bool {
        self.levels[level..]
            .iter()
            .any(|run| run.table_for(user).is_some())
    }

    /// Every table with its level.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        (0..LEVELS).flat_map(|level| {
            let runs = self.runs_of(level).iter();
            runs.flat_map(move |run| run.tables().iter().map(move |table| (level, table)))
        })
    }

    /// The tables of L0, grouped by sublevel.
    pub(crate) fn l0(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.sublevels.iter().flat_map(|run| run.tables())
    }

    /// [Weight](crate::sstable::TableMeta::weight) of a level's tables.
    pub(crate) fn level_len(&self, level: usize) -> u64 {
        self.runs_of(level).iter().map(|run| run.len()).sum()
    }

    /// [Weight](crate::sstable::TableMeta::weight) of all tables.
    pub(crate) fn weight(&self) -> u64 {
        self.runs().map(|run| run.len()).sum()
    }

    fn runs_of(&self, level: usize) -> &[Arc<SortedRun>] {
        match level {
            0 => &self.sublevels,
            _ => &self.levels[level - 1..level],
        }
    }
}

fn at_level<T>(items: &[(usize, T)], level: usize) -> impl Iterator<Item = &T> {
    items
        .iter()
        .filter(move |(at, _)| *at == level)
        .map(|(_, item)| item)
}

/// INVARIANT levels-2: places each table just above the highest older table that it overlaps.
fn sublevels(mut tables: Vec<Arc<Table>>) -> Result<Vec<Arc<SortedRun>>, Overlap> {
    tables.sort_unstable_by_key(|table| (table.last_seq, table.number));
    let mut runs: Vec<Vec<Arc<Table>>> = Vec::new();
    for table in tables {
        let end = end_of(&table);
        let start = table.smallest().user;
        let mut above = 0;
        for (i, run) in runs.iter().enumerate() {
            let older = overlapping_in(run, start, end);
            // An overlapping table must be entirely older, or there is no valid order.
            if older.iter().any(|older| older.last_seq >= table.first_seq) {
                return Err(Overlap);
            }
            if !older.is_empty() {
                above = i + 1;
            }
        }
        if above == runs.len() {
            runs.push(Vec::new());
        }
        let at = runs[above].partition_point(|other| !other.reaches(start));
        runs[above].insert(at, table);
    }
    runs.into_iter()
        .map(|run| SortedRun::new(run).map(Arc::new))
        .collect()
}

/// The upper bound of a table's keys.
pub(crate) fn end_of(table: &Table) -> Bound<&[u8]> {
    let user = table.largest().user;
    if table.largest_is_excluded() {
        Bound::Excluded(user)
    } else {
        Bound::Included(user)
    }
}

#[cfg(test)]
mod tests;
