//! The simulation's event loop, which owns the nodes, the clients and the network.
//!
//! A run forms a cluster, injects faults while clients send requests, stops the faults and waits
//! for recovery. It then checks the client history, liveness, replica convergence and scrubbing.
//! The submodules handle the individual events.

mod audits;
mod backup;
mod batches;
mod changes;
mod cluster;
mod coalescing;
mod epochs;
mod expiring;
mod faults;
mod group;
mod health;
mod held;
mod intents;
mod kept;
mod lanes;
mod large;
mod minting;
mod nodes;
#[cfg(feature = "plant")]
mod planted;
mod regions;
mod requests;
mod story;
mod streams;
mod strong;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::{Random, SeededRandom, UnixMillis};
use ringwood_node::{
    ClusterInput, Deferred, KeyRequest, Node, NodeError, PeerReply, PeerRequest, PreparedBatch,
    PreparedKeyOp, QuorumRead, QuorumScan, QuorumWrite, ReplicaCall, ReplicaExecution,
    ReplicaRecord, ReplicaRequest, Reply, ReplyEnvelope,
};
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::topology::Command;
use ringwood_strong::message::Frame;
use ringwood_types::{NamespaceId, NodeId, Object, Routing, counter};

use crate::checks::{Violation, check};
use crate::client;
use crate::history::{FIRST_KEPT, History, Known, OpId, Told};
use crate::lifetimes::Lifetimes;
use crate::member::{CallId, Group, Member, wall};
use crate::mix::{Mix, SITES};
use crate::promises::Promises;
use crate::queue::{MILLI, Moment, Queue, SECOND};
use crate::report::Report;

use backup::{BackupEvent, Backups};
use cluster::{Asked, CHANGES_WITHIN, Letter};
use coalescing::WaitingReads;
use epochs::Epochs;
use intents::Intents;
use lanes::{LaneEvent, LaneId, Lanes};
use large::{Action, LargeRun};
use minting::Minting;
use regions::{RegionEvent, RegionRun, ShippingMessage};
use streams::{StreamMessage, Streams};
use strong::{StrongEvent, StrongRun};
use tokens::{TokenEvent, TokenHistory};

pub use story::Story;

/// The default namespace, which uses last-write-wins.
const NAMESPACE: NamespaceId = NamespaceId::new(1);

/// The member that acts as a node of the previous release. It accepts no batches, and reports its
/// protocol version only once the faults have begun.
const OLD_PEER: usize = 1;

/// The timeout of a request to a replica.
const CALL_PATIENCE: Moment = SECOND;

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

/// The replicas of a key, grouped by the state that a client would see on them.
type Holders = BTreeMap<Option<String>, Vec<NodeId>>;

/// A scheduled event.
enum Event {
    /// A message arrives.
    Deliver { to: usize, message: Message },
    /// A disk completes its pending writes.
    DiskDone { member: usize, life: u64 },
    /// A deferred request, which may block on the disk, runs.
    Run {
        member: usize,
        life: u64,
        from: usize,
        call: CallId,
        deferred: Deferred,
    },
    /// A read that waits for another read may continue.
    Wake { op: OpId },
    /// A request to a replica times out.
    CallOver { call: CallId },
    /// A client sends its next request.
    Ask { client: usize },
    /// A client times out.
    GiveUp { client: usize, op: OpId },
    /// The result of local work reaches the node's cluster state machine.
    Came {
        member: usize,
        life: u64,
        input: ClusterInput,
    },
    /// The timer of a node's cluster state machine fires.
    WakeCluster { member: usize, life: u64 },
    /// A node applies the committed changes.
    Learn { member: usize, life: u64 },
    /// A control-plane request times out.
    Unanswered { number: u64 },
    /// A node sends a join request.
    Join {
        member: usize,
        life: u64,
        address: Option<usize>,
    },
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
    Mend { cut: Vec<(usize, usize)> },
    /// A full disk has free space again.
    Room { member: usize },
    /// The operator reboots a machine whose disk is failing.
    Reboot { member: usize },
    /// A node's disk is copied or, if a copy exists, rolled back to it.
    CopyOrRestore { member: usize },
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
    /// An injected bug proposes a topology command.
    #[cfg(feature = "plant")]
    Propose(Command),
    /// The next fault of this kind is injected.
    Next(FaultKind),
    /// The nodes start the background tasks of ownerless writes that are due.
    StartIntentTasks,
    /// An event of a lane.
    Lane(LaneEvent),
    /// The batch with this number times out, or its connection breaks.
    BatchUnanswered(u64),
    /// A step of a backup or a restore.
    Backup(BackupEvent),
    /// An event of the strong namespace.
    Strong(StrongEvent),
    /// A change of the tokens, or its deadline.
    Token(TokenEvent),
    /// A step of a run with large values.
    Large(Action),
    /// An event of a run with regions.
    Region(RegionEvent),
}

