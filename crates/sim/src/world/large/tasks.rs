//! The executor for uploads, downloads and reclaimers.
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
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::ClientId;

use crate::history::OpId;
use crate::queue::Moment;
use crate::world::{Event, Message, World};

/// Identifies a task within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskId(u64);

/// Work that runs when its event is due or its message arrives. It runs at most once.
#[derive(Clone)]
pub(in crate::world) struct Action(Rc<Cell<Option<Work>>>);

type Work = Box<dyn FnOnce(&mut World)>;

impl Action {
    fn new(work: impl FnOnce(&mut World) + 'static) -> Self {
        Self(Rc::new(Cell::new(Some(Box::new(work)))))
    }

    pub(in crate::world) fn run(self, world: &mut World) {
        if let Some(work) = self.0.take() {
            work(world);
        }
    }
}

/// A call of a task, which the event loop starts once the task has yielded.
pub(super) type Call = Box<dyn FnOnce(&mut World) + Send>;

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
    pub(super) strong: BTreeMap<ClientId, Responder<Outcome>>,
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
        (3 << 62) + self.last_id
    }
}

impl World {
    /// Starts a task on a member. `start` gets the task's id and the channel for its calls.
    pub(super) fn start_large_task(
        &mut self,
        member: usize,
        start: impl FnOnce(TaskId, Sender<Call>) -> LocalBoxFuture<'static, ()>,
    ) -> TaskId {
        let id = TaskId(self.large.tasks.next_id());
        let (sender, calls): (Sender<Call>, _) = channel();
        let future = start(id, sender);
        let task = Task {
            member,
            future,
            calls,
        };
        self.large.tasks.running.insert(id, task);
        self.later(0, move |world| world.poll_large(id));
        id
    }

    pub(super) fn is_task_running(&self, task: Option<TaskId>) -> bool {
        task.is_some_and(|task| self.large.tasks.running.contains_key(&task))
    }

    /// Drops the tasks of a member that has stopped.
    pub(in crate::world) fn drop_large_tasks(&mut self, member: usize) {
        let running = &mut self.large.tasks.running;
        running.retain(|_, task| task.member != member);
    }

    /// Passes a coordinator's reply to the task that made the request.
    pub(in crate::world) fn reply_to_large(&mut self, op: OpId, reply: Result<Reply, NodeError>) {
        if let Some(responder) = self.large.tasks.coordinated.remove(&op) {
            self.finish_call(0, responder, reply);
        }
    }

    /// Passes the outcome of a strong request to the task that made it.
    pub(in crate::world) fn respond_to_large(&mut self, id: ClientId, outcome: Outcome) {
        if let Some(responder) = self.large.tasks.strong.remove(&id) {
            self.finish_call(0, responder, outcome);
        }
    }

    /// Completes a call with `value` after `delay`.
    pub(super) fn finish_call<T: 'static>(
        &mut self,
        delay: Moment,
        responder: Responder<T>,
        value: T,
    ) {
        self.later(delay, move |world| {
            // The task has dropped its handle if the call is already complete.
            if Arc::strong_count(&responder.slot) > 1 {
                let mut slot = responder.slot.lock().expect("no task has panicked");
                slot.get_or_insert(value);
                drop(slot);
                world.poll_large(responder.task);
            }
        });
    }

    pub(super) fn later(&mut self, delay: Moment, work: impl FnOnce(&mut Self) + 'static) {
        let event = Event::Large(Action::new(work));
        self.queue.push(self.now + delay, event);
    }

    /// Runs `work` when a message from one member has reached another, unless the network loses it.
    pub(super) fn send_action(
        &mut self,
        from: usize,
        to: usize,
        work: impl FnOnce(&mut Self) + 'static,
    ) {
        self.send(from, to, Message::Large(Action::new(work)));
    }

    fn poll_large(&mut self, id: TaskId) {
        let Some(task) = self.large.tasks.running.get_mut(&id) else {
            return;
        };
        let member = &mut self.members[task.member];
        if member.paused_until > self.now {
            let delay = member.paused_until - self.now;
            return self.later(delay, move |world| world.poll_large(id));
        }
        member.show(self.now);
        let is_finished = task.future.as_mut().now_or_never().is_some();
        let calls: Vec<Call> = task.calls.try_iter().collect();
        if is_finished {
            self.large.tasks.running.remove(&id);
        }
        calls.into_iter().for_each(|call| call(self));
    }
}
