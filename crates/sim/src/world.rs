//! A cluster with its clients, from event to event.

mod audits;
mod batches;
mod changes;
mod cluster;
mod epochs;
mod expiring;
mod faults;
mod group;
mod held;
mod kept;
mod minting;
mod nodes;
#[cfg(feature = "plant")]
mod planted;
mod requests;
mod story;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::{Random, SeededRandom, UnixMillis};
use ringwood_node::{
    ClusterInput, Coordinator, Deferred, KeyRequest, Node, NodeError, PeerReply, PeerRequest,
    QuorumRead, QuorumScan, QuorumWrite, ReplicaExecution, ReplicaRequest, Reply, ReplyEnvelope,
    Tag,
};
use ringwood_protocol::topology::Command;
use ringwood_types::{Epoch, NamespaceId, NodeId, Object, PartitionId, Routing, counter};

use crate::checks::{Violation, check};
use crate::client;
use crate::history::{FIRST_KEPT, History, Known, OpId, Told};
use crate::lifetimes::Lifetimes;
use crate::member::{CallId, Group, Member, wall};
use crate::mix::Mix;
use crate::promises::Promises;
use crate::queue::{MILLI, Moment, Queue, SECOND};
use crate::report::Report;

use cluster::{Asked, CHANGES_WITHIN, Letter};
use epochs::Epochs;
use minting::Minting;

pub use story::Story;

/// The namespace that there is from the start.
const NAMESPACE: NamespaceId = NamespaceId::new(1);

/// How long a cluster may take to come into being.
const FORMED_WITHIN: Moment = 60 * SECOND;

/// How long nodes have to hear that all is whole again, behind which every request is done, and for how long.
const WELL_AFTER: Moment = 5 * SECOND;
const WELL_FOR: Moment = 10 * SECOND;

/// How long the last reads have, behind which all replicas must be equal.
const LAST_READS_FOR: Moment = 5 * SECOND;

/// What is going to happen.
enum Event {
    /// A message arrives.
    Deliver { to: usize, message: Message },
    /// A disk is done with what was given to it.
    DiskDone { member: usize, life: u64 },
    /// A thread that may wait for the disk does so.
    Run {
        member: usize,
        life: u64,
        from: usize,
        call: CallId,
        deferred: Deferred,
    },
    /// A request's deadline has come.
    Wake { op: OpId },
    /// A question was not answered in time.
    CallOver { call: CallId },
    /// A client asks something.
    Ask { client: usize },
    /// A client does not wait any longer.
    GiveUp { client: usize, op: OpId },
    /// Something that a node has done comes to its part in the cluster.
    Came {
        member: usize,
        life: u64,
        input: ClusterInput,
    },
    /// A node's part in the cluster wants to be woken.
    WakeCluster { member: usize, life: u64 },
    /// A node is told what was decided.
    Learn { member: usize, life: u64 },
    /// A question about the cluster was not answered in time.
    Unanswered { number: u64 },
    /// A node asks to be let in.
    Join {
        member: usize,
        life: u64,
        address: Option<usize>,
    },
    /// A coordinator waits until its node knows of an epoch.
    Look {
        op: OpId,
        partition: PartitionId,
        epoch: Epoch,
    },
    /// A node's power goes, for so long.
    Crash { member: usize, down_for: Moment },
    /// A node comes up again.
    Start { member: usize },
    /// A node stands still for so long.
    Pause { member: usize, lasts: Moment },
    /// Messages get lost between these and the others, for so long.
    Cut {
        cut: Vec<(usize, usize)>,
        lasts: Moment,
    },
    /// They get through again.
    Mend { cut: Vec<(usize, usize)> },
    /// A full disk has room again.
    Room { member: usize },
    /// A person starts a machine again whose disk fails.
    Reboot { member: usize },
    /// Clocks are set right.
    SetClocks,
    /// A person gives a node whose disk rots an empty one.
    ReplaceDisk { member: usize },
    /// A person looks whether a dead node is removed, and asks for that again.
    Remove { node: NodeId },
    /// A person calls off what moves.
    Cancel,
    /// A person wants a node to stay after all.
    Stay { node: NodeId },
    /// A defect wants the cluster to change.
    #[cfg(feature = "plant")]
    Propose(Command),
    /// The next fault of a kind is drawn.
    Next(FaultKind),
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
}

