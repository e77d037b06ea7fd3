//! The driver: one sans-I/O state machine that hosts all groups and all requests of a node.
//!
//! A node may have thousands of groups, and a sync or a network write for each would dominate the
//! cost of a request. The driver therefore works in *turns*. Its owner passes in all inputs that are
//! ready and then calls [`Driver::turn`], which yields at most one engine batch, and usually one
//! frame for each peer. The driver has a single owner, so nothing below it needs a lock.
//!
//! A request becomes a [`Client`](crate::client::Client), whose calls the driver routes to a replica
//! of each shard, on this node or on another.
//!
//! | Module | Contents |
//! |---|---|
//! | `clients`, `calls` | This node's requests, and their calls to shards |
//! | `routes`, `dispatch` | The choice of a replica, and the sending of calls and commit messages |
//! | `receive`, `served` | Incoming frames, and the requests that other nodes have forwarded |
//! | `hosted` | The groups that have a copy on this node |
//! | `writer` | The shared engine batch |
//! | `peers`, `window` | Outgoing frames, heartbeats and the detection of repeated frames |
//! | `detours` | The path through a third node when a link is cut |
//! | `disk`, `latency` | The reactions to a slow or hung disk, and its comparison with the peers' disks |
//! | `relay` | The single path of entries to the learners in another region |
//! | `balance` | The spreading of leaders over the nodes |

mod balance;
mod calls;
mod clients;
mod detours;
mod disk;
mod dispatch;
mod hosted;
mod id_map;
mod interface;
mod latency;
mod peers;
mod receive;
mod relay;
mod routes;
mod served;
mod window;
mod writer;

use std::collections::{BTreeSet, VecDeque};

use ringwood_lsm::{Db, KeyspaceOptions};
use ringwood_protocol::Time;
use ringwood_protocol::topology::Feature;
use ringwood_types::NodeId;

use crate::group::{DirectReads, Group};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{Error, Now};
use crate::shard::RequestId;

use balance::Balancer;
use calls::{CallKey, Calls};
use clients::Clients;
use detours::Detours;
use hosted::Hosted;
use latency::Latencies;
use peers::Peers;
use relay::Relays;
use routes::Routes;
use served::Served;
use writer::{BatchWriter, Progress};

pub use id_map::{IdHasher, IdMap};
pub use interface::{
    ClientId, ClientRequest, Configuration, Effect, Input, Job, JobResult, NamespaceOptions,
    Settings,
};

/// Hosts the groups and the requests of one node.
#[derive(Debug)]
pub struct Driver {
    me: NodeId,
    boot: u64,
    db: Db,
    settings: Settings,
    /// The time of the current input or turn.
    now: Time,
    clients: Clients,
    calls: Calls,
    routes: Routes,
    served: Served,
    hosted: Hosted,
    writer: BatchWriter,
    latencies: Latencies,
    peers: Peers,
    detours: Detours,
    /// Whether every node understands envelopes and reports its write latency.
    handles_partial_failures: bool,
    balancer: Balancer,
    relays: Relays,
    /// The id of the latest attempt or forwarded request.
    last_request: RequestId,
    next_tick: Time,
    is_draining: bool,
    is_clock_suspect: bool,
    /// The calls being dispatched. The list is kept to reuse its memory.
    dispatching: Vec<CallKey>,
    effects: VecDeque<Effect>,
}

impl Driver {
    /// Creates the driver of the node `me`. It hosts nothing and ignores all frames until it is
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
        Self {
            me,
            boot,
            hosted: Hosted::new(db.clone(), state_options, me, boot, settings),
            db,
            settings,
            now: Time::ZERO,
            clients: Clients::default(),
            calls: Calls::default(),
            routes: Routes::default(),
            served: Served::default(),
            writer: BatchWriter::new(),
            peers: Peers::new(boot, settings.ticks(settings.silence)),
            latencies: Latencies::default(),
            detours: Detours::new(me, settings.ticks(settings.silence)),
            handles_partial_failures: false,
            balancer: Balancer::default(),
            relays: Relays::default(),
            last_request: 0,
            next_tick: Time::ZERO,
            is_draining: false,
            is_clock_suspect: false,
            dispatching: Vec::new(),
            effects: VecDeque::new(),
        }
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
        self.clients.has_queues = configuration.protocol >= Feature::WaitQueues.protocol();
        let groups = &configuration.view.groups;
        let before = self.routes.groups().into_iter().flat_map(|all| all.iter());
        let dropped = before.filter(|group| groups.get(group.id).is_none());
        let dropped: BTreeSet<_> = dropped.map(|group| group.id.namespace).collect();
        for namespace in dropped {
            self.calls.fail_namespace(namespace);
        }
        (self.routes).configure(groups.clone(), configuration.regions.clone());

        let shared = groups.iter().filter(|one| one.hosts.contains(&self.me));
        let mut sharing: BTreeSet<_> = shared.flat_map(|one| &one.hosts).copied().collect();
        sharing.remove(&self.me);
        self.peers.set_sharing(&sharing);
        self.handles_partial_failures =
            configuration.protocol >= Feature::PartialFailures.protocol();
        if self.handles_partial_failures && !is_planted(Plant::CutLinkNotBypassed) {
            (self.detours).configure(&configuration.nodes, &configuration.regions);
        }

