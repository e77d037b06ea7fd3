//! The task that drives one *lane* of strong namespaces: a sans-I/O state machine that hosts some
//! of the node's Raft groups.
//!
//! The task collects the events that are ready, and runs one iteration of the lane (a *turn*). It
//! then sends the resulting messages and replies, and starts the background jobs.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ringwood_lsm::Ticket;
use ringwood_node::Strong;
use ringwood_protocol::Time;
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, Effect, IdMap, Input, Job, JobResult};
use ringwood_strong::message::Frame;
use ringwood_strong::model::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;
use tokio::task::{JoinError, JoinSet, spawn_blocking, yield_now};
use tokio::time::{Instant, Sleep, timeout};

use super::queue::{Message, Receiver};
use super::sampler::Sampler;
use super::{ClusterLink, StrongRuntime};
use crate::admission::Scheduler;
use crate::runtime::lane_use::LaneUse;
use crate::runtime::read_rings::ReadRings;
use crate::task::spawn_blocking_on;
use crate::threads::{MovableTimer, pauses};

/// The longest wait of a bulk job for the scheduler. The writes of its shard may wait too.
const BULK_PATIENCE: Duration = Duration::from_millis(100);

/// The reason why a driver has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The handle was dropped, or the program is shutting down.
    Closed,
    /// This lane has panicked, or another lane has ended.
    Failed,
}

impl From<JoinError> for End {
    fn from(error: JoinError) -> Self {
        match error.is_panic() {
            true => Self::Failed,
            false => Self::Closed,
        }
    }
}

/// The sources of the driver's inputs, and the destinations of its effects.
pub(super) struct Task {
    messages: Receiver,
    /// The messages of this turn.
    received: Vec<Message>,
    replies: IdMap<ClientId, oneshot::Sender<Box<Outcome>>>,
    sampler: Sampler,
    /// The engine batch in flight.
    ticket: Option<Ticket>,
    jobs: JoinSet<Result<JobResult, JoinError>>,
    /// The jobs that wait for a ring.
    fetches: FuturesUnordered<BoxFuture<'static, JobResult>>,
    rings: Arc<ReadRings>,
    scheduler: Arc<Scheduler>,
    cluster: Arc<OnceLock<ClusterLink>>,
    started: Instant,
    pauses: pauses::Unhandled,
    /// The end of the latest pause. No write of an earlier request starts.
    resumed_at: Time,
    pub(super) busy: LaneUse,
}

impl Task {
    pub(super) fn new(messages: Receiver, runtime: &StrongRuntime) -> Self {
        let started = runtime.started;
        Self {
            messages,
            received: Vec::new(),
            replies: IdMap::default(),
            sampler: Sampler::new(started),
            ticket: None,
            jobs: JoinSet::new(),
            fetches: FuturesUnordered::new(),
            rings: Arc::clone(&runtime.rings),
            scheduler: Arc::clone(&runtime.scheduler),
            cluster: Arc::clone(&runtime.cluster),
            started,
            pauses: pauses::Unhandled::default(),
            resumed_at: Time::ZERO,
            busy: LaneUse::default(),
        }
    }

    /// Runs a lane until it ends and the engine has finished its last batch.
    pub(super) async fn run(mut self, strong: Strong) -> (Self, End) {
        let Err(end) = self.drive(strong).await;
        self.messages.set_idle(false);
        // The callers of these requests report an unknown outcome.
        self.replies.clear();
        self.jobs = JoinSet::new();
        self.fetches.clear();
        // The next driver can still take the requests that this one has not seen.
        (self.received).retain(|one| !matches!(one, Message::Input(_)));
        if let Some(ticket) = self.ticket.take() {
            let _ = ticket.await;
        }
        (self, end)
    }

    async fn drive(&mut self, mut strong: Strong) -> Result<!, End> {
        let mut timer = MovableTimer::new(self.started);
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        strong.driver().set_waker(waker);
        loop {
            // ORDER: the time and the view of a turn are no older than its mail.
            strong.collect();
            if strong.driver().lanes().is_closed() {
                return Err(End::Failed);
            }
            let mut now = self.now();
            if strong.is_outdated(now) {
                let reconfigure = move || {
                    strong.reconfigure(now);
                    strong
                };
                (strong, now) = (spawn_blocking(reconfigure).await?, self.now());
            }
            let turn = catch_unwind(AssertUnwindSafe(|| self.turn(&mut strong, now)));
            while let Some(effect) = strong.poll_effect() {
                // After a panic, only a batch that the engine already has still matters.
                if turn.is_ok() || matches!(effect, Effect::Write(_)) {
                    self.perform(effect);
                }
            }
            let due = turn.map_err(|_| End::Failed)?;
            let took = self.now().since(now);
            strong.add_busy(took);
            self.busy.add(took);
            self.messages.set_idle(true);
            poll_fn(|context| self.poll_events(context, timer.get(), due, &mut strong)).await?;
            // Tokio runs a newly woken task next. Let the other ready requests join this turn.
            if matches!(self.received[..], [Message::Request(..)]) && !strong.driver().has_mail() {
                yield_now().await;
                poll_fn(|context| self.poll_events(context, timer.get(), due, &mut strong)).await?;
            }
            self.messages.set_idle(false);
        }
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }

