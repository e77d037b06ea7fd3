//! Selects the memtables, tables and entries that an iterator of changes reads.

use std::collections::BTreeSet;
use std::ops::{Bound, Range, RangeInclusive};

use ringwood_env::UnixMillis;

use crate::files::FileNumber;
use crate::injected_bugs::ChangesPlant;
use crate::iter;
use crate::key::{InternalKey, Kind, SeqNo, split_deadline};
use crate::manifest::{Table, end_of};
use crate::memtable::Memtable;
use crate::store::view::View;

/// The entries that count as changed.
#[derive(Clone, Debug)]
pub(crate) struct ChangeFilter {
    pub(super) after: SeqNo,
    /// Older values count too if they expire within these times.
    pub(super) expiring: Option<RangeInclusive<UnixMillis>>,
}

impl ChangeFilter {
    pub(crate) fn accepts(&self, key: InternalKey<'_>, stored: &[u8]) -> bool {
        key.seq() > self.after
            || matches!(key.kind(), Kind::PutExpiring | Kind::PointerExpiring)
                && self.overlaps(split_deadline(stored).map(|(deadline, _)| (deadline, deadline)))
    }

    /// Whether the given earliest and latest deadline overlap `expiring`.
    fn overlaps(&self, deadlines: Option<(UnixMillis, UnixMillis)>) -> bool {
        let both = self.expiring.as_ref().zip(deadlines);
        both.is_some_and(|(times, (least, greatest))| {
            least.max(*times.start()) <= greatest.min(*times.end())
        })
    }

    fn may_expire(&self, table: &Table) -> bool {
        self.overlaps(table.deadlines)
            && self.expiring.as_ref().is_some_and(|times| {
                let histogram = &table.expiry_histogram;
                let after = times.start().checked_sub(1);
                after.is_none_or(|after| histogram.may_expire_within(after, *times.end()))
            })
    }
}

/// The sources that may hold an entry that a [`ChangeFilter`] accepts, or a change that hides one.
pub(crate) struct Selection {
    after: SeqNo,
    /// The tables with expiring values, and those that may hold newer changes to their keys.
    for_expiry: BTreeSet<FileNumber>,
    has_all_memtables: bool,
}

impl Selection {
    pub(super) fn new(filter: &ChangeFilter, view: &View, first: &[u8], end: Bound<&[u8]>) -> Self {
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

    /// INVARIANT changes-1
    pub(crate) fn has_table(&self, table: &Table) -> bool {
        let newest = match ChangesPlant::SkippedTable.is_planted() {
            true => table.first_seq,
            false => table.last_seq,
        };
        newest > self.after || self.for_expiry.contains(&table.number)
    }

    /// INVARIANT changes-1
    pub(crate) fn has_memtable(&self, memtable: &Memtable) -> bool {
        self.has_all_memtables || memtable.last_seq() > Some(self.after)
    }
}

/// Returns the union of the visible range tombstones above `after`, within the bounds of `view`.
pub(super) fn range_deletes(view: &iter::View, after: SeqNo) -> Vec<Range<Vec<u8>>> {
    let successor = |key: &[u8]| [key, &[0]].concat();
    let lower = match &view.lower {
        Bound::Included(key) => key.clone(),
        Bound::Excluded(key) => successor(key),
        Bound::Unbounded => Vec::new(),
    };
    let upper = match &view.upper {
        Bound::Included(key) => Some(successor(key)),
        Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    let mut ranges: Vec<_> = (view.tombstones.iter())
        .flat_map(|set| set.clip(&lower, upper.as_deref()))
        .filter(|fragment| fragment.newest(view.at) > Some(after))
        .map(|fragment| fragment.start.to_vec()..fragment.end.to_vec())
        .collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches && next.end > kept.end {
            kept.end = std::mem::take(&mut next.end);
        }
        touches
    });
    ranges
}
