//! The scheduler of a node, which decides when a piece of [`Work`] may start.
//!
//! Work that has started competes for the CPU, the log and the links in order of arrival. The
//! scheduler therefore keeps the excess in front of the node, where it can still be ranked. Each
//! [`Class`] has a *window*, which limits its running work, and a `fair_queue`, in which namespaces
//! take turns by cost. The `controller` watches the latency of short requests and sets the
//! [`Share`], from which all windows follow.
//!
//! Work for another node has a window of its own. Two nodes could otherwise fill their windows with
//! requests that wait for each other.
//!
//! # Invariants
//! - `scheduler-1`: no class and no namespace starves. Liveness work never waits, no window is ever
//!   closed, and work that is stuck leaves its window after a fixed time.
//! - `scheduler-2`: namespaces that wait in one class start equal costs.
//! - `scheduler-3`: a request is refused only before it starts, and only if its own namespace has a
//!   long queue.
//! - `scheduler-4`: short requests wait only while several namespaces send them, or while the node is
//!   congested.

mod class;
mod controller;
mod fair_queue;
#[cfg(feature = "plant")]
pub mod injected_bugs;
#[cfg(not(feature = "plant"))]
mod injected_bugs;
mod share;
#[cfg(test)]
mod tests;

use core::time::Duration;

use ringwood_types::{NamespaceId, NodeId};

use crate::time::Time;
use controller::Controller;
use fair_queue::FairQueue;
use injected_bugs::{Plant, Planted};

pub use class::{Class, Work};
pub use controller::{Pressure, SAMPLES_PER_ROUND};
pub use share::Share;

/// The time between two decisions of the controller.
const ROUND: Duration = Duration::from_millis(100);
/// How long a short request counts against its window. A slower one probably waits for another node.
const SHORT_HOLD: Duration = Duration::from_millis(10);
/// Replaces [`SHORT_HOLD`] on a congested node, where all requests are slow.
const CONGESTED_HOLD: Duration = Duration::from_secs(1);
/// The window of short requests on a congested node. It is large enough for full batches.
const CONGESTED_WINDOW: u32 = 512;
/// A namespace whose running work has this cost sends a burst.
const BURST: u32 = 8;
/// How long other work counts against its window.
const SLICE_HOLD: Duration = Duration::from_millis(100);
/// A namespace may run short requests of this cost even if the window is full.
const SHORT_ALLOWANCE: u32 = 4;
/// The latency of a namespace with this many waiting requests does not reduce the share.
const STANDING_QUEUE: usize = 16;
/// A namespace with fewer waiting requests is never refused.
const LONG_QUEUE: usize = 64;
/// The windows grow by their base size for each such number of cores.
const CORES_PER_SCALE: u32 = 4;

/// The queues and the controller of one node. `W` identifies waiting work to the caller.
///
/// After each call that changes the scheduler, call [`Self::poll_started`] until it returns `None`.
#[derive(Debug)]
pub struct Scheduler<W> {
    /// Indexed by [`Pool`].
    queues: [FairQueue<W>; Pool::ALL.len()],
    controller: Controller,
    scale: u32,
    capacity: usize,
    last_number: u64,
    /// `None` while the node is idle.
    next_round: Option<Time>,
    planted: Planted,
}

/// The result of [`Scheduler::submit`].
#[derive(Debug)]
#[must_use]
pub enum Decision {
    /// The work may start now.
    Start(Ticket),
    /// The work may start once [`Scheduler::poll_started`] has returned its waiter.
    Wait(Ticket),
    /// The namespace overloads the node.
    Refuse,
}

/// Identifies submitted work until it is passed to [`Scheduler::finish`].
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    work: Work,
    number: u64,
}

/// The end of a round of the controller.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    /// The message to send to the other nodes of the region, if any.
    pub announce: Option<Pressure>,
    /// Whether no short requests have arrived lately. No further round follows until one does.
    pub is_idle: bool,
}

/// The work that shares one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    Short,
    Bulk,
    Background,
    PeerBulk,
    PeerBackground,
}

impl Pool {
    const ALL: [Self; 5] = [
        Self::Short,
        Self::Bulk,
        Self::Background,
        Self::PeerBulk,
        Self::PeerBackground,
    ];