#[derive(Clone, Copy)]
enum FaultKind {
    Crash,
    Cut,
    Pause,
    Wipe,
    Restore,
    Change,
    Audit,
    Fill,
    Rot,
    Leap,
    Death,
    Compact,
    Fail,
    Outage,
}

impl FaultKind {
    const ALL: [Self; 14] = [
        Self::Crash,
        Self::Cut,
        Self::Pause,
        Self::Wipe,
        Self::Restore,
        Self::Change,
        Self::Audit,
        Self::Fill,
        Self::Rot,
        Self::Leap,
        Self::Death,
        Self::Compact,
        Self::Fail,
        Self::Outage,
    ];
}

#[derive(Clone)]
enum Message {
    Question {
        call: CallId,
        from: usize,
        request: PeerRequest,
    },
    Answer {
        call: CallId,
        answer: ReplyEnvelope,
    },
    Stream(StreamMessage),
    Letter(Letter),
    Large(Action),
    Shipping(ShippingMessage),
    Strong {
        sender: NodeId,
        frame: Frame,
    },
}

/// A request in flight from a coordinator to a replica.
struct Call {
    lane: LaneId,
    call: ReplicaCall,
    /// The writes that the replica must store atomically.
    stores: Option<Group>,
    /// Whether the sender's own replica must reject the request because of its epoch.
    is_fenced: bool,
}

/// A client request that is ready to start.
enum Drive {
    Write(Box<QuorumWrite>),
    Read(Box<QuorumRead>),
    Scan(Box<QuorumScan>),
    Key(Box<PreparedKeyOp>),
    Batch(Box<PreparedBatch>),
}

/// The outcome of a coordinator.
enum Outcome {
    /// A background task has finished.
    Nothing,
    Told(Told),
    Listed {
        keys: Vec<(Bytes, ReplicaRecord)>,
        up_to: Option<Bytes>,
    },
    Answered(Result<Reply, NodeError>),
}

/// One simulation run: a cluster and its clients.
pub struct World {
    mix: Mix,
    random: SeededRandom,
    now: Moment,
    queue: Queue<Event>,
    members: Vec<Member>,
    /// Control-plane requests in flight, by number.
    asked: BTreeMap<u64, Asked>,
    last_letter: u64,
    /// When the cluster had formed, and clients and faults started.
    began: Moment,
    promises: Promises,
    epochs: Epochs,
    /// A violation detected during the run: the invariant number and a description.
    broken: Option<(u8, String)>,
    cut: BTreeSet<(usize, usize)>,
    calls: BTreeMap<CallId, Call>,
    /// Requests to assign versions, tracked even after the coordinator has stopped waiting.
    minting: BTreeMap<CallId, Minting>,
    intents: Intents,
    streams: Streams,
    lanes: Lanes,
    /// The coordinating member of each client request that has no outcome yet.
    running: BTreeMap<OpId, usize>,
    waiting_reads: WaitingReads,
    history: History,
    lifetimes: Lifetimes,
    /// The request that each client waits for.
    waiting: Vec<Option<OpId>>,
    /// Each client's unfinished scan: the last key covered, and whether it runs in reverse.
    scanning: Vec<Option<(u64, bool)>>,
    /// Causal contexts of multi-value keys, by client and key.
    known: BTreeMap<(usize, u64), Known>,
    /// Each client's last increment with an unknown outcome.
    uncertain: Vec<Option<OpId>>,
    /// The node that has failed permanently and is not removed yet.
    dead: Option<NodeId>,
    /// The last node that was told to leave even if only two nodes would remain.
    leaves_fewer: Option<NodeId>,
    backups: Backups,
    strong: StrongRun,
    large: LargeRun,
    tokens: TokenHistory,
    regions: RegionRun,
    healing: bool,
    finishing: bool,
    report: Report,
    story: Option<Story>,
}

