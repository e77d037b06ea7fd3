//! The simulation's event loop.
//!
//! A run forms a cluster, injects faults while clients send requests, stops the faults and waits
//! for recovery. It then checks the client history, liveness, replica convergence and scrubbing.
//!
//! [`World`] routes the events and scripts these phases. The state belongs to its parts:
//!
//! - `state` holds the time, the nodes and the network, and `disks` can limit their space.
//!   `losses` records the writes that a fault may destroy.
//! - `control` and `data` drive the nodes' control plane and data plane, which `checks` observes.
//! - `faults`, `eventual`, `strong`, `backup`, `large`, `feed`, `switches`, `tokens`, `trash` and `regions` are the workloads.

mod backup;
mod checks;
mod cold_data;
mod control;
mod data;
mod disks;
mod eventual;
mod faults;
mod feed;
mod health;
mod large;
mod losses;
mod outcome;
#[cfg(feature = "plant")]
mod planted;
mod regions;
mod requester;
mod scrub;
mod state;
mod streams;
mod strong;
mod switches;
mod tokens;
mod trash;
mod workload;

use bytes::Bytes;
use ringwood_control::topology::Command;
use ringwood_lsm::Ticket;
use ringwood_node::{ClusterInput, Deferred, PeerRequest, ReplicaExecution, ReplyEnvelope};
use ringwood_protocol::quorum::Failure;
use ringwood_strong::message::Frame;
use ringwood_types::{Epoch, NamespaceId, NodeId};

use crate::checks::Violation;
use crate::history::OpId;
use crate::member::{CallId, Waiting};
use crate::mix::Mix;
use crate::queue::{Moment, SECOND};
use crate::report::Report;
use crate::strong::Broken;
use backup::{BackupEvent, Backups};
use checks::epochs::{check_balanced, is_fenced};
use control::{CHANGES_WITHIN, ControlMessage, ControlPlane, apply_view};
use data::DataPlane;
use data::lanes::LaneEvent;
use data::streams::StreamMessage;
use eventual::kept::create_multi_value_namespace;
use eventual::{ClientEvent, Eventual};
use faults::membership::{remove_dead_node, set_settings};
use faults::{FaultKind, Faults, copy_or_restore_disk, crash, reboot, replace_disk, set_clocks};
use feed::Feeds;
use health::{health_problem, pending_change};
use large::LargeValues;
use large::tasks::Action;
use outcome::{check_history, check_replicas, summarize};
use regions::shipping::ShippingMessage;
use regions::{RegionEvent, Regions};
use requester::{FIRST_FEED_REQUEST, FIRST_LARGE_REQUEST, FIRST_REQUEST, Outcome, Requester};
use state::Sim;
use strong::driver::{on_strong_written, receive_frame};
use strong::{Strong, StrongEvent};
use tokens::TokenOperator;
use trash::TrashOperator;
use workload::{Context, Workload};

pub use state::story::Story;

/// The default namespace, which uses last-write-wins.
const NAMESPACE: NamespaceId = NamespaceId::new(1);

/// The member that acts as a node of the previous release. It reports its protocol version only once
/// the faults have begun. It also refuses batches, so that their requests are sent again singly.
const OLD_PEER: usize = 1;

/// The timeout of a request to a replica.
const CALL_TIMEOUT: Moment = SECOND;
/// How long the cluster may take to form.
const FORMED_WITHIN: Moment = 60 * SECOND;

/// How long the clients of a strong namespace work at full speed while its first node gets peers.
const GROWS_UNDER_LOAD_FOR: Moment = 5 * SECOND;

/// After recovery, nodes get `WELL_AFTER` to notice it. Every request must then succeed for
/// `WELL_FOR`.
const WELL_AFTER: Moment = 5 * SECOND;
const WELL_FOR: Moment = 10 * SECOND;

/// The time allowed for the final reads, after which all replicas must be equal.
const LAST_READS_FOR: Moment = 5 * SECOND;

