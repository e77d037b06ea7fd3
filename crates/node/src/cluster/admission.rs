//! Taking nodes in: new ones, and members that come back with a disk that was lost or is an older copy.
//!
//! Whoever leads the metadata group decides it. A member that comes back so has forgotten what it promised the group:
//! it goes from the group's members, gets new incarnations, and is told of everything as a newcomer is.

use std::time::Duration;

use ringwood_lsm::{Batch, Durability};
use ringwood_protocol::Time;
use ringwood_protocol::consensus::{Change, Tuning};
use ringwood_protocol::topology::{Command, NewNode, NodeState, Refused};
use ringwood_types::NodeId;

use super::interface::Effect;
use super::message::{Join, Joined};
use super::{Asking, Cluster, Purpose};
use crate::bootstrap_state::Welcome;
use crate::metadata::{self, Metadata};

/// How long a node that joins is looked after: then it asks again.
const JOIN_WITHIN: Duration = Duration::from_secs(8);

/// A member that is taken in anew.
#[derive(Debug)]
pub(super) struct Readmission {
    ask: u64,
    pub(super) member: NodeId,
    /// What it has drawn at this start.
    start: u64,
    until: Time,
}

impl Cluster {
    pub(super) fn asked_to_join(&mut self, now: Time, ask: u64, Join(node): Join) {
        let (me, site) = (self.me, &self.site);
        let wants_place = match node.id == me {
            // It was this node that asked: just now, or before it was let in, and that comes late.
            true => node.start != self.starts.token(),
            false => site.name == node.name && site.peer_address == node.peer_address,
        };
        // INVARIANT cluster-3: this node lives.
        if wants_place {
            return self.answer_joined(ask, Joined::Lives(me));
        }
        if !self.leads() {
            let answer = match self.known_leader() {
                Some((leader, address)) => Joined::Ask(leader, address),
                None => Joined::NotNow,
            };
            return self.answer_joined(ask, answer);
        }
        let known = self.topology().and_then(|known| known.node(node.id));
        if let Some(known) = known {
            let member = known.id;
            return match (known.state, known.start == node.start) {
                (NodeState::Removed, _) => {
                    let refused = Refused::NodeRemoved { node: member };
                    self.answer_joined(ask, Joined::Refused(refused));
                }
                // It was let in already, and has not heard it, or its question is late. Given up meanwhile, it returns.
                (NodeState::Joined | NodeState::Leaving | NodeState::PermanentlyFailed, true) => {
                    self.welcome(ask, member);
                }
                _ => self.ask_whether_it_lives(ask, node, member),
            };
        }
        let command = Command::AddNode { node: node.clone() };
        let until = now.after(JOIN_WITHIN);
        self.proposals
            .add(now, command, Purpose::Newcomer(ask, node), until);
    }

    /// A member has the newcomer's name and address: it is the same machine with an empty disk, or there are two. Or it
    /// is a member that asks: its disk is an older one, or it has not heard that it was let in, or its question is late.
    pub(super) fn ask_whether_it_lives(&mut self, ask: u64, newcomer: NewNode, member: NodeId) {
        if member == self.me {
            return self.answer_joined(ask, Joined::Lives(member));
        }
        let join = Join(newcomer.clone());
        let number = self.ask(Asking::Lives {
            ask,
            newcomer,
            member,
        });
        let to = member;
        self.effects.push_back(Effect::Join { to, number, join });
    }

    pub(super) fn lives(
        &mut self,
        now: Time,
        ask: u64,
        newcomer: NewNode,
        member: NodeId,
        answer: Option<Joined>,
    ) {
        let is_itself = newcomer.id == member;
        let known = self.topology().and_then(|known| known.node(member));
        let is_there = known.is_some_and(|known| known.peer_address == newcomer.peer_address);
        match answer {
            Some(answer) if !is_itself || matches!(answer, Joined::Lives(_)) => {
                self.answer_joined(ask, Joined::Lives(member));
            }
            // Who asks from there answers there: the question is late, or it is asked again.
            None if is_itself && is_there => self.answer_joined(ask, Joined::NotNow),
            _ => self.readmit(now, ask, member, newcomer.start),
        }
    }

    fn readmit(&mut self, now: Time, ask: u64, member: NodeId, start: u64) {
        if let Some(at) = self.readmitting.iter().position(|one| one.member == member) {
            let earlier = self.readmitting.remove(at);
            self.answer_joined(earlier.ask, Joined::NotNow);
        }
        self.readmitting.push(Readmission {
            ask,
            member,
            start,
            until: now.after(JOIN_WITHIN),
        });
        self.go_on_readmitting(now);
    }

