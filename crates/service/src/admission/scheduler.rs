//! Runs the node's [scheduler](ringwood_protocol::scheduling) on Tokio, and hands out its permits.
//!
//! The state machine is behind one lock. While short requests have no window, only a few samples of
//! each namespace take that lock. The other requests read two atomic values and start.

#[cfg(test)]
mod tests;

use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use ringwood_api::error::Code;
use ringwood_protocol::Time;
use ringwood_protocol::scheduling::{
    self, Class, Decision, Pressure, Round, SAMPLES_PER_ROUND, Share, Ticket, Work,
};
use ringwood_types::{NamespaceId, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::bulk_threads;
use super::deadline::Deadline;
use crate::error::ServiceError;
use crate::task::spawn_blocking_on;
use crate::waits::WaitKind;

/// The number of sample counters. Namespaces whose ids differ by a multiple of it share one.
const COUNTERS: usize = 256;
/// Work without a client starts after this time, even if its window is still full.
const JOB_PATIENCE: Duration = Duration::from_secs(2);
/// How long a node counts as shared after competing work. The flushes for that work come later.
const SHARED_FOR: Duration = Duration::from_secs(5);

/// Decides when the requests and the background jobs of one node may start.
pub struct Scheduler {
    state: Mutex<State>,
    /// Whether short requests have a window, so that each of them needs the state machine.
    has_window: AtomicBool,
    /// The number of short requests of each namespace that were submitted in this round.
    samples: [AtomicU8; COUNTERS],
    /// Signals that the timer would fire too late.
    timer_changed: Notify,
    origin: Instant,
}

struct State {
    machine: scheduling::Scheduler<oneshot::Sender<()>>,
    /// Whether [`Scheduler::run`] is running. Nothing waits otherwise.
    is_running: bool,
    timer_at: Option<Time>,
    /// When work last arrived beside the short requests of another namespace.
    shared_at: Option<Time>,
    /// Indexed by [`Class`].
    refused: [u64; Class::ALL.len()],
    waited: [Duration; Class::ALL.len()],
}

/// Counts work as running until it is dropped.
#[must_use]
#[derive(Default)]
pub(crate) struct Permit<'a> {
    submitted: Option<Box<Submitted<'a>>>,
}

/// The refusal of a request that has not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Overloaded;

/// The state of one class, for metrics.
pub(crate) struct ClassLoad {
    pub(crate) queued: usize,
    pub(crate) running: usize,
    pub(crate) refused: u64,
    pub(crate) waited: Duration,
}

/// Work in the state machine. Dropping it withdraws or ends the work.
struct Submitted<'a> {
    scheduler: &'a Scheduler,
    ticket: Ticket,
    class: Class,
    started_at: Option<Time>,
}

/// Starts all waiting work when the timer stops.
struct Running<'a>(&'a Scheduler);

impl Scheduler {
    /// Creates the scheduler of a node that admits `requests` requests at once. A quarter of them
    /// stays free for the namespaces that have no long queue.
    pub(crate) fn new(cores: u32, requests: usize) -> Self {
        Self {
            state: Mutex::new(State {
                machine: scheduling::Scheduler::new(cores, requests / 4 * 3),
                is_running: false,
                timer_at: None,
                shared_at: None,
                refused: Default::default(),
                waited: Default::default(),
            }),
            has_window: AtomicBool::new(false),
            samples: [const { AtomicU8::new(0) }; COUNTERS],
            timer_changed: Notify::new(),
            origin: Instant::now(),
        }
    }

