//! Collects the inputs of a compaction that passes through several levels.
//!
//! # Invariants
//! - `stack-1`: a table goes down only together with every table that it overlaps in the levels that
//!   it passes or enters. Otherwise an older change would end up above a newer one.

use std::sync::Arc;

use crate::compaction::plan::{InProgress, Span};
use crate::injected_bugs::TierPlant;
use crate::manifest::{BOTTOM, LEVELS, Table, Version};

/// A table of L1 to L5, and the tables below it that would be merged with it.
#[derive(Clone, Debug)]
pub(super) struct Stack<'a> {
    version: &'a Version,
    /// The tables of each level, in key order.
    tables: [Vec<&'a Arc<Table>>; LEVELS],
    /// The lowest level so far, which would receive the output.
    level: usize,
    span: Span<'a>,
    weight: u64,
}

impl<'a> Stack<'a> {
    pub(super) fn new(version: &'a Version, level: usize, table: &'a Arc<Table>) -> Self {
        let mut tables: [Vec<_>; LEVELS] = Default::default();
        tables[level].push(table);
        Self {
            version,
            tables,
            level,
            span: Span::of(table),
            weight: table.weight(),
        }
    }

    /// Extends the stack by the next level while `wanted` agrees. It receives the stack so far, and
    /// the tables that the next level would add.
    #[must_use]
    pub(super) fn down_while(mut self, wanted: impl Fn(&Self, &[Arc<Table>]) -> bool) -> Self {
        while self.level < BOTTOM {
            let below = self.overlapping(self.level + 1, self.span);
            if !wanted(&self, below) {
                break;
            }
            self.level += 1;
            // INVARIANT stack-1
            self.tables[self.level].extend(below);
            self.weight += weight(below);
            self.span = Span::of_all(below).map_or(self.span, |below| below.union(self.span));
        }
        self
    }

    /// Adds the idle tables from the level `top` down that need no further table to go with them,
    /// up to a total of `weight_max` bytes.
    #[must_use]
    pub(super) fn with_neighbours(
        mut self,
        top: usize,
        running: &InProgress,
        weight_max: u64,
    ) -> Self {
        for level in (top..self.level).rev() {
            for table in self.overlapping(level, self.span) {
                let is_taken = |level, table| self.position(level, table).is_ok();
                // INVARIANT stack-1
                let is_supported = (level + 1..=self.level).all(|lower| {
                    let mut below = self.overlapping(lower, Span::of(table)).iter();
                    below.all(|table| is_taken(lower, table))
                });
                if let Err(at) = self.position(level, table)
                    && is_supported
                    && !running.is_busy(table)
                    && self.weight + table.weight() <= weight_max
                {
                    self.tables[level].insert(at, table);
                    self.weight += table.weight();
                }
            }
        }
        self
    }

    /// The lowest level of the stack.
    pub(super) fn level(&self) -> usize {
        self.level
    }

    pub(super) fn weight(&self) -> u64 {
        self.weight
    }

    /// The weight of the bottom-level tables in the stack's key range, whether or not it has them.
    pub(super) fn weight_at_bottom(&self) -> u64 {
        weight(self.overlapping(BOTTOM, self.span))
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &'a Arc<Table>> {
        self.tables_above(LEVELS)
    }

    pub(super) fn tables_above(&self, level: usize) -> impl Iterator<Item = &'a Arc<Table>> {
        self.tables[..level].iter().flatten().copied()
    }

    /// The tables by level, as the inputs of a plan.
    pub(super) fn inputs(&self) -> Vec<(usize, Vec<Arc<Table>>)> {
        let cloned = |tables: &Vec<&Arc<Table>>| tables.iter().copied().cloned().collect();
        let mut inputs: Vec<_> = self.tables.iter().map(cloned).enumerate().collect();
        if TierPlant::SkippedTier.is_planted() {
            let top = self.tables.iter().position(|tables| !tables.is_empty());
            inputs.retain(|(level, _)| Some(*level) == top || *level == self.level);
        }
        inputs
    }

    fn position(&self, level: usize, table: &Table) -> Result<usize, usize> {
        self.tables[level].binary_search_by(|taken| taken.smallest().cmp(&table.smallest()))
    }

    fn overlapping(&self, level: usize, span: Span<'_>) -> &'a [Arc<Table>] {
        self.version.level(level).overlapping(span.start, span.end)
    }
}

/// The total [weight](crate::sstable::TableMeta::weight) of some tables.
pub(super) fn weight(tables: &[Arc<Table>]) -> u64 {
    tables.iter().map(|table| table.weight()).sum()
}
