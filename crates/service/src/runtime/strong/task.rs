//! The event loop of the task that owns the driver of strong namespaces.
//!
//! A panic in the driver or in one of its jobs does not affect eventual namespaces. The task drops
//! the driver and starts a new one from the disk, which to the groups is a crash of this node.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use ringwood_lsm::Ticket;
use ringwood_node::{Node, Strong};
use ringwood_protocol::Time;
use ringwood_redis::interpreter::Redis;
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, Effect, IdMap, Input, JobResult, Settings};
use ringwood_strong::group::DirectReads;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinSet, spawn_blocking, yield_now};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::ClusterLink;
use super::queue::{Message, Receiver};

/// The bounds of the pause between a panic and the start of a new driver.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(250);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The reason why a driver has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The handle was dropped, or the program is shutting down.
    Closed,
    Panicked,
}

impl From<JoinError> for End {
    fn from(error: JoinError) -> Self {
        match error.is_panic() {
            true => Self::Panicked,
            false => Self::Closed,
        }
    }
}

/// The sources of the driver's inputs, and the destinations of its effects.
pub(super) struct Task {
    messages: Receiver,
    /// The messages of this turn.
    received: Vec<Message>,
    replies: IdMap<ClientId, oneshot::Sender<Outcome>>,
    /// The engine batch in flight.
    ticket: Option<Ticket>,
    jobs: JoinSet<JobResult>,
    cluster: Arc<OnceLock<ClusterLink>>,
    started: Instant,
}

impl Task {
    pub(super) fn new(
        messages: Receiver,
        cluster: Arc<OnceLock<ClusterLink>>,
        started: Instant,
    ) -> Self {
        Self {
            messages,
            received: Vec::new(),
            replies: IdMap::default(),
            ticket: None,
            jobs: JoinSet::new(),
            cluster,
            started,
        }
    }

    /// Runs a driver until the handle is dropped, and replaces it after a panic.
    pub(super) async fn run(mut self, node: Node, direct_reads: DirectReads) {
        let mut pause = RESTART_PAUSE_MIN;
        loop {
            let began = Instant::now();
            let mut settings = Settings::default();
            settings.group.interpreter = &Redis;
            let mut strong = Strong::new(&node, settings);
            strong.offer_reads(direct_reads.clone());
            let Err(end) = self.drive(strong).await;
            if end == End::Closed {
                return;
            }
            if began.elapsed() > RESTART_PAUSE_MAX {
                pause = RESTART_PAUSE_MIN;
            }
            tracing::error!(
                ?pause,
                "the driver of strong namespaces has panicked; this node opens its shards again \
                 after a pause. Please report this bug"
            );
            // The callers of these requests report an unknown outcome.
            self.replies.clear();
            self.received.clear();
            self.jobs = JoinSet::new();
            // ORDER: the new driver reads the disk, which must have all writes of the old one.
            if let Some(ticket) = self.ticket.take() {
                let _ = ticket.await;
            }
            sleep(pause).await;
            pause = (2 * pause).min(RESTART_PAUSE_MAX);
        }
    }

    async fn drive(&mut self, mut strong: Strong) -> Result<Infallible, End> {
        let mut timer = pin!(sleep_until(self.started));
        loop {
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
            let due = turn.map_err(|_| End::Panicked)?;
            poll_fn(|context| self.poll_events(context, timer.as_mut(), due)).await?;
            // Tokio runs a newly woken task next. Let the other ready requests join this turn.
            if matches!(self.received[..], [Message::Request(..)]) {
                yield_now().await;
                poll_fn(|context| self.poll_events(context, timer.as_mut(), due)).await?;
            }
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
    ) -> Poll<Result<(), End>> {
        if let Some(ticket) = &mut self.ticket
            && let Poll::Ready(result) = Pin::new(ticket).poll(context)
        {
            self.ticket = None;
            (self.received).push(Message::Input(Input::Written(result.map(drop))));
        }
        while let Poll::Ready(Some(result)) = self.jobs.poll_join_next(context) {
            // The group of a job that has panicked would wait forever.
            self.received.push(Message::Input(Input::JobDone(result?)));
        }
        if self.messages.poll_take(context, &mut self.received) == Poll::Ready(false) {
            return Poll::Ready(Err(End::Closed));
        }
        if !self.received.is_empty() {
            return Poll::Ready(Ok(()));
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
        let now = strong.now(now);
        for message in self.received.drain(..) {
            match message {
                Message::Request(request, reply) => {
                    self.replies.insert(request.id, reply);
                    strong.handle(now, Input::Request(request));
                }
                Message::Input(input) => {
                    if let Input::Cancel(id) = &input {
                        self.replies.remove(id);
                    }
                    strong.handle(now, input);
                }
                Message::Inspect(look) => look(strong),
                Message::Refresh => {}
            }
        }
        strong.turn(now);
        Some(self.started + strong.next_deadline()?.since(Time::ZERO))
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Reply { id, outcome } => {
                if let Some(reply) = self.replies.remove(&id) {
                    // The caller may have just stopped waiting.
                    let _ = reply.send(outcome);
                }
            }
            Effect::Send(frame) => {
                if let Some(cluster) = self.cluster.get() {
                    cluster.peers.send(frame.to, frame.kind, frame.payload);
                }
            }
            Effect::Write(ticket) => self.ticket = Some(ticket),
            Effect::Run(job) => drop(self.jobs.spawn_blocking(move || job.run())),
            Effect::Propose(command) => {
                if let Some(cluster) = self.cluster.get() {
                    (cluster.propose)(command);
                }
            }
        }
    }
}
