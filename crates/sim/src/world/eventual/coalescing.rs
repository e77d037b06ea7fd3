//! Drives operations on one key through the node's read coalescing, as the server does.
//!
//! A read that waits for another read is woken through a real [`Waker`]. The history checks then
//! hold a shared result to the same guarantees as the result of a read's own quorum.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use ringwood_node::{Turn, WaitingRead};
use ringwood_protocol::Time;

use super::{ClientEvent, Eventual};
use crate::history::OpId;
use crate::world::Event;
use crate::world::data::DataPlane;
use crate::world::requester::{Outcome, Requester};
use crate::world::state::Sim;

/// The reads that wait for other reads.
#[derive(Default)]
pub(crate) struct WaitingReads {
    /// Each read with its member and its deadline.
    reads: BTreeMap<OpId, (usize, WaitingRead, Time)>,
    woken: Woken,
}

/// The waiting reads that can continue. Clones share one list.
#[derive(Clone, Default)]
struct Woken(Arc<Mutex<Vec<OpId>>>);

/// The waker of one read.
struct Alarm {
    op: OpId,
    woken: Woken,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.woken.lock().push(self.op);
    }
}

impl Woken {
    fn lock(&self) -> MutexGuard<'_, Vec<OpId>> {
        self.0.lock().expect("the simulation has one thread")
    }
}

impl WaitingReads {
    /// Drops the reads of a member that has stopped.
    pub(crate) fn drop_member(&mut self, member: usize) {
        self.reads.retain(|_, (at, ..)| *at != member);
    }
}

impl Eventual {
    /// Takes the next step of the operation `op` on member `at`.
    pub(super) fn continue_key_op(
        &mut self,
        sim: &mut Sim,
        data: &mut DataPlane,
        (at, op): (usize, OpId),
        turn: Turn,
        until: Time,
    ) {
        match turn {
            Turn::Run(ready) => {
                let coordinator = ready.begin(sim.time(), until);
                data.run_coordinator(sim, self, (at, op), coordinator, until, Outcome::Answered);
            }
            Turn::Shared(reply) => {
                sim.report.coalesced += 1;
                self.on_outcome(sim, at, op, Outcome::Answered(Ok(reply)));
            }
            Turn::Wait(read) => {
                (sim.queue).push(
                    read.next_deadline().micros(),
                    Event::Client(ClientEvent::Wake(op)),
                );
                self.waiting_reads.reads.insert(op, (at, read, until));
                self.wake(sim, data, op);
            }
        }
    }

    /// Schedules the reads that the last event has woken.
    pub(crate) fn wake_reads(&mut self, sim: &mut Sim) {
        for op in self.waiting_reads.woken.lock().drain(..) {
            sim.queue
                .push(sim.now, Event::Client(ClientEvent::Wake(op)));
        }
    }

    /// Resumes a waiting read if it is ready or has waited long enough.
    pub(crate) fn wake(&mut self, sim: &mut Sim, data: &mut DataPlane, op: OpId) {
        let Some((at, mut read, until)) = self.waiting_reads.reads.remove(&op) else {
            return;
        };
        let woken = self.waiting_reads.woken.clone();
        let waker = Waker::from(Arc::new(Alarm { op, woken }));
        let paused_until = sim.nodes[at].paused_until;
        if paused_until > sim.now {
            sim.queue
                .push(paused_until, Event::Client(ClientEvent::Wake(op)));
        } else if sim.time() >= read.next_deadline() || read.poll_ready(&waker).is_ready() {
            return self.continue_key_op(sim, data, (at, op), read.resume(), until);
        }
        self.waiting_reads.reads.insert(op, (at, read, until));
    }
}
