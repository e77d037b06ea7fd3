//! The work of a shard that no client waits for directly.
//!
//! `wake` runs the timers. It fails the waiting requests whose deadlines have passed. On the
//! leader, it also continues a staged write, ends expired leases, logs the remaining time of others,
//! deletes old versions and idempotency records, and starts a *sweep*, which deletes expired keys.
//! `load_part` reads the rows that this shard's part of a transaction across shards needs.

use ringwood_lsm::ReadTier;

use super::{EXPIRY_ROUNDS_MAX, Run, Server};
use crate::commit::AttemptId;
use crate::model::{Error, LeaseId, Transaction, Verdict};
use crate::shard::interface::Barrier;
use crate::shard::tasks::{Wait, Work};
use crate::shard::timers::RETRY_INTERVAL;
use crate::shard::{evaluate, expiry};

/// The maximum number of leases that one call ends, so that other work runs in between.
const LEASES_PER_CALL_MAX: usize = 128;
/// The maximum number of checkpoints of leases in one entry, and a bound on the bytes that each adds.
const CHECKPOINTS_PER_ENTRY_MAX: usize = 1000;
const CHECKPOINT_LEN_MAX: usize = 64;

impl Server<'_> {
    pub(in crate::shard) fn wake(&mut self) {
        let now = self.turn.context.now;
        while let Some((task, wait)) = self.tasks.take_late(now.monotonic) {
            if let Some(committer) = &mut self.committer {
                committer.withdraw(task.ticket);
            }
            self.turn.tenure.pacing.end(task.ticket);
            let error = match wait {
                Wait::Locks | Wait::Turn => Error::Contended,
                Wait::Load | Wait::Page | Wait::Long | Wait::Held | Wait::Clock => Error::TimedOut,
            };
            if let Some((id, _)) = task.caller {
                self.turn.respond(id, Err(error), Barrier::None);
            }
        }
        self.turn.state.pins.release_idle(now.monotonic);
        let Some(committer) = &mut self.committer else {
            return;
        };
        committer.wake(now, &mut self.turn);

        self.turn.tenure.queues.wake(now.monotonic);
        if self.turn.tenure.split.stops_timers() {
            return;
        }
        self.advance_staging();
        for _ in 0..LEASES_PER_CALL_MAX {
            let Some(lease) = self.turn.tenure.timers.leases.pop_due(now.monotonic) else {
                break;
            };
            self.start(None, Work::EndLease(lease));
        }
        self.log_checkpoints();
        self.wake_past();
        let may_write = !self.turn.tenure.pacing.holds_writes();
        if let Some(effects) = self.turn.tenure.timers.take_expired_records(now, may_write) {
            self.turn.append(effects, false);
        }
        if self.turn.tenure.timers.begin_sweep(now) {
            self.start(None, Work::Sweep);
        }
    }

    /// Logs the remaining time of the leases that are due. Checkpoints are optional, so they yield to a
    /// full disk and to a long write.
    fn log_checkpoints(&mut self) {
        let (context, tenure) = (&self.turn.context, &mut *self.turn.tenure);
        let count = match context.is_disk_full || tenure.pacing.holds_writes() {
            true => 0,
            false => CHECKPOINTS_PER_ENTRY_MAX.min(context.entry_len_max / CHECKPOINT_LEN_MAX),
        };
        let (now, revision) = (context.now.monotonic, context.last_index.next());
        let checkpoints = tenure.timers.leases.take_checkpoints(now, revision, count);
        if !checkpoints.is_empty() {
            self.turn.append(checkpoints, false);
        }
    }

    pub(super) fn end_lease(&mut self, run: Run, lease: LeaseId) -> Result<(), Wait> {
        let now = self.turn.context.now.monotonic;
        let remaining = self.turn.tenure.timers.leases.remaining(now, lease);
        // A keep-alive or a revoke may have arrived while this task waited.
        if remaining.is_none_or(|remaining| !remaining.is_zero()) {
            return Ok(());
        }
        let ended = match self.turn.tenure.pacing.ready.take() {
            Some(ready) => self.admit_ready(run, *ready)?,
            None => self.admit(run, |draft| {
                evaluate::revoke(draft, lease).map(|_| Verdict::default())
            })?,
        };
        if !ended.changes.deferred.is_empty() {
            return self.stage_deletions(run, Verdict::default(), ended.changes);
        }
        self.turn.accept(ended.changes);
        let timers = &mut self.turn.tenure.timers.leases;
        match ended.result {
            Ok(_) | Err(Error::LeaseNotFound { .. }) => timers.stop(lease),
            Err(error) => {
                tracing::warn!(%lease, %error, "cannot end an expired lease; trying again");
                timers.end_in(now, lease, RETRY_INTERVAL);
            }
        }
        Ok(())
    }

    pub(super) fn sweep(&mut self, run: Run) -> Result<(), Wait> {
        let plan = self.turn.tenure.timers.plan_sweep(self.turn.sharding);
        let swept = self.evaluate(run, |draft| expiry::sweep(draft, &plan))?;
        self.check_expiry(run, &swept.locks)?;
        self.turn.accept(swept.changes);
        let (now, timers) = (self.turn.context.now, &mut self.turn.tenure.timers);
        match swept.result {
            Ok(swept) => timers.finish_sweep(now, &plan, swept),
            Err(error) => {
                tracing::warn!(%error, "cannot delete expired keys; trying again");
                timers.retry_sweep(now);
            }
        }
        Ok(())
    }

    /// Loads the rows of `part`, deletes its overdue keys, and evaluates it for the commit protocol.
    pub(super) fn load_part(
        &mut self,
        run: Run,
        attempt: AttemptId,
        part: &Transaction,
    ) -> Result<(), Wait> {
        let mut outcome = Ok(());
        for _ in 0..EXPIRY_ROUNDS_MAX {
            if let Some(ready) = &self.turn.tenure.pacing.ready {
                if let Err(error @ Error::Storage { .. }) = &ready.result {
                    outcome = Err(error.clone());
                }
                break;
            }
            let evaluated = self.evaluate(run, |draft| evaluate::transact(draft, part))?;
            outcome = match evaluated.result {
                Err(error @ Error::Storage { .. }) => Err(error),
                _ if evaluated.overdue.is_empty() => break,
                _ => match self.expire(run, &evaluated.overdue) {
                    // Waiting here would bypass wait-die, which keeps cross-shard transactions from deadlocking.
                    // Continue with the overdue keys, which exist until an entry deletes them.
                    Err(Wait::Locks) => break,
                    expired => expired?,
                },
            };
            if outcome.is_err() {
                break;
            }
        }
        let Some(committer) = &mut self.committer else {
            return Ok(());
        };
        committer.withdraw(run.ticket);
        match outcome {
            Ok(()) => {
                if self.turn.tenure.pacing.ready.is_none() && committer.awaits(attempt) {
                    // This run needs a budget too, because a script can take longer than before.
                    let evaluated =
                        self.turn
                            .evaluate_part(attempt, part, ReadTier::Disk, run.budget);
                    self.turn.tenure.pacing.ready = Some(Box::new(evaluated.ok_or(Wait::Long)?));
                }
                self.turn.loaded = Some(attempt);
                committer.resume(self.turn.context.now, &mut self.turn, attempt);
                (self.turn.loaded, self.turn.tenure.pacing.ready) = (None, None);
            }
            Err(error) => committer.fail(&mut self.turn, attempt, error),
        }
        Ok(())
    }
}