    /// ORDER: nobody counts on what a member has promised the group once it has new incarnations.
    pub(super) fn go_on_readmitting(&mut self, now: Time) {
        let status = self.metadata.status();
        let (over, rest) = std::mem::take(&mut self.readmitting)
            .into_iter()
            .partition(|one| one.until <= now || !self.leads());
        self.readmitting = rest;
        let over: Vec<Readmission> = over;
        for one in over {
            self.answer_joined(one.ask, Joined::NotNow);
        }
        for at in 0..self.readmitting.len() {
            let Readmission {
                ask,
                member,
                start,
                until,
            } = self.readmitting[at];
            // The group refuses where the others would be too few: then it is better that it comes back as it was.
            if status.members.contains(member) {
                let remove = metadata::Input::Change(Change::Remove(member));
                self.metadata.handle(now, remove);
                continue;
            }
            // A proposal may reach the next leader, and a removal that is not committed may not.
            if !status.members_are_settled {
                continue;
            }
            let command = Command::NewIncarnation {
                node: member,
                start,
                partitions: None,
            };
            if !self.proposals.has(&command) {
                let purpose = Purpose::Readmitted(ask, member);
                self.proposals.add(now, command, purpose, until);
            }
        }
    }

    pub(super) fn welcome(&mut self, ask: u64, node: NodeId) {
        let status = self.metadata.status();
        let known = self.detector.members().find(|member| member.node == node);
        let answer = match self.topology() {
            None => Joined::NotNow,
            Some(topology) => Joined::Welcome(Box::new(Welcome {
                cluster: topology.cluster(),
                node,
                generation: known.map_or(0, |member| member.generation),
                ring: topology.ring(),
                epoch: topology.epoch(),
                log_end: (status.term, status.last),
                cursor_secret: *topology.cursor_secret(),
                members: self.addresses_but(node),
            })),
        };
        self.answer_joined(ask, answer);
    }

    /// All others, and this node.
    fn addresses_but(&self, node: NodeId) -> Vec<(NodeId, String)> {
        let mut members = self.addresses();
        members.push((self.me, self.site.peer_address.clone()));
        members.retain(|(one, _)| *one != node);
        members
    }

    pub(super) fn answer_joined(&mut self, ask: u64, answer: Joined) {
        self.effects.push_back(Effect::AnswerJoined { ask, answer });
    }

    /// Whether this disk has forgotten what it promised the group: then it must not take part.
    pub(super) fn is_forgetful(&self) -> bool {
        self.unregistered.as_ref().is_some_and(Vec::is_empty)
    }

    pub(super) fn ask_to_be_readmitted(&mut self, now: Time) {
        let is_asking = |asking: &Asking| matches!(asking, Asking::Readmit);
        if self.asking.values().any(is_asking) {
            return;
        }
        let number = self.ask(Asking::Readmit);
        let Some(to) = self.leader(now) else {
            self.asking.remove(&number);
            return;
        };
        let join = Join(self.site.as_new(self.me, self.starts.token()));
        self.effects.push_back(Effect::Join { to, number, join });
    }

    /// It begins anew in the group, and knows what it held as a head start.
    pub(super) fn readmitted(&mut self, now: Time, answer: Option<Joined>) {
        match answer {
            Some(Joined::Welcome(welcome)) => {
                if let Err(error) = self.begin_log_anew(now, &welcome) {
                    tracing::error!(%error, "this node's part in the metadata group cannot be begun anew");
                    return;
                }
                self.is_taken_in();
                self.welcome = Some(*welcome);
                self.unregistered = Some(vec![self.starts.token()]);
            }
            Some(Joined::Ask(leader, address)) => self.take_hint(Some((leader, address))),
            Some(Joined::Refused(refused)) => self.not_registered(refused),
            Some(Joined::Lives(_) | Joined::NotNow) | None => self.hint = None,
        }
    }

    fn begin_log_anew(
        &mut self,
        now: Time,
        welcome: &Welcome,
    ) -> Result<(), crate::error::OpenError> {
        let (db, system) = (self.node.shared.store.db(), self.node.shared.store.system());
        // ORDER: the topology goes with the old log, and after a crash only this says where the others are.
        let mut batch = Batch::new();
        welcome.store(system, &mut batch)?;
        db.write(&batch, Durability::Buffered)?;
        Metadata::join(db, system.clone(), self.me, welcome.log_end)?;
        let seed = self.node.shared.random.next_u64();
        let (db, system) = (db.clone(), system.clone());
        let metadata = Metadata::open(db, system, self.me, seed, now, Tuning::default())?;
        self.metadata = metadata.expect("it was begun just now");
        self.log_life += 1;
        Ok(())
    }
}