    /// Waits until a request may start. The wait takes at most half of its remaining time.
    #[inline]
    pub(crate) fn admit<'a>(
        &'a self,
        work: Work,
        deadline: &Deadline,
    ) -> impl Future<Output = Result<Permit<'a>, Overloaded>> + use<'a> {
        match self.is_exempt(work) {
            true => Either::Left(ready(Ok(Permit::default()))),
            false => Either::Right(self.submit_boxed(work, Some(deadline))),
        }
    }

    /// Waits until a slice of a job or of a transfer may start. It is never refused.
    pub(crate) async fn slice(&self, work: Work) -> Permit<'_> {
        self.submit_boxed(work, None).await.unwrap_or_default()
    }

    /// Runs a blocking [slice](Self::slice), at a low priority if short requests compete with it.
    pub(crate) async fn run_slice<T: Send + 'static>(
        &self,
        work: Work,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let _permit = self.slice(work).await;
        spawn_blocking_on(&self.threads_for(work), step).await.ok()
    }

    /// Returns whether `work` may start without a permit.
    #[inline]
    pub(crate) fn is_exempt(&self, work: Work) -> bool {
        match work.class() {
            Class::Liveness => true,
            Class::Short => {
                self.samples_of(work).load(Relaxed) >= SAMPLES_PER_ROUND
                    && !self.has_window.load(Relaxed)
            }
            Class::Bulk | Class::Background => false,
        }
    }

    /// Runs the timer until the future is dropped, and reports the end of each round.
    pub(crate) async fn run(&self, on_round: impl Fn(Round, Share)) {
        self.lock().is_running = true;
        self.reset_samples();
        let _running = Running(self);
        loop {
            let (round, share, due) = {
                let (mut state, now) = (self.lock(), self.now());
                let round = state.machine.wake(now);
                self.start_waiters(&mut state, now);
                state.timer_at = state.machine.next_deadline();
                (round, state.machine.share(), state.timer_at)
            };
            if let Some(round) = round {
                self.reset_samples();
                on_round(round, share);
            }
            let changed = self.timer_changed.notified();
            match due.map(|due| self.origin + due.since(Time::ZERO)) {
                Some(due) => timeout_at(due, changed).await.unwrap_or_default(),
                None => changed.await,
            }
        }
    }

    /// Applies the announcement of another node.
    pub(crate) fn on_pressure(&self, from: NodeId, pressure: Pressure) {
        self.update(|state, now| state.machine.on_pressure(now, from, pressure));
    }

    pub(crate) fn share(&self) -> Share {
        self.lock().machine.share()
    }

    /// Returns the size of the next page or batch of a background job, in bytes.
    pub fn slice_len(&self) -> u32 {
        self.lock().machine.slice_share().slice_len()
    }

    /// Returns the size that a client's batches should not exceed, if another namespace sends short requests.
    pub(crate) fn advised_batch_len(&self, namespace: NamespaceId) -> Option<u32> {
        // A smaller batch would count as a short request, and bypass the window of bulk work.
        self.has_neighbour(namespace)
            .then(|| self.slice_len().max(160 << 10))
    }

    /// Returns the runtime of low priority, if a namespace other than `namespace` sends short requests.
    pub(crate) fn bulk_runtime(&self, namespace: NamespaceId) -> Option<&'static Handle> {
        self.has_neighbour(namespace).then(bulk_threads::handle)?
    }

    /// Returns the pool for the blocking part of a bulk or background read.
    pub(crate) fn threads_for(&self, work: Work) -> Handle {
        self.bulk_runtime(work.namespace())
            .map_or_else(Handle::current, Handle::clone)
    }

    pub(crate) fn short_window(&self) -> Option<u32> {
        self.lock().machine.short_window()
    }

    /// Returns whether another namespace has recently sent short requests.
    pub(crate) fn has_neighbour(&self, namespace: NamespaceId) -> bool {
        self.lock().machine.has_neighbour(namespace)
    }

    /// Returns whether short requests are competing with another namespace or with background work.
    pub(crate) fn is_shared(&self) -> bool {
        let (state, now) = (self.lock(), self.now());
        state.machine.has_neighbour(Work::BACKGROUND.namespace())
            && state.shared_at.is_some_and(|at| now.since(at) < SHARED_FOR)
    }

    pub(crate) fn load(&self, class: Class) -> ClassLoad {
        let state = self.lock();
        let (queued, running) = state.machine.load(class);
        ClassLoad {
            queued,
            running,
            refused: state.refused[class as usize],
            waited: state.waited[class as usize],
        }
    }

    /// The box keeps the wait out of the future of every request.
    #[cold]
    fn submit_boxed(
        &self,
        work: Work,
        deadline: Option<&Deadline>,
    ) -> BoxFuture<'_, Result<Permit<'_>, Overloaded>> {
        self.submit(work, deadline.copied()).boxed()
    }

    async fn submit(
        &self,
        work: Work,
        deadline: Option<Deadline>,
    ) -> Result<Permit<'_>, Overloaded> {
        if work.class() == Class::Short && self.samples_of(work).load(Relaxed) < SAMPLES_PER_ROUND {
            self.samples_of(work).fetch_add(1, Relaxed);
        }
        if work.class() == Class::Bulk {
            crate::threads::note_bulk_work();
        }
        let mut turn = None;
        let decision = self.update(|state, now| {
            let waiter = || {
                let (sender, receiver) = oneshot::channel();
                turn = Some(receiver);
                sender
            };
            if work.class() != Class::Liveness && state.machine.has_neighbour(work.namespace()) {
                state.shared_at = Some(now);
            }
            let timeout = deadline.as_ref().map(Deadline::timeout);
            (state.is_running).then(|| (state.machine.submit(now, work, timeout, waiter), now))
        });
        let (ticket, started_at) = match decision {
            None => return Ok(Permit::default()),
            Some((Decision::Refuse, _)) => return Err(self.refuse(work)),
            Some((Decision::Start(ticket), now)) => (ticket, Some(now)),
            Some((Decision::Wait(ticket), _)) => (ticket, None),
        };
        let mut submitted = Box::new(Submitted {
            scheduler: self,
            ticket,
            class: work.class(),
            started_at,
        });
        if let Some(turn) = turn {
            submitted.started_at = self.wait(work, deadline, turn).await?;
        }
        Ok(Permit {
            submitted: submitted.started_at.is_some().then_some(submitted),
        })
    }

    /// Waits for `turn`, and returns its time. If it does not come in time, work in a short queue
    /// starts outside the window, which yields `None` (INVARIANT scheduler-3).
    async fn wait(
        &self,
        work: Work,
        deadline: Option<Deadline>,
        turn: oneshot::Receiver<()>,
    ) -> Result<Option<Time>, Overloaded> {
        let began = Instant::now();
        let patience = deadline.map_or(JOB_PATIENCE, |one| (one.expires_at() - began) / 2);
        let has_come = timeout(patience, turn).await.is_ok();
        let ended = Instant::now();
        self.lock().waited[work.class() as usize] += ended - began;
        if let Some(deadline) = deadline {
            deadline.tag().note(WaitKind::Queue, began, ended);
            if !has_come && self.lock().machine.has_long_queue(work) {
                return Err(self.refuse(work));
            }
        }
        Ok(has_come.then(|| Time::ZERO.after(ended - self.origin)))
    }

    fn refuse(&self, work: Work) -> Overloaded {
        self.lock().refused[work.class() as usize] += 1;
        Overloaded
    }

    /// Changes the state machine, and performs the effects.
    fn update<T>(&self, change: impl FnOnce(&mut State, Time) -> T) -> T {
        let (now, mut state) = (self.now(), self.lock());
        let result = change(&mut state, now);
        self.start_waiters(&mut state, now);
        if let Some(due) = state.machine.next_deadline()
            && state.timer_at.is_none_or(|at| due < at)
        {
            state.timer_at = Some(due);
            self.timer_changed.notify_one();
        }
        result
    }

    fn start_waiters(&self, state: &mut State, now: Time) {
        while let Some(waiter) = state.machine.poll_started(now) {
            // A request that has stopped waiting is about to return its ticket.
            let _ = waiter.send(());
        }
        (self.has_window).store(state.machine.short_window().is_some(), Relaxed);
    }

    #[inline]
    fn samples_of(&self, work: Work) -> &AtomicU8 {
        &self.samples[work.namespace().get() as usize % COUNTERS]
    }

    fn reset_samples(&self) {
        self.samples.iter().for_each(|one| one.store(0, Relaxed));
    }

    fn now(&self) -> Time {
        Time::ZERO.after(self.origin.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit<'_> {
    /// Charges the namespace for a response. `len` returns its size in bytes, and is not called for
    /// exempt work.
    #[inline]
    pub(crate) fn charge(&self, len: impl FnOnce() -> usize) {
        if let Some(one) = &self.submitted {
            let len = len();
            one.scheduler.lock().machine.charge(one.ticket, len);
        }
    }

    /// Ends a request that its replica has found to be bulk work. The namespace pays for a slice, and the
    /// duration is not taken for the latency of a short request.
    pub(crate) fn end_as_bulk(mut self) {
        self.charge(|| Share::FULL.slice_len() as usize);
        if let Some(one) = &mut self.submitted
            && one.class == Class::Short
        {
            one.started_at = None;
        }
    }
}

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        (self.scheduler)
            .update(|state, now| state.machine.finish(now, self.ticket, self.started_at));
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.update(|state, _| {
            state.is_running = false;
            // Dropping the senders ends the waits.
            state.machine.clear();
        });
    }
}

impl From<Overloaded> for ServiceError {
    fn from(_: Overloaded) -> Self {
        let detail = "the namespace sends more requests than the node can serve; retry later";
        Self::new(Code::Overloaded, detail)
    }
}
