//! Drives operations on one key through the node's read coalescing, as the server does.
//!
//! A read that waits for another read is woken through a real [`Waker`]. The history checks then
//! hold a shared result to the same guarantees as the result of a read's own quorum.

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use ringwood_node::{
    Coordinator, Effect, NodeError, PeerReply, PreparedKeyOp, Reply, RoundCoordinator, Tag, Turn,
    WaitingRead,
};
use ringwood_protocol::Time;
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_types::PartitionId;

use super::{Event, World};
use crate::history::OpId;

/// The waiting reads that can continue. Clones share one list.
#[derive(Clone, Default)]
pub(super) struct Woken(Arc<Mutex<WokenState>>);

#[derive(Default)]
struct WokenState {
    reads: Vec<OpId>,
    shared_results: u64,
}

/// An operation on one key, which may wait for another read before or instead of running.
pub(super) struct Coalescing {
    state: State,
    alarm: Arc<Alarm>,
    deadline: Time,
}

enum State {
    Waiting(WaitingRead),
    Running(Box<RoundCoordinator>),
    Shared(Reply),
    Over,
}

/// The waker of one read.
struct Alarm {
    op: OpId,
    woken: Woken,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.woken.lock().reads.push(self.op);
    }
}

impl Woken {
    /// Starts the request `op`.
    pub(super) fn coalesce(
        &self,
        op: OpId,
        prepared: Box<PreparedKeyOp>,
        now: Time,
        deadline: Time,
    ) -> Coalescing {
        let woken = self.clone();
        let mut coalescing = Coalescing {
            state: State::Over,
            alarm: Arc::new(Alarm { op, woken }),
            deadline,
        };
        coalescing.take_turn(now, prepared.coalesce(now, deadline));
        coalescing.wake_if_waiting(now);
        coalescing
    }

    /// Returns the number of reads that received the result of another read.
    pub(super) fn shared_results(&self) -> u64 {
        self.lock().shared_results
    }

    fn lock(&self) -> MutexGuard<'_, WokenState> {
        self.0.lock().expect("the simulation has one thread")
    }
}

impl World {
    /// Schedules the reads that the last event has woken.
    pub(super) fn wake_reads(&mut self) {
        for op in self.woken.lock().reads.drain(..) {
            self.queue.push(self.now, Event::Wake { op });
        }
    }
}

impl Coalescing {
    fn take_turn(&mut self, now: Time, turn: Turn) {
        self.state = match turn {
            Turn::Run(ready) => State::Running(Box::new(ready.begin(now, self.deadline))),
            Turn::Wait(waiting) => State::Waiting(waiting),
            Turn::Shared(reply) => {
                self.alarm.woken.lock().shared_results += 1;
                State::Shared(reply)
            }
        };
    }

    /// Resumes a waiting read if it is ready or has waited long enough.
    fn wake_if_waiting(&mut self, now: Time) {
        let State::Waiting(waiting) = &mut self.state else {
            return;
        };
        let waker = Waker::from(Arc::clone(&self.alarm));
        let is_due = now >= waiting.next_deadline() || waiting.poll_ready(&waker).is_ready();
        if is_due && let State::Waiting(waiting) = mem::replace(&mut self.state, State::Over) {
            self.take_turn(now, waiting.resume());
        }
    }
}

impl Coordinator for Coalescing {
    type Outcome = Result<Reply, NodeError>;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        if let State::Running(running) = &mut self.state {
            running.on_reply(now, tag, reply);
        }
    }

    fn wake(&mut self, now: Time) {
        match &mut self.state {
            State::Running(running) => running.wake(now),
            _ => self.wake_if_waiting(now),
        }
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        if let State::Running(running) = &mut self.state {
            running.on_renewed(now, partition, targets);
        }
    }

    fn on_abandoned(&mut self, now: Time) {
        match &mut self.state {
            State::Running(running) => running.on_abandoned(now),
            state => *state = State::Over,
        }
    }

    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        match mem::replace(&mut self.state, State::Over) {
            State::Shared(reply) => return Some(Effect::Reply(Ok(reply))),
            state => self.state = state,
        }
        match &mut self.state {
            State::Running(running) => running.poll_effect(),
            _ => None,
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        match &self.state {
            State::Waiting(waiting) => Some(waiting.next_deadline()),
            State::Running(running) => running.next_deadline(),
            State::Shared(_) | State::Over => None,
        }
    }

    fn bytes_held(&self) -> usize {
        match &self.state {
            State::Running(running) => running.bytes_held(),
            _ => 0,
        }
    }
}
