//! Selects the memtables and tables that an iterator of [changes](crate::read::changes) reads.
//!
//! The iterator must cost as much as the changes, and not as much as the data. It therefore skips every source
//! whose entries are all older than the position. A consumer that also wants expired keys needs more sources:
//!
//! 1. An old table is read if one of its values may have expired since the position.
//! 2. A later put can have replaced that value, so the key has not expired. The tables that overlap the
//!    old one and may be newer are therefore read too, and so are all memtables.
//!
//! For example, the position is 100, and `a` has a TTL in a table with the numbers 1 to 50. A table with the
//! numbers 51 to 90 overwrites `a`. Without that second table, the iterator would report that `a` has expired.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::files::FileNumber;
use crate::injected_bugs::ChangesPlant;
use crate::iter::ChangeFilter;
use crate::key::SeqNo;
use crate::manifest::{Table, end_of};
use crate::memtable::Memtable;
use crate::store::view::View;

/// The sources that may hold an entry that a [`ChangeFilter`] accepts, or a change that hides one.
pub(crate) struct Selection {
    /// The sequence number of the position. Entries above it are changes.
    pub(crate) after: SeqNo,
    /// The tables with expiring values, and those that may hold newer changes to their keys.
    for_expiry: BTreeSet<FileNumber>,
    /// Whether a memtable without changes may hold an expired value, or hide one.
    has_all_memtables: bool,
}

impl Selection {
    /// Selects the sources of `view` for the keys from `first` up to `end`.
    pub(crate) fn new(filter: &ChangeFilter, view: &View, first: &[u8], end: Bound<&[u8]>) -> Self {
        let runs = || view.version.runs();
        let in_range = runs().flat_map(|run| run.overlapping(first, end));
        let mut for_expiry = BTreeSet::new();
        for table in in_range.filter(|table| filter.may_expire(table)) {
            let beside =
                runs().flat_map(|run| run.overlapping(table.smallest().user, end_of(table)));
            let newer = beside.filter(|other| other.last_seq >= table.first_seq);
            for_expiry.extend(newer.map(|other| other.number));
        }
        let mut memtables = view.memtables();
        Self {
            after: filter.after,
            has_all_memtables: !for_expiry.is_empty()
                || memtables.any(|one| filter.overlaps(one.table.deadlines())),
            for_expiry,
        }
    }

    /// Returns whether the iterator must read `table`.
    ///
    /// INVARIANT since-1: a skipped table has no entry above the position, and hides no expired value.
    pub(crate) fn has_table(&self, table: &Table) -> bool {
        if self.for_expiry.contains(&table.number) {
            return true;
        }
        if ChangesPlant::SkippedTable.is_planted() {
            return table.first_seq > self.after;
        }
        table.last_seq > self.after
    }

    /// Returns whether the iterator must read `memtable`.
    ///
    /// INVARIANT since-1: a skipped memtable has no entry above the position, and hides no expired value.
    pub(crate) fn has_memtable(&self, memtable: &Memtable) -> bool {
        self.has_all_memtables || memtable.last_seq() > Some(self.after)
    }
}