impl World {
    /// Creates a run in which no node has started yet.
    #[must_use]
    pub fn new(mix: Mix) -> Self {
        let random = SeededRandom::new(mix.seed);
        let member = |at| {
            let skew = match mix.skew_ms_max {
                0 => 0,
                most => random.below(most),
            };
            let slow = random.chance(mix.slow_disk);
            let mut member = Member::new(at, random.next_u64(), skew, slow);
            if mix.zones > 0 {
                member.site.zone = format!("z{}", random.below(mix.zones));
            }
            if let Some(regions) = mix.regions {
                member.site.region = SITES[regions.site(at)].to_owned();
            }
            if mix.weights {
                member.site.weight = *random.pick(&[1, 50, 100, 400]);
            }
            if at >= mix.members + mix.spares {
                member.site.weight = 0;
            }
            if mix.page_skips_max > 0 {
                member.limit_page_skips(mix.page_skips_max);
            }
            let has_wan = mix.regions.is_some();
            member.strong_settings = mix.strong.map(|strong| strong.settings(at, has_wan));
            member
        };
        let machines = mix.members + mix.spares + mix.coordinators;
        let members = (0..machines).map(member).collect();
        Self {
            waiting: vec![None; mix.clients],
            scanning: vec![None; mix.clients],
            known: BTreeMap::new(),
            uncertain: vec![None; mix.clients],
            lifetimes: Lifetimes {
                skew: mix.skew_ms_max * MILLI,
                ..Lifetimes::default()
            },
            promises: Promises {
                has_regions: mix.regions.is_some(),
                ..Promises::default()
            },
            mix,
            random,
            now: 1,
            queue: Queue::new(),
            members,
            asked: BTreeMap::new(),
            last_letter: 0,
            began: 0,
            epochs: Epochs::default(),
            broken: None,
            cut: BTreeSet::new(),
            calls: BTreeMap::new(),
            minting: BTreeMap::new(),
            intents: Intents::default(),
            streams: Streams::default(),
            running: BTreeMap::new(),
            lanes: Lanes::default(),
            waiting_reads: WaitingReads::default(),
            history: History::default(),
            dead: None,
            leaves_fewer: None,
            backups: Backups::default(),
            strong: StrongRun::default(),
            large: LargeRun::default(),
            tokens: TokenHistory::default(),
            regions: RegionRun::default(),
            healing: true,
            finishing: false,
            report: Report::default(),
            story: None,
        }
    }

    /// Runs the simulation: forms the cluster, injects faults, and then lets the cluster recover.
    ///
    /// # Errors
    /// Returns the first invariant violation found.
    pub fn live(mut self) -> Result<Report, Violation> {
        let seed = self.mix.seed;
        #[cfg(feature = "plant")]
        self.plant_in_nodes();
        let lived = match self.mix.strong {
            _ if self.mix.large => self.live_large(),
            Some(strong) => self.live_strong(strong),
            None => self.live_on(),
        };
        lived.map_err(|(invariant, what)| Violation {
            seed,
            invariant,
            what,
        })
    }

