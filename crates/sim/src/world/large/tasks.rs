//! The executor for uploads, downloads and reclaimers, and for the tasks of switches.
//!
//! A task belongs to one member. It makes no progress while the member is paused, and is dropped when
//! the member stops. A task is polled whenever one of its calls ends, so the executor needs no
//! wakers.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringwood_node::{NodeError, Reply};
use ringwood_strong::client;
use ringwood_strong::driver::ClientId;

use super::LargeValues;
use crate::history::OpId;
use crate::queue::Moment;
use crate::world::data::DataPlane;
use crate::world::requester::{FIRST_LARGE_REQUEST, Outcome, Requester};
use crate::world::state::{Sim, Stop};
use crate::world::workload::{Context, Workload};
use crate::world::{Event, Message};

/// Identifies a task within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId(u64);

/// Work that runs when its event is due or its message arrives. It runs at most once.
#[derive(Clone)]
pub(crate) struct Action(Rc<Cell<Option<Work>>>);

type Work = Box<dyn FnOnce(&mut Scope<'_>)>;

impl Action {
    fn new(work: impl FnOnce(&mut Scope<'_>) + 'static) -> Self {
        Self(Rc::new(Cell::new(Some(Box::new(work)))))
    }
}

/// A call of a task, which the event loop starts once the task has yielded.
pub(super) type Call = Box<dyn FnOnce(&mut Scope<'_>) + Send>;

/// Receives the result of one call. The first result counts.
pub(super) struct Responder<T> {
    pub(super) task: TaskId,
    pub(super) member: usize,
    pub(super) slot: Arc<Mutex<Option<T>>>,
}

impl<T> Clone for Responder<T> {
    fn clone(&self) -> Self {
        let slot = Arc::clone(&self.slot);
        Self { slot, ..*self }
    }
}

/// The running tasks of all members, and their requests in flight.
#[derive(Default)]
pub(super) struct Tasks {
    running: BTreeMap<TaskId, Task>,
    pub(super) coordinated: BTreeMap<OpId, Responder<Result<Reply, NodeError>>>,
    pub(super) strong: BTreeMap<ClientId, Responder<client::Outcome>>,
    last_id: u64,
}

struct Task {
    member: usize,
    future: LocalBoxFuture<'static, ()>,
    calls: Receiver<Call>,
}

impl Tasks {
    /// Returns a new id. It lies above those of clients and of backup tasks.
    pub(super) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        FIRST_LARGE_REQUEST + self.last_id
    }
}

/// The state that the calls of a task may use.
pub(crate) struct Scope<'a> {
    pub(crate) large: &'a mut LargeValues,
    pub(crate) sim: &'a mut Sim,
    pub(crate) data: &'a mut DataPlane,
}

impl Workload for LargeValues {
    type Event = Action;

    fn start(&mut self, sim: &mut Sim) {
        self.tick_large(sim);
    }

    fn on_event(&mut self, Context { sim, data, .. }: Context<'_>, action: Action) {
        if let Some(work) = action.0.take() {
            let large = self;
            work(&mut Scope { large, sim, data });
        }
    }

    /// Drops the tasks of a member that has stopped.
    fn on_stop(&mut self, _: &mut Sim, Stop { member, .. }: Stop) {
        let running = &mut self.tasks.running;
        running.retain(|_, task| task.member != member);
    }
}

impl LargeValues {
    /// Starts a task on a member. `start` gets the task's id and the channel for its calls.
    pub(super) fn start_large_task(
        &mut self,
        sim: &mut Sim,
        member: usize,
        start: impl FnOnce(TaskId, Sender<Call>) -> LocalBoxFuture<'static, ()>,
    ) -> TaskId {
        let id = TaskId(self.tasks.next_id());
        let (sender, calls): (Sender<Call>, _) = channel();
        let future = start(id, sender);
        let task = Task {
            member,
            future,
            calls,
        };
        self.tasks.running.insert(id, task);
        later(sim, 0, move |cx| cx.large.poll_large(cx.sim, cx.data, id));
        id
    }

    pub(crate) fn is_task_running(&self, task: Option<TaskId>) -> bool {
        task.is_some_and(|task| self.tasks.running.contains_key(&task))
    }

    /// Passes the outcome of a strong request to the task that made it.
    pub(crate) fn respond_to_large(
        &mut self,
        sim: &mut Sim,
        id: ClientId,
        outcome: client::Outcome,
    ) {
        if let Some(responder) = self.tasks.strong.remove(&id) {
            finish_call(sim, 0, responder, outcome);
        }
    }

    fn poll_large(&mut self, sim: &mut Sim, data: &mut DataPlane, id: TaskId) {
        let Some(task) = self.tasks.running.get_mut(&id) else {
            return;
        };
        let member = &mut sim.nodes[task.member];
        if member.paused_until > sim.now {
            let delay = member.paused_until - sim.now;
            return later(sim, delay, move |cx| {
                cx.large.poll_large(cx.sim, cx.data, id)
            });
        }
        member.show(sim.now);
        let is_finished = task.future.as_mut().now_or_never().is_some();
        let calls: Vec<Call> = task.calls.try_iter().collect();
        if is_finished {
            self.tasks.running.remove(&id);
        }
        let large = self;
        calls
            .into_iter()
            .for_each(|call| call(&mut Scope { large, sim, data }));
    }
}

impl Requester for LargeValues {
    /// Passes a coordinator's reply to the task that made the request.
    fn on_outcome(&mut self, sim: &mut Sim, _: usize, op: OpId, outcome: Outcome) {
        if let Outcome::Answered(reply) = outcome
            && let Some(responder) = self.tasks.coordinated.remove(&op)
        {
            finish_call(sim, 0, responder, reply);
        }
    }
}

/// Completes a call with `value` after `delay`.
pub(super) fn finish_call<T: 'static>(
    sim: &mut Sim,
    delay: Moment,
    responder: Responder<T>,
    value: T,
) {
    later(sim, delay, move |cx| {
        // The task has dropped its handle if the call is already complete.
        if Arc::strong_count(&responder.slot) > 1 {
            let mut slot = responder.slot.lock().expect("no task has panicked");
            slot.get_or_insert(value);
            drop(slot);
            cx.large.poll_large(cx.sim, cx.data, responder.task);
        }
    });
}

pub(super) fn later(sim: &mut Sim, delay: Moment, work: impl FnOnce(&mut Scope<'_>) + 'static) {
    let event = Event::Large(Action::new(work));
    sim.schedule(delay, event);
}

/// Runs `work` when a message from one member has reached another, unless the network loses it.
pub(super) fn send_action(
    sim: &mut Sim,
    from: usize,
    to: usize,
    work: impl FnOnce(&mut Scope<'_>) + 'static,
) {
    sim.send(from, to, Message::Large(Action::new(work)));
}
