//! The [`LargeIo`] and the [`ReclaimIo`] that a task sees.

use std::future::poll_fn;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ringwood_node::large::{LargeIo, ReclaimIo, UploadProbe, UploadReport};
use ringwood_node::{Execution, Namespace, Node, NodeError, Reply};
use ringwood_protocol::Time;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::driver::Input;
use ringwood_strong::model::Error;
use ringwood_types::NodeId;

use super::LargeValues;
use super::tasks::{Call, Responder, Scope, TaskId, finish_call, send_action};
use crate::history::OpId;
use crate::queue::{Moment, SECOND};
use crate::world::requester::FIRST_LARGE_REQUEST;
use crate::world::state::Sim;

/// The time limit of a probe and of a strong request.
const TIMEOUT: Moment = SECOND;

/// One task's access to its node and to the simulator.
pub(crate) struct Port {
    task: TaskId,
    member: usize,
    node: Node,
    calls: Sender<Call>,
    /// The time at which the last call started.
    now: Arc<AtomicU64>,
}

impl LargeValues {
    /// Starts a task on a running member.
    pub(crate) fn spawn_large(
        &mut self,
        sim: &mut Sim,
        member: usize,
        work: impl AsyncFnOnce(Port) + 'static,
    ) -> TaskId {
        let node = sim.node(member).expect("the member is up");
        self.start_large_task(sim, member, |task, calls| {
            let port = Port::new((task, member), node, calls);
            Box::pin(async move { work(port).await })
        })
    }
}

/// Answers a probe on the member `at`, if that is still the node `id`.
fn answer_probe(
    sim: &mut Sim,
    (at, id): (usize, NodeId),
    probe: &UploadProbe,
    responder: Responder<Option<UploadReport>>,
) {
    if let Some(node) = sim.node(at).filter(|node| node.identity().node == id) {
        let (report, to) = (node.answer_upload_probe(probe).ok(), responder.member);
        sim.log(|| format!("n{at} answers {probe:?} of n{to} with {report:?}"));
        send_action(sim, at, to, move |cx| {
            finish_call(cx.sim, 0, responder, report)
        });
    }
}

impl Port {
    fn new((task, member): (TaskId, usize), node: Node, calls: Sender<Call>) -> Self {
        Self {
            task,
            member,
            node,
            calls,
            now: Arc::default(),
        }
    }

    /// Returns the index of the task's member.
    pub(crate) const fn member(&self) -> usize {
        self.member
    }

    /// Runs `work` on the node `to`. Returns `None` if no response arrives in time.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        to: NodeId,
        work: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        let start = move |cx: &mut Scope<'_>, responder: Responder<_>| {
            finish_call(cx.sim, TIMEOUT, responder.clone(), None);
            let from = responder.member;
            let Some(at) = cx.sim.nodes.address(from, to) else {
                return;
            };
            send_action(cx.sim, from, at, move |cx| {
                if let Some(node) = cx.sim.node(at).filter(|node| node.identity().node == to) {
                    let response = Some(work(&node));
                    send_action(cx.sim, at, from, move |cx| {
                        finish_call(cx.sim, 0, responder, response);
                    });
                }
            });
        };
        self.call(start).await
    }

    /// Runs `work` in the event loop, and returns its result.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Scope<'_>) -> T + Send + 'static,
    ) -> T {
        let start = |cx: &mut Scope<'_>, responder| {
            let value = work(cx);
            finish_call(cx.sim, 0, responder, value);
        };
        self.call(start).await
    }

    /// Runs `start` in the event loop, and waits until the responder has received a value.
    async fn call<T: Send + 'static>(
        &self,
        start: impl FnOnce(&mut Scope<'_>, Responder<T>) + Send + 'static,
    ) -> T {
        let (slot, now) = (Arc::new(Mutex::new(None)), Arc::clone(&self.now));
        let responder = Responder {
            task: self.task,
            member: self.member,
            slot: Arc::clone(&slot),
        };
        let call: Call = Box::new(move |cx| {
            now.store(cx.sim.now, Relaxed);
            start(cx, responder);
        });
        assert!(self.calls.send(call).is_ok(), "the task owns the receiver");
        let take = || slot.lock().expect("no task has panicked").take();
        poll_fn(|_| take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl LargeIo for Port {
    type Error = NodeError;

    fn node(&self) -> &Node {
        &self.node
    }

    async fn complete(&self, step: Execution) -> Result<Reply, NodeError> {
        let start = |cx: &mut Scope<'_>, responder: Responder<_>| {
            let (op, member) = (OpId(cx.large.tasks.next_id()), responder.member);
            cx.large.tasks.coordinated.insert(op, responder);
            cx.data.execute_for_task(cx.sim, cx.large, member, op, step);
        };
        self.call(start).await
    }

    fn is_transient(error: &NodeError) -> bool {
        error.retryable()
    }

    async fn sleep(&self, duration: Duration) {
        let delay = Moment::try_from(duration.as_micros()).expect("a short pause");
        (self.call(move |cx, responder| finish_call(cx.sim, delay, responder, ()))).await;
        // A further call brings the port's time up to date.
        self.with(|_| ()).await;
    }
}

impl ReclaimIo for Port {
    fn now(&self) -> Time {
        Time::from_micros(self.now.load(Relaxed))
    }

    async fn strong(
        &self,
        namespace: &Arc<Namespace>,
        request: Request,
    ) -> Result<Response, NodeError> {
        let (id, now) = (self.with(|cx| (cx.large.tasks.next_id(), cx.sim.time()))).await;
        // The driver keeps the highest ids for the subscriptions that its watches share.
        let id = id - FIRST_LARGE_REQUEST;
        let deadline = now.after(Duration::from_micros(TIMEOUT));
        let prepared = (self.node).prepare_strong(id, namespace, request, None, deadline)?;
        let start = move |cx: &mut Scope<'_>, responder: Responder<_>| {
            let member = responder.member;
            finish_call(
                cx.sim,
                2 * TIMEOUT,
                responder.clone(),
                Err(Error::OutcomeUnknown),
            );
            cx.large.tasks.strong.insert(id, responder);
            cx.sim.driver_input(member, Input::Request(prepared));
        };
        Ok(self.call(start).await?)
    }

    async fn probe(&self, to: NodeId, probe: UploadProbe) -> Option<UploadReport> {
        let start = move |cx: &mut Scope<'_>, responder: Responder<_>| {
            finish_call(cx.sim, TIMEOUT, responder.clone(), None);
            if let Some(at) = cx.sim.nodes.address(responder.member, to) {
                let from = responder.member;
                send_action(cx.sim, from, at, move |cx| {
                    answer_probe(cx.sim, (at, to), &probe, responder);
                });
            }
        };
        self.call(start).await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Node) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        work(&self.node)
    }

    async fn is_backup_running(&self) -> bool {
        false
    }
}