    const fn of(work: Work) -> Option<Self> {
        Some(match (work.class, work.is_for_peer) {
            (Class::Liveness, _) | (Class::Short, true) => return None,
            (Class::Short, false) => Self::Short,
            (Class::Bulk, false) => Self::Bulk,
            (Class::Bulk, true) => Self::PeerBulk,
            (Class::Background, false) => Self::Background,
            (Class::Background, true) => Self::PeerBackground,
        })
    }

    const fn class(self) -> Class {
        match self {
            Self::Short => Class::Short,
            Self::Bulk | Self::PeerBulk => Class::Bulk,
            Self::Background | Self::PeerBackground => Class::Background,
        }
    }
}

impl<W> Scheduler<W> {
    /// Creates the scheduler of a node with `cores` cores. Once it holds `capacity` requests, it
    /// refuses those of the namespaces with the longest queues.
    #[must_use]
    pub fn new(cores: u32, capacity: usize) -> Self {
        Self {
            queues: Pool::ALL.map(|pool| match pool {
                Pool::Short => FairQueue::new(SHORT_HOLD, SHORT_ALLOWANCE),
                _ => FairQueue::new(SLICE_HOLD, 0),
            }),
            controller: Controller::default(),
            scale: cores.div_ceil(CORES_PER_SCALE).max(1),
            capacity,
            last_number: 0,
            next_round: None,
            planted: Planted::default(),
        }
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    pub fn plant(&mut self, bug: Plant) {
        self.planted = Planted::new(bug);
    }

    /// Starts, queues or refuses `work`. Work without a `timeout` is never refused.
    ///
    /// Without a [window](Self::short_window), the caller needs to submit only the first
    /// [`SAMPLES_PER_ROUND`] short requests of each namespace in a round.
    pub fn submit(
        &mut self,
        now: Time,
        work: Work,
        timeout: Option<Duration>,
        waiter: impl FnOnce() -> W,
    ) -> Decision {
        self.last_number += 1;
        let number = self.last_number;
        let ticket = Ticket { work, number };
        let Some(pool) = Pool::of(work) else {
            return Decision::Start(ticket);
        };
        self.next_round.get_or_insert_with(|| now.after(ROUND));
        if self.queues[pool as usize].weight_of(work) >= BURST {
            match pool {
                Pool::Short => self.controller.on_short_burst(now, work.namespace),
                _ => self.controller.on_concurrent_slice(now),
            }
        }
        let window = self.window(pool);
        if self.queues[pool as usize].try_start(now, ticket, window) {
            return Decision::Start(ticket);
        }
        if timeout.is_some_and(|timeout| self.is_overloading(now, pool, work, timeout)) {
            return Decision::Refuse;
        }
        self.queues[pool as usize].push(now, ticket, waiter());
        Decision::Wait(ticket)
    }

    /// Charges the namespace of running work for a response of `len` bytes.
    pub fn charge(&mut self, ticket: Ticket, len: usize) {
        if let Some(pool) = Pool::of(ticket.work) {
            self.queues[pool as usize].charge(ticket.work, (len / Work::BYTES_PER_COST) as u64);
        }
    }

    /// Ends work that has run since `started_at`, or withdraws work that has not run.
    pub fn finish(&mut self, now: Time, ticket: Ticket, started_at: Option<Time>) {
        let Some(pool) = Pool::of(ticket.work) else {
            return;
        };
        self.next_round.get_or_insert_with(|| now.after(ROUND));
        let mut pause = Duration::ZERO;
        match (pool, started_at.map(|at| now.since(at))) {
            // A smaller window would only move the delay of such a namespace into its queue.
            (Pool::Short, Some(_)) if self.queue_len(ticket.work) >= STANDING_QUEUE => {
                self.controller.on_backlog(now, ticket.work.namespace);
            }
            (Pool::Short, Some(took)) => self.controller.observe(now, ticket.work.namespace, took),
            (Pool::Bulk | Pool::Background, Some(took)) => {
                pause = self.slice_share().pause_after(took)
            }
            _ => {}
        }
        self.queues[pool as usize].finish(now, ticket, pause);
    }

    /// Returns the next waiter whose work may start.
    pub fn poll_started(&mut self, now: Time) -> Option<W> {
        Pool::ALL.into_iter().find_map(|pool| {
            let window = (self.queues[pool as usize].queued() > 0).then(|| self.window(pool))?;
            self.queues[pool as usize].pop(now, window, self.planted)
        })
    }

    /// Handles the announcement of another node.
    pub fn on_pressure(&mut self, now: Time, from: NodeId, pressure: Pressure) {
        self.next_round.get_or_insert_with(|| now.after(ROUND));
        self.controller.on_pressure(now, from, pressure);
    }

    /// Returns the time at which [`Self::wake`] is due. An idle node needs no timer.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let releases = self.queues.iter().filter_map(FairQueue::next_deadline);
        releases.chain(self.next_round).min()
    }

