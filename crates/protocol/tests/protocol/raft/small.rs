//! A Raft harness without time, in which a script or an exhaustive search chooses every step.
//!
//! Any node may campaign at any moment, and no vote is withheld because of recent contact with a
//! leader. Safety in this harness therefore does not depend on timing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::{
    Body, Change, Effect, Entry, Index, Input, Members, Message, Outcome, Persist, ProposalId,
    RaftNode, ReadId, Role, Stored, Term, Tuning,
};
use ringwood_types::NodeId;

use super::order;
use super::world::member::write;
use crate::search::fingerprint;

#[cfg(feature = "plant")]
pub type Planted = Option<ringwood_protocol::raft::injected_bugs::Plant>;
#[cfg(not(feature = "plant"))]
pub type Planted = Option<std::convert::Infallible>;

/// A message in flight, after its sender and its receiver.
pub type Flying = (u64, u64, Message);

#[derive(Clone)]
pub struct Small {
    nodes: BTreeMap<u64, Node>,
    /// The messages in flight, without duplicates.
    pub net: Vec<Flying>,
    /// The entries applied on any node, from index 2 on.
    chosen: Vec<Entry>,
    leaders: BTreeMap<Term, u64>,
    pub outcomes: BTreeMap<u64, Outcome>,
    pub reads: BTreeMap<ReadId, Index>,
    /// A batch is durable as soon as it is emitted.
    quick_disks: bool,
    pub violation: Option<String>,
    planted: Planted,
    /// Advances only when a script moves it, which expires all recent contact.
    pub now: Time,
}

#[derive(Clone, Hash)]
struct Node {
    group: RaftNode,
    durable: Stored,
    queue: VecDeque<Persist>,
    applied: Index,
}

fn tuning() -> Tuning {
    Tuning {
        election: Duration::ZERO,
        heartbeat: Duration::ZERO,
        // Send one entry per message, so that each entry can arrive without the next.
        append_len_max: 1,
        ..Tuning::default()
    }
}