    fn live_on(&mut self) -> Result<Report, (u8, String)> {
        self.form()?;
        self.start_backups();
        self.start_tokens();
        self.live_until(self.began + self.mix.faults_for);
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        self.heal();
        // Changes that were proposed earlier may still be committed.
        self.live_until(self.now + CHANGES_WITHIN);
        let whole = self.until_whole(self.now + self.mix.healing_for);
        whole.map_err(|lacks| (27, format!("all was well, and not all is whole: {lacks}")))?;
        if self.mix.levels > 0.0 {
            // Request the repair that nodes run every ten minutes. After it, a single replica is
            // enough for any read.
            self.promises.repair_began = Some(self.now);
            (0..self.members.len()).for_each(|at| self.ask_for_audit(at));
        }
        let well = self.now + WELL_AFTER + self.wan_allowance();
        self.promises.well = Some(well);
        self.live_until(well + WELL_FOR);
        self.finish_backups()?;
        self.check_regions_equal()?;
        self.finish();
        self.live_until(self.now + LAST_READS_FOR);
        let report = self.look()?;
        self.lose_region()?;
        Ok(report)
    }

    /// Bootstraps a cluster on one node, joins the others, and starts the clients and faults.
    fn form(&mut self) -> Result<(), (u8, String)> {
        let starts_alone = self.mix.strong.is_some_and(|strong| strong.starts_alone);
        if starts_alone {
            self.come_up(0, None);
            self.create_strong_namespace()?;
            self.live_until(self.now + SECOND);
        }
        let coordinators = self.mix.members + self.mix.spares..self.members.len();
        for at in (1..self.mix.members).chain(coordinators) {
            self.begin_anew(at);
        }
        if !starts_alone {
            let founding = (!self.mix.auto_rebalance).then(|| self.prepare_old_cluster());
            self.come_up(0, founding);
        }
        self.image_founder();
        if self.mix.ownerless {
            self.start_intent_tasks();
        }
        if starts_alone {
            // With tiny limits, a new member may never catch up with clients at full speed.
            self.live_until(self.now + GROWS_UNDER_LOAD_FOR);
            self.slow_down_clients();
        }
        let formed = self.until_whole(FORMED_WITHIN);
        formed.map_err(|lacks| (27, format!("no cluster forms: {lacks}")))?;
        self.check_balanced()?;
        match self.mix.strong {
            None => self.make_kept(),
            Some(_) if starts_alone => self.expect_success(false),
            Some(_) => self.create_strong_namespace()?,
        }
        if self.mix.large {
            self.make_kept();
        }
        self.start_regions()?;
        self.set_settings();
        (self.began, self.healing) = (self.now, false);
        for client in 0..self.mix.clients {
            self.queue.push(self.now, Event::Ask { client });
        }
        for kind in FaultKind::ALL {
            self.foresee(kind);
        }
        if self.mix.isolates_holder() {
            self.isolate_holder();
        }
        Ok(())
    }

    /// Runs until the cluster is fully healthy.
    ///
    /// # Errors
    /// Describes the problem that remains at `end`.
    fn until_whole(&mut self, end: Moment) -> Result<(), String> {
        while let Some(lacks) = self.lacks().or_else(|| self.pending_change()) {
            if self.now >= end {
                return Err(lacks);
            }
            self.live_until(self.now + SECOND / 10);
        }
        Ok(())
    }

    fn live_until(&mut self, end: Moment) {
        while let Some((at, event)) = self.queue.pop() {
            if at >= end {
                self.queue.push(at, event);
                break;
            }
            self.now = at;
            self.report.events += 1;
            self.happen(event);
            self.wake_reads();
            self.tell_topology();
        }
        self.now = end;
    }

    fn look(&mut self) -> Result<Report, (u8, String)> {
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        self.check_history()?;
        self.check_intents_delivered()?;
        if let Some(lacks) = self.lacks() {
            return Err((27, format!("what was whole is not any more: {lacks}")));
        }
        self.check_liveness()?;
        self.check_local_liveness()?;
        self.check_replicas()?;
        self.check_audits()?;
        self.check_backups()?;
        Ok(self.sum_up())
    }

    /// Checks the result of every read in the history.
    fn check_history(&self) -> Result<(), (u8, String)> {
        check(&self.history, &self.lifetimes, &self.promises)?;
        let from = match self.mix.sloppy {
            true => self.promises.well.expect("it was lived through"),
            false => 0,
        };
        let Mix { kept, sloppy, .. } = self.mix;
        crate::kept::check(
            &self.history,
            &self.lifetimes,
            &self.promises,
            kept,
            sloppy,
            from,
        )
    }