impl FaultKind {
    const ALL: [Self; 13] = [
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
    Letter(Letter),
}

/// A question under way.
struct Call {
    op: OpId,
    tag: Tag,
    /// Who asks, and in which life.
    from: (usize, u64),
    /// What is to be stored together.
    stores: Option<Group>,
}

/// A request at its coordinator.
struct Running {
    at: (usize, u64),
    drive: Drive,
}

enum Drive {
    Write(QuorumWrite),
    Read(QuorumRead),
    Scan(Box<QuorumScan>),
    Step(Box<dyn Coordinator<Outcome = Result<Reply, NodeError>>>),
}

/// A cluster with its clients.
pub struct World {
    mix: Mix,
    random: SeededRandom,
    now: Moment,
    queue: Queue<Event>,
    members: Vec<Member>,
    /// What nodes have asked about their cluster, by number.
    asked: BTreeMap<u64, Asked>,
    last_letter: u64,
    /// When the cluster stood, and clients and faults began.
    began: Moment,
    promises: Promises,
    epochs: Epochs,
    /// What must not be, and was noticed on the way.
    broken: Option<(u8, String)>,
    cut: BTreeSet<(usize, usize)>,
    calls: BTreeMap<CallId, Call>,
    /// Whose write is minted, whether or not anybody waits for the answer.
    minting: BTreeMap<CallId, Minting>,
    running: BTreeMap<OpId, Running>,
    history: History,
    lifetimes: Lifetimes,
    next_call: u64,
    /// The request that each client waits for.
    waiting: Vec<Option<OpId>>,
    /// The scan that each client goes on with: behind which key, and whether backwards.
    scanning: Vec<Option<(u64, bool)>>,
    /// What clients know of keys where concurrent writes stay, by client and key.
    known: BTreeMap<(usize, u64), Known>,
    /// What each client does not know to be counted.
    uncertain: Vec<Option<OpId>>,
    /// Who has died for good, and is not removed yet.
    dead: Option<NodeId>,
    /// Who was last told to leave even if only two are left then.
    leaves_fewer: Option<NodeId>,
    healing: bool,
    finishing: bool,
    report: Report,
    story: Option<Story>,
}

impl World {
    /// Nobody runs yet.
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
            if mix.weights {
                member.site.weight = *random.pick(&[1, 50, 100, 400]);
            }
            member
        };
        let members = (0..mix.members + mix.spares).map(member).collect();
        Self {
            waiting: vec![None; mix.clients],
            scanning: vec![None; mix.clients],
            known: BTreeMap::new(),
            uncertain: vec![None; mix.clients],
            lifetimes: Lifetimes {
                skew: mix.skew_ms_max * MILLI,
                ..Lifetimes::default()
            },
            mix,
            random,
            now: 1,
            queue: Queue::new(),
            members,
            asked: BTreeMap::new(),
            last_letter: 0,
            began: 0,
            promises: Promises::default(),
            epochs: Epochs::default(),
            broken: None,
            cut: BTreeSet::new(),
            calls: BTreeMap::new(),
            minting: BTreeMap::new(),
            running: BTreeMap::new(),
            history: History::default(),
            next_call: 0,
            dead: None,
            leaves_fewer: None,
            healing: true,
            finishing: false,
            report: Report::default(),
            story: None,
        }
    }

    /// Lets time pass: until there is a cluster, with faults, and then without.
    ///
    /// # Errors
    /// What must not be.
    pub fn live(mut self) -> Result<Report, Violation> {
        let seed = self.mix.seed;
        #[cfg(feature = "plant")]
        self.plant_in_nodes();
        self.live_on().map_err(|(invariant, what)| Violation {
            seed,
            invariant,
            what,
        })
    }

    fn live_on(&mut self) -> Result<Report, (u8, String)> {
        self.form()?;
        self.live_until(self.began + self.mix.faults_for);
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
        self.heal();
        // What was wanted before may still be decided.
        self.live_until(self.now + CHANGES_WITHIN);
        let whole = self.until_whole(self.now + self.mix.healing_for);
        whole.map_err(|lacks| (27, format!("all was well, and not all is whole: {lacks}")))?;
        if self.mix.levels > 0.0 {
            // Nodes repair every ten minutes: behind that a single replica is enough for any read.
            self.promises.repair_began = Some(self.now);
            (0..self.members.len()).for_each(|at| self.ask_for_audit(at));
        }
        self.promises.well = Some(self.now + WELL_AFTER);
        self.live_until(self.now + WELL_AFTER + WELL_FOR);
        self.finish();
        self.live_until(self.now + LAST_READS_FOR);
        self.look()
    }

    /// One node founds a cluster, and the others join.
    fn form(&mut self) -> Result<(), (u8, String)> {
        self.come_up(0, None);
        for at in 1..self.mix.members {
            self.begin_anew(at);
        }
        let formed = self.until_whole(FORMED_WITHIN);
        formed.map_err(|lacks| (27, format!("no cluster forms: {lacks}")))?;
        self.make_kept();
        self.set_settings();
        (self.began, self.healing) = (self.now, false);
        for client in 0..self.mix.clients {
            self.queue.push(self.now, Event::Ask { client });
        }
        for kind in FaultKind::ALL {
            self.foresee(kind);
        }
        Ok(())
    }

    /// Lets time pass until all is whole.
    ///
    /// # Errors
    /// What is lacking at the end.
    fn until_whole(&mut self, end: Moment) -> Result<(), String> {
        while let Some(lacks) = self.lacks() {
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
            self.tell_topology();
        }
        self.now = end;
    }

    fn look(&mut self) -> Result<Report, (u8, String)> {
        if let Some(broken) = self.broken.take() {
            return Err(broken);
        }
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
        )?;
        if let Some(lacks) = self.lacks() {
            return Err((27, format!("what was whole is not any more: {lacks}")));
        }
        self.check_liveness()?;
        self.check_replicas()?;
        self.check_audits()?;
        Ok(self.sum_up())
    }

    /// Invariant 27: what was begun when all was well, and could have been ended, was done.
    fn check_liveness(&self) -> Result<(), (u8, String)> {
        let well = self.promises.well.expect("it was lived through");
        let end = well + WELL_FOR - client::PATIENCE;
        for op in &self.history.ops {
            if (well..end).contains(&op.began)
                && !self.history.beside_ahead.contains(&op.id)
                && !matches!(
                    op.told,
                    Told::Applied(_) | Told::Read(_) | Told::Listed | Told::Shown | Told::Contended
                )
            {
                return Err((27, format!("all was well, and {op:?} was not done")));
            }
        }
        Ok(())
    }

    /// Invariant 9, as far as reads repair: after a last read of each key all its replicas are equal.
    fn check_replicas(&mut self) -> Result<(), (u8, String)> {
        let nodes = || self.members.iter().filter_map(Member::serving);
        let node = nodes().max_by_key(|node| node.view().map(|view| view.epoch()));
        let node = node.expect("somebody serves").clone();
        let kept = node.namespace(kept::NAMESPACE).expect("it was made");
        for key in 0..self.mix.keys {
            self.check_key(&node, (NAMESPACE, Routing::WholeKey), &key_name(key))?;
            let at = (kept.id(), kept.policy().routing);
            self.check_key(&node, at, &kept::name(FIRST_KEPT + key))?;
        }
        Ok(())
    }

    fn check_key(
        &mut self,
        asked: &Node,
        (namespace, routing): (NamespaceId, Routing),
        key: &Bytes,
    ) -> Result<(), (u8, String)> {
        let view = asked.view().expect("it serves");
        let replicas = *view.route(key, routing).1;
        let mut held: BTreeMap<Option<String>, Vec<NodeId>> = BTreeMap::new();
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
            let says = found.and_then(|found| says(&found.record, found.deadline, self.now));
            held.entry(says).or_default().push(id);
        }
        match held.len() {
            0..=1 => Ok(()),
            _ => Err((9, format!("replicas of {key:?} differ: {held:?}"))),
        }
    }

    fn sum_up(&self) -> Report {
        let mut report = self.report;
        report.lived = self.now;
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
            Event::Look {
                op,
                partition,
                epoch,
            } => self.renew(op, partition, epoch),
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
            Event::Mend { cut } => {
                for link in cut {
                    self.cut.remove(&link);
                }
            }
            Event::Reboot { member } => self.reboot(member),
            Event::Room { member } => self.members[member].fill_disk(false),
            Event::SetClocks => self.set_clocks(),
            Event::ReplaceDisk { member } => self.replace_disk(member),
            Event::Cancel => self.propose(Command::Cancel { from: None }),
            Event::Stay { node } => self.propose(Command::Stay { node }),
            #[cfg(feature = "plant")]
            Event::Propose(command) => self.propose(command),
            Event::Remove { node } => self.remove(node),
            Event::Next(kind) => self.strike(kind),
        }
    }
}

/// What a record says to clients: of its versions those that live. One replica may have forgotten a delete already, or what
/// has expired.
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
