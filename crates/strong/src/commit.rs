//! Transactions across shards: two-phase commit with replicated locks and presumed abort.
//!
//! The leader of every shard owns a [`Committer`], which plays both roles of the protocol and keeps
//! the shard's lock table. It reads and logs through the shard, which is its [`Host`]. The
//! coordinator of a transaction is the leader of its [home shard](home_shard).
//!
//! 1. **Prepare.** Every other shard evaluates its part, and logs the effects together with locks on
//!    everything that the part read or wrote. Once that entry is committed, the shard votes with the
//!    entry's index.
//! 2. **Decide.** With all votes in, the coordinator evaluates its own part. One entry holds its
//!    effects and the [`Decision`]. The commit of that entry is the commit point.
//! 3. **Resolve.** The participants apply their effects and unlock. The decision is deleted once all
//!    have acknowledged it.
//!
//! An abort is never logged by the coordinator. A participant that stays prepared asks the home
//! shard, whose leader answers with an abort if it neither runs the attempt nor has its decision.
//! Messages may be lost, repeated and reordered.
//!
//! # Invariants
//! - `commit-1`: an attempt holds all its locks at its commit point, which lies between the request
//!   and the response. This makes transactions strictly serializable.
//! - `commit-2`: a prepare entry takes effect only if a committed decision names its index. A
//!   prepare message that is delivered again gets another index, and so cannot apply twice.
//! - `commit-3`: an abort is sent only for an attempt that can never commit. Either its coordinator
//!   has abandoned it without a decision, or a confirmed leader of the home shard has no decision.
//! - `commit-4`: a decision is deleted only after each participant that it names has committed its
//!   resolve entry.
//! - `commit-5`: an attempt waits only for younger attempts (wait-die), so there is no deadlock.

mod coordinator;
mod host;
mod lock_set;
mod lock_table;
mod message;
mod participant;
mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ringwood_protocol::Time;

use crate::model::{Error, Idempotency, Now, Revision, ShardId, Sharding, Transaction};

use coordinator::Coordinator;
use lock_table::{LockTable, Waiter};
use participant::Participant;

pub use host::{Evaluation, Host, Release};
pub use lock_set::{LockMode, LockSet};
pub use message::{AttemptId, Decision, Message, Receipt, Vote};
pub use plan::{home_shard, spans_shards};

/// The state of the commit protocol on the leader of one shard.
///
/// The shard creates it when it starts to evaluate requests, restores the stored prepares and
/// decisions, and drops it when it is deposed. `C` identifies a request that awaits its answer.
///
/// After each call that takes a [`Host`], the shard calls [`poll_woken`](Self::poll_woken) until it
/// returns `None`.
#[derive(Debug)]
pub struct Committer<C> {
    locks: LockTable,
    coordinator: Coordinator<C>,
    participant: Participant,
}

impl<C> Committer<C> {
    /// Creates the state for a new leader of `shard`.
    ///
    /// `tenure` distinguishes this leader's attempts from those of all other leaders of the shard.
    /// The index of the first committed entry of its term will do.
    #[must_use]
    pub fn new(shard: ShardId, sharding: Sharding, tenure: Revision) -> Self {
        Self {
            locks: LockTable::default(),
            coordinator: Coordinator::new(shard, sharding, tenure),
            participant: Participant::new(shard),
        }
    }

    /// Restores the locks of an unresolved prepare entry, which an earlier leader logged at `index`.
    pub fn restore_prepared(
        &mut self,
        now: Now,
        attempt: AttemptId,
        index: Revision,
        locks: LockSet,
    ) {
        self.participant
            .hold(now, &mut self.locks, attempt, index, locks);
    }

    /// Restores a decision that an earlier leader logged and did not delete.
    pub fn restore_decision(&mut self, now: Now, decision: Decision) {
        self.coordinator.restore(now, decision);
    }

    /// Returns whether no lock is held, so that [`admit`](Self::admit) would admit every request.
    #[must_use]
    pub fn is_unlocked(&self) -> bool {
        self.locks.is_unlocked()
    }

    /// Returns the locks of each prepared attempt.
    pub(crate) fn held_locks(&self) -> impl Iterator<Item = &LockSet> {
        self.locks.held()
    }

    /// Returns whether `attempt` still needs the evaluation of its part in this shard.
    pub(crate) fn awaits(&self, attempt: AttemptId) -> bool {
        self.coordinator.is_undecided(attempt) || self.participant.is_queued(attempt)
    }

    /// Returns whether a request within this shard may proceed, given the `locks` of its evaluation.
    ///
    /// If not, the shard discards the evaluation and parks the request under `ticket`, until
    /// [`poll_woken`](Self::poll_woken) returns the ticket or the shard withdraws it.
    #[must_use]
    pub fn admit(&mut self, now: Now, ticket: u64, locks: &LockSet) -> bool {
        self.locks.admit_request(now.latest(), ticket, locks)
    }

    /// Removes a parked request, for example because it has timed out.
    pub fn withdraw(&mut self, ticket: u64) {
        self.locks.withdraw_request(ticket);
    }