    /// Invariant 27: every request that began after recovery, and had time to finish, succeeded.
    /// No strict write ever failed because of other writes.
    fn check_liveness(&self) -> Result<(), (u8, String)> {
        let well = self.promises.well.expect("it was lived through");
        let end = well + WELL_FOR - client::PATIENCE;
        for op in &self.history.ops {
            if op.told == Told::Contended && !op.terms.sloppy {
                return Err((27, format!("contention made {op:?} fail")));
            }
            if (well..end).contains(&op.began)
                && !self.history.beside_ahead.contains(&op.id)
                && !op.told.is_success()
            {
                return Err((27, format!("all was well, and {op:?} was not done")));
            }
        }
        Ok(())
    }

    /// Invariant 9, as far as read repair ensures it: after the final read of each key, all its
    /// replicas are equal.
    fn check_replicas(&mut self) -> Result<(), (u8, String)> {
        let states = self.replica_states(self.now)?;
        match states.iter().find(|(_, held)| held.len() > 1) {
            Some((key, held)) => Err((9, format!("replicas of {key:?} differ: {held:?}"))),
            None => Ok(()),
        }
    }

    /// Reads every key on all its replicas, and omits the versions that have expired at `time`.
    fn replica_states(&mut self, time: Moment) -> Result<Vec<(Bytes, Holders)>, (u8, String)> {
        let nodes = || self.members.iter().filter_map(Member::serving);
        let node = nodes().max_by_key(|node| node.view().map(|view| view.epoch()));
        let node = node.expect("somebody serves").clone();
        let mut states = Vec::new();
        for key in 0..self.mix.keys {
            let kept = node.namespace(kept::NAMESPACE).expect("it was made");
            for (at, key) in [
                ((NAMESPACE, Routing::WholeKey), key_name(key)),
                (
                    (kept.id(), kept.policy().routing),
                    kept::name(FIRST_KEPT + key),
                ),
            ] {
                states.push((key.clone(), self.holders(&node, at, &key, time)?));
            }
        }
        Ok(states)
    }

    fn holders(
        &mut self,
        asked: &Node,
        (namespace, routing): (NamespaceId, Routing),
        key: &Bytes,
        time: Moment,
    ) -> Result<Holders, (u8, String)> {
        let view = asked.view().expect("it serves");
        let replicas = *view.route(key, routing).1;
        let mut held = Holders::new();
        for &id in replicas.nodes() {
            let request = PeerRequest::Key(KeyRequest {
                epoch: replicas.epoch(),
                namespace,
                key: key.clone(),
                request: ReplicaRequest::Read,
            });
            let address = &view.node(id).expect("a member").peer_address;
            let at: usize = address.parse().expect("a place");
            let member = &mut self.members[at];
            member.work();
            let node = member.serving().expect("it was whole").clone();
            let serving = match node.replica().serve(node.now(), request) {
                ReplicaExecution::Blocking(deferred) => deferred.run(node.now()),
                other => other,
            };
            let ReplicaExecution::Reply(PeerReply::Found(found)) = serving else {
                return Err((27, format!("{id} does not answer: {serving:?}")));
            };
            let says = found.and_then(|found| says(&found.record, found.deadline, time));
            held.entry(says).or_default().push(id);
        }
        Ok(held)
    }

