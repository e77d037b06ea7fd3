//! This node as a member of its cluster: one machine over the metadata group, the detector of failures, and the
//! duties that follow from both.
//!
//! How to read it: [`Cluster`] takes [`Input`]s and wants [`Effect`]s done, as all machines here; whoever owns it
//! carries messages and waits for disks. `seam` is what goes in and out, `message` what nodes ask of each other
//! beside the machines' own messages. `proposals` holds commands until they are decided, `founding` is how a
//! store becomes a member, `namespaces` what clients want of them. Who leads the metadata group has more
//! duties: `voters`, `admission` of nodes that join, `settling` of incarnations that are gone, and `duties`. `moves` is
//! what each node does of moves and rebuilding, `repairs` keeps replicas equal, `handoffs` brings them what they missed,
//! `audits` looks at what they hold, `clocks` compares times, and `health` is what follows from silence.
//!
//! # Invariants
//! - `cluster-1`: a command is applied once, however often it is tried, and its owner is told what is true.
//! - `cluster-2` (1, 7, 10): a node answers for data once its start is registered in place of one that its disk
//!   knows. A disk that does not know the last one, or of which others have later writes, is an older copy: it has
//!   forgotten what it acknowledged, and takes new incarnations first. So is one that has never begun what it is to
//!   answer for, or lacks deletes that all have seen. And who finds another start registered after its own stops.
//! - `cluster-3`: nobody takes the place of a member that answers.
//!
//! *Not here*: sockets, threads, clocks; requests for data.

mod admission;
mod bootstrap;
mod clock_skew;
mod handoffs;
mod health;
mod incarnation_gc;
mod interface;
mod message;
mod moves;
mod namespaces;
mod proposals;
mod reconciler;
mod repair_precheck;
mod repairs;
mod reports;
mod rollback_check;
mod scrubs;
mod stream_progress;
mod tombstone_gc;
mod voters;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::consensus::{Role, Status};
use ringwood_protocol::coordinator::Health;
use ringwood_protocol::handoff::{self, Handoff};
use ringwood_protocol::membership::{self, Detector, MemberView, Standing};
use ringwood_protocol::topology::{
    Command, CommandId, Namespace, NewNode, NodeState, Outcome, Refused, Settings, Topology, View,
};
use ringwood_protocol::transfer;
use ringwood_types::{NamespaceId, NodeId};

use crate::bootstrap_state::Welcome;
use crate::identity::boot_ids::Starts;
use crate::metadata::{self, Decided, Metadata};
use crate::node::Node;

pub use bootstrap::Site;
pub use interface::{Effect, Input, Message, Stopped};
pub use message::{Join, Joined, Propose, Proposed};
pub use rollback_check::Awaited;

use admission::Readmission;
use proposals::Proposals;

/// How often it looks after its duties.
const TICK: Duration = Duration::from_millis(100);
/// Commands of its own are tried for so long; what they are for is looked at again then.
const DUTY_WITHIN: Duration = Duration::from_secs(10);

/// Whoever has heard from no leader of the metadata group for so long asks whether it is still a member.
const ASK_AFTER: Duration = Duration::from_secs(5);
/// The same, where it leaves and has handed over everything: clients that still ask it are refused once it was removed.
const LEAVER_ASKS_AFTER: Duration = Duration::from_millis(500);

/// Batches that one log of the metadata group has here, at most.
const WRITES_OF_LOG: u64 = 1 << 40;

