//! The leader's handling of reads at a past revision or time, and its timer for deleting old versions.
//!
//! A read of the past must give the same result whenever it is repeated. The leader therefore first ensures
//! that no later log entry can belong to the requested moment:
//!
//! | Requested moment | Action |
//! |---|---|
//! | A revision in the log, or a time before the latest logged time | None is needed |
//! | Another time before the present | Log the present time. Later entries cannot get an earlier one |
//! | A time up to `CLOCK_LEAD_MAX_MS` ahead | Wait until that time has passed |
//! | Anything later | Fail with `FutureMoment` |
//!
//! A background job then reads from a snapshot of the leader's state (see `job::past`).
//!
//! This file also handles two needs of etcd's clients. A compaction raises the *floor*, the oldest readable
//! revision. A response carries the revision of the last change of a key (see `timers::changes`).

use std::time::Duration;

use ringwood_lsm::ReadTier;

use super::reads::covered;
use super::{Run, Server};
use crate::format::Effects;
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{
    Error, KeyRange, Moment, Operation, PastRequest, Point, Readable, Transaction, Verdict, limits,
};
use crate::shard::interface::{Barrier, Output};
use crate::shard::job::{Job, PastRead};
use crate::shard::request::ShardRequest;
use crate::shard::state::Through;
use crate::shard::tasks::Wait;

/// A read waits for a time that is at most this far ahead, because the caller has its own clock.
const CLOCK_LEAD_MAX_MS: u64 = 1000;
/// A page copies the keys of the overlays up to its limit, but may always copy this many.
const COPIED_KEYS_MIN: usize = 256;

