//! The leader's timers: for each lease, for the next sweep of the deadline index, and for the oldest
//! periods of idempotency records and of past versions.
//!
//! Timers are not replicated. A new leader continues each lease from its latest checkpoint, and sweeps
//! the index from the start.

mod changes;
mod leases;
mod past;

use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;

use super::expiry::{SweepPlan, Swept};
use super::idempotency::Records;
use crate::format::{Deadline, Effect, Effects, Table};
use crate::model::{Now, Revision, Sharding};

pub(super) use changes::RecentChanges;
pub(super) use leases::LeaseTimers;
pub(super) use past::Recorder;

/// The minimum time between two sweeps without a backlog. It bounds the number of log entries.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The maximum time between two sweeps while any row waits. It bounds the delay after the wall clock
/// has jumped.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The unconfirmed part of the time varies a little as the clocks drift. A fall by more than this many
/// milliseconds means that some of it was confirmed or corrected.
const DRIFT_MS_MAX: u64 = 60_000;

/// The wait before a sweep or the end of a lease is tried again after a read has failed.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Timers {
    pub(super) leases: LeaseTimers,
    pub(super) records: Records,
    pub(super) past: Recorder,
    /// The time of the next check for expired records.
    records_due: Option<Time>,
    /// No row of the deadline index precedes this key. `None` if the index is empty.
    sweep_from: Option<Bytes>,
    sweep: Sweep,
    /// During a backlog, the number of new index rows that no sweep has made up for.
    added: Option<usize>,
    /// Set if sweeps have passed hidden keys: when to check the time again, and its unconfirmed part then.
    skipped: Option<(Time, u64)>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Sweep {
    #[default]
    Idle,
    At(Time),
    Running,
}

impl Timers {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let sweep = match self.sweep {
            Sweep::At(time) => Some(time),
            Sweep::Idle | Sweep::Running => None,
        };
        [
            sweep,
            self.skipped.map(|(time, _)| time),
            self.records_due,
            self.leases.next_deadline(),
            self.past.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Starts and stops timers for an entry that the leader is about to append.
    ///
    /// If the entry ends a lease, this adds the deletion of its checkpoint. The evaluation cannot do
    /// that, because a checkpoint may be logged between an evaluation and its entry.
    pub(super) fn on_append(&mut self, now: Now, effects: &mut Effects) {
        let mut obsolete = Vec::new();
        for effect in &effects.changes {
            let Effect::Row { table, key, value } = effect else {
                continue;
            };
            match (table, value) {
                (Table::Deadlines, Some(_)) => {
                    self.added = self.added.map(|added| added + 1);
                    self.sweep_by(now, key);
                }
                (Table::Requests | Table::Results, Some(value)) => {
                    self.records.observe(*table, key, value);
                    if self.records_due.is_none() {
                        self.schedule_records(now);
                    }
                }
                (Table::Leases | Table::LeaseCheckpoints | Table::LeaseHomes, _) => {
                    if *table == Table::Leases && value.is_none() && self.leases.has_checkpoint(key)
                    {
                        obsolete.push(key.clone());
                    }
                    self.leases
                        .observe(now.monotonic, *table, key, value.as_deref());
                }
                _ => {}
            }
        }
        for key in obsolete {
            effects.delete_row(Table::LeaseCheckpoints, key);
        }
    }

    /// Starts all timers from the state at `last`, after an election or after a split has kept the shard
    /// closed.
    pub(super) fn resume(&mut self, now: Now, last: Revision) {
        self.leases.resume(now.monotonic, last);
        self.stop_sweeping();
        self.sweep_by(now, &Bytes::new());
        self.schedule_records(now);
    }

    /// Makes a sweep reach the index row `row_key` when that row is due.
    fn sweep_by(&mut self, now: Now, row_key: &Bytes) {
        if self.sweep_from.as_ref().is_some_and(|from| from <= row_key) {
            return;
        }
        self.sweep_from = Some(row_key.clone());
        let time = now.monotonic.after(wait_for(now, row_key));
        self.sweep = match self.sweep {
            Sweep::Idle => Sweep::At(time),
            Sweep::At(earlier) => Sweep::At(earlier.min(time)),
            Sweep::Running => Sweep::Running,
        };
    }

    /// Returns whether a sweep is due. If so, it counts as running until it is finished or retried.
    pub(super) fn begin_sweep(&mut self, now: Now) -> bool {
        if let Some((_, before)) = self.skipped.take_if(|(time, _)| *time <= now.monotonic) {
            if now.presumed_ms == 0 || now.presumed_ms + DRIFT_MS_MAX < before {
                self.sweep_by(now, &Bytes::new());
            } else {
                self.skipped = Some((now.monotonic.after(SWEEP_INTERVAL_MAX), before));
            }
        }
        let is_due = matches!(self.sweep, Sweep::At(time) if time <= now.monotonic);
        if is_due {
            self.sweep = Sweep::Running;
        }
        is_due
    }

    pub(super) fn plan_sweep(&self, sharding: &Sharding) -> SweepPlan {
        let from = self.sweep_from.clone().unwrap_or_default();
        SweepPlan::new(from, self.added.unwrap_or(0), sharding.count() as usize)
    }

    /// Schedules the sweep that follows `swept`.
    pub(super) fn finish_sweep(&mut self, now: Now, plan: &SweepPlan, swept: Swept) {
        let Swept { next, has_skipped } = swept;
        if has_skipped && self.skipped.is_none() {
            self.skipped = Some((now.monotonic.after(SWEEP_INTERVAL_MAX), now.presumed_ms));
        }
        // The rows that the sweep itself has moved do not count.
        self.added = None;
        let wait = next.as_ref().map(|next| match wait_for(now, next) {
            Duration::ZERO => {
                self.added = Some(plan.still_added);
                plan.pause.min(SWEEP_INTERVAL_MIN)
            }
            wait => wait.max(SWEEP_INTERVAL_MIN),
        });
        self.sweep = wait.map_or(Sweep::Idle, |wait| Sweep::At(now.monotonic.after(wait)));
        self.sweep_from = next;
    }

    pub(super) fn retry_sweep(&mut self, now: Now) {
        self.sweep = Sweep::At(now.monotonic.after(RETRY_INTERVAL));
    }

    pub(super) fn stop_sweeping(&mut self) {
        (self.sweep, self.sweep_from, self.records_due) = (Sweep::Idle, None, None);
        self.skipped = None;
    }

    /// Returns the entry that deletes a period of expired records, if one is due and the leader `may_write`.
    pub(super) fn take_expired_records(&mut self, now: Now, may_write: bool) -> Option<Effects> {
        self.records_due.filter(|due| *due <= now.monotonic)?;
        let effects = may_write
            .then(|| self.records.take_expired(now.wall))
            .flatten();
        self.schedule_records(now);
        effects
    }

    fn schedule_records(&mut self, now: Now) {
        let due = |time| {
            now.monotonic
                .after(wait_until(now, time).max(RETRY_INTERVAL))
        };
        self.records_due = self.records.next_expiry().map(due);
    }
}

/// Returns the time until the index row `row_key` is due. The empty key is due at once.
fn wait_for(now: Now, row_key: &[u8]) -> Duration {
    wait_until(
        now,
        Deadline::of_row_key(row_key).map_or(0, |deadline| deadline.time),
    )
}

fn wait_until(now: Now, time: UnixMillis) -> Duration {
    Duration::from_millis(time.saturating_sub(now.wall)).min(SWEEP_INTERVAL_MAX)
}
