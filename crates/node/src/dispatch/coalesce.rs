//! Read coalescing: lets concurrent reads of one key on this coordinator share a quorum read.
//!
//! The driver passes each operation on a key to [`PreparedKeyOp::coalesce`], and acts on the
//! [`Turn`] that it returns. `node::read_rounds` decides which reads share a round. This module
//! bounds how long a read waits, and connects a round to its quorum coordinator.
//!
//! Only results are shared. If a round fails or takes too long, or its leader's client disconnects,
//! each follower runs its own quorum read. An error therefore always describes the reader's own
//! attempt, under its own deadline.
//!
//! The leader checks expiry when its quorum has responded. Every follower is waiting at that
//! moment, so none receives a value that had expired before it arrived.

use std::task::{Poll, Waker};
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_types::PartitionId;

use crate::error::NodeError;
use crate::eventual::coordinator::{Coordinator, Effect, KeyCoordinator, PreparedKeyOp, Tag};
use crate::eventual::replica::PeerReply;
use crate::node::read_rounds::{Follower, Leader, Role};
use crate::request::{KeyReply, Reply};

/// The longest time that a round waits for the previous one. After that, both are in flight.
const ROUND_DELAY_MAX: Duration = Duration::from_millis(10);
/// A read waits for other reads for at most its remaining time divided by this number.
const WAIT_DIVISOR: u32 = 4;

/// The next step of an operation on one key.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub enum Turn {
    /// The operation must run its own coordinator.
    Run(ReadyOp),
    /// The read must wait for another read of the same key.
    Wait(WaitingRead),
    /// The read is complete, with the result of another read.
    Shared(Reply),
}

impl PreparedKeyOp {
    /// Decides whether this operation runs at once or waits to share a quorum read. A write always
    /// runs at once. `deadline` is the deadline of the request.
    pub fn coalesce(self: Box<Self>, now: Time, deadline: Time) -> Turn {
        let rounds = &self.node().shared.read_rounds;
        let role = self.shareable_read().map(|read| rounds.join(read));
        let patience = || deadline.since(now) / WAIT_DIVISOR;
        let (waiter, patience) = match role {
            None | Some(Role::Alone) => return Turn::run(self, None),
            Some(Role::First(leader)) => return Turn::run(self, Some(leader)),
            Some(Role::Next(leader)) => (Waiter::Leader(leader), patience().min(ROUND_DELAY_MAX)),
            Some(Role::Follower(follower)) => (Waiter::Follower(follower), patience()),
        };
        Turn::Wait(WaitingRead {
            op: self,
            waiter,
            until: now.after(patience),
        })
    }
}

impl Turn {
    fn run(op: Box<PreparedKeyOp>, leader: Option<Leader>) -> Self {
        Self::Run(ReadyOp { op, leader })
    }
}

/// A read that waits for another read of the same key. Drop it if the client disconnects.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct WaitingRead {
    op: Box<PreparedKeyOp>,
    waiter: Waiter,
    until: Time,
}

#[derive(Debug)]
enum Waiter {
    /// Waits for the end of the previous round.
    Leader(Leader),
    /// Waits for the end of its own round.
    Follower(Follower),
}

impl WaitingRead {
    /// Is ready once the awaited read has ended. Otherwise arranges to wake `waker` then.
    pub fn poll_ready(&mut self, waker: &Waker) -> Poll<()> {
        match &mut self.waiter {
            Waiter::Leader(leader) => leader.poll_turn(waker),
            Waiter::Follower(follower) => follower.poll_ended(waker),
        }
    }

    /// Returns when to call [`WaitingRead::resume`] even if the read is not ready.
    #[must_use]
    pub fn next_deadline(&self) -> Time {
        self.until
    }

    /// Stops waiting. This is correct at any time, and never returns [`Turn::Wait`].
    pub fn resume(self) -> Turn {
        let Self { mut op, waiter, .. } = self;
        let leader = match waiter {
            Waiter::Leader(leader) => {
                leader.start();
                Some(leader)
            }
            Waiter::Follower(follower) => match follower.result() {
                Some(result) => return shared(&op, result),
                None => None,
            },
        };
        op.refresh_targets();
        Turn::run(op, leader)
    }
}

/// Completes a follower, and counts it like a read that had its own coordinator.
fn shared(op: &PreparedKeyOp, result: KeyReply) -> Turn {
    let counters = &op.node().shared.counters;
    counters.reads_coalesced.add(1);
    if matches!(result, KeyReply::Entry(_) | KeyReply::Siblings(_)) {
        counters.keys_found.add(1);
    }
    if matches!(result, KeyReply::Siblings(_)) {
        counters.siblings_found.add(1);
    }
    Turn::Shared(Reply::Key(result))
}

/// An operation whose coordinator may start. Other reads may be waiting for it.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct ReadyOp {
    op: Box<PreparedKeyOp>,
    leader: Option<Leader>,
}

impl ReadyOp {
    /// Starts the coordinator, which replies by `deadline`.
    #[must_use]
    #[inline]
    pub fn begin(self, now: Time, deadline: Time) -> RoundCoordinator {
        RoundCoordinator {
            inner: self.op.begin(now, deadline),
            leader: self.leader,
        }
    }
}

/// A [`KeyCoordinator`] that ends its round, if it leads one, when it replies or is abandoned.
pub struct RoundCoordinator {
    inner: KeyCoordinator,
    leader: Option<Leader>,
}

impl Coordinator for RoundCoordinator {
    type Outcome = Result<Reply, NodeError>;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        self.inner.on_reply(now, tag, reply);
    }

    fn wake(&mut self, now: Time) {
        self.inner.wake(now);
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        self.inner.on_renewed(now, partition, targets);
    }

    fn on_abandoned(&mut self, now: Time) {
        self.leader = None;
        self.inner.on_abandoned(now);
    }

    #[inline]
    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        let effect = self.inner.poll_effect();
        if let Some(Effect::Reply(outcome)) = &effect
            && let Some(leader) = self.leader.take()
            && let Ok(Reply::Key(result)) = outcome
        {
            leader.finish(result);
        }
        effect
    }

    #[inline]
    fn may_have_effect(&self) -> bool {
        self.inner.may_have_effect()
    }

    fn next_deadline(&self) -> Option<Time> {
        self.inner.next_deadline()
    }

    fn are_requests_overdue(&self, now: Time) -> bool {
        self.inner.are_requests_overdue(now)
    }

    fn bytes_held(&self) -> usize {
        self.inner.bytes_held()
    }
}