        self.calls.retry_parked();
        (self.hosted).configure(configuration, |node| self.peers.is_lost(node))
    }

    /// Handles one input. Call [`turn`](Self::turn) after the last input that is ready.
    pub fn handle(&mut self, now: Now, input: Input) {
        self.begin(now);
        match input {
            Input::Request(request) => self.clients.start(self.now, request, &mut self.calls),
            Input::Cancel(id) => self.clients.cancel(id, &mut self.calls),
            Input::Frame {
                from,
                kind,
                payload,
            } => self.receive(from, kind, &payload),
            Input::Disconnected(node) => self.peers.suspect(node),
            Input::Written(result) => {
                if self.writer.is_syncing() && result.is_ok() {
                    (self.latencies).record(self.now, self.writer.pending_for(self.now));
                }
                let progress = self.writer.finish(self.now, &self.db, result);
                self.on_write_progress(progress);
            }
            Input::JobDone(result) => self.hosted.job_done(result),
            Input::Drain => {
                self.is_draining = true;
                self.next_tick = self.now;
            }
        }
    }

    /// Runs the timers that are due, and turns the inputs since the last turn into effects.
    pub fn turn(&mut self, now: Now) {
        self.begin(now);
        self.run_timers();
        loop {
            self.settle();
            if !self.write() {
                break;
            }
        }
        // Other nodes start on their part before this node's callers are woken.
        let frames = self.peers.take_frames().map(|one| self.detours.route(one));
        self.effects.extend(frames.map(Effect::Send));
        self.effects
            .extend(self.hosted.take_jobs().map(Effect::Run));
        let replies = self.clients.outcomes.drain(..);
        (self.effects).extend(replies.map(|(id, outcome)| Effect::Reply { id, outcome }));
    }

    /// Returns the next effect to perform.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the time of the next turn if no input arrives, or `None` if no timer runs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let deadlines = [
            self.needs_ticks().then_some(self.next_tick),
            self.hosted.next_deadline(),
            self.writer.next_deadline(),
            self.writer
                .overdue_at()
                .filter(|_| self.hosted.has_writes()),
            self.calls.next_deadline(),
            self.clients.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the groups that have a copy on this node, in id order.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.hosted.iter()
    }

    /// Returns `false` if the storage has failed, so that [`groups`](Self::groups) omits the stored
    /// copies.
    #[must_use]
    pub const fn can_host(&self) -> bool {
        self.hosted.problem().is_none()
    }

    /// Returns whether this node leads a group that another node could take over.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        let mut led = self.hosted.led();
        led.any(|group| self.successors(group.id(), 1).next().is_some())
    }

    /// Returns the peers whose frames reach this node only through a third node.
    pub fn cut_links(&self) -> impl Iterator<Item = NodeId> {
        self.detours.bypassed()
    }

    fn needs_ticks(&self) -> bool {
        self.peers.is_active() || self.detours.is_active()
    }

    fn begin(&mut self, now: Now) {
        self.now = now.monotonic;
        self.hosted.set_time(now);
    }

    fn run_timers(&mut self) {
        if self.needs_ticks() && self.next_tick <= self.now {
            self.next_tick = self.now.after(self.settings.tick);
            self.tick();
        }
        self.hosted.wake();
        self.replicate_ahead();
        self.clients.wake(self.now, &mut self.calls);
        for key in self.calls.wake(self.now) {
            self.resend(key);
        }
    }

    /// Checks the health of this node and of its peers.
    fn tick(&mut self) {
        self.relays.expire(self.now);
        // A write to another keyspace may have met the failure first, while all groups rest.
        if self.writer.is_idle()
            && self.hosted.iter().next().is_some()
            && let Some(error) = self.db.failure()
        {
            self.on_write_progress(Progress::Failed(error));
        }
        let is_stalled = self.check_disk();
        let is_unfit =
            self.db.is_disk_full() || self.hosted.problem().is_some() || self.is_clock_suspect;
        self.peers.can_lead = !(is_stalled || is_unfit || self.is_draining);
        for node in self.peers.tick() {
            self.interrupt(node);
            self.hosted.with_each_on(node, Group::peer_lost);
        }
        let frames = self.detours.tick(&self.peers.watched());
        self.effects.extend(frames.into_iter().map(Effect::Send));
        self.report_latency();
        self.balance();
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
            Progress::Failed(error) => {
                if !matches!(error, ringwood_lsm::Error::Closed) {
                    tracing::error!(
                        %error,
                        "cannot write the shards of strong namespaces; this node hosts none until \
                         it is restarted"
                    );
                }
                let closed = self.hosted.fail(&error);
                self.abandon_groups(&closed);
                self.peers.can_lead = false;
                for node in self.peers.announce_restart() {
                    self.interrupt(node);
                }
            }
        }
    }
}
