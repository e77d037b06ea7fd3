//! The driver: a sans-I/O state machine that hosts the groups and the requests of one lane.
//!
//! A node may have thousands of groups, and a sync or a network write for each would dominate the
//! cost of a request. The driver therefore works in *turns*. Its owner passes in all inputs that are
//! ready and then calls [`Driver::turn`], which yields at most one engine batch, and usually one
//! frame for each peer. The driver has a single owner, so groups and requests need no lock.
//!
//! A node divides its groups among several drivers, its *lanes*, which can run in parallel. They share
//! the links to the peers, and reach each other through mailboxes.
//!
//! A request becomes a [`Client`](crate::client::Client), whose calls the driver routes to a replica
//! of each shard, on this node or on another.
//!
//! | Module | Contents |
//! |---|---|
//! | `lanes`, `mail`, `budget` | The division of the groups, the mailboxes, and the node-wide limits |
//! | `clients`, `calls` | This node's requests, and their calls to shards |
//! | `routes`, `dispatch` | The choice of a replica, and the sending of calls and commit messages |
//! | `receive`, `served` | Incoming mail, and the requests that other nodes have forwarded |
//! | `transfers` | Requests and responses that are too large for a frame |
//! | `hosted` | The groups that have a copy on this node |
//! | `writer` | The shared engine batch |
//! | `links`, `outbox` | The node's incoming frames and its tick, and a lane's outgoing frames |
//! | `peers`, `window` | Sessions, heartbeats and the detection of repeated frames |
//! | `detours` | The path through a third node when a link is cut |
//! | `disk`, `latency` | The reactions to a slow or hung disk, and its comparison with the peers' disks |
//! | `relay` | The single path of entries to the learners in another region |
//! | `waits` | The nodes for which a slow request is waiting |
//! | `balance` | The spreading of leaders over the nodes |

mod balance;
mod budget;
mod calls;
mod clients;
mod detours;
mod disk;
mod dispatch;
mod hosted;
mod interface;
mod lanes;
mod latency;
mod links;
mod mail;
mod outbox;
mod peers;
mod receive;
mod relay;
mod routes;
mod served;
mod transfers;
mod waits;
mod window;
mod writer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use ringwood_lsm::{Db, KeyspaceOptions};
use ringwood_protocol::Time;
use ringwood_types::{NamespaceId, NodeId};

use crate::group::{DirectReads, Group};
use crate::injected_bugs::{Plant, is_planted};
use crate::message::Frame;
use crate::model::{Error, Now};
use crate::shard::RequestId;

use balance::Balancer;
use calls::{CallKey, Calls};
use clients::Clients;
use hosted::Hosted;
use lanes::Lane;
use mail::Mail;
use outbox::Outbox;
use routes::Routes;
use served::Served;
use transfers::Transfers;
use writer::{BatchWriter, Progress};

pub use crate::id_map::{IdHasher, IdMap};
pub use interface::{
    ClientId, ClientRequest, Configuration, Demotion, Effect, Input, Job, JobResult,
    NamespaceOptions, OnOutage, Settings,
};
pub use lanes::{Lanes, lane_of};
pub use waits::Awaited;

/// Hosts the groups and the requests of one lane.
#[derive(Debug)]
pub struct Driver {
    me: NodeId,
    lane: Lane,
    db: Db,
    settings: Settings,
    /// The time of the current input or turn.
    now: Time,
    clients: Clients,
    calls: Calls,
    routes: Routes,
    /// The [drops](NamespaceOptions::drops) of each namespace, as last configured.
    drops: BTreeMap<NamespaceId, u32>,
    served: Served,
    transfers: Transfers,
    hosted: Hosted,
    writer: BatchWriter,
    /// The mail of the next turn.
    inbox: Vec<Mail>,
    outbox: Outbox,
    balancer: Balancer,
    /// The id of the latest attempt or forwarded request.
    last_request: RequestId,
    next_tick: Time,
    is_clock_suspect: bool,
    /// The calls being dispatched. The list is kept to reuse its memory.
    dispatching: Vec<CallKey>,
    effects: VecDeque<Effect>,
}

impl Driver {
    /// Creates the only lane of the node `me`. It hosts nothing and ignores all frames until it is
    /// [configured](Self::configure). `boot` is a random number. If the driver creates the keyspace
    /// for the state of shards, it does so with `state_options`.
    #[must_use]
    pub fn new(
        db: Db,
        state_options: KeyspaceOptions,
        me: NodeId,
        boot: u64,
        settings: Settings,
    ) -> Self {
        let all = Arc::new(Lanes::new(me, boot, settings, NonZeroUsize::MIN));
        Self::of_lane(db, state_options, Lane { index: 0, all })
    }

