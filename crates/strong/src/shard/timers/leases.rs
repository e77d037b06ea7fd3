//! [`LeaseTimers`]: the leader's timer for each lease, and the checkpoints that pass it to a successor.
//!
//! A keep-alive only restarts a timer in memory, so a successor cannot know how much time a lease has
//! left. If it always assumed the whole TTL, frequent elections would keep a dead holder's lease for ever.
//! The leader therefore logs the remaining time of a lease that has not been renewed for a while. A
//! checkpoint is a duration, so no two clocks are compared, and time without a leader does not count.
//!
//! The timers are *paused* while a restore fills the hidden namespace, because no holder can renew a lease
//! there. Each restored lease has a checkpoint, from which it continues after the switch.
//!
//! The timers also serve the listing of leases. A lease's id contains a position on the hash ring, which
//! selects its shard. If a split has moved the lease, its *home* is the position that applies instead.
//!
//! # Invariants
//! - `leases-1`: a keep-alive is confirmed only after the deletion of every earlier checkpoint of its
//!   lease is committed. A stored checkpoint thus covers all the time that the holder was promised.
//! - `leases-2`: a checkpoint is ignored if the log may have lost entries since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_wire::Encoded;

use crate::format::{
    Effects, LeaseCheckpoint, LeaseHome, LeaseKind, LeaseRow, Table, lease_key, lease_of_key,
};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{LeaseId, Revision};
use crate::program::Halt;
use crate::shard::view::View;

/// The minimum time between two entries with checkpoints.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The maximum wait for a checkpoint, unless a hundredth of the TTL is longer.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(in crate::shard) struct LeaseTimers {
    timers: BTreeMap<LeaseId, Timer>,
    /// The leases in the order of their ends, except those that are being ended.
    ends: BTreeSet<(Time, LeaseId)>,
    /// The leases in the order of their next checkpoints.
    checkpoints: BTreeSet<(Time, LeaseId)>,
    /// The earliest time for the next entry with checkpoints.
    next_entry: Time,
    homes: BTreeMap<LeaseId, LeaseHome>,
    is_paused: bool,
}

#[derive(Debug, Default)]
struct Timer {
    ttl: Duration,
    gets_checkpoints: bool,
    end: Time,
    next_checkpoint: Time,
    /// The stored checkpoint, as of the leader's last entry.
    checkpoint: Option<LeaseCheckpoint>,
    /// The latest entry in which this leader has deleted a checkpoint.
    cleared_at: Revision,
}

/// What a keep-alive needs before it is confirmed (`leases-1`).
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::shard) struct Renewal {
    /// Whether the next entry must delete the lease's checkpoint.
    pub(in crate::shard) clears_checkpoint: bool,
    /// The revision that must be committed.
    pub(in crate::shard) awaits: Revision,
}

impl LeaseTimers {
    /// Reads the leases in `view`. The caller then [resumes](Self::resume) their timers.
    pub(in crate::shard) fn load(view: &View<'_>) -> Result<Self, Halt> {
        let mut all = Self::default();
        for (lease, row) in view.lease_rows(Table::Leases)? {
            all.start(Time::ZERO, lease, row);
        }
        if !all.timers.is_empty() {
            for (lease, checkpoint) in view.lease_rows(Table::LeaseCheckpoints)? {
                all.set_checkpoint(lease, Some(checkpoint));
            }
        }
        all.homes
            .extend(view.lease_rows::<LeaseHome>(Table::LeaseHomes)?);
        Ok(all)
    }

    /// Gives each lease the time in its checkpoint, or else its whole TTL. The log ends at `last`.
    pub(super) fn resume(&mut self, now: Time, last: Revision) {
        // INVARIANT leases-2: a restore or a recovery can lose committed entries. One of them may have
        // deleted the checkpoint for a keep-alive, and the checkpoint would then end the lease too early.
        let is_valid = |one: &LeaseCheckpoint| {
            one.is_valid_at(last) && !is_planted(Plant::LeaseCheckpointIgnored)
        };
        for lease in Vec::from_iter(self.timers.keys().copied()) {
            let timer = &self.timers[&lease];
            let checkpoint = timer.checkpoint.filter(is_valid);
            let remaining =
                checkpoint.map_or(timer.ttl, |one| Duration::from_millis(one.remaining_ms));
            self.end_in(now, lease, remaining);
        }
    }

