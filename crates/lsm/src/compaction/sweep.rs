//! Picks the compactions of a sweep, which rewrites the tables that a [survey](super::survey) found
//! to hold much dead data.
//!
//! A dead entry disappears when it is merged with the change that hides it. A sweep therefore moves
//! the tables above a target down, highest level first, until the target itself has been rewritten.
//! It ignores tables that are newer than the survey, so it ends even if writes resume.

use std::sync::Arc;

use crate::compaction::plan::{CompactionKind, CompactionPlan, Span};
use crate::compaction::policy::Picker;
use crate::key::SeqNo;
use crate::manifest::{BOTTOM, Table};

impl Picker<'_> {
    /// Plans the next step of the sweep, if a target remains.
    pub(super) fn pick_sweep(&self) -> Option<CompactionPlan> {
        let survey = self.running.surveys.last.as_ref()?;
        // The changes that hide the targets' entries may be in the memtable that is being flushed.
        if self.is_flushing || !survey.has_targets() {
            return None;
        }
        let tables = self.version.tables();
        tables
            .filter(|(_, table)| survey.targets.contains(&table.number))
            .find_map(|(level, target)| self.sweep_towards(level, target, survey.at))
    }

    fn sweep_towards(
        &self,
        level: usize,
        target: &Arc<Table>,
        upto: SeqNo,
    ) -> Option<CompactionPlan> {
        let (kind, span) = (CompactionKind::Sweep, Span::of(target));
        let wanted = |table: &Table| table.first_seq <= upto && Span::of(table).overlaps(span);
        let highest = (0..=level).find(|above| {
            let mut tables = self.version.overlapping(*above, span.start, span.end);
            tables.any(|table| wanted(table))
        });
        match highest? {
            0 => self.first_from_l0(kind, wanted),
            BOTTOM => self.in_place(target, kind),
            above => self.first_from_level(above, kind, wanted),
        }
    }
}