/// A node's part in its cluster.
#[derive(Debug)]
pub struct Cluster {
    node: Node,
    me: NodeId,
    site: Site,
    metadata: Metadata,
    /// How often its log was begun anew in this start.
    log_life: u64,
    detector: Detector,
    starts: Starts,
    /// What may be registered as this disk's last start, while the present one is not.
    unregistered: Option<Vec<u64>>,
    recall: rollback_check::Recall,
    proposals: Proposals<Purpose>,
    /// Commands of others that are decided here, and the questions that brought them.
    asked: BTreeMap<CommandId, u64>,
    /// What this node has asked of others.
    asking: BTreeMap<u64, Asking>,
    /// Who is said to lead the metadata group, where this node does not hear from it.
    hint: Option<NodeId>,
    /// Members that are taken in anew.
    readmitting: Vec<Readmission>,
    last_number: u64,
    /// Members and their addresses as this node was welcomed, until the topology says so.
    welcome: Option<Welcome>,
    /// Where others have said themselves that they are reached. What was decided says it of nodes that this one has
    /// heard of: whoever leads now may have come, or moved, while it was away.
    met: BTreeMap<NodeId, String>,
    /// Others that are not healthy.
    unwell: BTreeMap<NodeId, Health>,
    namespaces: BTreeMap<NamespaceId, u64>,
    settings: Settings,
    clocks: clock_skew::Clocks,
    /// What was decided last, until this node may act by it.
    untold: Option<Arc<View>>,
    duties: reconciler::Duties,
    settling: incarnation_gc::Settling,
    moves: moves::Moves,
    repairs: repairs::Repairs,
    audits: scrubs::Audits,
    purges: tombstone_gc::Purges,
    throttle: transfer::Throttle,
    handoff: Handoff,
    /// When who leads the metadata group has spoken last.
    heard_at: Time,
    tick_at: Time,
    has_stopped: bool,
    effects: VecDeque<Effect>,
}

/// What a command is for.
#[derive(Clone, Debug)]
enum Purpose {
    /// Its owner waits for the outcome.
    Owner(u64),
    /// This node's start is to be registered.
    Start,
    /// Whether its start is still the one that is registered.
    Confirm,
    /// A node joins, and waits for the answer to this question.
    Newcomer(u64, NewNode),
    /// A member is taken in anew, and waits for the answer to this question.
    Readmitted(u64, NodeId),
    /// It shows in the topology.
    Duty,
}

/// A question of this node to another.
#[derive(Debug)]
enum Asking {
    Propose(CommandId),
    /// Whether this member lives, whose name and address a newcomer has.
    Lives {
        ask: u64,
        newcomer: NewNode,
        member: NodeId,
    },
    /// To be taken in anew.
    Readmit,
    /// For its word on partitions.
    Word {
        about: About,
        of: NodeId,
        /// By the monotonic clock.
        asked: Duration,
    },
}

/// What another's word is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    /// Moves and repairs.
    Partitions,
    /// The check before a repair, which began then.
    Check(Time),
    /// What it has of this node's writes.
    Recall,
    /// What is gone, and hints of that.
    Gone,
    /// Only its time.
    Time,
}

impl Cluster {
    /// Takes what happened.
    pub fn handle(&mut self, now: Time, input: Input) {
        if self.has_stopped {
            return;
        }
        match input {
            Input::Wake => {}
            Input::Superseded { generation } => {
                return self.stop(Stopped::Superseded { generation });
            }
            Input::Met { node, address } => self.met(node, address),
            Input::Told { from, message } => self.told(now, from, message),
            Input::Written { number, result } => self.written(now, number, result),
            Input::Propose {
                tag,
                command,
                until,
            } => {
                self.proposals.add(now, command, Purpose::Owner(tag), until);
            }
            Input::AskedToPropose { ask, from, propose } => self.asked(now, ask, from, propose),
            Input::AskedToJoin { ask, join } => self.asked_to_join(now, ask, join),
            Input::Proposed { number, answer } => self.proposed(now, number, answer),
            Input::Joined { number, answer } => self.joined(now, number, answer),
            Input::Paged {
                partition,
                number,
                result,
            } => self.paged(now, partition, number, result),
            Input::Words { number, words } => self.words(now, number, words),
            Input::Handed { number, handed } => {
                self.tell_handoff(now, handoff::Input::Handed { number, handed });
            }
            Input::TakenOver { partition, is_gap } => {
                self.repairs.taken_over(now, partition, is_gap);
                if is_gap {
                    self.audits.want(partition);
                }
            }
            Input::Audited(result) => self.audited(now, result),
            Input::Purged(span) => self
                .purges
                .ended(now, span, self.settings.streaming_throughput),
            Input::LetGone { partition, applied } => self.let_go(now, partition, applied),
            Input::Change(change) => self.metadata.handle(now, metadata::Input::Change(change)),
        }
        self.wake(now);
        self.settle(now);
        if !self.has_stopped {
            self.give_turns(now);
            self.effects.extend(self.purges.next(now));
        }
    }