    /// Like [`new`](Self::new), but creates `count` lanes. Every lane must be configured, and no lane
    /// with an older configuration than another lane already has.
    #[must_use]
    pub fn new_lanes(
        db: &Db,
        state_options: &KeyspaceOptions,
        me: NodeId,
        boot: u64,
        settings: Settings,
        count: NonZeroUsize,
    ) -> Vec<Self> {
        let all = Arc::new(Lanes::new(me, boot, settings, count));
        let create = |index| {
            let all = Arc::clone(&all);
            Self::of_lane(db.clone(), state_options.clone(), Lane { index, all })
        };
        (0..count.get()).map(create).collect()
    }

    fn of_lane(db: Db, state_options: KeyspaceOptions, lane: Lane) -> Self {
        Self {
            me: lane.all.me,
            hosted: Hosted::new(db.clone(), state_options, lane.clone()),
            db,
            settings: lane.all.settings,
            now: Time::ZERO,
            clients: Clients::new(lane.clone()),
            calls: Calls::new(Arc::clone(&lane.all.forwarded)),
            routes: Routes::default(),
            drops: BTreeMap::new(),
            served: Served::new(lane.all.served.share()),
            transfers: Transfers::default(),
            writer: BatchWriter::new(),
            inbox: Vec::new(),
            outbox: Outbox::default(),
            balancer: Balancer::default(),
            last_request: match is_planted(Plant::LanesShareRequestIds) {
                true => 0,
                false => lane.index as u64,
            },
            next_tick: Time::ZERO,
            is_clock_suspect: false,
            dispatching: Vec::new(),
            effects: VecDeque::new(),
            lane,
        }
    }

    /// Returns the state that the lanes of this node share.
    #[must_use]
    #[inline]
    pub const fn lanes(&self) -> &Arc<Lanes> {
        &self.lane.all
    }

    /// Sets the waker that is called when [`has_mail`](Self::has_mail) becomes true.
    pub fn set_waker(&self, waker: Waker) {
        self.lane.all.mail.set_waker(self.lane.index, waker);
    }

    /// Returns whether this lane needs a turn because of a frame or of another lane.
    #[must_use]
    #[inline]
    pub fn has_mail(&self) -> bool {
        self.lane.all.mail.has_mail(self.lane.index)
    }

    /// Makes the sole members on this node offer their rows to `reads`. Call this before the first
    /// [`configure`](Self::configure).
    pub fn offer_reads(&mut self, reads: DirectReads) {
        self.hosted.direct_reads = reads;
    }

    /// Sets whether this node's clock may be wrong, with no majority to correct it. Keys then expire
    /// late in the groups that this node leads, so it hands them over if another node can lead.
    pub const fn set_clock_suspect(&mut self, is_suspect: bool) {
        self.is_clock_suspect = is_suspect;
    }

    /// Opens, configures and deletes groups to match `configuration`. This may wait for the disk.
    ///
    /// # Errors
    /// [`Error::Storage`] if the stored groups cannot be listed. The driver then only forwards
    /// requests, until a later call succeeds.
    pub fn configure(&mut self, now: Now, configuration: &Configuration) -> Result<(), Error> {
        self.begin(now);
        let groups = &configuration.view.groups;
        let before = self.routes.groups().into_iter().flat_map(|all| all.iter());
        let dropped = before.filter(|group| groups.home_of(group.id.namespace).is_none());
        let mut dropped: BTreeSet<_> = dropped.map(|group| group.id.namespace).collect();
        self.drops
            .retain(|id, _| configuration.namespaces.contains_key(id));
        for (&id, options) in &configuration.namespaces {
            if self.drops.insert(id, options.drops).unwrap_or(0) < options.drops {
                dropped.insert(id);
            }
        }
        for namespace in dropped {
            self.clients
                .fail_watches(self.now, namespace, &mut self.calls);
            self.calls.fail_namespace(namespace);
        }
        self.calls.groups = groups.clone();
        self.clients
            .follow(self.now, configuration, &mut self.calls);
        (self.routes).configure(groups.clone(), configuration.regions.clone());

        let shared = groups.iter().filter(|one| one.hosts.contains(&self.me));
        let mut sharing: BTreeSet<_> = shared.flat_map(|one| &one.hosts).copied().collect();
        sharing.remove(&self.me);
        let mut links = lock(&self.lane.all.links);
        links.is_configured = true;
        links.set_maintenance(configuration.is_in_maintenance);
        links.peers.set_sharing(&sharing);
        if !is_planted(Plant::CutLinkNotBypassed) {
            (links.detours).configure(&configuration.nodes, &configuration.regions);
        }
        let lost = links.peers.lost();
        self.lane.all.start_ticks(&links);
        drop(links);
        self.outbox.is_pending = true;

        self.calls.retry_parked();
        let configured = (self.hosted).configure(configuration, |node| lost.contains(&node));
        if self.lane.is_first() {
            // The owners of idle lanes notice the new configuration when they wake.
            self.lane.all.mail.broadcast(Some(0), || Mail::Tick);
        }
        configured
    }