    /// Starts to coordinate a transaction that [spans shards](spans_shards) and has its home here.
    /// `caller` gets exactly one answer, by the monotonic time `deadline` if the shard can commit.
    ///
    /// The shard has validated the transaction, and has found no record of its idempotency key. If
    /// a transaction with this key is still running, the caller shares its answer.
    pub fn begin(
        &mut self,
        now: Now,
        host: &mut impl Host<Caller = C>,
        caller: C,
        transaction: Transaction,
        deadline: Time,
    ) {
        self.coordinator
            .begin(now, host, caller, transaction, deadline);
    }

    /// Sends no answer to `caller`. If its transaction is undecided and has no other caller, the next
    /// [`wake`](Self::wake) aborts it.
    pub fn cancel(&mut self, caller: &C)
    where
        C: PartialEq,
    {
        self.coordinator.cancel(caller);
    }

    /// Returns whether this leader coordinates an undecided transaction with the key of `request`.
    #[must_use]
    pub fn is_running(&self, request: &Idempotency) -> bool {
        self.coordinator.is_running(request)
    }

    /// Handles a message from the leader of another shard.
    pub fn receive(&mut self, now: Now, host: &mut impl Host<Caller = C>, message: Message) {
        let locks = &mut self.locks;
        match message {
            Message::Prepare {
                attempt,
                part,
                timeout_ms,
            } => {
                let deadline = now
                    .monotonic
                    .after(Duration::from_millis(timeout_ms.into()));
                self.participant
                    .on_prepare(now, host, locks, attempt, part, deadline);
            }
            Message::Commit { attempt, index } => {
                self.participant.on_commit(host, locks, attempt, index);
            }
            Message::Abort { attempt, index } => {
                self.participant.on_abort(host, locks, attempt, index);
            }
            Message::Vote {
                attempt,
                from,
                vote,
            } => self
                .coordinator
                .on_vote(now, host, locks, attempt, from, vote),
            Message::Inquire {
                attempt,
                from,
                index,
            } => self.coordinator.on_inquiry(host, attempt, from, index),
            Message::Resolved { attempt, from } => {
                self.coordinator.on_resolved(now, attempt, from);
            }
            Message::Import { .. }
            | Message::Imported { .. }
            | Message::LoadImport { .. }
            | Message::LoadRefused { .. } => {}
        }
    }

    /// Continues an attempt for which [`Host::evaluate`] returned `None`, once the data is loaded.
    pub fn resume(&mut self, now: Now, host: &mut impl Host<Caller = C>, attempt: AttemptId) {
        match self.coordinator.is_home_of(attempt) {
            true => self.coordinator.decide(now, host, &mut self.locks, attempt),
            false => self
                .participant
                .prepare(now, host, &mut self.locks, attempt),
        }
    }

    /// Ends an attempt for which [`Host::evaluate`] returned `None`, because the data is unreadable.
    pub fn fail(&mut self, host: &mut impl Host<Caller = C>, attempt: AttemptId, error: Error) {
        match self.coordinator.is_home_of(attempt) {
            true => self.coordinator.fail(host, &mut self.locks, attempt, error),
            false => {
                self.participant
                    .refuse(host, &mut self.locks, attempt, Vote::Refused { error })
            }
        }
    }

    /// Continues the work that waited for locks, oldest first. Returns the ticket of the next parked
    /// request, which the shard evaluates again before it repeats this call.
    pub fn poll_woken(&mut self, now: Now, host: &mut impl Host<Caller = C>) -> Option<u64> {
        loop {
            match self.locks.pop_woken()? {
                Waiter::Request { ticket, .. } => return Some(ticket),
                Waiter::Attempt(attempt) => self.resume(now, host, attempt),
            }
        }
    }

    /// Sets the mapping with which new transactions are planned.
    pub(crate) fn set_sharding(&mut self, sharding: Sharding) {
        self.coordinator.sharding = sharding;
    }

    /// Returns whether some participant may not know the outcome of a committed transaction.
    pub(crate) fn has_decisions(&self) -> bool {
        self.coordinator.has_decisions()
    }

    /// Ends all attempts that have logged nothing in this shard. Their callers can try again.
    pub(crate) fn abort_undecided(&mut self, host: &mut impl Host<Caller = C>) {
        self.coordinator.fail_all(host, &mut self.locks);
        self.participant.refuse_queued(host, &mut self.locks);
    }

    /// Handles the timers that are due.
    pub fn wake(&mut self, now: Now, host: &mut impl Host<Caller = C>) {
        self.coordinator.wake(now, host, &mut self.locks);
        self.participant.wake(now, host, &mut self.locks);
    }

    /// Returns the monotonic time at which to call [`wake`](Self::wake), or `None` if idle.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.coordinator.next_deadline(),
            self.participant.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Ends the leadership, and returns the callers that have no answer. Their transactions have no
    /// decision and never will, so they can be sent to the next leader.
    pub fn into_callers(self) -> impl Iterator<Item = C> {
        self.coordinator.into_callers()
    }
}
