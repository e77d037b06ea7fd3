//! The simulated network and disk latency, and the execution of peer requests on replicas.

use ringwood_lsm::Ticket;
use ringwood_node::{ClusterInput as Input, Deferred, Node, PeerReply, ReplicaExecution};
use ringwood_protocol::quorum::Failure;
use ringwood_strong::driver;
use ringwood_strong::message::Frame;

use super::cluster::Letter;
use super::epochs::is_fenced;
use super::streams::StreamMessage;
use super::{Event, Message, World};
use crate::member::{CallId, Waiting};
use crate::mix::Aim;
use crate::queue::Moment;

impl World {
    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        if from == to {
            self.queue.push(self.now, Event::Deliver { to, message });
            return;
        }
        if self.cut.contains(&(from, to)) || !self.healing && self.random.chance(self.mix.drop) {
            return;
        }
        // A request to assign a version is never duplicated: connections do not repeat messages,
        // and coordinators do not resend it.
        let may_repeat = match &message {
            Message::Question { request, .. } => !request.is_mint(),
            Message::Answer { .. } | Message::Strong { .. } => true,
            Message::Large(_) => false,
            Message::Stream(message) => matches!(message, StreamMessage::Replies(..)),
            Message::Shipping(_) => false,
            Message::Letter(letter) => matches!(letter, Letter::Tell(..)),
        };
        let sent = self.now + self.wan_delay(from, to);
        if may_repeat && !self.healing && self.random.chance(self.mix.duplicate) {
            let event = Event::Deliver {
                to,
                message: message.clone(),
            };
            self.queue.push(sent + self.delay(), event);
        }
        let event = Event::Deliver { to, message };
        self.queue.push(sent + self.delay(), event);
    }

    pub(super) fn delay(&self) -> Moment {
        let delay = 1 + self.random.below(self.mix.delay_max);
        match !self.healing && self.random.chance(self.mix.straggle) {
            true => delay * 100,
            false => delay,
        }
    }

    pub(super) fn deliver(&mut self, to: usize, message: Message) {
        if self.members[to].paused_until > self.now {
            let until = self.members[to].paused_until;
            self.queue.push(until, Event::Deliver { to, message });
            return;
        }
        match message {
            Message::Question {
                call,
                from,
                request,
            } => {
                let Some(node) = self.node(to) else { return };
                let is_fenced = is_fenced(&node, &request);
                let serving = node.replica().serve(node.now(), request);
                if is_fenced && let ReplicaExecution::Pending(_, reply) = &serving {
                    let what = format!("n{to} answers {reply:?} for an earlier epoch");
                    self.broken.get_or_insert((3, what));
                }
                self.serving(to, from, call, serving);
            }
            Message::Answer { call, answer } => {
                let Some(node) = self.node(to) else { return };
                let reply = node.replica().unwrap_reply(answer);
                self.told(call, reply);
            }
            Message::Stream(message) => self.on_stream_message(to, message),
            Message::Large(action) => action.run(self),
            Message::Shipping(message) => self.on_shipping_message(to, message),
            Message::Letter(letter) => self.read_letter(to, letter),
            Message::Strong { sender, frame } => {
                // A connection's handshake refuses another node that has taken over the address.
                if (self.members[to].up.as_ref()).is_some_and(|up| up.cluster.id() == frame.to) {
                    let (from, Frame { kind, payload, .. }) = (sender, frame);
                    self.tell_driver(
                        to,
                        driver::Input::Frame {
                            from,
                            kind,
                            payload,
                        },
                    );
                }
            }
        }
    }

    pub(super) fn node(&mut self, member: usize) -> Option<Node> {
        let now = self.now;
        let member = &mut self.members[member];
        member.show(now);
        member.up.as_ref().map(|up| up.node.clone())
    }

    pub(super) fn serving(
        &mut self,
        member: usize,
        from: usize,
        call: CallId,
        serving: ReplicaExecution,
    ) {
        if let ReplicaExecution::Reply(reply) | ReplicaExecution::Pending(_, reply) = &serving
            && let PeerReply::Minted(version) = reply
        {
            self.minted(member, call, *version);
        }
        let is_early = matches!(serving, ReplicaExecution::Early(_));
        match serving {
            ReplicaExecution::Reply(reply) => self.answer(member, from, call, reply),
            ReplicaExecution::Pending(ticket, reply) => {
                #[cfg(feature = "plant")]
                if self.is_hasty(&reply) {
                    self.answer(member, from, call, reply.clone());
                }
                if let PeerReply::Minted(_) = reply {
                    self.aim_crash(Aim::CrashBeforeSync, member);
                }
                self.persist(member, ticket, Waiting::Reply(call, from, reply));
            }
            ReplicaExecution::Behind(ticket, deferred) => {
                self.persist(member, ticket, Waiting::Behind(call, from, deferred));
            }
            ReplicaExecution::Blocking(deferred) | ReplicaExecution::Early(deferred) => {
                let wait = match is_early {
                    true => Moment::from(ReplicaExecution::EARLY.subsec_micros()),
                    false => self.random.below(self.mix.disk_max),
                };
                let life = self.members[member].life;
                let event = Event::Run {
                    member,
                    life,
                    from,
                    call,
                    deferred,
                };
                self.queue.push(self.now + wait, event);
            }
        }
    }

    pub(super) fn run_deferred(
        &mut self,
        member: usize,
        life: u64,
        from: usize,
        call: CallId,
        deferred: Deferred,
    ) {
        if self.members[member].life != life {
            return;
        }
        if let Some(node) = self.node(member) {
            let serving = deferred.run(node.now());
            self.serving(member, from, call, serving);
        }
    }

    pub(super) fn persist(&mut self, member: usize, ticket: Ticket, waiting: Waiting) {
        self.members[member].persisting.push((ticket, waiting));
        self.begin_disk(member);
    }

    pub(super) fn begin_disk(&mut self, member: usize) {
        // A slow disk would take minutes for the tiny snapshot chunks with which a cluster forms.
        let is_forming_shards = self.began == 0 && self.mix.strong.is_some();
        let slow = self.members[member].disk_is_slow && !is_forming_shards;
        if self.members[member].disk_is_busy {
            return;
        }
        self.members[member].disk_is_busy = true;
        let takes = 1 + self.random.below(self.mix.disk_max);
        let takes = if slow { takes * 100 } else { takes };
        let takes = takes + self.members[member].slow_syncs.delay_at(self.now);
        let life = self.members[member].life;
        self.queue
            .push(self.now + takes, Event::DiskDone { member, life });
    }

    pub(super) fn disk_done(&mut self, at: usize, life: u64) {
        if self.members[at].life != life || !self.members[at].is_up() {
            return;
        }
        let until = (self.members[at].paused_until).max(self.members[at].disk_stalled_until);
        if until > self.now {
            self.queue.push(until, Event::DiskDone { member: at, life });
            return;
        }
        let now = self.now;
        self.members[at].show(now);
        self.members[at].disk_is_busy = false;
        self.members[at].work();
        let (done, rest) = std::mem::take(&mut self.members[at].persisting)
            .into_iter()
            .partition(|(ticket, _)| ticket.is_done());
        self.members[at].persisting = rest;
        let done: Vec<(Ticket, Waiting)> = done;
        for (ticket, waiting) in done {
            let written = ticket.wait().map(drop);
            match waiting {
                Waiting::Reply(call, from, reply) => {
                    let reply = reply.after_write(written);
                    self.answer(at, from, call, reply);
                }
                Waiting::Behind(call, from, deferred) => {
                    self.run_deferred(at, life, from, call, deferred);
                }
                Waiting::Batch(number) => self.finish_batch(at, number),
                Waiting::Lane(lane) => self.schedule_lane((at, lane), self.now),
                Waiting::Strong => self.on_strong_written(at, written),
                Waiting::Cluster(number) => {
                    let result = written;
                    self.tell_cluster(at, Input::Written { number, result });
                }
            }
        }
        if !self.members[at].persisting.is_empty() {
            self.begin_disk(at);
        }
    }

    pub(super) fn answer(&mut self, member: usize, from: usize, call: CallId, reply: PeerReply) {
        let Some(node) = self.node(member) else {
            return;
        };
        if let Some(reply) = self.complete_in_batch(member, call, reply) {
            self.check_reply(member, &node, call, &reply);
            let answer = node.replica().wrap_reply(reply);
            self.send(member, from, Message::Answer { call, answer });
        }
    }

    /// Checks a replica's response at the moment when it is sent.
    pub(super) fn check_reply(
        &mut self,
        member: usize,
        node: &Node,
        call: CallId,
        reply: &PeerReply,
    ) {
        match *reply {
            PeerReply::Minted(version) => self.check_dots(member, node, call, version),
            PeerReply::HintStored if !self.members[member].stores_data() => {
                let what = format!("the coordinator n{member} stores a hint or an intent");
                self.broken.get_or_insert((14, what));
            }
            PeerReply::Stored(_) => {
                if let Some(group) = self
                    .calls
                    .get_mut(&call)
                    .and_then(|call| call.stores.take())
                {
                    self.check_group(member, &group);
                }
            }
            PeerReply::Failed(Failure::DiskFailed) => self.report.disk_failed += 1,
            _ => {}
        }
    }
}