    /// Collects all events that are ready, and waits if there are none.
    fn poll_events(
        &mut self,
        context: &mut Context<'_>,
        mut timer: Pin<&mut Sleep>,
        due: Option<Instant>,
        strong: &mut Strong,
    ) -> Poll<Result<(), End>> {
        if let Some(ticket) = &mut self.ticket
            && let Poll::Ready(result) = Pin::new(ticket).poll(context)
        {
            self.ticket = None;
            let written = Input::Written(result.map(drop));
            self.received.push(Message::Input(Box::new(written)));
        }
        while let Poll::Ready(Some(result)) = self.jobs.poll_join_next(context) {
            // The group of a job that has panicked would wait forever.
            let done = Input::JobDone(result??);
            self.received.push(Message::Input(Box::new(done)));
        }
        while !self.fetches.is_empty()
            && let Poll::Ready(Some(result)) = self.fetches.poll_next_unpin(context)
        {
            self.received
                .push(Message::Input(Box::new(Input::JobDone(result))));
        }
        if self.messages.poll_take(context, &mut self.received) == Poll::Ready(false) {
            return Poll::Ready(Err(End::Closed));
        }
        if !self.received.is_empty() {
            return Poll::Ready(Ok(()));
        }
        if strong.driver().has_mail() {
            // Endless mail must not keep the other tasks of this thread, or the queue, from their turn.
            return pin!(consume_budget()).poll(context).map(Ok);
        }
        let Some(due) = due else {
            return Poll::Pending;
        };
        // To save timer operations, reset the timer only if it would fire too late.
        if timer.deadline() > due || timer.is_elapsed() && timer.deadline() < due {
            timer.as_mut().reset(due);
        }
        timer.poll(context).map(Ok)
    }

    /// Runs one turn on the received messages, and returns the time of the next one.
    fn turn(&mut self, strong: &mut Strong, now: Time) -> Option<Instant> {
        match self.replies.is_empty() {
            true => self.sampler.clear(),
            false => self
                .sampler
                .sample(now, strong.driver(), |id| self.replies.contains_key(&id)),
        }
        let resumed_at = self.pauses.take(self.started + now.since(Time::ZERO));
        let now = strong.now(now);
        if let Some(at) = resumed_at {
            self.resumed_at = Time::ZERO.after(at - self.started);
            strong.handle(now, Input::Paused);
        }
        for message in self.received.drain(..) {
            match message {
                // A detached request has no caller and no time of arrival.
                Message::Request(request, reply, arrival, _)
                    if arrival.at < self.resumed_at
                        && arrival.at > Time::ZERO
                        && request.is_write() =>
                {
                    let _ = reply.send(Box::new(Err(Error::TimedOut)));
                }
                Message::Request(request, reply, arrival, _) => {
                    self.sampler.add(now.monotonic, request.id, arrival);
                    self.replies.insert(request.id, reply);
                    strong.request(now, *request);
                }
                Message::Cancel(id) => {
                    self.replies.remove(&id);
                    strong.handle(now, Input::Cancel(id));
                }
                Message::Drain => strong.handle(now, Input::Drain),
                Message::Input(input) => strong.handle(now, *input),
                Message::Inspect(look) => look(strong),
                Message::Refresh => {}
            }
        }
        strong.advance(now);
        // Other nodes start on their part before this node's callers are woken.
        strong.send_frames(|frame| self.send(frame));
        Some(self.started + strong.next_deadline()?.since(Time::ZERO))
    }

    fn send(&self, frame: Frame) {
        if let Some(cluster) = self.cluster.get() {
            cluster.peers.send(frame.to, frame.kind, frame.payload);
        }
    }

    fn start_job(&mut self, mut job: Job) {
        if let Some(started) = self.rings.start(job.fetch()) {
            return self.fetches.push(Box::pin(async move {
                job.fetch().supply(started.await.unwrap_or_default());
                job.run()
            }));
        }
        let Some(work) = job.bulk_work() else {
            self.jobs.spawn_blocking(move || Ok(job.run()));
            return;
        };
        let scheduler = Arc::clone(&self.scheduler);
        let threads = if let Some(runtime) = scheduler.bulk_runtime(work.namespace())
            && let Some(demotion) = job.demote()
        {
            self.received
                .push(Message::Input(Box::new(Input::JobDemoted(demotion))));
            runtime.clone()
        } else {
            Handle::current()
        };
        self.jobs.spawn(async move {
            let _permit = timeout(BULK_PATIENCE, scheduler.slice(work)).await;
            spawn_blocking_on(&threads, move || job.run()).await
        });
    }

    #[inline(always)]
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Reply { id, outcome } => {
                if let Some(reply) = self.replies.remove(&id) {
                    // The caller may have just stopped waiting.
                    let _ = reply.send(Box::new(outcome));
                }
            }
            Effect::Send(frame) => self.send(frame),
            Effect::Write(ticket) => self.ticket = Some(ticket),
            Effect::Run(job) => self.start_job(job),
            Effect::Propose(command) => {
                if let Some(cluster) = self.cluster.get() {
                    (cluster.propose)(command);
                }
            }
        }
    }
}
