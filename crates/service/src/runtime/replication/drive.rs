//! Does what a coordinator wants, until its client is answered; and then the rest.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ringwood_node::{Coordinate, Effect, PeerReply, PeerRequest, Serving, Tag, Work};
use ringwood_protocol::coordinator::Standing;
use ringwood_types::{Epoch, NodeId, PartitionId};
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::Ring;

/// What a coordinator takes beside the values that it holds, about.
const COORDINATOR_LEN: usize = 4 << 10;
/// How often a node that is behind looks whether it has caught up.
const LOOK: Duration = Duration::from_millis(5);

impl Ring {
    /// Does what `coordinator` wants, and gives its answer. What is left to be done then (late replicas, repairs)
    /// goes on behind it, until `until` at the latest; also where this future is dropped, because the client is
    /// gone.
    ///
    /// # Panics
    /// If it is over without an answer: none is.
    pub async fn drive<C>(self: &Arc<Self>, coordinator: C, until: Instant) -> C::Outcome
    where
        C: Coordinate + Send + 'static,
    {
        let mut client = Client(Some(Driving {
            ring: Arc::clone(self),
            coordinator,
            until,
            is_answered: false,
            asked: Vec::new(),
            alarm: None,
        }));
        let driving = client.0.as_mut().expect("taken when it is dropped");
        let outcome = driving.next_outcome().await;
        outcome.expect("a coordinator answers before it is over")
    }
}

/// Whoever waits for the answer.
struct Client<C: Coordinate + Send + 'static>(Option<Driving<C>>);

impl<C: Coordinate + Send + 'static> Drop for Client<C> {
    fn drop(&mut self) {
        // Whoever panics goes no further: a second time would end the process.
        if let Some(driving) = self.0.take().filter(|_| !std::thread::panicking()) {
            driving.go_on_alone();
        }
    }
}

/// A coordinator and what it has asked for.
struct Driving<C> {
    ring: Arc<Ring>,
    coordinator: C,
    /// When everything ends.
    until: Instant,
    is_answered: bool,
    /// Few: each is looked at whenever one of them moves.
    asked: Vec<Asked>,
    /// Goes off when the coordinator has something to do, or earlier.
    alarm: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// What has been asked, and not answered.
struct Asked {
    /// A replica, and for what.
    question: Option<(NodeId, Work)>,
    /// The coordinator has waited for it in vain, as long as it waits for anybody.
    is_overdue: bool,
    answer: Pin<Box<dyn Future<Output = Came> + Send>>,
}

/// What a coordinator waited for.
enum Came {
    Reply(Tag, PeerReply),
    Renewed(PartitionId, Standing),
}

impl<C: Coordinate + Send + 'static> Driving<C> {
    /// Goes on until there is an answer; `None`: until nothing is left to do, or its time is over.
    async fn next_outcome(&mut self) -> Option<C::Outcome> {
        loop {
            if let Some(outcome) = self.do_what_it_wants() {
                return Some(outcome);
            }
            let deadline = match self.coordinator.next_deadline() {
                Some(time) => self.ring.instant(time),
                None if self.is_over() => return None,
                None => self.until,
            };
            let came = poll_fn(|context| self.poll_next(context, deadline)).await;
            let now = self.ring.time(Instant::now());
            match came {
                Some(Came::Reply(tag, reply)) => self.coordinator.told(now, tag, reply),
                Some(Came::Renewed(partition, standing)) => {
                    self.coordinator.renewed(now, partition, standing);
                }
                None => {
                    self.note_overdue();
                    self.coordinator.wake(now);
                }
            }
        }
    }

    fn do_what_it_wants(&mut self) -> Option<C::Outcome> {
        while let Some(effect) = self.coordinator.poll_effect() {
            match effect {
                Effect::Ask { to, tag, request } => self.ask(to, tag, request),
                Effect::Renew { partition, epoch } => self.renew(partition, epoch),
                Effect::Reply(outcome) => {
                    self.is_answered = true;
                    return Some(outcome);
                }
            }
        }
        None
    }

