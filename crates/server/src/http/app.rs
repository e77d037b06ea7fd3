//! What the connections of a server share, and what handlers wait with: for the node, for the disk.

use std::borrow::Cow;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use hyper::Response;
use ringwood_env::{Clock, UnixMillis};
use ringwood_node::{Coordinate, DEFAULT_NAMESPACE, Namespace, Node, NodeError, Reply, Step};
use ringwood_protocol::Time;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep_until};

use crate::config::Limits;
use crate::http::metrics::Metrics;
use crate::http::request::allowed_hosts::Hosts;
use crate::http::request::headers::Head;
use crate::http::request::params as request;
use crate::http::request::request_id::RequestIds;
use crate::http::request::tokens::Tokens;
use crate::http::response::problem::{Code, Outcome, Problem, Result};
use crate::http::routes::Route;
use crate::http::transport::connection::Stage;
use crate::http::transport::response_body::AnswerBody;
use crate::http::transport::response_budget::Answers;
use ringwood_api::json::NodeState as State;
use ringwood_service::admission::Budget;
use ringwood_service::runtime::Member;
use ringwood_service::runtime::Ring;
use ringwood_service::runtime::Unfinished;
use ringwood_service::telemetry::Health;
use ringwood_service::telemetry::Seldom;

/// An HTTP response whose body is there.
pub(crate) type FullResponse = Response<AnswerBody>;

/// What all connections of a server share.
pub(crate) struct App {
    pub(crate) node: Node,
    pub(crate) limits: Limits,
    pub(crate) hosts: Hosts,
    /// None: everybody may ask.
    pub(crate) tokens: Option<Tokens>,
    pub(crate) metrics: Metrics,
    pub(crate) failures_told: Seldom,
    pub(crate) health: Health,
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) bodies: Budget,
    pub(crate) answers: Arc<Answers>,
    pub(crate) request_ids: RequestIds,
    pub(crate) ring: Arc<Ring>,
    /// None: the node is alone.
    pub(crate) member: OnceLock<Member>,
    /// What the plan of the cluster was made from that was shown last; 0: none was.
    pub(crate) plan_shown: AtomicU64,
    upkeep: Arc<Semaphore>,
}

impl App {
    pub(crate) fn new(
        node: Node,
        limits: Limits,
        hosts: Hosts,
        tokens: Option<Tokens>,
        answers: Arc<Answers>,
        clock: &dyn Clock,
        stage: watch::Receiver<Stage>,
    ) -> Self {
        Self {
            bodies: Budget::new(limits.body_bytes),
            upkeep: Arc::new(Semaphore::new(1)),
            ring: Arc::new(Ring::new(node.clone(), &limits.service())),
            member: OnceLock::new(),
            request_ids: RequestIds::new(clock.wall()),
            plan_shown: AtomicU64::new(0),
            health: Health::new(clock.wall()),
            metrics: Metrics::default(),
            failures_told: Seldom::new(),
            node,
            limits,
            hosts,
            tokens,
            answers,
            stage,
        }
    }

    /// Whether a request lacks the token that it needs.
    pub(crate) fn is_stranger(&self, head: &Head<'_>) -> bool {
        let tokens = self.tokens.as_ref();
        tokens.is_some_and(|tokens| tokens.check(head).is_err())
    }

    /// The namespace that a route names, or the default one.
    ///
    /// # Errors
    /// [`Code::NamespaceNotFound`].
    pub(crate) fn namespace(&self, route: &Route<'_>) -> Result<Arc<Namespace>> {
        self.in_namespace(route, Arc::clone)
    }

    /// What `work` makes of that namespace, at once.
    ///
    /// # Errors
    /// As [`App::namespace`].
    pub(crate) fn in_namespace<T>(
        &self,
        route: &Route<'_>,
        work: impl FnOnce(&Arc<Namespace>) -> T,
    ) -> Result<T> {
        let name = match route.namespace {
            None => Cow::Borrowed(DEFAULT_NAMESPACE),
            Some(name) => request::decode_name(name)?,
        };
        Ok(self.node.in_namespace(&name, work)?)
    }

    /// Waits for a step's reply: not at all, for the disk, for a write's durability, or for replicas.
    ///
    /// # Errors
    /// The node's; [`Code::DeadlineExceeded`], [`Code::Overloaded`].
    pub(crate) async fn finish(&self, step: Step, deadline: Deadline) -> Result<Reply> {
        let step = match step {
            Step::Blocking(blocking) => {
                self.on_disk_thread(deadline.until, move || Ok(blocking.run()))
                    .await?
            }
            step => step,
        };
        match step {
            Step::Reply(reply) => Ok(reply?),
            Step::Persisting(persisting) => match deadline.or(persisting).await {
                Some(reply) => Ok(reply?),
                None => Err(self
                    .too_slow("the write is still on its way to the disk")
                    .with_outcome(Some(Outcome::Unknown))),
            },
            Step::Replicated(request) => Ok(self
                .over_replicas(deadline, |now, until| request.begin(now, until))
                .await?),
            Step::ReplicatedPage(page) => Ok(self
                .over_replicas(deadline, |now, until| page.begin(now, until))
                .await?),
            Step::ReplicatedBatch(batch) => Ok(self
                .over_replicas(deadline, |now, until| batch.begin(now, until))
                .await?),
            Step::Blocking(_) => unreachable!("it has waited for the disk"),
        }
    }

