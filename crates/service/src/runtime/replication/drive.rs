//! The event loop of one quorum coordinator.
//!
//! The loop runs on the request's task until the client has its response. Remaining work, such as
//! writes to slow replicas and read repair, then moves to a background task if the budget allows
//! it.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ringwood_node::{
    CancelReads, Coordinator, Effect, PeerReply, PeerRequest, ReplicaExecution, Tag,
};
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_types::{Epoch, NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind};
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::mailbox::Mailbox;
use super::{Overdue, ReplicationDriver};

/// Estimated memory of a coordinator in bytes, excluding the values that it holds.
const COORDINATOR_OVERHEAD: usize = 4 << 10;
/// Interval at which a coordinator checks whether this node has applied a newer epoch.
const EPOCH_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl ReplicationDriver {
    /// Runs `coordinator` and returns its outcome.
    ///
    /// Writes to slow replicas and read repair continue in the background until `until` at the
    /// latest. They also continue if this future is dropped because the client has disconnected.
    /// The reads of such a client are cancelled.
    ///
    /// # Panics
    /// If the coordinator finishes without an outcome, which is a bug.
    pub fn drive<C>(
        self: &Arc<Self>,
        coordinator: C,
        until: Instant,
    ) -> impl Future<Output = C::Outcome> + use<C>
    where
        C: Coordinator + Send + 'static,
    {
        // Coordinators are large. In a box, they are not copied when they move to the background.
        let mut guard = DetachOnDrop(Some(Box::new(Running {
            driver: Arc::clone(self),
            coordinator,
            id: self.next_coordinator(),
            until,
            is_answered: false,
            requests: Vec::new(),
            unanswered: 0,
            mailbox: Arc::default(),
            local: Vec::new(),
            timer: None,
        })));
        poll_fn(move |context| {
            let running = guard.0.as_mut().expect("only `drop` takes the coordinator");
            let outcome = ready!(running.poll_outcome(context));
            Poll::Ready(outcome.expect("a coordinator produces an outcome before it finishes"))
        })
    }
}

/// Moves the coordinator to the background when the request's future is dropped.
struct DetachOnDrop<C: Coordinator + Send + 'static>(Option<Box<Running<C>>>);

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
    /// The number by which replicas know this coordinator.
    id: u64,
    /// The deadline of all work, including background work.
    until: Instant,
    is_answered: bool,
    /// The requests by number. A response empties the place of its request.
    requests: Vec<Option<Request>>,
    /// The number of requests without a response.
    unanswered: usize,
    /// Receives the responses of other nodes.
    mailbox: Arc<Mailbox>,
    /// The requests to this node and the waits for an epoch. All are polled on every wake-up.
    local: Vec<Pin<Box<dyn Future<Output = Event> + Send>>>,
    /// Fires at or before the coordinator's next deadline.
    timer: Option<Pin<Box<Sleep>>>,
}

/// An outstanding replica request.
struct Request {
    to: NodeId,
    tag: Tag,
    is_read: bool,
    /// Whether its duration shows if the replica is slow. That of a range read depends on the range.
    is_timed: bool,
    /// Whether a deadline of the coordinator has passed without the response.
    is_overdue: bool,
}

/// An input for the coordinator.
enum Event {
    /// The response to the request with this number.
    Reply(usize, PeerReply),
    Renewed(PartitionId, ReplicaTargets),
}

