//! The event loop of one quorum coordinator.
//!
//! The loop runs on the request's task until the client has its response. Remaining work, such as
//! writes to slow replicas and read repair, then moves to a background task if the budget allows
//! it.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ringwood_node::{Coordinator, Effect, OpClass, PeerReply, PeerRequest, ReplicaExecution, Tag};
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_types::{Epoch, NodeId, PartitionId};
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::ReplicationDriver;

/// Estimated memory of a coordinator in bytes, excluding the values that it holds.
const COORDINATOR_OVERHEAD: usize = 4 << 10;
/// Interval at which a coordinator checks whether this node has applied a newer epoch.
const EPOCH_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl ReplicationDriver {
    /// Runs `coordinator` and returns its outcome.
    ///
    /// Writes to slow replicas and read repair continue in the background until `until` at the
    /// latest. They also continue if this future is dropped because the client has disconnected.
    ///
    /// # Panics
    /// If the coordinator finishes without an outcome, which is a bug.
    pub async fn drive<C>(self: &Arc<Self>, coordinator: C, until: Instant) -> C::Outcome
    where
        C: Coordinator + Send + 'static,
    {
        let mut guard = DetachOnDrop(Some(Running {
            driver: Arc::clone(self),
            coordinator,
            until,
            is_answered: false,
            pending: Vec::new(),
            timer: None,
        }));
        let running = guard.0.as_mut().expect("only `drop` takes the coordinator");
        let outcome = running.next_outcome().await;
        outcome.expect("a coordinator produces an outcome before it finishes")
    }
}

/// Moves the coordinator to the background when the request's future completes or is dropped.
struct DetachOnDrop<C: Coordinator + Send + 'static>(Option<Running<C>>);

impl<C: Coordinator + Send + 'static> Drop for DetachOnDrop<C> {
    fn drop(&mut self) {
        // Do nothing while unwinding, because a second panic would abort the process.
        if let Some(running) = self.0.take().filter(|_| !std::thread::panicking()) {
            running.detach();
        }
    }
}

/// A running coordinator with its outstanding requests and timer.
struct Running<C> {
    driver: Arc<ReplicationDriver>,
    coordinator: C,
    /// The deadline of all work, including background work.
    until: Instant,
    is_answered: bool,
    /// There are only a few, so all are polled on every wake-up.
    pending: Vec<Pending>,
    /// Fires at or before the coordinator's next deadline.
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// An outstanding replica request or wait for an epoch.
struct Pending {
    /// The replica and the class of the operation. `None` for a wait for an epoch.
    replica: Option<(NodeId, OpClass)>,
    /// Whether a deadline of the coordinator has passed without this reply.
    is_overdue: bool,
    answer: Pin<Box<dyn Future<Output = Event> + Send>>,
}

/// The completion of a [`Pending`] operation.
enum Event {
    Reply(Tag, PeerReply),
    Renewed(PartitionId, ReplicaTargets),
}

impl<C: Coordinator + Send + 'static> Running<C> {
    /// Runs until the coordinator produces an outcome. Returns `None` if it has finished or timed
    /// out.
    async fn next_outcome(&mut self) -> Option<C::Outcome> {
        loop {
            if let Some(outcome) = self.execute_effects() {
                return Some(outcome);
            }
            let deadline = match self.coordinator.next_deadline() {
                Some(time) => self.driver.instant(time),
                None if self.is_finished() => return None,
                None => self.until,
            };
            let event = poll_fn(|context| self.poll_next(context, deadline)).await;
            let now = self.driver.time(Instant::now());
            match event {
                Some(Event::Reply(tag, reply)) => self.coordinator.on_reply(now, tag, reply),
                Some(Event::Renewed(partition, standing)) => {
                    self.coordinator.on_renewed(now, partition, standing);
                }
                None => {
                    self.mark_overdue();
                    self.coordinator.wake(now);
                }
            }
        }
    }