impl Server<'_> {
    #[cold]
    pub(super) fn read_past(&mut self, run: Run, request: &PastRequest) -> Result<(), Wait> {
        let prepared = self.await_moment(run, request)?;
        match prepared.and_then(|()| self.past_job(run, request.clone())) {
            Ok(job) => {
                self.turn.out.push(Output::Run(job));
                Err(Wait::Page)
            }
            Err(error) => {
                self.respond(
                    run,
                    Err(error),
                    Barrier::Confirmed(self.turn.context.last_index),
                );
                Ok(())
            }
        }
    }

    /// Returns whether `request` needs a time for the past, which this leader does not know yet.
    #[inline]
    pub(super) fn lacks_time_for(&self, request: &ShardRequest) -> bool {
        let context = &self.turn.context;
        context.now.is_unconfirmed()
            && context.keep_versions_ms.is_some()
            && (request.is_write() || matches!(request, ShardRequest::Past { .. }))
    }

    /// Starts to track the last change, if `transaction` comes from a client of etcd's protocol.
    #[inline]
    pub(super) fn track_changes_for(&mut self, transaction: &Transaction) {
        let (context, tenure) = (&self.turn.context, &mut *self.turn.tenure);
        if matches!(transaction.then[..], [Operation::Nested { .. }])
            && tenure.timers.past.changes.last().is_none()
            && tenure.timers.past.is_on()
            && tenure.pacing.ready.is_none()
            && !tenure.pacing.holds_writes()
        {
            // INVARIANT last-change-1: start at the end of the log. Earlier responses may have reported
            // that revision, and a client must not see the revision decrease.
            let mut effects = Effects::default();
            let changes = &mut tenure.timers.past.changes;
            changes.push(context.last_index, &mut effects);
            self.turn.append(effects, false);
        }
    }

    /// Gives the revision of the last change to a request of etcd's protocol that changes no key.
    pub(super) fn show_last_change(&self, transaction: &Transaction, verdict: &mut Verdict) {
        if let [Operation::Nested { .. } | Operation::Grant { .. } | Operation::Revoke { .. }] =
            transaction.then[..]
            && !is_planted(Plant::ReadShowsEmptyEntry)
        {
            let changes = &self.turn.tenure.timers.past.changes;
            verdict.revision = changes.through(verdict.revision);
        }
    }

    /// Runs the timers of the past.
    pub(super) fn wake_past(&mut self) {
        let now = self.turn.context.now.monotonic;
        if self.turn.tenure.timers.past.is_due(now) {
            self.review_past();
        }
        while let Some(&(time, ticket)) = self.turn.tenure.timers.past.waiting.first()
            && time <= now
        {
            self.turn.tenure.timers.past.waiting.pop_first();
            if let Some((task, _)) = self.tasks.take(ticket) {
                self.run(task, ReadTier::Memory);
            }
        }
    }

    /// Adopts the namespace's retention time, and deletes the versions that are older.
    pub(super) fn review_past(&mut self) {
        let tenure = &mut *self.turn.tenure;
        let context = &self.turn.context;
        let past = &mut tenure.timers.past;
        let is_in_use = past.is_on() || context.keep_versions_ms.is_some();
        // The pieces of a staged write must not get different times.
        if is_in_use
            && (tenure.split.is_closed || tenure.staging.is_some() || context.now.is_unconfirmed())
        {
            return past.postpone(context.now);
        }
        // The copy of a split does not pass range deletes on to the children.
        let effects = past.review(context, tenure.split.handover.is_none());
        if !effects.is_empty() {
            self.turn.append(effects, false);
        }
    }

    /// Waits until no later entry can change the result of `request`.
    fn await_moment(&mut self, run: Run, request: &PastRequest) -> Result<Result<(), Error>, Wait> {
        let readable = match self.readable() {
            Ok(readable) => readable,
            Err(error) => return Ok(Err(error)),
        };
        if let PastRequest::Versions { key, .. } = request {
            // INVARIANT shard-3: the list of versions includes the present one, so wait for a prepared
            // transaction that has locked the key.
            return Ok(self.admit(run, |draft| draft.get(key).map(drop))?.result);
        }
        let present = readable.newest;
        let past = &mut self.turn.tenure.timers.past;
        match request.moment() {
            Some(Moment::Revision { revision }) if revision <= present.revision => {}
            Some(Moment::Time { time }) if time < past.clock() => {}
            // INVARIANT window-2: log the present time first. Otherwise a later entry could still get the
            // requested time, and a repeated read would give another result.
            Some(Moment::Time { time }) if time < present.time => {
                let effects = past.advance_clock(&self.turn.context);
                self.turn.append(effects, false);
            }
            Some(Moment::Time { time }) if time - present.time <= CLOCK_LEAD_MAX_MS => {
                let wait = Duration::from_millis(time - present.time + 1);
                past.waiting
                    .insert((self.turn.context.now.monotonic.after(wait), run.ticket));
                return Err(Wait::Clock);
            }
            _ => {
                return Ok(Err(Error::FutureMoment {
                    readable: Box::new(readable),
                }));
            }
        }
        if let PastRequest::RaiseFloor { revision } = *request
            && let Some(effects) = self.turn.tenure.timers.past.raise_floor(revision)
        {
            self.turn.append(effects, false);
            self.review_past();
        }
        Ok(Ok(()))
    }

    fn past_job(&self, run: Run, mut request: PastRequest) -> Result<Job, Error> {
        let window = self
            .turn
            .tenure
            .timers
            .past
            .window()
            .ok_or(Error::VersionsNotKept)?;
        let view = self.turn.state.view(Through::Proposed, ReadTier::Disk);
        // The window and the latest time may be uncommitted.
        view.observe(self.turn.context.last_index);
        let mut resume_after = None;
        let mut readable = self.readable()?;
        let range = match &mut request {
            PastRequest::Get { key, .. } | PastRequest::Versions { key, .. } => {
                KeyRange::key(key.clone())
            }
            PastRequest::Scan { scan, .. } => {
                let count = (scan.limit as usize).clamp(COPIED_KEYS_MIN, limits::RANGE_KEYS_MAX);
                resume_after = view.nth_changed_key(scan, count);
                if let Some(last) = &resume_after {
                    scan.range = covered(scan, last);
                }
                scan.range.clone()
            }
            PastRequest::RaiseFloor { .. } => {
                let changes = &self.turn.tenure.timers.past.changes;
                readable.newest.revision = changes.through(readable.newest.revision);
                KeyRange::before(bytes::Bytes::new())
            }
        };
        let state = view.freeze_past(self.turn.state.store().db.snapshot(), window, range);
        let read = PastRead {
            request,
            window: window.clone(),
            readable,
            resume_after,
        };
        Ok(Job::past(run.ticket, state, read))
    }

    fn readable(&self) -> Result<Readable, Error> {
        let past = &self.turn.tenure.timers.past;
        Ok(Readable {
            oldest: past.window().ok_or(Error::VersionsNotKept)?.floor,
            newest: Point {
                revision: self.turn.context.last_index,
                time: past.time(self.turn.context.now),
            },
        })
    }
}