/// A scheduled event. An event of one process starts with its member and its `life` counter.
pub(crate) enum Event {
    /// A message arrives.
    Deliver { to: usize, message: Message },
    /// A disk completes its pending writes.
    DiskDone { member: usize, life: u64 },
    /// A deferred request from the second member runs. It may block on the disk.
    Run(usize, u64, usize, CallId, Deferred),
    /// An event of a client of the eventual namespaces.
    Client(ClientEvent),
    /// A request to a replica times out.
    CallTimeout { call: CallId },
    /// A node's driver of strong namespaces runs a turn.
    DriverTurn { member: usize, life: u64 },
    /// The result of local work reaches the node's cluster state machine.
    LocalResult(usize, u64, ClusterInput),
    /// The timer of a node's cluster state machine fires.
    WakeCluster { member: usize, life: u64 },
    /// A node applies the committed changes.
    ApplyView { member: usize, life: u64 },
    /// A control-plane request times out.
    ControlTimeout { number: u64 },
    /// A node sends a join request to this address, or to a random one.
    Join(usize, u64, Option<usize>),
    /// A node loses power for `down_for`.
    Crash { member: usize, down_for: Moment },
    /// A node restarts.
    Start { member: usize },
    /// A node is paused for `lasts`.
    Pause { member: usize, lasts: Moment },
    /// These one-way links drop all messages for `lasts`.
    Cut {
        cut: Vec<(usize, usize)>,
        lasts: Moment,
    },
    /// These links are restored.
    RestoreLinks { cut: Vec<(usize, usize)> },
    /// A full disk has free space again.
    FreeSpace { member: usize },
    /// The operator reboots a machine whose disk is failing.
    Reboot { member: usize },
    /// A node's disk is copied or, if a copy exists, rolled back to it.
    CopyOrRestore { member: usize },
    /// The healers take a step, and a disk may be damaged.
    Heal,
    /// The indexers take a step, and a node flushes its memtables.
    CoolData,
    /// The reads of the batch with this number end.
    BatchRead(u64),
    /// The operator corrects all clocks.
    SetClocks,
    /// The operator replaces a corrupt disk with an empty one.
    ReplaceDisk { member: usize },
    /// The operator checks whether a dead node has been removed, and otherwise requests the next
    /// step.
    Remove { node: NodeId },
    /// The operator cancels the partition moves.
    Cancel,
    /// The operator cancels a node's leave.
    Stay { node: NodeId },
    /// A task or an injected bug proposes a topology command.
    Propose(Command),
    /// The next fault of this kind is injected.
    Next(FaultKind),
    /// The nodes start the background tasks of ownerless writes that are due.
    StartIntentTasks,
    /// An event of a lane.
    Lane(LaneEvent),
    /// The batch with this number times out, or its connection breaks.
    BatchTimeout(u64),
    /// A step of a backup or a restore.
    Backup(BackupEvent),
    /// An event of the strong namespace.
    Strong(StrongEvent),
    /// The operator creates or revokes a token.
    ChangeToken,
    /// The operator drops a namespace, or brings it back.
    ChangeTrash,
    /// Every serving node must have applied the tokens of this epoch.
    TokenDeadline(Epoch),
    /// A step of a run with large values.
    Large(Action),
    /// This consumer of changes makes a call, unless its turn has changed.
    Feed(usize, u64),
    /// An event of a run with regions.
    Region(RegionEvent),
}

#[derive(Clone)]
pub(crate) enum Message {
    Request {
        call: CallId,
        from: usize,
        request: PeerRequest,
    },
    Response {
        call: CallId,
        answer: ReplyEnvelope,
    },
    Stream(StreamMessage),
    Control(ControlMessage),
    Large(Action),
    Shipping(ShippingMessage),
    Strong {
        sender: NodeId,
        frame: Frame,
    },
}

/// One simulation run: a cluster and its clients.
pub struct World {
    sim: Sim,
    control: ControlPlane,
    data: DataPlane,
    faults: Faults,
    eventual: Eventual,
    backups: Backups,
    strong: Strong,
    large: LargeValues,
    feeds: Feeds,
    tokens: TokenOperator,
    trash: TrashOperator,
    regions: Regions,
}