    fn sum_up(&self) -> Report {
        let mut report = self.report;
        report.lived = self.now;
        report.has_small_first_region = self.topology().is_some_and(health::needs_three_voters);
        report.requests = self.history.ops.len() as u64;
        let mut minted = BTreeMap::<OpId, u64>::new();
        for &op in self.history.dots.values() {
            *minted.entry(op).or_default() += 1;
        }
        report.minted_again = minted.values().filter(|&&times| times > 1).count() as u64;
        for op in &self.history.ops {
            match op.told {
                Told::Applied(_) => report.applied += 1,
                Told::Unknown | Told::Contended => report.unknown += 1,
                Told::Read(_) => report.read += 1,
                Told::Listed => report.listed += 1,
                Told::Shown => report.shown += 1,
                Told::Nothing | Told::NotApplied | Told::Refused => {}
            }
        }
        report
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { to, message } => self.deliver(to, message),
            Event::DiskDone { member, life } => self.disk_done(member, life),
            Event::Run {
                member,
                life,
                from,
                call,
                deferred,
            } => self.run_deferred(member, life, from, call, deferred),
            Event::Wake { op } => self.wake(op),
            Event::CallOver { call } => self.call_over(call),
            Event::Ask { client } => self.ask(client),
            Event::GiveUp { client, op } => self.give_up(client, op),
            Event::Came {
                member,
                life,
                input,
            } => self.came(member, life, input),
            Event::WakeCluster { member, life } => self.wake_cluster(member, life),
            Event::Learn { member, life } => self.learn(member, life),
            Event::Unanswered { number } => self.answered(number, None),
            Event::Join {
                member,
                life,
                address,
            } => self.ask_to_join(member, life, address),
            Event::Crash { member, down_for } => self.crash(member, down_for),
            Event::Start { member } => self.start(member),
            Event::Pause { member, lasts } => {
                if !self.healing {
                    let until = &mut self.members[member].paused_until;
                    *until = (*until).max(self.now + lasts);
                }
            }
            Event::Cut { cut, lasts } => {
                if !self.healing {
                    self.cut.extend(cut.iter().copied());
                    self.queue.push(self.now + lasts, Event::Mend { cut });
                }
            }
            // The end of the faults has restored these links, and a later step may have cut them.
            Event::Mend { .. } if self.healing => {}
            Event::Mend { cut } => {
                for link in cut {
                    self.cut.remove(&link);
                }
            }
            Event::Reboot { member } => self.reboot(member),
            Event::Room { member } => self.members[member].fill_disk(false),
            Event::CopyOrRestore { member } => self.restore(member),
            Event::SetClocks => self.set_clocks(),
            Event::ReplaceDisk { member } => self.replace_disk(member),
            Event::Cancel => self.propose(Command::Cancel { from: None }),
            Event::Stay { node } => self.propose(Command::Stay { node }),
            #[cfg(feature = "plant")]
            Event::Propose(command) => self.propose(command),
            Event::Remove { node } => self.remove(node),
            Event::Next(kind) => self.strike(kind),
            Event::StartIntentTasks => self.start_intent_tasks(),
            Event::Lane(event) => self.on_lane_event(event),
            Event::BatchUnanswered(number) => self.end_batch(number, Err(Failure::NoResponse)),
            Event::Backup(event) => self.on_backup_event(event),
            Event::Strong(event) => self.on_strong_event(event),
            Event::Large(action) => action.run(self),
            Event::Token(event) => self.on_token_event(event),
            Event::Region(event) => self.on_region_event(event),
        }
    }
}

/// Describes the client-visible state of a record: its counter value or its live versions.
/// Tombstones and expired versions are ignored, because a replica may already have purged them.
fn says(record: &Bytes, deadline: Option<UnixMillis>, now: Moment) -> Option<String> {
    let Ok(object) = Object::decode(record, deadline) else {
        return Some("no record".to_owned());
    };
    let sum = counter::value(&object).map(|sum| sum.to_string());
    let live = object.siblings().iter();
    let live = live.filter(|one| one.kind == ringwood_types::Kind::Live && !one.is_dead(wall(now)));
    let live: Vec<_> = live
        .map(|one| (one.version, &one.value, one.deadline))
        .collect();
    sum.or_else(|| (!live.is_empty()).then(|| format!("{live:?}")))
}

fn key_name(key: u64) -> Bytes {
    Bytes::from(format!("key-{key:04}"))
}

fn key_of(name: &[u8]) -> u64 {
    let digits = name.strip_prefix(b"key-").expect("a key that was named");
    let digits = digits.iter().map(|digit| u64::from(digit - b'0'));
    digits.fold(0, |number, digit| 10 * number + digit)
}