    /// Handles one input. Call [`turn`](Self::turn) after the last input that is ready.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.begin(now);
        match input {
            Input::Request(request) => self.request(now, request),
            Input::Cancel(id) => self.clients.cancel(id, &mut self.calls),
            Input::Frame {
                from,
                kind,
                payload,
            } => self.lane.all.receive(from, kind, &payload),
            Input::Disconnected(node) => self.lane.all.disconnected(node),
            Input::Written(result) => {
                if self.writer.is_syncing() && result.is_ok() {
                    let latencies = &mut lock(&self.lane.all.links).latencies;
                    latencies.record(self.now, self.writer.pending_for(self.now));
                }
                let progress = self.writer.finish(self.now, &self.db, result);
                self.on_write_progress(progress);
            }
            Input::JobDone(result) => self.hosted.job_done(result),
            Input::JobDemoted(demotion) => self.hosted.job_demoted(&demotion),
            Input::Drain => self.lane.all.drain(),
            Input::Paused => {
                // The mail can hold the calls of other lanes.
                self.receive_mail();
                self.calls.stop_writes();
            }
        }
    }

    /// Handles an [`Input::Request`], without moving the request into an input first.
    #[inline]
    pub fn request(&mut self, now: Now, request: ClientRequest) {
        self.begin(now);
        self.clients.start(self.now, request, &mut self.calls);
    }

    /// Runs the timers that are due, and turns the inputs since the last turn into effects.
    ///
    /// This suits an owner that runs the whole node on one thread. Other owners call the three steps:
    /// [`collect`](Self::collect), [`advance`](Self::advance) and [`send_frames`](Self::send_frames).
    pub fn turn(&mut self, now: Now) {
        self.collect();
        self.advance(now);
        let send = &mut |frame| self.effects.push_back(Effect::Send(frame));
        self.outbox.send(&self.lane.all, send);
    }

    /// Takes the mail for the next turn. Read the turn's time afterwards: a lease that was renewed at a
    /// time before the arrival of its request would end too early.
    #[inline]
    pub fn collect(&mut self) {
        if self.has_mail() {
            self.lane.all.mail.collect(self.lane.index, &mut self.inbox);
        }
    }

    /// Handles the collected mail and the timers that are due, and produces all effects but frames.
    pub fn advance(&mut self, now: Now) {
        self.begin(now);
        if !self.inbox.is_empty() {
            self.receive_mail();
        }
        self.run_timers();
        loop {
            self.settle();
            if !self.write() {
                break;
            }
        }
        if !self.clients.mail.is_empty() {
            self.post_mail();
        }
        if self.hosted.has_queued_jobs() {
            (self.effects).extend(self.hosted.take_jobs().map(Effect::Run));
        }
        self.served.publish();
        let replies = self.clients.outcomes.drain(..);
        (self.effects).extend(replies.map(|(id, outcome)| Effect::Reply { id, outcome }));
    }

    /// Passes the frames of the turn to `send`, which must only queue them. Other lanes may wait for it.
    pub fn send_frames(&mut self, mut send: impl FnMut(Frame)) {
        if self.outbox.is_pending {
            self.outbox.send(&self.lane.all, &mut send);
        }
    }

    /// Returns the next effect to perform.
    #[inline]
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the time of the next turn if no input arrives, or `None` if no timer runs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        if self.has_mail() {
            return Some(self.now);
        }
        let deadlines = [
            self.tick_deadline(),
            self.hosted.next_deadline(),
            self.writer.next_deadline(),
            self.writer
                .overdue_at()
                .filter(|_| self.hosted.has_writes()),
            self.calls.next_deadline(),
            self.transfers.next_deadline(),
            self.clients.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the lane's groups that have a copy on this node, in id order.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.hosted.iter()
    }

    /// Returns `false` if the storage has failed, so that [`groups`](Self::groups) omits the stored
    /// copies.
    #[must_use]
    pub const fn can_host(&self) -> bool {
        self.hosted.problem().is_none()
    }

    /// Returns whether this lane leads a group that another node could take over.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        let health = lock(&self.lane.all.links).health();
        let mut led = self.hosted.led();
        led.any(|group| self.successors(&health, group.id(), 1).next().is_some())
    }

    /// Returns the peers whose frames reach this node only through a third node.
    pub fn cut_links(&self) -> impl Iterator<Item = NodeId> {
        Vec::from_iter(lock(&self.lane.all.links).detours.bypassed()).into_iter()
    }

    fn needs_ticks(&self) -> bool {
        self.lane.all.needs_ticks.load(Relaxed)
    }

    /// The first lane wakes for every tick. Another lane wakes only to watch the disk or to balance.
    fn tick_deadline(&self) -> Option<Time> {
        if !self.needs_ticks() {
            None
        } else if self.lane.is_first() || !self.writer.is_idle() || self.hosted.has_running_jobs() {
            Some(self.next_tick)
        } else {
            Some(self.balancer.next_deadline()?.max(self.next_tick))
        }
    }

    fn begin(&mut self, now: Now) {
        self.now = now.monotonic;
        self.hosted.set_time(now);
    }

    fn run_timers(&mut self) {
        if self.needs_ticks() && self.next_tick <= self.now {
            self.tick();
        }
        self.hosted.wake();
        self.replicate_ahead();
        self.clients.wake(self.now, &mut self.calls);
        if !self.transfers.is_idle() {
            self.transfers.wake(self.now);
            self.send_pieces();
        }
        for key in self.calls.wake(self.now) {
            self.resend(key);
        }
    }

    /// Checks the health of this node and of its peers.
    fn tick(&mut self) {
        lock(&self.lane.all.relays).expire(self.now);
        // A write to another keyspace may have met the failure first, while all groups rest.
        if self.writer.is_idle()
            && self.hosted.store().is_some()
            && let Some(error) = self.db.failure()
        {
            self.fail(&error);
        }
        let is_stalled = self.check_disk();
        let is_unfit =
            self.db.is_disk_full() || self.hosted.problem().is_some() || self.is_clock_suspect;
        let mut links = lock(&self.lane.all.links);
        links.set_unfit(self.lane.index, is_stalled || is_unfit);
        self.lane.all.tick(&mut links, self.now, self.lane.index);
        (self.next_tick, self.outbox.is_pending) = (links.next_tick, true);
        let health = links.health();
        drop(links);
        self.report_latency(&health);
        self.balance(&health);
    }

    /// Passes calls, results and messages between the clients and the groups until none is left.
    fn settle(&mut self) {
        loop {
            while self.calls.has_work() || self.hosted.has_output() {
                self.route_output();
                self.clients.take_results(self.now, &mut self.calls);
                self.dispatch_calls();
            }
            if !self.hosted.flush() {
                return;
            }
            self.balancer.may_have_work = true;
        }
    }

    /// Starts the next engine batch, or submits a refused one again. Returns whether it did.
    fn write(&mut self) -> bool {
        let mut has_written = false;
        if self.hosted.has_writes()
            && let Some(batch) = self.writer.open_batch()
        {
            has_written = true;
            if let Some(durability) = self.hosted.write(batch) {
                self.writer.close_batch(self.now, &self.db, durability);
            }
        }
        let progress = self.writer.poll(self.now, &self.db);
        progress.map(|one| self.on_write_progress(one)).is_some() || has_written
    }

    fn on_write_progress(&mut self, progress: Progress) {
        match progress {
            Progress::Submitted(ticket) => self.effects.push_back(Effect::Write(ticket)),
            Progress::Stored => self.hosted.written(),
            Progress::Refused => {}
            Progress::Failed(error) => self.fail(&error),
        }
    }

    /// Closes the groups, because the engine accepts no more writes.
    fn fail(&mut self, error: &ringwood_lsm::Error) {
        if let Some(closed) = self.hosted.fail(error) {
            self.abandon_groups(&closed);
            self.lane.all.on_lane_failed(self.lane.index, error);
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.lane.all.mail.close();
    }
}

/// Locks shared state. A panic of one lane closes all lanes, so poisoning needs no handling here.
fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