/// Routes each outcome in a lane to the workload that owns the request's id.
struct Requesters<'a>(
    &'a mut Eventual,
    &'a mut Backups,
    &'a mut LargeValues,
    &'a mut Feeds,
);

impl World {
    /// Creates a run in which no node has started yet.
    #[must_use]
    pub fn new(mix: Mix) -> Self {
        Self {
            eventual: Eventual::new(mix.clients),
            sim: Sim::new(mix),
            control: ControlPlane::default(),
            data: DataPlane::default(),
            faults: Faults::default(),
            backups: Backups::default(),
            strong: Strong::default(),
            large: LargeValues::default(),
            feeds: Feeds::default(),
            tokens: TokenOperator::default(),
            trash: TrashOperator::default(),
            regions: Regions::default(),
        }
    }

    /// Runs the simulation: forms the cluster, injects faults, and then lets the cluster recover.
    ///
    /// # Errors
    /// Returns the first invariant violation found.
    pub fn live(mut self) -> Result<Report, Violation> {
        let seed = self.sim.mix.seed;
        #[cfg(feature = "plant")]
        planted::plant_in_nodes(&self.sim);
        let lived = match self.sim.mix.strong {
            _ if self.sim.mix.large => self.run_large(),
            _ if let Some(mix) = self.sim.mix.switches => self.run_switches(mix),
            Some(strong) => self.run_strong(strong),
            None => self.run_eventual(),
        };
        lived.map_err(|(invariant, what)| Violation {
            seed,
            invariant,
            what,
        })
    }

    fn run_eventual(&mut self) -> Result<Report, Broken> {
        self.form()?;
        self.backups.start(&mut self.sim);
        self.tokens.start(&mut self.sim);
        self.feeds.start(&mut self.sim);
        self.run_until(self.sim.began + self.sim.mix.faults_for);
        self.sim.take_violation()?;
        self.heal();
        self.finish_trash()?;
        // Changes that were proposed earlier may still be committed.
        self.run_until(self.sim.now + CHANGES_WITHIN);
        let healed = self.until_healthy(self.sim.now + self.sim.mix.healing_for);
        healed.map_err(|problem| (27, format!("the cluster does not recover: {problem}")))?;
        if self.sim.mix.levels > 0.0 {
            // Request the repair that nodes run every ten minutes. After it, a single replica is
            // enough for any read.
            self.sim.promises.repair_began = Some(self.sim.now);
            (0..self.sim.nodes.len()).for_each(|at| self.control.request_scrub(&mut self.sim, at));
        }
        let well = self.sim.now + WELL_AFTER + self.sim.wan_allowance();
        self.sim.promises.well = Some(well);
        self.run_until(well + WELL_FOR);
        self.finish_backups()?;
        self.check_regions_equal()?;
        self.eventual.read_all_keys(&mut self.sim, &mut self.data);
        self.run_until(self.sim.now + LAST_READS_FOR);
        self.finish_feeds()?;
        let report = self.final_checks()?;
        self.lose_region()?;
        self.recover_survivors()?;
        Ok(report)
    }

