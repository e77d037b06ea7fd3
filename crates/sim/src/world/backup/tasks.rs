//! The executor: polls the futures of backup jobs, and performs the calls that they wait for.
//!
//! A task belongs to one member. It makes no progress while the member is paused. It is dropped
//! when the member crashes or when its lease lapses, as in the server.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringwood_backup::{Error, Plan, Tally};
use ringwood_node::{Execution, NodeError, Reply};

use super::port::{Call, Port, Responder, Response, TaskId};
use super::restored::Contents;
use super::{INVARIANT, Step, World};
use crate::history::OpId;
use crate::queue::Moment;
use crate::world::Outcome;

/// The first id of a task's request to the replicas. Lower ids belong to the clients' history.
const FIRST_REQUEST: u64 = 1 << 63;
/// The deadline of a request to the replicas.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);

/// Returns whether a task, and not a client, made this request.
pub(in crate::world) const fn is_task_request(op: OpId) -> bool {
    op.0 >= FIRST_REQUEST
}

/// The result of a task that succeeded.
pub(super) enum Output {
    Nothing,
    Plan(Plan),
    Tally(Tally),
    Contents(Contents),
}

/// The running tasks of all members, and the results of the finished ones.
#[derive(Default)]
pub(super) struct Tasks {
    running: BTreeMap<TaskId, Task>,
    finished: BTreeMap<TaskId, (usize, Result<Output, Error>)>,
    /// The calls that wait for a coordinator.
    requests: BTreeMap<OpId, Responder>,
    last_id: u64,
}

struct Task {
    member: usize,
    future: LocalBoxFuture<'static, Result<Output, Error>>,
    calls: Receiver<(Call, Responder)>,
    lease_ends: Moment,
}

impl Tasks {
    /// Removes and returns the result of a task, if it has finished.
    pub(super) fn take_result(&mut self, id: TaskId) -> Option<Result<Output, Error>> {
        self.finished.remove(&id).map(|(_, result)| result)
    }

    /// Sets the time after which a task stops. Returns whether the task is still running.
    pub(super) fn set_lease(&mut self, id: TaskId, ends: Moment) -> bool {
        let task = self.running.get_mut(&id);
        task.map(|task| task.lease_ends = ends).is_some()
    }
}

impl World {
    /// Starts a task without a lease on a running member.
    pub(super) fn spawn_task(
        &mut self,
        member: usize,
        work: impl AsyncFnOnce(Port) -> Result<Output, Error> + 'static,
    ) -> TaskId {
        let node = self.node(member).expect("the member is up");
        self.backups.tasks.last_id += 1;
        let id = TaskId(self.backups.tasks.last_id);
        let (sender, calls) = channel();
        let port = Port {
            task: id,
            node,
            calls: sender,
        };
        let task = Task {
            member,
            future: Box::pin(async move { work(port).await }),
            calls,
            lease_ends: Moment::MAX,
        };
        self.poll_task(id, task);
        id
    }

    /// Drops the tasks of a member that has stopped, and their results.
    pub(in crate::world) fn drop_tasks(&mut self, member: usize) {
        let tasks = &mut self.backups.tasks;
        let before = tasks.running.len();
        tasks.running.retain(|_, task| task.member != member);
        tasks.finished.retain(|_, (at, _)| *at != member);
        self.report.tasks_crashed += (before - tasks.running.len()) as u64;
    }

    /// Passes a coordinator's reply to the task that made the request.
    pub(in crate::world) fn reply_to_task(&mut self, op: OpId, reply: Result<Reply, NodeError>) {
        if let Some(responder) = self.backups.tasks.requests.remove(&op) {
            self.schedule(0, Step::Resume(responder, Response::Reply(Box::new(reply))));
        } else {
            self.reply_to_large(op, reply);
        }
    }

    pub(super) fn resume_task(&mut self, responder: Responder, response: Response) {
        let id = responder.task;
        let task = self.backups.tasks.running.remove(&id);
        let Some(task) = task.filter(|task| self.now < task.lease_ends) else {
            return;
        };
        let paused_until = self.members[task.member].paused_until;
        if paused_until > self.now {
            self.backups.tasks.running.insert(id, task);
            return self.schedule(paused_until - self.now, Step::Resume(responder, response));
        }
        responder.respond(response);
        self.poll_task(id, task);
    }

    fn poll_task(&mut self, id: TaskId, mut task: Task) {
        let member = task.member;
        self.members[member].show(self.now);
        let result = task.future.as_mut().now_or_never();
        for (call, responder) in task.calls.try_iter() {
            self.perform(member, call, responder);
        }
        let Some(result) = result else {
            self.backups.tasks.running.insert(id, task);
            return;
        };
        if let Err(error) = &result {
            self.tell(|| format!("a backup task on n{member} fails: {error}"));
            // The simulated store damages no object, so no listed backup can be unreadable.
            if matches!(error, Error::Corrupt { .. } | Error::Unprunable { .. }) {
                self.broken.get_or_insert((INVARIANT, error.to_string()));
            }
        }
        self.backups.tasks.finished.insert(id, (member, result));
    }

    fn perform(&mut self, member: usize, call: Call, responder: Responder) {
        match call {
            Call::Sleep(duration) => {
                let delay = Moment::try_from(duration.as_micros()).expect("a short pause");
                self.schedule(delay, Step::Resume(responder, Response::Done));
            }
            Call::Execute(step) => {
                self.backups.tasks.last_id += 1;
                let op = OpId(FIRST_REQUEST + self.backups.tasks.last_id);
                self.backups.tasks.requests.insert(op, responder);
                self.execute_for_task(member, op, *step);
            }
            Call::Read => self.send_store_read(responder),
            Call::Write(name, content) => self.send_store_write(responder, name, content),
        }
    }

    pub(in crate::world) fn execute_for_task(&mut self, member: usize, op: OpId, step: Execution) {
        let (now, deadline) = (self.time(), self.time().after(REQUEST_TIMEOUT));
        let (request, answered) = ((member, op), Outcome::Answered);
        match step {
            Execution::Reply(reply) => self.reply_to_task(op, reply),
            Execution::Blocking(step) => self.execute_for_task(member, op, step.run()),
            Execution::Pending(_) => unreachable!("no simulated cluster has a single replica"),
            Execution::ReplicatedKey(step) => {
                self.run_coordinator(request, step.begin(now, deadline), deadline, answered);
            }
            Execution::ReplicatedScan(step) => {
                self.run_coordinator(request, step.begin(now, deadline), deadline, answered);
            }
            Execution::ReplicatedBatch(step) => {
                self.run_coordinator(request, step.begin(now, deadline), deadline, answered);
            }
        }
    }
}
