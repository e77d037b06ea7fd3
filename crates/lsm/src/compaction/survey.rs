//! The garbage survey: estimates how much of a keyspace's tables is dead. This module holds its
//! state and rules and performs no I/O; `background::survey` runs it.
//!
//! Table metadata cannot show that a small write has replaced a large value, or that the deletes in
//! a memtable hide a whole level. Writes eventually push such changes down, but a quiet store would
//! keep the dead data for ever. A survey therefore draws [`PROBES`] entries from the tables, in
//! proportion to their size, and looks up whether any reader can still see them. If a quarter is
//! dead, the tables that hold the dead entries become the targets of a [sweep](super::sweep).
//!
//! # Invariants
//! - `survey-1`: a keyspace is surveyed only if its tables have not changed for a whole interval,
//!   so a store under load leaves all cleanup to the ordinary compactions.
//! - `survey-2`: a survey repeats only after a change that can affect its result: a write, a flush,
//!   a compaction, a released snapshot or the expiry of a probe.
//! - `survey-3`: an entry counts as dead only if a sweep will remove it or move it down a level.
//!   Surveys and sweeps therefore end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use ringwood_env::UnixMillis;

use crate::files::FileNumber;
use crate::key::SeqNo;
use crate::manifest::{BOTTOM, Table, Version};
use crate::options::KeyspaceOptions;
use crate::sstable::SampledEntry;

/// The size of a sample. The standard error at the threshold is four percentage points.
const PROBES: u64 = 128;
/// A sweep starts when one probe in this many is dead. It then rewrites at most three live bytes
/// per dead byte and level.
const DEAD_ONE_IN: u64 = 4;
/// The minimum time before expiry alone causes another survey, in milliseconds.
const EXPIRY_RECHECK_MS: u64 = 30_000;

/// A sampled entry and the table that holds it.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    pub(crate) table: FileNumber,
    pub(crate) level: usize,
    pub(crate) entry: SampledEntry,
}

/// The result of one survey.
#[derive(Debug)]
pub(crate) struct Survey {
    version: Weak<Version>,
    probes: Arc<[Probe]>,
    /// The sequence number at which the probes were looked up. Every reader sees these changes.
    pub(super) at: SeqNo,
    /// The time at which a live probe may have become dead by expiry.
    outdated_at: Option<UnixMillis>,
    /// The tables to sweep. Empty if too little is dead.
    pub(super) targets: BTreeSet<FileNumber>,
}

/// The survey state of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    /// The version at the previous call of [`Surveys::is_due`].
    previous: Weak<Version>,
    pub(crate) last: Option<Survey>,
}

impl Probe {
    /// Whether a compaction frees the entry although no newer change hides it.
    pub(crate) fn is_obsolete(&self, options: &KeyspaceOptions, now: UnixMillis) -> bool {
        let entry = &self.entry;
        let filter = options.expiry_filter.as_ref();
        let is_held = |deadline| {
            filter.is_some_and(|one| one.keeps_values() && !one.may_forget(&entry.user, deadline))
        };
        // INVARIANT survey-3: a filter may keep a tombstone in the bottom level.
        entry.is_tombstone && self.level < BOTTOM
            || (entry.deadline).is_some_and(|deadline| deadline <= now && !is_held(deadline))
    }
}

impl Survey {
    /// Evaluates a sample. `is_dead` returns whether a probe is dead for a reader at `at`.
    pub(crate) fn new(
        version: &Arc<Version>,
        probes: Arc<[Probe]>,
        (at, now): (SeqNo, UnixMillis),
        is_dead: impl Fn(&Probe) -> bool,
    ) -> Self {
        let (dead, live): (Vec<_>, Vec<_>) =
            (probes.iter()).partition(|probe| probe.entry.seq <= at && is_dead(probe));
        let next_deadline = live.iter().filter_map(|probe| probe.entry.deadline).min();
        let mut targets = BTreeSet::new();
        if dead.len() as u64 * DEAD_ONE_IN >= PROBES {
            let (dead, live) = (count_by_table(&dead), count_by_table(&live));
            let is_target = |table: &&FileNumber| {
                dead[*table] * DEAD_ONE_IN >= dead[*table] + live.get(*table).unwrap_or(&0)
            };
            targets.extend(dead.keys().filter(is_target));
        }
        let earliest = now.saturating_add(EXPIRY_RECHECK_MS);
        Self {
            version: Arc::downgrade(version),
            probes,
            at,
            outdated_at: next_deadline.map(|deadline| deadline.max(earliest)),
            targets,
        }
    }

    /// Whether enough is dead for a sweep.
    pub(crate) fn has_targets(&self) -> bool {
        !self.targets.is_empty()
    }

    fn is_of(&self, version: &Arc<Version>) -> bool {
        std::ptr::eq(self.version.as_ptr(), &**version)
    }
}

impl Surveys {
    /// Whether to survey `version` at the sequence number `at`. Call this once per interval.
    pub(crate) fn is_due(
        &mut self,
        version: &Arc<Version>,
        (at, now): (SeqNo, UnixMillis),
    ) -> bool {
        let previous = std::mem::replace(&mut self.previous, Arc::downgrade(version));
        // INVARIANT survey-1.
        let has_settled = std::ptr::eq(previous.as_ptr(), &**version);
        // INVARIANT survey-2.
        let is_known = self.last.as_ref().is_some_and(|last| {
            last.is_of(version) && last.at == at && last.outdated_at.is_none_or(|then| now < then)
        });
        has_settled && !is_known
    }

    /// The last sample, if it was drawn from `version`. Tables are immutable, so it is still valid.
    pub(crate) fn sample_of(&self, version: &Arc<Version>) -> Option<Arc<[Probe]>> {
        let last = self.last.as_ref().filter(|last| last.is_of(version))?;
        Some(Arc::clone(&last.probes))
    }
}

/// Spreads the probes over a version. Returns each table that gets any, with its level and the
/// probes' offsets into its weight.
pub(crate) fn probe_positions(version: &Version) -> Vec<(usize, &Arc<Table>, Vec<u64>)> {
    let stride = (version.weight() / PROBES).max(1);
    // One probe per stride. Its place varies, so that no pattern in the keys lines up with all.
    let jitter = |probe: u64| xxhash_rust::xxh3::xxh3_64(&probe.to_le_bytes()) % stride;
    let positions = (0..PROBES).map(|probe| probe * stride + jitter(probe));
    let (mut positions, mut end) = (positions.peekable(), 0);
    let with_positions = version.tables().filter_map(|(level, table)| {
        let start = end;
        end += table.weight();
        let within = std::iter::from_fn(|| positions.next_if(|next| *next < end));
        let offsets: Vec<_> = within.map(|position| position - start).collect();
        (!offsets.is_empty()).then_some((level, table, offsets))
    });
    with_positions.collect()
}

fn count_by_table(probes: &[&Probe]) -> BTreeMap<FileNumber, u64> {
    let mut counts = BTreeMap::new();
    for probe in probes {
        *counts.entry(probe.table).or_default() += 1;
    }
    counts
}
