//! The interface through which the commit protocol reads, logs and sends: [`Host`].

use crate::model::{Error, Idempotency, Revision, ShardId, Transaction, Verdict};

use super::lock_set::LockSet;
use super::message::{AttemptId, Decision, Message};

/// The number of attempts of a transaction that yield to waiters. Their pauses add up to about 0.3 s.
const YIELDING_ATTEMPTS: u32 = 10;

/// The leader of a shard, as the commit protocol sees it.
///
/// Every appended entry is visible to later evaluations at once, before it is committed.
pub trait Host {
    /// Identifies a request that awaits its answer.
    type Caller;
    /// The changes that an evaluation would make.
    type Effects;

    /// Evaluates this shard's part of a transaction, ignoring locks and without side effects.
    ///
    /// Returns `None` if data must be loaded first. The host then calls
    /// [`Committer::resume`](super::Committer::resume) or [`Committer::fail`](super::Committer::fail).
    fn evaluate(
        &mut self,
        attempt: AttemptId,
        part: &Transaction,
    ) -> Option<Evaluation<Self::Effects>>;

    /// Appends an entry that stores `locks` and `effects` without applying them. Returns its index.
    ///
    /// # Errors
    /// The reason why the shard cannot take the effects, such as a full disk. Nothing is appended.
    fn prepare(
        &mut self,
        attempt: AttemptId,
        locks: &LockSet,
        effects: Self::Effects,
    ) -> Result<Revision, Error>;

    /// Appends an entry that deletes the prepare at `index`, and applies its effects if `commit`.
    fn resolve(&mut self, index: Revision, commit: bool);

    /// Appends one entry that applies `effects`, stores the `decision`, and records the result of
    /// the whole transaction under its idempotency key. Appends nothing if there is nothing to
    /// store. Returns whether it appended an entry.
    ///
    /// # Errors
    /// The reason why the shard cannot take the entry, such as a full disk. Nothing is appended.
    fn decide(
        &mut self,
        effects: Option<Self::Effects>,
        decision: Option<&Decision>,
        record: Option<(&Idempotency, &Result<Verdict, Error>)>,
    ) -> Result<bool, Error>;

    /// Appends an entry that deletes the decisions of `attempts`.
    fn forget(&mut self, attempts: Vec<AttemptId>);

    /// Answers a request.
    fn answer(&mut self, caller: Self::Caller, result: Result<Verdict, Error>, release: Release);

    /// Sends a message to the leader of another shard. Delivery may fail without notice.
    fn send(&mut self, to: ShardId, message: Message, release: Release);
}

/// The outcome of evaluating a part of a transaction.
#[derive(Debug)]
pub struct Evaluation<E> {
    /// The part's result. Revisions that the part would assign are [`Revision::NONE`].
    pub result: Result<Verdict, Error>,
    /// The changes. They are empty if a condition or an operation failed.
    pub effects: E,
    /// Shared locks on everything that the result depends on, and exclusive locks on everything that
    /// the effects change.
    pub locks: LockSet,
    /// Whether the effects would overtake a client in the shard's wait queues.
    pub overtakes: bool,
}

impl<E> Evaluation<E> {
    /// Returns whether `attempt` must abort in favour of a waiter.
    ///
    /// It cannot wait, because the waiter may need its locks in another shard. It thus has no place
    /// in the queue, and would starve if it yielded for ever.
    pub(super) const fn must_yield(&self, attempt: AttemptId) -> bool {
        self.overtakes && attempt.retry < YIELDING_ATTEMPTS
    }
}

/// The condition under which an answer or a message may leave the leader. A leader that is deposed
/// first drops the message, and reports an unknown outcome in place of the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// At once, because it reveals nothing about the shard's state.
    Now,
    /// When all entries that have been appended so far are committed.
    Committed,
    /// Like `Committed`, and when a read-index round that starts after this call has confirmed the
    /// leader.
    Confirmed,
}
