//! Which values move to a new value log. Pure, as all of the policy.
//!
//! Compactions copy pointers, and leave values where they are, but for two reasons:
//!
//! - *Gathering.* With each level that they go down, the keys of a log are spread among ten times as many
//!   others. Values that would become too thin are gathered into a log of their new neighbourhood. So a scan
//!   finds its values in few logs, and few tables point into a log, however large the store is.
//! - *Collecting.* While a keyspace has more garbage than it may, the tables that point into the log that is cheapest
//!   to empty are rewritten in place, and their values move out.
//!
//! # Invariants
//! - `values-3`: collecting comes to an end. It takes values only out of logs that have garbage already, and
//!   puts them into logs that have none.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::compaction::plan::{CompactionKind, CompactionPlan};
use crate::compaction::policy::Picker;
use crate::files::FileNumber;
use crate::manifest::{BOTTOM, Table, Usage};
use crate::sstable::References;

/// Values are gathered that would be less than this part of those around them.
const THIN: f64 = 1.0 / 24.0;
/// A compaction empties logs on its way that have so many times the garbage that all may have: the
/// collector would soon come for them.
const RIPE: f64 = 1.5;
/// Not even a full disk has more bytes of tables rewritten for one of garbage: a few long values may lie among all keys.
const TABLES_PER_GARBAGE_MAX: u64 = 256;
/// Where room is tight, this part of the garbage is borne that is otherwise.
const BORNE_WHEN_TIGHT: f64 = 0.25;

impl Picker<'_> {
    /// The share of garbage that the keyspace's files may have, 0 to 1.
    pub(super) fn garbage_max(&self) -> f64 {
        let share = f64::from(self.options.value_log.unwrap_or_default().garbage_percent) / 100.0;
        self.room.map_or(share, |_| share * BORNE_WHEN_TIGHT)
    }

    /// A step towards emptying the cheapest log, if the keyspace has more garbage than `share`.
    pub(super) fn pick_garbage(&self, share: f64) -> Option<CompactionPlan> {
        if !self.has_more_garbage_than(share) {
            return None;
        }
        let logs = self.version.value_logs().iter();
        let mut due: Vec<_> = logs
            .filter(|log| log.garbage() > share && !self.running.is_damaged(log.number))
            // Emptied by half, it would only have taken room.
            .filter(|log| self.room.is_none_or(|room| log.live_len < room))
            .filter(|log| log.tables_len / TABLES_PER_GARBAGE_MAX <= log.garbage_len())
            .collect();
        due.sort_by(|a, b| a.cost().total_cmp(&b.cost()));
        due.into_iter().find_map(|log| self.empty(log.number))
    }

    /// The same before other work, but not while writers are kept waiting for L0.
    pub(super) fn pick_garbage_first(&self, share: f64) -> Option<CompactionPlan> {
        let deep = self.options.l0_trigger.midpoint(self.options.l0_stop);
        (self.version.sublevels().len() <= deep).then(|| self.pick_garbage(share))?
    }

    fn has_more_garbage_than(&self, share: f64) -> bool {
        let garbage = self.version.value_logs().garbage_len() as f64;
        let rest: f64 = self.version.runs().map(|run| run.len() as f64).sum();
        garbage > share * (garbage + rest)
    }

    /// Rewrites the first tables that point into `log` and lie side by side, a dozen at most. Those of L0 go down first.
    fn empty(&self, log: FileNumber) -> Option<CompactionPlan> {
        let kind = CompactionKind::Collect(log);
        let points = |table: &Table| table.references.contains(log) && !self.running.is_busy(table);
        let in_place = (1..=BOTTOM).find_map(|level| {
            let tables = self.version.level(level).tables().iter();
            let mut weight = 0;
            let has_room = |table: &&Arc<Table>| {
                let before = weight;
                weight += table.weight();
                before <= self.len_max() / 2
            };
            let tables: Vec<_> = tables
                .skip_while(|table| !points(table))
                .take_while(|table| points(table))
                .take_while(has_room)
                .map(Arc::clone)
                .collect();
            let first = vec![Arc::clone(tables.first()?)];
            let plan = |tables| self.admitted(kind, vec![(level, tables)], level);
            plan(tables).or_else(|| plan(first))
        });
        in_place.or_else(|| self.first_from_l0(kind, points))
    }

    /// The values that a compaction is there to move.
    pub(super) fn must_drain(&self, plan: &CompactionPlan) -> References {
        self.drain(plan, |log, _| match plan.kind {
            CompactionKind::Collect(collected) => log.number == collected,
            CompactionKind::Manual => plan.is_in_place(),
            _ => false,
        })
    }

    /// These, and those that are best moved on its way.
    pub(super) fn should_drain(&self, plan: &CompactionPlan) -> References {
        let must = self.must_drain(plan);
        if matches!(
            plan.kind,
            CompactionKind::TrivialMove | CompactionKind::Manual
        ) {
            return must;
        }
        let is_due = self.has_more_garbage_than(self.garbage_max());
        let shares = shares(plan);
        self.drain(plan, |log, len| {
            // INVARIANT values-3.
            let is_thin = !plan.is_in_place() && shares[&log.number] < THIN;
            let is_ripe =
                is_due && log.garbage() > RIPE * self.garbage_max() && 2 * len >= log.live_len;
            must.contains(log.number) || is_thin || is_ripe
        })
    }

    /// What the inputs point to in the logs that are `wanted`, given that many bytes.
    fn drain(&self, plan: &CompactionPlan, wanted: impl Fn(&Usage, u64) -> bool) -> References {
        let all: References = plan
            .tables()
            .flat_map(|table| table.references.iter())
            .collect();
        let is_drained = |&(log, len): &(FileNumber, u64)| {
            let usage = self.version.value_logs().get(log);
            !self.running.is_damaged(log) && usage.is_some_and(|usage| wanted(usage, len))
        };
        all.iter().filter(is_drained).collect()
    }

    /// Whether a table has values from before `since` among garbage, or in several logs.
    pub(super) fn is_untidy(&self, table: &Table, since: FileNumber) -> bool {
        let old = table
            .references
            .logs()
            .filter(|log| *log < since && !self.running.is_damaged(*log));
        let old: Vec<_> = old
            .filter_map(|log| self.version.value_logs().get(log))
            .collect();
        // Logs do not end where tables do: two are as few as can be.
        old.len() > 2 || old.iter().any(|log| log.garbage_len() > 0)
    }
}

/// For each log, the part of an output's values that will be its own, where that is most. Each level, and each
/// table of L0, is taken to spread over all outputs.
fn shares(plan: &CompactionPlan) -> BTreeMap<FileNumber, f64> {
    let len_of = |table: &Arc<Table>| table.references.len() as f64;
    let all: f64 = plan.tables().map(len_of).sum();
    let mut shares = BTreeMap::new();
    for (level, tables) in &plan.inputs {
        for run in tables.chunk_by(|_, _| *level > 0) {
            let of_run = run.iter().map(len_of).sum::<f64>() / all;
            for table in run {
                for (log, len) in table.references.iter() {
                    let share = shares.entry(log).or_insert(0.0_f64);
                    *share = share.max(of_run * len as f64 / len_of(table));
                }
            }
        }
    }
    shares
}