    /// Bootstraps a cluster on one node, joins the others, and starts the clients and faults.
    fn form(&mut self) -> Result<(), Broken> {
        let starts_alone = self
            .sim
            .mix
            .strong
            .is_some_and(|strong| strong.starts_alone);
        if starts_alone {
            self.control.start_node(&mut self.sim, 0, None);
            self.create_strong_namespace()?;
            self.run_until(self.sim.now + SECOND);
        }
        let coordinators = self.sim.mix.members + self.sim.mix.spares..self.sim.nodes.len();
        for at in (1..self.sim.mix.members).chain(coordinators) {
            self.control.wipe_and_join(&mut self.sim, at);
        }
        if !starts_alone {
            match self.sim.mix.auto_rebalance {
                true => self.control.start_node(&mut self.sim, 0, None),
                false => self.found_cluster_of_previous_release(),
            }
        }
        self.image_founder();
        if self.sim.mix.ownerless {
            self.data.start_intent_tasks(&mut self.sim);
        }
        if starts_alone {
            // With tiny limits, a new member may never catch up with clients at full speed.
            self.run_until(self.sim.now + GROWS_UNDER_LOAD_FOR);
            self.strong.slow_down_clients();
        }
        let formed = self.until_healthy(FORMED_WITHIN);
        formed.map_err(|problem| (27, format!("no cluster forms: {problem}")))?;
        check_balanced(&self.sim)?;
        self.finish_upgrade();
        match self.sim.mix.strong {
            None => create_multi_value_namespace(&mut self.sim, &mut self.control),
            Some(_) if starts_alone => self.strong.expect_success(false),
            Some(_) if self.sim.mix.switches.is_some() => {}
            Some(_) => self.create_strong_namespace()?,
        }
        if self.sim.mix.large {
            create_multi_value_namespace(&mut self.sim, &mut self.control);
        }
        self.start_regions()?;
        losses::locate_keys(&mut self.sim);
        set_settings(&mut self.sim, &mut self.control);
        (self.sim.began, self.sim.healing) = (self.sim.now, false);
        self.eventual.start(&mut self.sim);
        self.faults.start(&mut self.sim);
        disks::start(&mut self.sim);
        self.trash.start(&mut self.sim);
        if self.sim.mix.cold_data {
            cold_data::start(&mut self.sim);
        }
        Ok(())
    }

    /// Runs until the cluster is fully healthy.
    ///
    /// # Errors
    /// Describes the problem that remains at `end`.
    fn until_healthy(&mut self, end: Moment) -> Result<(), String> {
        while let Some(problem) = health_problem(&self.sim).or_else(|| pending_change(&self.sim)) {
            if self.sim.now >= end {
                return Err(problem);
            }
            self.run_until(self.sim.now + SECOND / 10);
        }
        Ok(())
    }

    fn run_until(&mut self, end: Moment) {
        self.announce_stops();
        while let Some((at, event)) = self.sim.queue.pop() {
            if at >= end {
                self.sim.queue.push(at, event);
                break;
            }
            self.sim.now = at;
            self.sim.report.events += 1;
            self.dispatch(event);
            self.announce_stops();
            self.eventual.wake_reads(&mut self.sim);
            self.sim.log_topology();
        }
        self.sim.now = end;
    }

    fn final_checks(&mut self) -> Result<Report, Broken> {
        self.sim.take_violation()?;
        check_history(&self.sim)?;
        self.data.check_intents_delivered(&self.sim)?;
        if let Some(problem) = health_problem(&self.sim) {
            return Err((
                27,
                format!("the cluster has become unhealthy again: {problem}"),
            ));
        }
        self.eventual.check(&self.sim)?;
        check_replicas(&mut self.sim)?;
        self.test_scrub()?;
        self.check_backups()?;
        Ok(summarize(&self.sim))
    }