    /// Pauses the timers, or [resumes](Self::resume) them after a pause.
    #[inline]
    pub(in crate::shard) fn set_paused(&mut self, is_paused: bool, now: Time, last: Revision) {
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            self.resume(now, last);
        }
    }

    /// Notes the change of a row in one of the tables of leases. A malformed row is ignored.
    #[cold]
    pub(super) fn observe(
        &mut self,
        now: Time,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Option<()> {
        let lease = lease_of_key(key)?;
        match (table, value) {
            (Table::Leases, Some(row)) => self.start(now, lease, LeaseRow::decode(row).ok()?),
            (Table::Leases, None) => self.stop(lease),
            (Table::LeaseCheckpoints, row) => {
                self.set_checkpoint(lease, row.and_then(|row| LeaseCheckpoint::decode(row).ok()));
            }
            (Table::LeaseHomes, Some(row)) => {
                self.homes.insert(lease, LeaseHome::decode(row).ok()?);
            }
            _ => {}
        }
        Some(())
    }

    /// Gives `lease` its whole TTL again. `next` is the revision of the next entry.
    pub(in crate::shard) fn renew(&mut self, now: Time, lease: LeaseId, next: Revision) -> Renewal {
        self.restart(now, lease);
        let Some(timer) = self.timers.get_mut(&lease) else {
            return Renewal::default();
        };
        let clears_checkpoint =
            timer.checkpoint.is_some() && !is_planted(Plant::KeepAliveKeepsCheckpoint);
        if clears_checkpoint {
            timer.cleared_at = next;
        }
        Renewal {
            clears_checkpoint,
            awaits: timer.cleared_at,
        }
    }

    /// Lets `lease` end after `remaining`.
    pub(in crate::shard) fn end_in(&mut self, now: Time, lease: LeaseId, remaining: Duration) {
        if let Some(timer) = self.timers.get_mut(&lease) {
            self.ends.remove(&(timer.end, lease));
            timer.end = now.after(remaining);
            self.ends.insert((timer.end, lease));
            let wait = timer.ttl / 10;
            self.checkpoint_in(now, lease, wait);
        }
    }

    pub(in crate::shard) fn stop(&mut self, lease: LeaseId) {
        if let Some(timer) = self.timers.remove(&lease) {
            self.ends.remove(&(timer.end, lease));
            self.checkpoints.remove(&(timer.next_checkpoint, lease));
        }
    }

    /// Returns a lease whose time has run out. A keep-alive can still save it until its end is logged.
    pub(in crate::shard) fn pop_due(&mut self, now: Time) -> Option<LeaseId> {
        if self.is_paused {
            return None;
        }
        pop_due(&mut self.ends, now)
    }

    /// Returns up to `count` due checkpoints, for the entry at `revision`. Further ones wait for a later
    /// entry.
    pub(in crate::shard) fn take_checkpoints(
        &mut self,
        now: Time,
        revision: Revision,
        count: usize,
    ) -> Effects {
        let mut effects = Effects::default();
        if self.is_paused || self.checkpoints_due_at().is_none_or(|at| now < at) {
            return effects;
        }
        self.next_entry = now.after(INTERVAL_MIN);
        while effects.changes.len() < count
            && let Some(lease) = pop_due(&mut self.checkpoints, now)
        {
            let Timer { end, ttl, .. } = self.timers[&lease];
            let remaining_ms = end.since(now).as_micros().div_ceil(1000);
            let row = LeaseCheckpoint {
                remaining_ms: remaining_ms.try_into().unwrap_or(u64::MAX),
                revision,
            };
            effects.put_row(
                Table::LeaseCheckpoints,
                lease_key(lease),
                row.to_vec().into(),
            );
            self.checkpoint_in(now, lease, ttl / 10);
        }
        effects
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        // A lease that is being ended needs no checkpoint.
        let &(end, _) = self.ends.first().filter(|_| !self.is_paused)?;
        Some(self.checkpoints_due_at().map_or(end, |at| at.min(end)))
    }

    pub(in crate::shard) fn count(&self) -> usize {
        self.timers.len()
    }

    /// Returns the time until `lease` ends, if it has a timer.
    pub(in crate::shard) fn remaining(&self, now: Time, lease: LeaseId) -> Option<Duration> {
        let timer = self.timers.get(&lease)?;
        // Another node may learn of the switch first, and send the requests of clients.
        Some(match timer.checkpoint.filter(|_| self.is_paused) {
            Some(checkpoint) => Duration::from_millis(checkpoint.remaining_ms),
            None => timer.end.since(now),
        })
    }

    /// Returns the first `count` leases from the cursor `from` on, as pairs of a cursor and an id.
    ///
    /// A cursor has the form of a lease id, and its position selects the shard that serves the next page.
    /// The cursor of a moved lease therefore has the position of the lease's home.
    pub(in crate::shard) fn list(&self, from: LeaseId, count: usize) -> Vec<(LeaseId, LeaseId)> {
        let unmoved = self
            .timers
            .range(from..)
            .filter(|(id, _)| !self.homes.contains_key(id));
        let mut listed = Vec::from_iter(unmoved.take(count).map(|(&id, _)| (id, id)));
        let moved = self
            .homes
            .iter()
            .filter(|(id, _)| self.timers.contains_key(id));
        let moved = moved.map(|(&id, home)| (LeaseId::at(home.0, id.get()), id));
        listed.extend(moved.filter(|&(cursor, _)| from <= cursor));
        ringwood_types::sort::by_key(&mut listed, |&pair| pair);
        listed.truncate(count);
        listed
    }

    /// Returns whether the lease with the row key `key` has a stored checkpoint.
    pub(super) fn has_checkpoint(&self, key: &[u8]) -> bool {
        let timer = lease_of_key(key).and_then(|lease| self.timers.get(&lease));
        timer.is_some_and(|timer| timer.checkpoint.is_some())
    }

    /// Starts the timer of `lease`, unless it has one.
    fn start(&mut self, now: Time, lease: LeaseId, row: LeaseRow) {
        let is_new = !self.timers.contains_key(&lease);
        let timer = self.timers.entry(lease).or_default();
        timer.ttl = Duration::from_secs(row.ttl_seconds.into());
        timer.gets_checkpoints = row.kind != LeaseKind::Legacy;
        if is_new {
            self.restart(now, lease);
        }
    }

    fn restart(&mut self, now: Time, lease: LeaseId) {
        if let Some(&Timer { ttl, .. }) = self.timers.get(&lease) {
            self.end_in(now, lease, ttl);
            // A live holder renews a short lease sooner, so its keep-alives never wait for a disk.
            self.checkpoint_in(now, lease, ttl / 2);
        }
    }

    /// Schedules the next checkpoint of `lease` after about `wait`, unless the lease has nearly ended by then.
    fn checkpoint_in(&mut self, now: Time, lease: LeaseId, wait: Duration) {
        let Some(timer) = self.timers.get_mut(&lease) else {
            return;
        };
        self.checkpoints.remove(&(timer.next_checkpoint, lease));
        timer.next_checkpoint =
            now.after(wait.clamp(INTERVAL_MIN, INTERVAL_MAX.max(timer.ttl / 100)));
        if timer.gets_checkpoints && timer.next_checkpoint.after(INTERVAL_MIN) <= timer.end {
            self.checkpoints.insert((timer.next_checkpoint, lease));
        }
    }

    fn set_checkpoint(&mut self, lease: LeaseId, checkpoint: Option<LeaseCheckpoint>) {
        if let Some(timer) = self.timers.get_mut(&lease) {
            timer.checkpoint = checkpoint;
        }
    }

    fn checkpoints_due_at(&self) -> Option<Time> {
        self.checkpoints
            .first()
            .map(|&(at, _)| at.max(self.next_entry))
    }
}

fn pop_due(queue: &mut BTreeSet<(Time, LeaseId)>, now: Time) -> Option<LeaseId> {
    queue.first().filter(|(at, _)| *at <= now)?;
    queue.pop_first().map(|(_, lease)| lease)
}
