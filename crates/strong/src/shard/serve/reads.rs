//! Gets, scans and reads of leases.
//!
//! A read that promises any freshness must respect locks, because a prepared transaction may already
//! be acknowledged. It must not return an overdue key either. The leader waits for the lock or deletes
//! the key, and any other replica refers the read to the leader. A stale read without a bound does
//! neither, so it works without a leader.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_lsm::ReadTier;
use ringwood_protocol::Time;

use super::{Run, Server};
use crate::commit::LockSet;
use crate::format::{BackupHold, Effects, Table, lease_key};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{
    Error, KeyRange, Lease, LeaseId, LeasePage, Page, ReadMode, Revision, RowPage, Scan, limits,
};
use crate::program::Halt;
use crate::shard::draft::{Draft, Evaluated};
use crate::shard::evaluate;
use crate::shard::interface::{Barrier, Output};
use crate::shard::job::Job;
use crate::shard::request::{RequestId, ShardResponse};
use crate::shard::tasks::{ScanWork, Task, Wait, Work};
use crate::shard::view::{Extent, Frozen};

impl Server<'_> {
    pub(super) fn get(&mut self, run: Run, key: &Bytes, mode: ReadMode) -> Result<(), Wait> {
        let hides_overdue = self.committer.is_none() && is_planted(Plant::FollowerExpiresKey);
        let read = self.read(run, mode, |draft| draft.get_value(key))?;
        // The reclaimer of large values reads without a bound, and must not keep them in a cache.
        if let Ok(Some(record)) = &read.result
            && (is_fresh(mode) || !record.is_manifest())
        {
            self.turn.touch(key);
        }
        let (revision, now) = (read.observed, self.turn.context.now.wall);
        let result = read.result.map(|record| ShardResponse::Record {
            record: record.filter(|record| !(hides_overdue && record.is_overdue(now))),
            revision,
        });
        let barrier = self.read_barrier(mode, &result, revision);
        self.respond(run, result, barrier);
        Ok(())
    }

    pub(super) fn scan(&mut self, run: Run, work: &mut ScanWork) -> Result<(), Wait> {
        let expired = match work.overdue.is_empty() {
            true => Ok(()),
            false => self.expire(run, &work.overdue)?,
        };
        work.overdue.clear();
        let range = &work.scan.range;
        let read = self.read(run, work.mode, |draft| {
            draft.lock_range(range);
            Ok(())
        })?;
        if let Err(error) = expired.and(read.result) {
            let result = Err(error);
            let barrier = self.read_barrier(work.mode, &result, read.observed);
            self.respond(run, result, barrier);
            return Ok(());
        }
        let state = self
            .turn
            .state
            .freeze(self.through(), Extent::Page(&work.scan), read.observed);
        let job = Job::scan(run.ticket, Arc::new(state), work.scan.clone());
        self.turn.out.push(Output::Run(job));
        Err(Wait::Page)
    }

    /// Runs the job that `job` creates from a ticket and the snapshot at `revision`.
    pub(super) fn read_pinned(
        &mut self,
        id: RequestId,
        deadline: Time,
        revision: Revision,
        job: impl FnOnce(u64, Arc<Frozen>) -> Job,
    ) {
        let now = self.turn.context.now.monotonic;
        let Some(state) = self.turn.state.pins.renew(now, revision) else {
            // Only the real leader can tell that the pin is lost.
            let barrier = Barrier::Confirmed(Revision::NONE);
            return self.turn.respond(id, Err(Error::PinLost), barrier);
        };
        if !self.turn.tenure.pacing.holds_writes()
            && let Some(marker) = self.turn.state.pins.due_marker(now, revision)
        {
            self.turn.append_marker(marker);
        }
        let task = self.tasks.create(Some((id, deadline)), Work::PinnedScan);
        self.turn.out.push(Output::Run(job(task.ticket, state)));
        self.tasks.park(task, Wait::Page);
    }

    /// Logs the hold of a backup that reads the snapshot at `cut`. No evaluation reads that row, so the
    /// entry may pass locks and long writes.
    #[cold]
    pub(super) fn keep_changes(
        &mut self,
        id: RequestId,
        (after, cut): (Revision, Revision),
        stamp: u64,
    ) {
        let now = self.turn.context.now;
        if self.turn.state.pins.renew(now.monotonic, cut).is_none() {
            let barrier = Barrier::Confirmed(Revision::NONE);
            return self.turn.respond(id, Err(Error::PinLost), barrier);
        }
        let mut effects = Effects::default();
        if let Some(marker) = self.turn.state.pins.due_marker(now.monotonic, cut) {
            marker.add_to(&mut effects);
        }
        let hold = BackupHold {
            after,
            cut,
            stamp,
            until: now.latest() + BackupHold::DURATION_MS,
        };
        hold.add_to(&mut effects);
        let barrier = Barrier::Confirmed(self.turn.append(effects, false));
        let page = RowPage::default();
        (self.turn).respond(id, Ok(ShardResponse::Rows { page }), barrier);
    }

    /// Responds with the page that a job has read, unless the page has overdue keys.
    pub(super) fn page_read(&mut self, mut task: Task, mut page: Result<Page, Error>) {
        let Some((id, _)) = task.caller else { return };
        if let (Ok(page), Some(protected)) = (&mut page, self.turn.protected()) {
            let now = self.turn.context.now.wall;
            (page.items).retain(|item| !protected.hides(&item.record, now));
        }
        let (mut page, work) = match (page, &mut task.work) {
            (Err(error), _) => return self.turn.respond(id, Err(error), Barrier::None),
            (Ok(page), Work::Scan(work)) => (page, work),
            (Ok(page), _) => {
                let barrier = Barrier::Observed(page.revision);
                return self
                    .turn
                    .respond(id, Ok(ShardResponse::Page { page }), barrier);
            }
        };
        page.resume_after = page.resume_after.or(work.resume_after.take());
        if is_fresh(work.mode) {
            let overdue = page
                .items
                .iter()
                .filter(|item| item.record.is_overdue(work.began));
            work.overdue = overdue.map(|item| item.key.clone()).collect();
        }
        if work.overdue.is_empty() {
            let revision = page.revision;
            let result = Ok(ShardResponse::Page { page });
            let barrier = self.read_barrier(work.mode, &result, revision);
            return self.turn.respond(id, result, barrier);
        }
        if self.committer.is_none() {
            return self.turn.respond(id, Err(Error::NotLeader), Barrier::None);
        }
        if let Some(last) = &page.resume_after {
            work.scan.range = covered(&work.scan, last);
        }
        work.resume_after = page.resume_after;
        // If the clock has been set back, the keys are not overdue any more.
        work.began = work.began.min(self.turn.context.now.wall);
        self.run(task, ReadTier::Memory);
    }

    pub(super) fn lease(&mut self, run: Run, id: LeaseId, keep_alive: bool) -> Result<(), Wait> {
        let read = self.admit(run, |draft| evaluate::live_lease(draft, id))?;
        let mut awaited = read.observed;
        if keep_alive && read.result.is_ok() {
            awaited = awaited.max(self.renew(id));
        }
        let remaining_ms = self.remaining_ms(id);
        let result = read.result.map(|lease| ShardResponse::Lease {
            lease,
            remaining_ms,
        });
        let barrier = match is_planted(Plant::DeposedLeaderRenewsLease) {
            true => Barrier::Observed(awaited),
            false => Barrier::Confirmed(awaited),
        };
        self.respond(run, result, barrier);
        Ok(())
    }

    /// INVARIANT leases-1: restarts the timer of `lease`, and returns the revision that the response awaits.
    /// No evaluation reads checkpoints, so the entry may pass locks and long writes.
    fn renew(&mut self, lease: LeaseId) -> Revision {
        let (context, timers) = (&self.turn.context, &mut self.turn.tenure.timers.leases);
        let renewal = timers.renew(context.now.monotonic, lease, context.last_index.next());
        if renewal.clears_checkpoint {
            let mut effects = Effects::default();
            effects.delete_row(Table::LeaseCheckpoints, lease_key(lease));
            self.turn.append(effects, false);
        }
        renewal.awaits
    }

    fn remaining_ms(&self, lease: LeaseId) -> u64 {
        let timers = &self.turn.tenure.timers.leases;
        let remaining = timers.remaining(self.turn.context.now.monotonic, lease);
        remaining.map_or(0, |time| time.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// Chooses the leases of one page. The leader has a timer for each lease, so this needs no scan.
    #[cold]
    pub(super) fn select_leases(&self, from: LeaseId, limit: u16) -> Work {
        let limit = usize::from(limit.clamp(1, limits::LEASE_PAGE_MAX));
        let listed = self.turn.tenure.timers.leases.list(from, limit + 1);
        let ids = listed.iter().take(limit).map(|&(_, id)| id).collect();
        // The positions of a shard are consecutive, so a binary search finds the last one.
        let shard_at = |position| self.turn.sharding.of_lease(LeaseId::at(position, 0));
        let is_own = |position: &u16| shard_at(*position) == shard_at(from.position());
        let last = (0..u16::BITS).rev().fold(from.position(), |last, bit| {
            last.checked_add(1 << bit).filter(is_own).unwrap_or(last)
        });
        let next_shard = last.checked_add(1).map(|position| LeaseId::at(position, 0));
        let next = listed.get(limit).map(|&(cursor, _)| cursor).or(next_shard);
        Work::Leases { ids, next }
    }

    #[cold]
    pub(super) fn leases(
        &mut self,
        run: Run,
        ids: &[LeaseId],
        next: Option<LeaseId>,
    ) -> Result<(), Wait> {
        let read = self.admit(run, |draft| evaluate::live_leases(draft, ids))?;
        let with_timer = |lease: Lease| (lease, self.remaining_ms(lease.id));
        let result = read.result.map(|leases| {
            let leases = leases.into_iter().map(with_timer).collect();
            let page = LeasePage { leases, next };
            ShardResponse::Leases { page }
        });
        self.respond(run, result, Barrier::Confirmed(read.observed));
        Ok(())
    }

    /// Evaluates a read as its `mode` and this replica's role require.
    fn read<T>(
        &mut self,
        run: Run,
        mode: ReadMode,
        body: impl Fn(&mut Draft<'_>) -> Result<T, Halt>,
    ) -> Result<Evaluated<T>, Wait> {
        let is_leader = self.committer.is_some();
        let body = |draft: &mut Draft<'_>| {
            if let (true, ReadMode::Stale { min_revision, .. }) = (is_leader, mode) {
                evaluate::check_reached(draft, min_revision)?;
                draft.view.observe(min_revision);
            }
            body(draft)
        };
        if !is_fresh(mode) || is_planted(Plant::ReadIgnoresLock) && !self.is_unlocked() {
            return self.evaluate(run, body);
        }
        if is_leader {
            return self.admit(run, body);
        }
        let mut read = self.evaluate(run, body)?;
        let conflicts = |held: &LockSet| held.conflicts_with(&read.locks);
        let meets_overdue = !read.overdue.is_empty() && !is_planted(Plant::FollowerExpiresKey);
        if meets_overdue || self.turn.state.locks().any(conflicts) {
            read.result = Err(Error::NotLeader);
        }
        Ok(read)
    }

    fn read_barrier(
        &self,
        mode: ReadMode,
        result: &Result<ShardResponse, Error>,
        observed: Revision,
    ) -> Barrier {
        match (&self.committer, mode) {
            (None, _) => Barrier::None,
            // The group has checked the age of the state. An error needs a round, because a deposed
            // leader would report a future revision that its successor has reached.
            (Some(_), ReadMode::Stale { .. }) if result.is_ok() => Barrier::Observed(observed),
            (Some(_), _) => Barrier::Confirmed(observed),
        }
    }
}

/// Returns whether a read in `mode` must include writes that were acknowledged some time ago.
const fn is_fresh(mode: ReadMode) -> bool {
    !matches!(
        mode,
        ReadMode::Stale {
            max_stale_ms: None,
            ..
        }
    )
}

/// Returns the part of a scan's range up to and including the key `last`.
pub(super) fn covered(scan: &Scan, last: &Bytes) -> KeyRange {
    scan.range.intersection(&match scan.reverse {
        true => KeyRange {
            start: last.clone(),
            end: None,
        },
        false => KeyRange::before(KeyRange::after(last).start),
    })
}
