//! The event loop of the task that owns the driver of strong namespaces.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use ringwood_lsm::Ticket;
use ringwood_node::Strong;
use ringwood_protocol::Time;
use ringwood_strong::client::Outcome;
use ringwood_strong::driver::{ClientId, ClientRequest, Effect, Input, JobResult};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking, yield_now};
use tokio::time::{Instant, Sleep, sleep_until};

use super::ClusterLink;

/// The maximum number of messages in one turn, so that timers and heartbeats are never starved.
const TURN_MESSAGES_MAX: usize = 1024;

/// A message to the task.
pub(super) enum Message {
    Request(ClientRequest, oneshot::Sender<Outcome>),
    Input(Input),
    Inspect(Box<dyn FnOnce(&Strong) + Send>),
    /// Only wakes the task.
    Refresh,
}

/// The sources of the driver's inputs, and the destinations of its effects.
pub(super) struct Task {
    messages: mpsc::UnboundedReceiver<Message>,
    /// The messages of this turn.
    received: Vec<Message>,
    replies: BTreeMap<ClientId, oneshot::Sender<Outcome>>,
    /// The engine batch in flight.
    ticket: Option<Ticket>,
    jobs: JoinSet<JobResult>,
    cluster: Arc<OnceLock<ClusterLink>>,
    started: Instant,
}

impl Task {
    pub(super) fn new(
        messages: mpsc::UnboundedReceiver<Message>,
        cluster: Arc<OnceLock<ClusterLink>>,
        started: Instant,
    ) -> Self {
        Self {
            messages,
            received: Vec::new(),
            replies: BTreeMap::new(),
            ticket: None,
            jobs: JoinSet::new(),
            cluster,
            started,
        }
    }

    /// Runs until the handle is dropped. A panic ends the task, and other nodes take over its groups.
    pub(super) async fn run(mut self, mut strong: Strong) {
        let mut timer = pin!(sleep_until(self.started));
        loop {
            let due = strong.next_deadline();
            let due = due.map(|time| self.started + time.since(Time::ZERO));
            if !poll_fn(|context| self.poll_events(context, timer.as_mut(), due)).await {
                return;
            }
            // Tokio runs a newly woken task next. Let the other ready requests join this turn.
            if matches!(self.received[..], [Message::Request(..)]) {
                yield_now().await;
                while self.received.len() < TURN_MESSAGES_MAX
                    && let Ok(message) = self.messages.try_recv()
                {
                    self.received.push(message);
                }
            }
            let mut now = self.now();
            if strong.is_outdated(now) {
                let reconfigure = move || {
                    strong.reconfigure(now);
                    strong
                };
                let Ok(reconfigured) = spawn_blocking(reconfigure).await else {
                    return;
                };
                (strong, now) = (reconfigured, self.now());
            }
            self.turn(&mut strong, now);
        }
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.started.elapsed())
    }

    /// Collects all events that are ready, and waits if there are none. Yields `false` if the task
    /// must end.
    fn poll_events(
        &mut self,
        context: &mut Context<'_>,
        mut timer: Pin<&mut Sleep>,
        due: Option<Instant>,
    ) -> Poll<bool> {
        if let Some(ticket) = &mut self.ticket
            && let Poll::Ready(result) = Pin::new(ticket).poll(context)
        {
            self.ticket = None;
            (self.received).push(Message::Input(Input::Written(result.map(drop))));
        }
        while let Poll::Ready(Some(result)) = self.jobs.poll_join_next(context) {
            // The panic hook has reported the panic, and the job's group would wait forever.
            let Ok(result) = result else {
                return Poll::Ready(false);
            };
            self.received.push(Message::Input(Input::JobDone(result)));
        }
        let messages =
            (self.messages).poll_recv_many(context, &mut self.received, TURN_MESSAGES_MAX);
        if messages == Poll::Ready(0) {
            return Poll::Ready(false);
        }
        if !self.received.is_empty() {
            return Poll::Ready(true);
        }
        let Some(due) = due else {
            return Poll::Pending;
        };
        // To save timer operations, reset the timer only if it would fire too late.
        if timer.deadline() > due || timer.is_elapsed() && timer.deadline() < due {
            timer.as_mut().reset(due);
        }
        timer.poll(context).map(|()| true)
    }

    fn turn(&mut self, strong: &mut Strong, now: Time) {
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
        while let Some(effect) = strong.poll_effect() {
            self.perform(effect);
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Reply { id, outcome } => {
                // The caller may have just stopped waiting.
                let _ = self.replies.remove(&id).map(|reply| reply.send(outcome));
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