impl<C: Coordinator + Send + 'static> Running<C> {
    /// Runs until the coordinator produces an outcome. Yields `None` if it has finished or timed
    /// out.
    fn poll_outcome(&mut self, context: &mut Context<'_>) -> Poll<Option<C::Outcome>> {
        loop {
            if let Some(outcome) = self.execute_effects() {
                return Poll::Ready(Some(outcome));
            }
            if self.handle_event(context) {
                continue;
            }
            let deadline = match self.coordinator.next_deadline() {
                Some(time) => self.driver.instant(time),
                None if self.is_finished() => return Poll::Ready(None),
                None => self.until,
            };
            ready!(self.poll_timer(context, deadline));
            let now = self.driver.time(Instant::now());
            if self.coordinator.are_requests_overdue(now) {
                self.mark_overdue();
            }
            self.coordinator.wake(now);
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
        self.unanswered == 0 && self.local.is_empty() || Instant::now() >= self.until
    }

    /// Passes the next event to the coordinator, and returns whether there was one.
    fn handle_event(&mut self, context: &mut Context<'_>) -> bool {
        let Poll::Ready(event) = self.poll_event(context) else {
            return false;
        };
        let now = self.driver.time(Instant::now());
        match event {
            Event::Reply(number, reply) => {
                let request = self.requests[number].take();
                let request = request.expect("a request has one response");
                self.unanswered -= 1;
                if request.is_timed && !request.is_overdue {
                    let placement = self.driver.node.placement();
                    placement.set_slow(request.to, request.tag.op_class(), false);
                }
                self.coordinator.on_reply(now, request.tag, reply);
            }
            Event::Renewed(partition, targets) => {
                self.coordinator.on_renewed(now, partition, targets);
            }
        }
        true
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if self.unanswered > 0
            && let Poll::Ready((number, reply)) = self.mailbox.poll_next(context)
        {
            return Poll::Ready(Event::Reply(number, reply));
        }
        for index in 0..self.local.len() {
            if let Poll::Ready(event) = self.local[index].as_mut().poll(context) {
                drop(self.local.remove(index));
                return Poll::Ready(event);
            }
        }
        Poll::Pending
    }

    /// Completes at `deadline`.
    fn poll_timer(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let new_timer = || Box::pin(sleep_until(deadline));
        let timer = self.timer.get_or_insert_with(new_timer);
        // Each reply moves the deadline. To save timer operations, reset the timer only if it would
        // fire too late.
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        }
        loop {
            ready!(timer.as_mut().poll(context));
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
            timer.as_mut().reset(deadline);
        }
    }

    /// Marks every replica that has not replied yet as slow.
    fn mark_overdue(&mut self) {
        for request in self.requests.iter_mut().flatten() {
            request.is_overdue = true;
            if request.is_timed {
                self.driver.mark_slow(request.to, request.tag.op_class());
            }
        }
    }

    fn ask(&mut self, to: NodeId, tag: Tag, request: PeerRequest) {
        let (is_read, is_timed) = (request.is_read(), !matches!(request, PeerRequest::Range(_)));
        let (number, until, node) = (self.requests.len(), self.until, &self.driver.node);
        if to != node.identity().node {
            let address = self.mailbox.address(self.id, number, until);
            self.driver.send(to, request, tag.is_spare(), address);
        } else {
            let serving = node.replica().serve(node.now(), request);
            if let ReplicaExecution::Reply(reply) = serving {
                let now = self.driver.time(Instant::now());
                return self.coordinator.on_reply(now, tag, reply);
            }
            let driver = Arc::clone(&self.driver);
            self.local.push(Box::pin(async move {
                Event::Reply(
                    number,
                    driver.await_reply(serving, until, Overdue::Run).await,
                )
            }));
        }
        self.unanswered += 1;
        self.requests.push(Some(Request {
            to,
            tag,
            is_read,
            is_timed,
            is_overdue: false,
        }));
    }

    /// Waits until this node has applied `epoch`, which a replica has reported.
    fn renew(&mut self, partition: PartitionId, epoch: Epoch) {
        let node = self.driver.node.clone();
        self.local.push(Box::pin(async move {
            loop {
                match node.placement().targets(partition) {
                    Some(targets) if targets.replicas().epoch() >= epoch => {
                        return Event::Renewed(partition, targets);
                    }
                    _ => sleep(EPOCH_POLL_INTERVAL).await,
                }
            }
        }));
    }

    /// Tells the other nodes that have not answered a read that they may drop it.
    fn cancel_reads(&self) {
        let Some(peers) = self.driver.peers.get() else {
            return;
        };
        let reads = self.requests.iter().flatten().filter(|one| one.is_read);
        let nodes: BTreeSet<NodeId> = reads.map(|read| read.to).collect();
        let cancel = CancelReads {
            coordinator: self.id,
        };
        for to in nodes {
            if peers.supports(to, Kind::CancelReads) {
                peers.send(to, Kind::CancelReads, cancel.to_vec());
            }
        }
    }

    /// Finishes the remaining work on a background task, if the budget allows it (`ring-3`).
    fn detach(mut self: Box<Self>) {
        let is_abandoned = !self.is_answered;
        if is_abandoned {
            let now = self.driver.time(Instant::now());
            self.coordinator.on_abandoned(now);
            self.cancel_reads();
        }
        self.execute_effects();
        // Dropping the coordinator also drops its local reads, and the reads that are not sent yet.
        let only_reads = || self.requests.iter().flatten().all(|one| one.is_read);
        if self.coordinator.next_deadline().is_none()
            && (self.is_finished() || is_abandoned && only_reads())
        {
            return;
        }
        let len = COORDINATOR_OVERHEAD + self.coordinator.bytes_held();
        // Without a runtime the server has shut down, and no request can be sent.
        if let (Some(permit), Ok(runtime)) =
            (self.driver.background.try_take(len), Handle::try_current())
        {
            runtime.spawn(async move {
                let _permit = permit;
                while poll_fn(|context| self.poll_outcome(context))
                    .await
                    .is_some()
                {}
            });
            return;
        }
        // Time the coordinator out at once, so that it stores hints for replicas that have not
        // acknowledged.
        self.coordinator.wake(self.driver.time(self.until));
        self.execute_effects();
    }
}