    /// Frees the places whose time is over, and ends the round if that is due.
    pub fn wake(&mut self, now: Time) -> Option<Round> {
        for queue in &mut self.queues {
            queue.release_due(now);
        }
        self.next_round.take_if(|due| *due <= now)?;
        let announce = self.controller.end_round(now);
        let is_congested = self.controller.is_congested() && !self.is_contended();
        self.queues[Pool::Short as usize].hold = match is_congested {
            true => CONGESTED_HOLD,
            false => SHORT_HOLD,
        };
        self.queues.iter_mut().for_each(FairQueue::remove_idle);
        let is_idle = self.controller.is_idle();
        self.next_round = (!is_idle).then(|| now.after(ROUND));
        Some(Round { announce, is_idle })
    }

    /// Drops all waiters and forgets all work. Finishing that work has no effect on the windows.
    pub fn clear(&mut self) {
        self.queues.iter_mut().for_each(FairQueue::clear);
    }

    /// Returns the current share of heavy work.
    #[must_use]
    pub fn share(&self) -> Share {
        self.controller.share()
    }

    /// Returns the share that applies to slices. It is below [`Self::share`] while they start slowly.
    #[must_use]
    pub fn slice_share(&self) -> Share {
        self.controller.slice_share()
    }

    /// Returns the limit on the cost of running short requests, if there is one.
    #[must_use]
    pub fn short_window(&self) -> Option<u32> {
        // INVARIANT scheduler-4
        let window = match self.is_contended() {
            true => self.controller.short_share().short_window(),
            false => self.controller.is_congested().then_some(CONGESTED_WINDOW)?,
        };
        Some(window * self.scale)
    }

    /// Returns whether a namespace other than `namespace` has recently sent short requests.
    #[must_use]
    pub fn has_neighbour(&self, namespace: NamespaceId) -> bool {
        self.controller.has_neighbour(namespace)
    }

    /// Returns whether the namespace of `work` has so many waiting requests that it may be refused.
    #[must_use]
    pub fn has_long_queue(&self, work: Work) -> bool {
        self.queue_len(work) >= LONG_QUEUE
    }

    /// Returns how many pieces of work of `class` are waiting, and how many are in its windows.
    #[must_use]
    pub fn load(&self, class: Class) -> (usize, usize) {
        let pools = Pool::ALL.into_iter().filter(|pool| pool.class() == class);
        let queues = pools.map(|pool| &self.queues[pool as usize]);
        queues.fold((0, 0), |sum, one| {
            (sum.0 + one.queued(), sum.1 + one.running())
        })
    }

    /// Returns whether short requests are late or start slowly while several namespaces send them.
    fn is_contended(&self) -> bool {
        self.controller.short_share() < Share::FULL && self.controller.has_several_namespaces()
    }

    fn queue_len(&self, work: Work) -> usize {
        let backlog = Pool::of(work).and_then(|pool| self.queues[pool as usize].backlog(work));
        backlog.map_or(0, |(len, _)| len)
    }

    fn window(&self, pool: Pool) -> u32 {
        let slices = self.slice_share().slices() * self.scale * Work::SLICE_COST;
        match pool {
            Pool::Short => self.short_window().unwrap_or(u32::MAX),
            _ if self.planted.has(Plant::NoMinimumShare) && self.share() < Share::FULL => 0,
            Pool::Bulk | Pool::Background => slices,
            // A request usually needs two other replicas.
            Pool::PeerBulk | Pool::PeerBackground => 2 * slices,
        }
    }

    /// INVARIANT scheduler-3
    fn is_overloading(&self, now: Time, pool: Pool, work: Work, timeout: Duration) -> bool {
        let queue = &self.queues[pool as usize];
        let Some((len, oldest)) = queue.backlog(work).filter(|(len, _)| *len >= LONG_QUEUE) else {
            return false;
        };
        let held = self.queues.iter().map(|one| one.queued() + one.running());
        let is_full = held.sum::<usize>() >= self.capacity;
        now.since(oldest) > timeout / 3 || is_full && len >= queue.mean_backlog()
    }
}