    fn dispatch(&mut self, event: Event) {
        let cx = Context {
            sim: &mut self.sim,
            control: &mut self.control,
            data: &mut self.data,
        };
        match event {
            Event::Deliver { to, message } => self.deliver(to, message),
            Event::DiskDone { member, life } => self.disk_done(member, life),
            Event::Run(member, life, from, call, deferred) => cx
                .data
                .run_deferred(cx.sim, member, life, from, call, deferred),
            Event::Client(event) => self.eventual.on_event(cx, event),
            Event::CallTimeout { call } => cx.data.on_timeout(cx.sim, call),
            Event::DriverTurn { member, life } => self.driver_turn(member, life),
            Event::LocalResult(member, life, input) => {
                cx.control.on_local_result(cx.sim, member, life, input)
            }
            Event::WakeCluster { member, life } => cx.control.on_timer(cx.sim, member, life),
            Event::ApplyView { member, life } => apply_view(cx.sim, member, life),
            Event::ControlTimeout { number } => cx.control.on_response(cx.sim, number, None),
            Event::Join(member, life, address) => {
                cx.control.request_join(cx.sim, member, life, address)
            }
            Event::Crash { member, down_for } => crash(cx.sim, member, down_for),
            Event::Start { member } => cx.control.restart(cx.sim, member),
            Event::Pause { member, lasts } => {
                if !cx.sim.healing {
                    let until = cx.sim.nodes[member].paused_until.max(cx.sim.now + lasts);
                    cx.sim.nodes[member].paused_until = until;
                }
            }
            Event::Cut { cut, lasts } => {
                if !cx.sim.healing {
                    cx.sim.network.cut_links(cut.iter().copied());
                    cx.sim.schedule(lasts, Event::RestoreLinks { cut });
                }
            }
            // The end of the faults has restored these links, and a later step may have cut them.
            Event::RestoreLinks { .. } if cx.sim.healing => {}
            Event::RestoreLinks { cut } => cx.sim.network.restore(&cut),
            Event::Reboot { member } => reboot(cx.sim, member),
            Event::FreeSpace { member } => cx.sim.nodes[member].fill_disk(false),
            Event::CopyOrRestore { member } => copy_or_restore_disk(cx.sim, cx.control, member),
            Event::CoolData => cold_data::tick(cx.sim),
            Event::BatchRead(number) => cx.data.on_batch_read(cx.sim, number),
            Event::SetClocks => set_clocks(cx.sim),
            Event::Heal => faults::damage::tick(cx.sim, cx.control),
            Event::ReplaceDisk { member } => replace_disk(cx.sim, cx.control, member),
            Event::Cancel => cx.control.propose(cx.sim, Command::Cancel { from: None }),
            Event::Stay { node } => cx.control.propose(cx.sim, Command::Stay { node }),
            Event::Propose(command) => cx.control.propose(cx.sim, command),
            Event::Remove { node } => remove_dead_node(cx.sim, cx.control, node),
            Event::Next(kind) => self.faults.on_event(cx, kind),
            Event::StartIntentTasks => cx.data.start_intent_tasks(cx.sim),
            Event::Lane(event) => {
                let mut all = Requesters(
                    &mut self.eventual,
                    &mut self.backups,
                    &mut self.large,
                    &mut self.feeds,
                );
                cx.data.on_lane_event(cx.sim, &mut all, event);
            }
            Event::BatchTimeout(number) => {
                cx.data.end_batch(cx.sim, number, Err(Failure::NoResponse))
            }
            Event::Backup(event) => self.backups.on_event(cx, event),
            Event::Strong(event) => self.strong.on_event(cx, event),
            Event::Large(action) => self.large.on_event(cx, action),
            Event::Feed(consumer, turn) => self.feeds.on_event(cx, (consumer, turn)),
            Event::ChangeToken => self.tokens.on_event(cx, ()),
            Event::ChangeTrash => self.trash.on_event(cx, ()),
            Event::TokenDeadline(epoch) => {
                cx.sim.report.tokens_spread += 1;
                cx.control.tokens.check_tokens_spread(cx.sim, epoch);
            }
            Event::Region(event) => self.regions.on_event(cx, event),
        }
    }

    fn deliver(&mut self, to: usize, message: Message) {
        let (sim, control, data) = (&mut self.sim, &mut self.control, &mut self.data);
        if sim.nodes[to].paused_until > sim.now {
            let until = sim.nodes[to].paused_until;
            sim.queue.push(until, Event::Deliver { to, message });
            return;
        }
        match message {
            Message::Request {
                call,
                from,
                request,
            } => {
                let Some(node) = sim.node(to) else { return };
                let is_fenced = is_fenced(&node, &request);
                let serving = node.replica().serve(node.now(), request);
                if is_fenced && let ReplicaExecution::Pending(_, reply) = &serving {
                    let what = format!("n{to} answers {reply:?} for an earlier epoch");
                    sim.violate(3, what);
                }
                data.continue_execution(sim, to, from, call, serving);
            }
            Message::Response { call, answer } => {
                let Some(node) = sim.node(to) else { return };
                let reply = node.replica().unwrap_reply(answer);
                data.on_reply(sim, call, reply);
            }
            Message::Stream(message) => data.on_stream_message(sim, to, message),
            Message::Large(action) => self.dispatch(Event::Large(action)),
            Message::Shipping(message) => self.regions.on_shipping_message(sim, to, message),
            Message::Control(message) => control.on_message(sim, to, message),
            Message::Strong { sender, frame } => receive_frame(sim, to, sender, frame),
        }
    }

