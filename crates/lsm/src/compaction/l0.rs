//! Picks compactions for L0, whose tables can overlap.
//!
//! A table may leave L0 only together with every older table that it overlaps. Otherwise an older
//! change would hide a newer one. A pick therefore starts from a table in a high sublevel and adds
//! the overlapping tables of each lower sublevel.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::compaction::plan::{CompactionKind, CompactionPlan, Span};
use crate::compaction::policy::Picker;
use crate::injected_bugs::{Plant, is_planted};
use crate::manifest::Table;

/// The minimum number of sublevels that an intra-L0 compaction must merge.
const INTRA_DEPTH_MIN: usize = 3;
/// An intra-L0 compaction runs when L0 has this many more sublevels than the compaction trigger.
const INTRA_EXCESS: usize = 2;
/// A stall is near once at most one in this many of the allowed sublevels is left.
const NEAR_STALL_ONE_IN: usize = 8;
/// The preferred maximum input of a merge before a stall, in tables. Flushes wait for that merge.
const RELIEF_TABLES_MAX: u64 = 8;

impl<'a> Picker<'a> {
    /// Picks a compaction from L0 into the base level: the deepest stack of idle tables, and among
    /// those the one with the lowest write amplification.
    pub(super) fn pick_l0(&self) -> Option<CompactionPlan> {
        let sublevels = self.version.sublevels();
        (0..sublevels.len()).rev().find_map(|top| {
            let seeds = sublevels[top].tables().iter();
            let plans =
                seeds.filter_map(|seed| self.down_from_l0(seed, top, CompactionKind::Leveled));
            plans.min_by(|a, b| self.cost(a).total_cmp(&self.cost(b)))
        })
    }

    /// Plans to compact `seed`, a table in sublevel `top`, into the base level.
    fn down_from_l0(
        &self,
        seed: &'a Arc<Table>,
        top: usize,
        kind: CompactionKind,
    ) -> Option<CompactionPlan> {
        let taken = self.with_all_below(seed, top)?;
        let span = Span::of_all(taken.iter().copied())?;
        let base = self.shape.base;
        let below: Vec<_> = self.overlapping(base, span).collect();
        if taken.len() == 1 && below.is_empty() && self.may_move(seed, base) {
            let inputs = vec![(0, cloned(&taken))];
            return self.admitted(CompactionKind::TrivialMove, inputs, base);
        }
        let rewritten = Span::of_all(below.iter().copied());
        let rewritten = rewritten.map_or(span, |below| below.union(span));
        let below_len: u64 = below.iter().map(|table| table.len).sum();
        let plan = |len_max| {
            let mut taken = taken.clone();
            self.take_along(&mut taken, rewritten, len_max);
            self.admitted(
                kind,
                vec![(0, cloned(&taken)), (base, cloned(&below))],
                base,
            )
        };
        // Try all tables first: with tombstones, their output can be smaller than that of a subset.
        plan(u64::MAX).or_else(|| plan(self.space_left?.saturating_sub(below_len)))
    }

    /// Plans to compact the newest L0 table that is `wanted` and available.
    pub(super) fn first_from_l0(
        &self,
        kind: CompactionKind,
        wanted: impl Fn(&Table) -> bool,
    ) -> Option<CompactionPlan> {
        let sublevels = self.version.sublevels().iter().enumerate().rev();
        sublevels
            .flat_map(|(top, run)| run.tables().iter().map(move |table| (top, table)))
            .filter(|(_, table)| wanted(table))
            .find_map(|(top, table)| self.down_from_l0(table, top, kind))
    }