    /// Whether nothing is left to do, for a coordinator that waits for nothing.
    fn is_over(&self) -> bool {
        self.asked.is_empty() || Instant::now() >= self.until
    }

    /// What came, or `None` at the deadline.
    fn poll_next(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<Option<Came>> {
        for place in 0..self.asked.len() {
            if let Poll::Ready(came) = self.asked[place].answer.as_mut().poll(context) {
                let asked = self.asked.swap_remove(place);
                if let Some((node, work)) = asked.question.filter(|_| !asked.is_overdue) {
                    self.ring.node.set_slow(node, work, false);
                }
                return Poll::Ready(Some(came));
            }
        }
        // Deadlines move on with every answer: the alarm is set again only where it would be late.
        loop {
            if self.alarm.as_ref().is_none_or(|(at, _)| *at > deadline) {
                self.alarm = Some((deadline, Box::pin(sleep_until(deadline))));
            }
            let (_, alarm) = self.alarm.as_mut().expect("it was set just now");
            if alarm.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            self.alarm = None;
            if Instant::now() >= deadline {
                return Poll::Ready(None);
            }
        }
    }

    /// Whoever owes an answer by now lets requests wait.
    fn note_overdue(&mut self) {
        for asked in &mut self.asked {
            asked.is_overdue = true;
            if let Some((node, work)) = asked.question {
                self.ring.is_slow(node, work);
            }
        }
    }

    fn ask(&mut self, to: NodeId, tag: Tag, request: PeerRequest) {
        let (ring, until) = (Arc::clone(&self.ring), self.until);
        let question = Some((to, tag.work()));
        if to != ring.node.identity().node {
            self.wait_for(question, async move {
                Came::Reply(tag, ring.ask(to, &request, until).await)
            });
            return;
        }
        match ring.node.serve(ring.node.now(), request) {
            Serving::Reply(reply) => {
                let now = ring.time(Instant::now());
                self.coordinator.told(now, tag, reply);
            }
            serving => self.wait_for(question, async move {
                Came::Reply(tag, ring.settle(serving, until).await)
            }),
        }
    }

    fn wait_for(
        &mut self,
        question: Option<(NodeId, Work)>,
        answer: impl Future<Output = Came> + Send + 'static,
    ) {
        self.asked.push(Asked {
            question,
            is_overdue: false,
            answer: Box::pin(answer),
        });
    }

    /// Waits until this node knows of an epoch that another has told of.
    fn renew(&mut self, partition: PartitionId, epoch: Epoch) {
        let node = self.ring.node.clone();
        self.wait_for(None, async move {
            loop {
                match node.standing(partition) {
                    Some(standing) if standing.replicas().epoch() >= epoch => {
                        return Came::Renewed(partition, standing);
                    }
                    _ => sleep(LOOK).await,
                }
            }
        });
    }

    /// Does what is left on a task of its own, if there is room for that (`ring-3`).
    fn go_on_alone(mut self) {
        if !self.is_answered {
            let now = self.ring.time(Instant::now());
            self.coordinator.abandoned(now);
        }
        self.do_what_it_wants();
        if self.coordinator.next_deadline().is_none() && self.is_over() {
            return;
        }
        let len = COORDINATOR_LEN + self.coordinator.bytes_held();
        // Outside of a runtime the server is gone, and nobody can be asked any more.
        if let (Some(room), Ok(runtime)) = (self.ring.behind.try_take(len), Handle::try_current()) {
            runtime.spawn(async move {
                let _room = room;
                while self.next_outcome().await.is_some() {}
            });
            return;
        }
        // Nobody is waited for any more: what replicas have not said that they have is kept for them.
        self.coordinator.wake(self.ring.time(self.until));
        self.do_what_it_wants();
    }
}
