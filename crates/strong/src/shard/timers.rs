//! The leader's timers: one for each lease, and one for the next sweep of the deadline index.
//!
//! Timers are not replicated. A new leader restarts the timer of every lease in full, so a lease
//! never ends early, and it sweeps the index from the start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_wire::Encoded;

use super::expiry::SweepPlan;
use crate::format::{Deadline, Effect, Effects, LeaseRow, Table, lease_of_key};
use crate::model::{LeaseId, Now, Sharding};

/// The minimum time between two sweeps without a backlog. It bounds the number of log entries.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The maximum time between two sweeps while any row waits. It bounds the delay after the wall clock
/// has jumped.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The wait before a sweep or the end of a lease is tried again after a read has failed.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Timers {
    /// The time at which each lease ends.
    leases: BTreeMap<LeaseId, Time>,
    /// The time to live of each lease.
    ttls: BTreeMap<LeaseId, Duration>,
    /// The leases in the order of their ends, except those that are being ended.
    ends: BTreeSet<(Time, LeaseId)>,
    /// No row of the deadline index precedes this key. `None` if the index is empty.
    sweep_from: Option<Bytes>,
    sweep: Sweep,
    /// During a backlog, the number of new index rows that no sweep has made up for.
    added: Option<usize>,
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
        let lease = self.ends.first().map(|&(end, _)| end);
        sweep.into_iter().chain(lease).min()
    }

    /// Starts and stops timers for an entry that the leader appends.
    pub(super) fn observe(&mut self, now: Now, effects: &Effects) {
        for effect in &effects.changes {
            let Effect::Row { table, key, value } = effect else {
                continue;
            };
            match (table, value) {
                (Table::Deadlines, Some(_)) => {
                    self.added = self.added.map(|added| added + 1);
                    self.sweep_by(now, key);
                }
                (Table::Leases, Some(row)) => {
                    if let (Some(lease), Ok(row)) = (lease_of_key(key), LeaseRow::decode(row)) {
                        self.start_lease(now, lease, row.ttl_seconds);
                    }
                }
                (Table::Leases, None) => {
                    if let Some(lease) = lease_of_key(key) {
                        self.stop_lease(lease);
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Returns the leases in ascending order, starting at `from`.
    pub(super) fn leases_from(&self, from: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.leases.range(from..).map(|(&lease, _)| lease)
    }

    /// Starts the timer of `lease`, unless it has one.
    pub(super) fn start_lease(&mut self, now: Now, lease: LeaseId, ttl_seconds: u32) {
        let ttl = Duration::from_secs(ttl_seconds.into());
        if self.ttls.insert(lease, ttl).is_none() {
            self.end_lease_in(now, lease, ttl);
        }
    }

    /// Restarts every lease in full and sweeps from the start, after a split has kept the shard closed.
    pub(super) fn restart(&mut self, now: Now) {
        for (lease, ttl) in self.ttls.clone() {
            self.end_lease_in(now, lease, ttl);
        }
        self.stop_sweeping();
        self.sweep_by(now, &Bytes::new());
    }

    pub(super) fn end_lease_in(&mut self, now: Now, lease: LeaseId, wait: Duration) {
        let end = now.monotonic.after(wait);
        if let Some(old) = self.leases.insert(lease, end) {
            self.ends.remove(&(old, lease));
        }
        self.ends.insert((end, lease));
    }

    pub(super) fn stop_lease(&mut self, lease: LeaseId) {
        self.ttls.remove(&lease);
        if let Some(end) = self.leases.remove(&lease) {
            self.ends.remove(&(end, lease));
        }
    }

    /// Returns the time until `lease` ends, if it has a timer.
    pub(super) fn remaining(&self, now: Now, lease: LeaseId) -> Option<Duration> {
        self.leases.get(&lease).map(|end| end.since(now.monotonic))
    }

    /// Returns a lease whose time has run out. A keep-alive can still save it until its end is logged.
    pub(super) fn pop_due_lease(&mut self, now: Now) -> Option<LeaseId> {
        self.ends.first().filter(|(end, _)| *end <= now.monotonic)?;
        self.ends.pop_first().map(|(_, lease)| lease)
    }

    /// Makes a sweep reach the index row `row_key` when that row is due.
    pub(super) fn sweep_by(&mut self, now: Now, row_key: &Bytes) {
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

    /// Schedules the sweep that starts at the index row `next`.
    pub(super) fn finish_sweep(&mut self, now: Now, plan: &SweepPlan, next: Option<Bytes>) {
        let added = self.added.take().unwrap_or(0);
        let wait = next.as_ref().map(|next| match wait_for(now, next) {
            Duration::ZERO => {
                self.added = Some(added.saturating_sub(plan.extra_rows));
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
        (self.sweep, self.sweep_from) = (Sweep::Idle, None);
    }
}

/// Returns the time until the index row `row_key` is due. The empty key is due at once.
fn wait_for(now: Now, row_key: &[u8]) -> Duration {
    let time = Deadline::of_row_key(row_key).map_or(0, |deadline| deadline.time);
    Duration::from_millis(time.saturating_sub(now.wall)).min(SWEEP_INTERVAL_MAX)
}