    fn execute_effects(&mut self) -> Option<C::Outcome> {
        while let Some(effect) = self.coordinator.poll_effect() {
            match effect {
                Effect::Send { to, tag, request } => self.ask(to, tag, request),
                Effect::Renew { partition, epoch } => self.renew(partition, epoch),
                Effect::Reply(outcome) => {
                    self.is_answered = true;
                    return Some(outcome);
                }
            }
        }
        None
    }

    /// Returns whether a coordinator without a deadline has finished.
    fn is_finished(&self) -> bool {
        self.pending.is_empty() || Instant::now() >= self.until
    }

    /// Polls for the next event. Yields `None` at the deadline.
    fn poll_next(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<Option<Event>> {
        for index in 0..self.pending.len() {
            if let Poll::Ready(event) = self.pending[index].answer.as_mut().poll(context) {
                let pending = self.pending.swap_remove(index);
                if let Some((node, work)) = pending.replica.filter(|_| !pending.is_overdue) {
                    self.driver.node.placement().set_slow(node, work, false);
                }
                return Poll::Ready(Some(event));
            }
        }
        // Each reply moves the deadline. To save timer operations, reset the timer only if it would
        // fire too late.
        loop {
            if self.timer.as_ref().is_none_or(|(at, _)| *at > deadline) {
                self.timer = Some((deadline, Box::pin(sleep_until(deadline))));
            }
            let (_, timer) = self.timer.as_mut().expect("it was set just now");
            if timer.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            self.timer = None;
            if Instant::now() >= deadline {
                return Poll::Ready(None);
            }
        }
    }

    /// Marks every replica that has not replied yet as slow.
    fn mark_overdue(&mut self) {
        for pending in &mut self.pending {
            pending.is_overdue = true;
            if let Some((node, work)) = pending.replica {
                self.driver.mark_slow(node, work);
            }
        }
    }

    fn ask(&mut self, to: NodeId, tag: Tag, request: PeerRequest) {
        let (driver, until) = (Arc::clone(&self.driver), self.until);
        let replica = Some((to, tag.op_class()));
        if to != driver.node.identity().node {
            self.wait_for(replica, async move {
                Event::Reply(tag, driver.ask(to, &request, until).await)
            });
            return;
        }
        match driver.node.replica().serve(driver.node.now(), request) {
            ReplicaExecution::Reply(reply) => {
                let now = driver.time(Instant::now());
                self.coordinator.on_reply(now, tag, reply);
            }
            serving => self.wait_for(replica, async move {
                Event::Reply(tag, driver.await_reply(serving, until).await)
            }),
        }
    }

    fn wait_for(
        &mut self,
        replica: Option<(NodeId, OpClass)>,
        answer: impl Future<Output = Event> + Send + 'static,
    ) {
        self.pending.push(Pending {
            replica,
            is_overdue: false,
            answer: Box::pin(answer),
        });
    }

    /// Waits until this node has applied `epoch`, which a replica has reported.
    fn renew(&mut self, partition: PartitionId, epoch: Epoch) {
        let node = self.driver.node.clone();
        self.wait_for(None, async move {
            loop {
                match node.placement().targets(partition) {
                    Some(standing) if standing.replicas().epoch() >= epoch => {
                        return Event::Renewed(partition, standing);
                    }
                    _ => sleep(EPOCH_POLL_INTERVAL).await,
                }
            }
        });
    }

    /// Finishes the remaining work on a background task, if the budget allows it (`ring-3`).
    fn detach(mut self) {
        if !self.is_answered {
            let now = self.driver.time(Instant::now());
            self.coordinator.on_abandoned(now);
        }
        self.execute_effects();
        if self.coordinator.next_deadline().is_none() && self.is_finished() {
            return;
        }
        let len = COORDINATOR_OVERHEAD + self.coordinator.bytes_held();
        // Without a runtime the server has shut down, and no request can be sent.
        if let (Some(permit), Ok(runtime)) =
            (self.driver.background.try_take(len), Handle::try_current())
        {
            runtime.spawn(async move {
                let _permit = permit;
                while self.next_outcome().await.is_some() {}
            });
            return;
        }
        // Time the coordinator out at once, so that it stores hints for replicas that have not
        // acknowledged.
        self.coordinator.wake(self.driver.time(self.until));
        self.execute_effects();
    }
}