impl Small {
    /// Creates `nodes` nodes, numbered from 1. The first `voters` of them are voters.
    pub fn new(nodes: u64, voters: u64, quick_disks: bool, planted: Planted) -> Self {
        let mut first = Stored::bootstrapped(NodeId::new(1), Arc::from([]));
        first.snapshot.members = Members::of_voters((1..=voters).map(NodeId::new));
        let mut small = Self {
            nodes: BTreeMap::new(),
            net: Vec::new(),
            chosen: Vec::new(),
            leaders: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            reads: BTreeMap::new(),
            quick_disks,
            violation: None,
            planted,
            now: Time::ZERO,
        };
        for id in 1..=nodes {
            let stored = if id <= voters {
                first.clone()
            } else {
                Stored::default()
            };
            small.restart(id, stored);
        }
        small
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Returns a hash that is equal for equivalent states.
    pub fn fingerprint(&self) -> u64 {
        // The order of the messages in flight must not affect the hash.
        let net = self.net.iter().map(fingerprint).fold(0, u64::wrapping_add);
        fingerprint(&(&self.nodes, net, &self.chosen, &self.leaders))
    }

    pub fn wake(&mut self, node: u64) {
        self.input(node, Input::Wake);
    }

    pub fn propose(&mut self, node: u64, number: u64) {
        let data = Arc::from(number.to_le_bytes());
        let id = ProposalId(number);
        self.input(node, Input::Propose { id, data });
    }

    pub fn change(&mut self, node: u64, number: u64, change: Change) {
        let id = ProposalId(number);
        self.input(node, Input::Change { id, change });
    }

    pub fn read(&mut self, node: u64, number: u64) -> ReadId {
        let id = ReadId {
            incarnation: node,
            number,
        };
        self.input(node, Input::Read { id });
        id
    }

    pub fn compact(&mut self, node: u64) {
        let index = self.nodes[&node].applied;
        let state = Arc::from([]);
        self.input(node, Input::Compact { index, state });
    }

    pub fn transfer(&mut self, node: u64, to: u64) {
        let to = NodeId::new(to);
        self.input(node, Input::Transfer { to });
    }

    /// Makes the node's oldest pending batch durable.
    pub fn written(&mut self, node: u64) {
        let one = self.nodes.get_mut(&node).unwrap();
        let Some(batch) = one.queue.pop_front() else {
            return;
        };
        write(&mut one.durable, &batch, None);
        for (to, message) in batch.then_send {
            self.fly(node, to.get(), message);
        }
        let number = batch.number;
        self.input(node, Input::Persisted { number });
    }

    pub fn waiting_batches(&self, node: u64) -> usize {
        self.nodes[&node].queue.len()
    }

    /// Crashes and restarts a node. The first `kept` pending batches survive.
    pub fn crash(&mut self, node: u64, kept: usize) {
        let one = self.nodes.get_mut(&node).unwrap();
        let mut durable = one.durable.clone();
        for batch in one.queue.drain(..).take(kept) {
            write(&mut durable, &batch, None);
        }
        self.restart(node, durable);
    }

    /// Restarts a node with an empty disk, readmitted by `leader`.
    pub fn wipe(&mut self, node: u64, leader: u64) {
        let (term, last) = (Term::new(self.term(leader)), Index::new(self.last(leader)));
        self.nodes.get_mut(&node).unwrap().queue.clear();
        self.restart(node, Stored::newcomer(NodeId::new(node), term, last));
    }

    /// Removes a message from the network and delivers it to its receiver.
    pub fn deliver(&mut self, at: usize) {
        let (from, to, message) = self.net.remove(at);
        let from = NodeId::new(from);
        self.input(to, Input::Received { from, message });
    }

    /// Delivers all messages from one node to another, including those that this causes.
    pub fn pass(&mut self, from: u64, to: u64) {
        while let Some(at) = self.net.iter().position(|one| (one.0, one.1) == (from, to)) {
            self.deliver(at);
        }
    }

    /// Delivers the first matching message on this link, and returns whether there was one.
    pub fn pass_one(&mut self, from: u64, to: u64, wanted: impl Fn(&Body) -> bool) -> bool {
        let on_way = |one: &Flying| (one.0, one.1) == (from, to) && wanted(&one.2.body);
        let at = self.net.iter().position(on_way);
        at.inspect(|at| self.deliver(*at)).is_some()
    }

    /// Delivers messages among these nodes until none remains.
    pub fn talk(&mut self, among: &[u64]) {
        for _ in 0..10_000 {
            for &node in among {
                while self.waiting_batches(node) > 0 {
                    self.written(node);
                }
            }
            let heard = |one: &Flying| among.contains(&one.0) && among.contains(&one.1);
            match self.net.iter().position(heard) {
                Some(at) => self.deliver(at),
                None => return,
            }
        }
        panic!("they never stop talking");
    }

    /// Drops all messages in flight.
    pub fn lose_all(&mut self) {
        self.net.clear();
    }

    /// Runs an election of `node` among `voters` only. Retries if the node merely learns of a later
    /// term.
    pub fn elect(&mut self, node: u64, voters: &[u64]) {
        let asked = |body: &Body| matches!(body, Body::Vote { .. } | Body::VoteReply { .. });
        for _ in 0..3 {
            self.lose_all();
            self.wake(node);
            // First the pre-vote, then the vote.
            for _ in 0..2 {
                self.write_all(node);
                for &voter in voters {
                    self.pass_one(node, voter, asked);
                    self.write_all(voter);
                    self.pass_one(voter, node, asked);
                }
            }
            self.write_all(node);
            if self.role(node) == Role::Leader {
                return;
            }
        }
    }

    pub fn write_all(&mut self, node: u64) {
        while self.waiting_batches(node) > 0 {
            self.written(node);
        }
    }

    pub fn role(&self, node: u64) -> Role {
        self.nodes[&node].group.status().role
    }

    pub fn term(&self, node: u64) -> u64 {
        self.nodes[&node].group.status().term.get()
    }

    pub fn commit(&self, node: u64) -> u64 {
        self.nodes[&node].group.status().commit.get()
    }

    pub fn last(&self, node: u64) -> u64 {
        self.nodes[&node].group.status().last.get()
    }

    pub fn applied(&self, node: u64) -> u64 {
        self.nodes[&node].applied.get()
    }

    pub fn members(&self, node: u64) -> Members {
        self.nodes[&node].group.status().members
    }

    /// Returns the leader of the highest term.
    pub fn leader(&self) -> Option<u64> {
        let leading = self
            .nodes
            .keys()
            .filter(|id| self.role(**id) == Role::Leader);
        leading.max_by_key(|id| self.term(**id)).copied()
    }

    fn restart(&mut self, id: u64, durable: Stored) {
        let stored = durable.clone();
        #[allow(unused_mut)] // only the feature `plant` needs `mut`
        let mut group = RaftNode::restore(NodeId::new(id), 0, self.now, stored, tuning()).unwrap();
        #[cfg(feature = "plant")]
        if let Some(defect) = self.planted {
            group.plant(defect);
        }
        let applied = durable.snapshot.index;
        let node = Node {
            group,
            durable,
            queue: VecDeque::new(),
            applied,
        };
        self.nodes.insert(id, node);
        self.carry_out(id);
    }

    fn input(&mut self, node: u64, input: Input) {
        let group = &mut self.nodes.get_mut(&node).unwrap().group;
        group.handle(self.now, input);
        self.carry_out(node);
    }

    fn carry_out(&mut self, id: u64) {
        while let Some(effect) = self.nodes.get_mut(&id).unwrap().group.poll_effect() {
            match effect {
                Effect::Send { to, message } => {
                    self.check(order::check_sent(&self.nodes[&id].durable, &message));
                    self.fly(id, to.get(), message);
                }
                Effect::Persist(batch) => {
                    let node = self.nodes.get_mut(&id).unwrap();
                    if let Some(snapshot) = &batch.snapshot {
                        node.applied = node.applied.max(snapshot.index);
                    }
                    node.queue.push_back(batch);
                }
                Effect::Apply(entries) => self.apply(id, entries),
                Effect::ReadAt { id: read, at } => {
                    self.reads.insert(read, at);
                }
                Effect::ReadRefused { .. } => {}
                Effect::Fetch { .. } => panic!("the log is in memory"),
                Effect::Resolved {
                    id: proposal,
                    outcome,
                } => {
                    self.outcomes.insert(proposal.0, outcome);
                }
            }
        }
        let status = self.nodes[&id].group.status();
        self.check(order::check_leads(
            &self.nodes[&id].durable,
            NodeId::new(id),
            &status,
        ));
        if status.role == Role::Leader {
            let first = *self.leaders.entry(status.term).or_insert(id);
            if first != id {
                self.fail(format!("raft-1: {first} and {id} lead {:?}", status.term));
            }
        }
        while self.quick_disks && self.waiting_batches(id) > 0 {
            self.written(id);
        }
    }

    fn fly(&mut self, from: u64, to: u64, message: Message) {
        let one = (from, to, message);
        if !self.net.contains(&one) && self.nodes.contains_key(&to) {
            self.net.push(one);
        }
    }

    fn apply(&mut self, id: u64, entries: Vec<Entry>) {
        for entry in entries {
            self.check(order::check_applied(&self.nodes[&id].durable, &entry));
            let node = self.nodes.get_mut(&id).unwrap();
            if entry.index != node.applied.next() {
                let applied = node.applied;
                return self.fail(format!("{id} applies {:?} behind {applied:?}", entry.index));
            }
            node.applied = entry.index;
            let at = usize::try_from(entry.index.get() - 2).unwrap();
            match self.chosen.get(at) {
                Some(chosen) if *chosen != entry => {
                    return self.fail(format!("raft-2: {id} applies {entry:?}, others {chosen:?}"));
                }
                Some(_) => {}
                None => self.chosen.push(entry),
            }
        }
    }

    fn check(&mut self, held: Result<(), String>) {
        if let Err(why) = held {
            self.fail(why);
        }
    }

    fn fail(&mut self, why: String) {
        self.violation.get_or_insert(why);
    }
}