    fn disk_done(&mut self, at: usize, life: u64) {
        let sim = &mut self.sim;
        if sim.nodes[at].life != life || !sim.nodes[at].is_up() {
            return;
        }
        let until = (sim.nodes[at].paused_until).max(sim.nodes[at].disk_stalled_until);
        if until > sim.now {
            sim.queue.push(until, Event::DiskDone { member: at, life });
            return;
        }
        let now = sim.now;
        sim.nodes[at].show(now);
        sim.nodes[at].disk_is_busy = false;
        sim.nodes[at].work();
        let (done, rest) = std::mem::take(&mut sim.nodes[at].persisting)
            .into_iter()
            .partition(|(ticket, _)| ticket.is_done());
        sim.nodes[at].persisting = rest;
        let done: Vec<(Ticket, Waiting)> = done;
        for (ticket, waiting) in done {
            let (sim, control, data) = (&mut self.sim, &mut self.control, &mut self.data);
            let written = ticket.wait().map(drop);
            match waiting {
                Waiting::Reply(call, from, reply) => {
                    let reply = reply.after_write(written);
                    data.send_reply(sim, at, from, call, reply);
                }
                Waiting::Behind(call, from, deferred) => {
                    data.run_deferred(sim, at, life, from, call, deferred);
                }
                Waiting::Batch(number) => data.finish_batch(sim, at, number),
                Waiting::Lane(lane) => data.schedule_lane(sim, (at, lane), now),
                Waiting::Strong(lane) => on_strong_written(sim, at, lane, written),
                Waiting::Cluster(number) => {
                    let result = written;
                    control.input(sim, at, ClusterInput::Written { number, result });
                    self.announce_stops();
                }
            }
        }
        if !self.sim.nodes[at].persisting.is_empty() {
            self.sim.begin_disk(at);
        }
    }

    /// Drops the coordinators, tasks and connections of the nodes that have stopped.
    fn announce_stops(&mut self) {
        let sim = &mut self.sim;
        for stop in std::mem::take(&mut sim.stops) {
            self.data.drop_member(stop.member);
            self.eventual.on_stop(sim, stop);
            self.backups.on_stop(sim, stop);
            self.large.on_stop(sim, stop);
            self.regions.on_stop(sim, stop);
            self.strong.on_stop(sim, stop);
        }
    }
}

fn key_name(key: u64) -> Bytes {
    Bytes::from(format!("key-{key:04}"))
}

fn key_of(name: &[u8]) -> u64 {
    let digits = name.strip_prefix(b"key-").expect("a key that was named");
    let digits = digits.iter().map(|digit| u64::from(digit - b'0'));
    digits.fold(0, |number, digit| 10 * number + digit)
}

impl Message {
    /// A request to assign a version is never duplicated: connections do not repeat messages,
    /// and coordinators do not resend it.
    fn may_repeat(&self) -> bool {
        match self {
            Self::Request { request, .. } => !request.is_mint(),
            Self::Response { .. } | Self::Strong { .. } => true,
            Self::Large(_) => false,
            Self::Stream(message) => matches!(message, StreamMessage::Replies(..)),
            Self::Shipping(_) => false,
            Self::Control(message) => matches!(message, ControlMessage::OneWay(..)),
        }
    }

    const fn carries_data(&self) -> bool {
        match self {
            Self::Control(message) => message.carries_data(),
            _ => true,
        }
    }
}

impl Requester for Requesters<'_> {
    fn on_outcome(&mut self, sim: &mut Sim, at: usize, op: OpId, outcome: Outcome) {
        match op.0 {
            ..FIRST_REQUEST => self.0.on_outcome(sim, at, op, outcome),
            FIRST_FEED_REQUEST.. => self.3.on_outcome(sim, at, op, outcome),
            FIRST_LARGE_REQUEST.. => self.2.on_outcome(sim, at, op, outcome),
            _ => self.1.on_outcome(sim, at, op, outcome),
        }
    }

    fn check_target(&self, sim: &Sim, op: OpId, to: NodeId) {
        self.0.check_target(sim, op, to);
    }
}