    /// `seed` with all older tables that must accompany it, or `None` if one of them is busy.
    fn with_all_below(&self, seed: &'a Arc<Table>, top: usize) -> Option<Vec<&'a Arc<Table>>> {
        let mut taken = vec![seed];
        let mut span = Span::of(seed);
        for run in self.version.sublevels()[..top].iter().rev() {
            let older = run.overlapping(span.start, span.end);
            taken.extend(older);
            if !is_planted(Plant::OlderLeftInL0) {
                span = Span::of_all(older).map_or(span, |older| older.union(span));
            }
        }
        let free = taken.iter().all(|table| !self.running.is_busy(table));
        free.then_some(taken)
    }

    /// Adds L0 tables that lie within the range being rewritten, up to a total of `len_max` bytes.
    fn take_along(&self, taken: &mut Vec<&'a Arc<Table>>, rewritten: Span<'_>, len_max: u64) {
        let sublevels = self.version.sublevels();
        let mut len = taken.iter().map(|table| table.len).sum::<u64>();
        for (i, run) in sublevels.iter().enumerate() {
            for table in run.overlapping(rewritten.start, rewritten.end) {
                let span = Span::of(table);
                let is_taken = |other| taken.iter().any(|table| Arc::ptr_eq(table, other));
                let mut older = sublevels[..i]
                    .iter()
                    .flat_map(|run| run.overlapping(span.start, span.end));
                if span.is_within(rewritten)
                    && len + table.len <= len_max
                    && !self.running.is_busy(table)
                    && !is_taken(table)
                    && older.all(is_taken)
                {
                    len += table.len;
                    taken.push(table);
                }
            }
        }
    }

    /// Bytes rewritten per byte that leaves L0.
    fn cost(&self, plan: &CompactionPlan) -> f64 {
        let leaving: u64 = plan.inputs[0].1.iter().map(|table| table.weight()).sum();
        let all: u64 = plan.tables().map(|table| table.weight()).sum();
        all as f64 / leaving.max(1) as f64
    }

    /// Picks an intra-L0 compaction if L0 stalls writes, or will do so after a few more flushes.
    pub(crate) fn pick_before_stall(&self) -> Option<CompactionPlan> {
        let stop = self.options.l0_stop;
        if self.version.sublevels().len() < stop - stop / NEAR_STALL_ONE_IN {
            return None;
        }
        let len_max = self.options.table_len.saturating_mul(RELIEF_TABLES_MAX);
        let pick = |picker: &Self| {
            let plan = picker.pick_intra_l0();
            plan.filter(|plan| depth(plan) >= INTRA_DEPTH_MIN)
        };
        pick(&self.clone().within(len_max)).or_else(|| pick(self))
    }

    /// Picks a merge of the latest flushes. In a deep tree, L0 collects several such runs before it goes
    /// down, and lookups still search few sublevels.
    pub(super) fn pick_l0_tier(&self) -> Option<CompactionPlan> {
        let flushes = self.options.l0_trigger.saturating_add(INTRA_EXCESS);
        self.pick_intra_l0().filter(|plan| depth(plan) >= flushes)
    }

    /// Picks an intra-L0 compaction, which merges several sublevels into one. It is used when L0 is
    /// deep and no worker is free, or the base level is busy or too large for the free space.
    ///
    /// The inputs are all tables of one range of sequence numbers. Every other table is entirely
    /// older or entirely newer, and so stays below or above the output.
    pub(super) fn pick_intra_l0(&self) -> Option<CompactionPlan> {
        if self.version.sublevels().len() < self.options.l0_trigger.saturating_add(INTRA_EXCESS) {
            return None;
        }
        let sublevels = self.version.sublevels().iter().enumerate();
        let mut tables: Vec<_> = sublevels
            .flat_map(|(sublevel, run)| run.tables().iter().map(move |table| (sublevel, table)))
            .collect();
        tables.sort_unstable_by_key(|(_, table)| Reverse((table.last_seq, table.number)));
        let is_free = |at: &usize| !self.running.is_busy(tables[*at].1);
        let cuts = cuts(tables.iter().map(|(_, table)| *table));
        let begin = (0..tables.len()).find(|at| cuts[*at] && is_free(at))?;
        // A damaged table can block the way down for good. L0 must then stay shallow at any size.
        let len_max = match self.running.obstacle() {
            Some(_) => self.space_left.unwrap_or(u64::MAX),
            None => self.len_max(),
        };
        // Choose the end of the range that writes the fewest bytes per sublevel removed.
        let (mut len, mut depth) = (0, BTreeSet::new());
        let mut best = None;
        for at in (begin..tables.len()).take_while(is_free) {
            let (sublevel, table) = tables[at];
            len += table.len;
            depth.insert(sublevel);
            if len > len_max {
                break;
            }
            if cuts[at + 1] && depth.len() >= INTRA_DEPTH_MIN {
                let cost = len as f64 / (depth.len() - 1) as f64;
                if best.is_none_or(|(_, least)| cost <= least) {
                    best = Some((at + 1, cost));
                }
            }
        }
        let (end, _) = best?;
        let chosen = tables[begin..end].iter();
        let inputs = vec![(0, chosen.map(|(_, table)| Arc::clone(table)).collect())];
        self.admitted(CompactionKind::IntraL0, inputs, 0)
    }
}

/// The most inputs that overlap at one key. The disjoint outputs of an earlier merge can lie in
/// different sublevels, but merging them again would gain nothing.
fn depth(plan: &CompactionPlan) -> usize {
    let depths = plan.tables().map(|table| {
        let start = Span::of(table).start;
        let key = Span {
            start,
            end: Bound::Included(start),
        };
        let stack = plan.tables().filter(|other| Span::of(other).overlaps(key));
        stack.count()
    });
    depths.max().unwrap_or(0)
}

/// For L0 tables in newest-first order, the positions (including both ends) that separate newer
/// from older tables. Tables with overlapping sequence numbers cannot be separated.
fn cuts<'a>(tables: impl Iterator<Item = &'a Arc<Table>>) -> Vec<bool> {
    let mut oldest_so_far = None;
    let mut cuts: Vec<_> = tables
        .map(|table| {
            let is_cut = oldest_so_far.is_none_or(|oldest| oldest > table.last_seq);
            oldest_so_far = Some(oldest_so_far.map_or(table.first_seq, |o| table.first_seq.min(o)));
            is_cut
        })
        .collect();
    cuts.push(true);
    cuts
}

fn cloned(tables: &[&Arc<Table>]) -> Vec<Arc<Table>> {
    tables.iter().map(|table| Arc::clone(table)).collect()
}