    /// Begins what goes over replicas.
    fn over_replicas<C>(
        &self,
        deadline: Deadline,
        begin: impl FnOnce(Time, Time) -> C,
    ) -> impl Future<Output = C::Outcome>
    where
        C: Coordinate<Outcome = Result<Reply, NodeError>> + Send + 'static,
    {
        let (now, until) = (Instant::now(), deadline.until);
        let coordinator = begin(self.ring.time(now), self.ring.time(until));
        // Coordinators are large: in place they would be part of every request, and be copied with it.
        Box::pin(self.ring.drive(coordinator, until))
    }

    /// Runs what may wait for the disk on a thread that may.
    ///
    /// # Errors
    /// `work`'s; [`Code::DeadlineExceeded`] (`work` goes on), [`Code::Overloaded`] (not begun).
    pub(crate) async fn on_disk_thread<T: Send + 'static>(
        &self,
        until: Instant,
        work: impl FnOnce() -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T> {
        match self.ring.disk.run(until, work).await {
            Ok(result) => Ok(result?),
            Err(Unfinished::Queue) => {
                let detail = "too many requests wait for the disk";
                Err(Problem::new(Code::Overloaded, detail))
            }
            Err(Unfinished::NotBegun) => {
                let detail = "the disk did not get to the request in time";
                Err(Problem::new(Code::Overloaded, detail))
            }
            Err(Unfinished::Panicked) => {
                let detail = "the request failed; the server's log says more";
                Err(Problem::new(Code::Internal, detail).with_outcome(Some(Outcome::Unknown)))
            }
            Err(Unfinished::Slow) => Err(self
                .too_slow("the disk is still at it")
                .with_outcome(Some(Outcome::Unknown))),
        }
    }

    /// Gives an answer its share of the memory for answers, if it is long.
    ///
    /// # Errors
    /// [`Code::Overloaded`] when there is none to be had soon.
    pub(crate) async fn share(&self, result: Result<FullResponse>) -> Result<FullResponse> {
        let mut response = result?;
        let body = response.body_mut();
        if body.needs_share() {
            let until = Instant::now() + self.limits.answer_wait;
            let share = self.answers.share_for_made(body.len(), until).await;
            body.hold(share.ok_or_else(no_room)?);
        }
        Ok(response)
    }

    /// As [`App::share`], at once; whether it could.
    pub(crate) fn fits(&self, result: &mut Result<FullResponse>) -> bool {
        let Some(body) = result.as_mut().ok().map(FullResponse::body_mut) else {
            return true;
        };
        if !body.needs_share() {
            return true;
        }
        let share = self.answers.long.try_take(body.len());
        share.is_some_and(|share| {
            body.hold(share);
            true
        })
    }

    /// The place of whoever checks or copies the whole store; `None` when it is taken.
    pub(crate) fn upkeep_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.upkeep).try_acquire_owned().ok()
    }

    /// Holds a writer back while background work is behind, so that it need not be stopped.
    /// Says whether it did.
    pub(crate) async fn slow_down(&self) -> bool {
        let delay = self.node.write_delay();
        if let Some(delay) = delay {
            tokio::time::sleep(delay.min(self.limits.request_timeout)).await;
        }
        delay.is_some()
    }

    /// How the server is, and since when.
    pub(crate) fn state(&self) -> (State, UnixMillis) {
        let engine = self.node.engine();
        let state = if *self.stage.borrow() != Stage::Serving {
            State::Stopping
        } else if engine.failure().is_some() {
            State::Failed
        } else if !self.node.knows_its_cluster() {
            State::Waiting
        } else if engine.is_disk_full() {
            State::DiskFull
        } else {
            State::Ready
        };
        (state, self.health.since(state, self.node.now()))
    }

    /// When a request that begins to wait now is given up.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.limits.request_timeout
    }

    fn too_slow(&self, what: &str) -> Box<Problem> {
        let limit = self.limits.request_timeout;
        Problem::new(Code::DeadlineExceeded, format!("{what} after {limit:?}"))
    }
}

/// How long a request is left alone before it sets a timer.
const QUIET: Duration = Duration::from_millis(10);

/// When a request is given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) until: Instant,
    /// From when on it sets a timer that wakes it; until then its connection looks after it.
    alarm_from: Instant,
    /// Whether the connection does.
    watched: bool,
}

impl Deadline {
    /// Of a request that is all there at `from`. `watched`: it is polled with its connection, whose
    /// own timer goes off before the time is over.
    pub(crate) fn new(from: Instant, limits: &Limits, watched: bool) -> Self {
        Self {
            until: from + limits.request_timeout,
            alarm_from: from + QUIET,
            watched,
        }
    }

    /// The same, if the request is all there only now.
    pub(crate) fn restarted(self, limits: &Limits) -> Self {
        Self::new(Instant::now(), limits, self.watched)
    }

    /// Waits for `future`; gives `None` once the time is over.
    ///
    /// Timers are kept in one list for all threads, behind a lock, and a write takes a fraction of a
    /// millisecond. So none is set for what is polled as it begins; the connection's own timer has
    /// it polled again.
    fn or<F: Future + Unpin>(self, mut future: F) -> impl Future<Output = Option<F::Output>> {
        let mut begins = true;
        let mut timer = None;
        poll_fn(move |context| {
            if let Poll::Ready(output) = Pin::new(&mut future).poll(context) {
                return Poll::Ready(Some(output));
            }
            let begins = std::mem::take(&mut begins) || Instant::now() < self.alarm_from;
            if self.watched && begins {
                return Poll::Pending;
            }
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(self.until)));
            timer.as_mut().poll(context).map(|()| None)
        })
    }
}

/// Answers that nobody takes hold all the memory they may.
pub(crate) fn no_room() -> Box<Problem> {
    Problem::new(
        Code::Overloaded,
        "answers that their clients have not taken yet hold all the memory for answers",
    )
}