    /// What it wants done next, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Input::Wake`] is wanted, if nothing comes before.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let metadata = self.metadata.next_deadline();
        let machines = [
            // It stands still meanwhile, and its moment passes.
            metadata.filter(|_| !self.is_silent()),
            self.detector.next_deadline(),
            self.proposals.next_deadline(),
            self.moves.next_deadline(),
            self.repairs.next_deadline(),
            self.throttle.next_deadline(),
            self.handoff.next_deadline(),
        ];
        let first = machines.into_iter().flatten().fold(self.tick_at, Time::min);
        (!self.has_stopped).then_some(first)
    }

    /// Who this is.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.me
    }

    /// Which start of this node it is: goes up with each.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.starts.generation()
    }

    /// What was decided, as far as it is known here. `None`: nothing was heard of it yet.
    #[must_use]
    pub const fn topology(&self) -> Option<&Topology> {
        self.metadata.topology()
    }

    /// How it stands in the metadata group.
    #[must_use]
    pub fn status(&self) -> Status {
        self.metadata.status()
    }

    /// All others, as this node sees them.
    pub fn members(&self) -> impl Iterator<Item = MemberView> + '_ {
        self.detector.members()
    }

    /// Why nobody is given up at the moment, if that is so.
    #[must_use]
    pub const fn brake(&self) -> Option<membership::Brake> {
        self.detector.brake()
    }

    /// Where others are reached that are known: by id, with their peer addresses.
    #[must_use]
    pub fn addresses(&self) -> Vec<(NodeId, String)> {
        let topology = self.topology();
        let nodes = topology.into_iter().flat_map(Topology::nodes);
        let (gone, known): (Vec<_>, Vec<_>) =
            nodes.partition(|node| node.state == NodeState::Removed);
        let mut addresses: BTreeMap<NodeId, String> = known
            .into_iter()
            .map(|node| (node.id, node.peer_address.clone()))
            .collect();
        // A newcomer hears first what the cluster was long before: it would look for nodes that are gone, and for
        // none that came since.
        let epoch = topology.map(Topology::epoch);
        if let Some(welcome) = &self.welcome
            && epoch < Some(welcome.epoch)
        {
            addresses = welcome.members.iter().cloned().collect();
        }
        addresses.extend(self.met.clone());
        addresses.retain(|&node, _| node != self.me && !gone.iter().any(|one| one.id == node));
        addresses.into_iter().collect()
    }

    fn met(&mut self, node: NodeId, address: String) {
        if self.met.get(&node) != Some(&address) {
            self.met.insert(node, address);
            self.effects.push_back(Effect::Addresses);
        }
    }

    fn told(&mut self, now: Time, from: NodeId, message: Message) {
        match message {
            Message::Consensus(_) if self.is_silent() => {}
            Message::Consensus(message) => {
                // Others answer who asks for votes, also after its removal.
                if message.is_of_leader() {
                    self.heard_at = now;
                }
                let received = metadata::Input::Received { from, message };
                self.metadata.handle(now, received);
            }
            Message::Membership(message) => {
                let received = membership::Input::Received { from, message };
                self.detector.handle(now, received);
            }
        }
    }

    fn wake(&mut self, now: Time) {
        let due = self.metadata.next_deadline();
        if due.is_some_and(|due| due <= now) && !self.is_silent() {
            self.metadata.handle(now, metadata::Input::Wake);
        }
        if self.detector.next_deadline().is_some_and(|due| due <= now) {
            self.detector.handle(now, membership::Input::Wake);
        }
        self.wake_moves(now);
        self.wake_repairs(now);
        if self.handoff.next_deadline().is_some_and(|due| due <= now) {
            self.tell_handoff(now, handoff::Input::Wake);
        }
        for purpose in self.proposals.given_up(now) {
            self.given_up(purpose);
        }
        if self.tick_at <= now {
            self.tick_at = now.after(TICK);
            self.look_after_itself(now);
            self.look_after_clocks(now);
            self.tell_node();
            self.look_after_duties(now);
            self.look_after_moves(now);
            self.look_after_leftovers();
            self.look_after_repairs(now);
            self.look_after_audits(now);
            self.look_after_hints(now);
        }
    }

    /// Carries what the machines want to each other, until nothing is left.
    fn settle(&mut self, now: Time) {
        loop {
            while let Some(effect) = self.metadata.poll_effect() {
                self.of_metadata(now, effect);
            }
            while let Some(effect) = self.detector.poll_effect() {
                self.of_detector(now, effect);
            }
            let due = self.proposals.due(now);
            if due.is_empty() || self.has_stopped {
                return;
            }
            for request in due {
                match self.leader(now) {
                    None => self.proposals.failed(now, request.id),
                    Some(leader) if leader == self.me => {
                        let propose = metadata::Input::Propose(request);
                        self.metadata.handle(now, propose);
                    }
                    Some(to) => {
                        let number = self.ask(Asking::Propose(request.id));
                        let propose = Propose(request);
                        self.effects.push_back(Effect::Propose {
                            to,
                            number,
                            propose,
                        });
                    }
                }
            }
        }
    }

    fn of_metadata(&mut self, now: Time, effect: metadata::Effect) {
        match effect {
            metadata::Effect::Send { to, message } => {
                let message = Message::Consensus(message);
                self.effects.push_back(Effect::Tell { to, message });
            }
            metadata::Effect::Write { number, ticket } => {
                let number = number + self.log_life * WRITES_OF_LOG;
                self.effects.push_back(Effect::Write { number, ticket });
            }
            metadata::Effect::View(view) => self.learned(now, view),
            metadata::Effect::Decided(id, decided) => match self.asked.remove(&id) {
                Some(ask) => {
                    let answer = match decided {
                        Decided::Outcome(outcome) => Proposed::Decided(outcome),
                        Decided::NotHere => Proposed::NotHere(self.known_leader()),
                        Decided::Unknown => Proposed::Unknown,
                    };
                    self.effects
                        .push_back(Effect::AnswerProposed { ask, answer });
                }
                None => match decided {
                    Decided::Outcome(outcome) => self.decided(now, id, outcome),
                    Decided::NotHere | Decided::Unknown => self.proposals.failed(now, id),
                },
            },
        }
    }

    /// Another topology rules.
    fn learned(&mut self, now: Time, view: Arc<View>) {
        let Some(topology) = self.metadata.topology() else {
            return;
        };
        // What is decided says the same by now, and later whatever is newer.
        let is_news = |node: &NodeId, address: &mut String| {
            let known = topology.node(*node);
            known.is_none_or(|known| known.peer_address != *address)
        };
        self.met.retain(is_news);
        let members = topology
            .nodes()
            .filter(|one| one.state != NodeState::Removed);
        let standings = members.map(|one| Standing {
            node: one.id,
            has_failed: !one.state.lives(),
        });
        let standings = membership::Input::Members(standings.collect());
        let settings = *topology.settings();
        if settings != self.settings {
            self.settings = settings;
            let tuning = membership::Input::Tune(bootstrap::tuning(&settings));
            self.detector.handle(now, tuning);
            self.node.shared.hints.set(&settings);
            // Anew: what is owed at a low rate would hold up a higher one.
            self.throttle = transfer::Throttle::new(now, settings.streaming_throughput);
            let throughput = handoff::Input::Throughput(settings.streaming_throughput);
            self.tell_handoff(now, throughput);
        }
        self.detector.handle(now, standings);
        self.effects.push_back(Effect::Addresses);
        self.look_after_itself(now);
        self.look_after_clocks(now);
        self.untold = Some(view);
        self.tell_node();
        self.look_after_moves(now);
    }

    /// INVARIANT cluster-2, and clocks-1.
    fn tell_node(&mut self) {
        if self.unregistered.is_some() || !self.clocks.are_known() {
            return;
        }
        let (Some(topology), Some(view)) = (self.metadata.topology(), self.untold.take()) else {
            return;
        };
        let revisions = || topology.namespaces().map(|one| (one.id, one.revision));
        let namespaces = (!revisions().eq(self.namespaces.iter().map(|(&id, &at)| (id, at))))
            .then(|| topology.namespaces().cloned().collect::<Vec<Namespace>>());
        if namespaces.is_some() {
            self.namespaces = revisions().collect();
        }
        self.effects.push_back(Effect::View { view, namespaces });
    }

    /// Its start is registered, it is where it says, and nobody has given it up.
    fn look_after_itself(&mut self, now: Time) {
        if self.leads() {
            self.heard_at = now;
        }
        let me = self.topology().and_then(|topology| topology.node(self.me));
        let known = me.map(|me| (me.state, me.start));
        // Nobody tells a node any more that was removed, though it be before it heard that it was let in: it has to ask.
        // That its start is registered again changes nothing.
        let is_registered = known.is_none_or(|(_, start)| start == self.starts.token());
        if is_registered && self.is_left_alone(now) {
            let earlier = self.unregistered.as_ref().and_then(|all| all.first());
            let command = Command::Start {
                node: self.me,
                previous: *earlier.unwrap_or(&self.starts.token()),
                start: self.starts.token(),
            };
            let purpose = match self.unregistered {
                Some(_) => Purpose::Start,
                None => Purpose::Confirm,
            };
            self.want(now, command, purpose);
        }
        let Some((state, start)) = known else {
            return;
        };
        if state == NodeState::Removed {
            return self.stop(Stopped::Removed);
        }
        if start == self.starts.token() {
            if self.unregistered.is_some() && !self.is_registered(now) {
                return;
            }
        } else if let Some(earlier) = &self.unregistered {
            let Some(&previous) = earlier.first() else {
                return self.wait_for_admission(now);
            };
            if !self.recalls(now) || self.is_distrusted(now) {
                return;
            }
            let command = Command::Start {
                node: self.me,
                previous,
                start: self.starts.token(),
            };
            return self.want(now, command, Purpose::Start);
        } else {
            // INVARIANT cluster-2: the topology goes on from the state in which this start was registered.
            return self.stop(Stopped::Replaced);
        }
        if state == NodeState::PermanentlyFailed {
            self.duty(now, Command::Returned { node: self.me });
        }
        self.say_where_it_is(now);
    }

    /// The others learn its addresses, if they have changed.
    fn say_where_it_is(&mut self, now: Time) {
        let known = self.topology().and_then(|topology| topology.node(self.me));
        if let Some(change) = known.and_then(|known| self.site.change(known)) {
            let node = self.me;
            self.duty(now, Command::SetNode { node, change });
        }
    }

    fn written(&mut self, now: Time, number: u64, result: Result<(), ringwood_lsm::Error>) {
        // What belonged to a log that is forgotten says nothing of this one.
        if number / WRITES_OF_LOG == self.log_life {
            let number = number % WRITES_OF_LOG;
            let written = metadata::Input::Written { number, result };
            self.metadata.handle(now, written);
        }
    }

    fn asked(&mut self, now: Time, ask: u64, from: NodeId, Propose(request): Propose) {
        // Whoever comes over a connection speaks for itself only.
        if request.id.proposer != from {
            let answer = Proposed::NotHere(None);
            self.effects
                .push_back(Effect::AnswerProposed { ask, answer });
            return;
        }
        // It was asked before, and has given that up.
        if let Some(ask) = self.asked.insert(request.id, ask) {
            let answer = Proposed::Unknown;
            self.effects
                .push_back(Effect::AnswerProposed { ask, answer });
        }
        self.metadata.handle(now, metadata::Input::Propose(request));
    }

    fn proposed(&mut self, now: Time, number: u64, answer: Option<Proposed>) {
        let Some(Asking::Propose(id)) = self.asking.remove(&number) else {
            return;
        };
        match answer {
            Some(Proposed::Decided(outcome)) => return self.decided(now, id, outcome),
            Some(Proposed::NotHere(leader)) => self.take_hint(leader),
            Some(Proposed::Unknown) | None => self.hint = None,
        }
        self.proposals.failed(now, id);
    }

    fn joined(&mut self, now: Time, number: u64, answer: Option<Joined>) {
        match self.asking.remove(&number) {
            Some(Asking::Lives {
                ask,
                newcomer,
                member,
            }) => self.lives(now, ask, newcomer, member, answer),
            Some(Asking::Readmit) => self.readmitted(now, answer),
            Some(Asking::Propose(_) | Asking::Word { .. }) | None => {}
        }
    }

    fn decided(&mut self, now: Time, id: CommandId, outcome: Outcome) {
        match (self.proposals.decided(id), outcome) {
            (Some(Purpose::Owner(tag)), outcome) => {
                let outcome = Some(outcome);
                self.effects.push_back(Effect::Decided { tag, outcome });
            }
            // INVARIANT cluster-2: whoever has taken its place hears what is decided, and this one does not.
            (Some(Purpose::Confirm), Err(Refused::AnotherStart)) => self.stop(Stopped::Replaced),
            (Some(Purpose::Start | Purpose::Confirm), Err(refused)) => self.not_registered(refused),
            (Some(Purpose::Newcomer(ask, newcomer)), outcome) => match outcome {
                Ok(_) => self.welcome(ask, newcomer.id),
                Err(Refused::NameTaken {
                    by,
                    same_address: true,
                }) => self.ask_whether_it_lives(ask, newcomer, by),
                Err(refused) => self.answer_joined(ask, Joined::Refused(refused)),
            },
            (Some(Purpose::Readmitted(ask, node)), outcome) => {
                self.readmitting.retain(|one| one.member != node);
                match outcome {
                    Ok(_) => self.welcome(ask, node),
                    Err(refused) => self.answer_joined(ask, Joined::Refused(refused)),
                }
            }
            (Some(Purpose::Duty), Err(refused)) => {
                tracing::debug!(%refused, "the cluster has refused a duty: it is looked at again");
                self.duties.look_again(now);
            }
            // Where it listens elsewhere now, it hears of nothing that is decided until the others know.
            (Some(Purpose::Start | Purpose::Confirm), Ok(_)) => {
                self.heard_at = now;
                self.say_where_it_is(now);
            }
            (Some(Purpose::Duty), Ok(_)) | (None, _) => {}
        }
    }

    /// The start before this one is another: the next that it may be is tried.
    fn not_registered(&mut self, refused: Refused) {
        match refused {
            Refused::AnotherStart => {
                if let Some(earlier) = &mut self.unregistered
                    && !earlier.is_empty()
                {
                    earlier.remove(0);
                    if earlier.is_empty() {
                        tracing::warn!(
                            "this disk does not know the last start of its node: it is an older copy. What it \
                             promised since is forgotten, and it is taken in anew"
                        );
                    }
                }
            }
            Refused::NodeRemoved { .. } | Refused::NodeGoes { .. } => self.stop(Stopped::Removed),
            refused => tracing::warn!(%refused, "the start of this node is not registered"),
        }
    }

    fn given_up(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Owner(tag) => {
                let outcome = None;
                self.effects.push_back(Effect::Decided { tag, outcome });
            }
            Purpose::Newcomer(ask, _) => self.answer_joined(ask, Joined::NotNow),
            Purpose::Readmitted(ask, node) => {
                self.readmitting.retain(|one| one.member != node);
                self.answer_joined(ask, Joined::NotNow);
            }
            Purpose::Start | Purpose::Confirm | Purpose::Duty => {}
        }
    }

    /// Has a command decided that shows in the topology, unless that is under way.
    fn duty(&mut self, now: Time, command: Command) {
        self.want(now, command, Purpose::Duty);
    }

    fn want(&mut self, now: Time, command: Command, purpose: Purpose) {
        if !self.proposals.has(&command) {
            let until = now.after(DUTY_WITHIN);
            self.proposals.add(now, command, purpose, until);
        }
    }

    fn ask(&mut self, about: Asking) -> u64 {
        self.last_number += 1;
        self.asking.insert(self.last_number, about);
        self.last_number
    }

    /// Whom to ask to have a command decided. Where this node hears of no leader, it asks any of the others.
    fn leader(&self, now: Time) -> Option<NodeId> {
        // Of the next leader nobody tells a node that was removed meanwhile.
        let still = |&leader: &NodeId| match leader == self.me {
            true => self.leads(),
            false => !self.is_left_alone(now),
        };
        let heard = self.metadata.status().leader.filter(still);
        heard.or(self.hint).or_else(|| {
            let others = self.addresses();
            // Taken in turns, questions that are always asked two at a time would only ever reach half of them.
            let any = self.node.shared.random.next_u64() % others.len().max(1) as u64;
            let any = usize::try_from(any).expect("an index");
            others.get(any).map(|(node, _)| *node)
        })
    }

    /// Who leads the metadata group, and where that is, for another that asks.
    fn known_leader(&self) -> Option<(NodeId, String)> {
        let leader = self.metadata.status().leader?;
        self.addresses()
            .into_iter()
            .find(|(node, _)| *node == leader)
    }

    /// Another says who leads. That may be a node of which this one has never heard; or this one, which knows better.
    fn take_hint(&mut self, leader: Option<(NodeId, String)>) {
        let leader = leader.filter(|(node, _)| *node != self.me);
        self.hint = leader.map(|(node, address)| {
            if !self.addresses().iter().any(|(known, _)| *known == node) {
                self.met(node, address);
            }
            node
        });
    }

    /// Whether nobody who leads the metadata group has spoken to it for long.
    fn is_left_alone(&self, now: Time) -> bool {
        let me = self.topology().and_then(|topology| topology.node(self.me));
        let leaves = me.is_some_and(|me| me.state == NodeState::Leaving);
        let has_left = leaves
            && self
                .topology()
                .is_some_and(|topology| !topology.holds(self.me));
        let patience = match has_left {
            true => LEAVER_ASKS_AFTER,
            false => ASK_AFTER,
        };
        now.since(self.heard_at) >= patience
    }

    fn leads(&self) -> bool {
        self.metadata.status().role == Role::Leader && !self.is_forgetful()
    }

    fn name_of(&self, node: NodeId) -> String {
        let known = self.topology().and_then(|topology| topology.node(node));
        known.map_or_else(|| node.to_string(), |known| known.name.clone())
    }

    fn stop(&mut self, why: Stopped) {
        let store = &self.node.shared.store;
        if let Stopped::Superseded { generation } = why
            && let Err(error) = self
                .starts
                .superseded(store.db(), store.system(), generation)
        {
            tracing::warn!(%error, "that others know a later start cannot be noted");
        }
        self.has_stopped = true;
        self.effects.push_back(Effect::Stopped(why));
    }
}
