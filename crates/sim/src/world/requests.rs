//! Issues client requests, drives their coordinators and records the responses.

use bytes::Bytes;
#[cfg(feature = "plant")]
use ringwood_node::RangePart;
use ringwood_node::{
    Coordinator, Effect, KeyLocation, Node, NodeError, Payload, PeerReply, PeerRequest, QuorumRead,
    QuorumScan, QuorumWrite, RangeOutcome, RangeQuery, ReplicaRecord, Reply, Tag,
};
use ringwood_protocol::Time;
#[cfg(feature = "plant")]
use ringwood_protocol::quorum::Read;
use ringwood_protocol::quorum::write::{Conflict, Outcome as WriteOutcome};
use ringwood_protocol::quorum::{Failure, Level, Nodes, ReplicaTargets, Write, read, write};
use ringwood_types::{
    Epoch, Hlc, Incarnation, NodeId, Object, PartitionId, RecordHead, Routing, Version,
};

use super::backup::is_task_request;
use super::intents::is_intent_task;
use super::streams::Link;
use super::{
    CALL_PATIENCE, Call, Drive, Event, Message, NAMESPACE, Running, World, group, key_name, key_of,
};
use crate::client;
use crate::history::{Kind, OpId, Page, Terms, Told};
use crate::member::CallId;
use crate::mix::Aim;
#[cfg(feature = "plant")]
use crate::plant::Plant;
use crate::queue::{MILLI, Moment};

/// How often a coordinator checks whether its node has applied a newer epoch.
const LOOK: Moment = 5 * MILLI;

impl World {
    pub(super) fn told(&mut self, call: CallId, reply: PeerReply) {
        #[cfg(feature = "plant")]
        let reply = match reply {
            PeerReply::Range(part) if self.mix.plant == Some(Plant::BoundIgnored) => {
                PeerReply::Range(RangePart {
                    has_more: false,
                    ..part
                })
            }
            reply => reply,
        };
        let Some(Call { op, tag, from, .. }) = self.calls.remove(&call) else {
            return;
        };
        if self.members[from.0].life != from.1 {
            return;
        }
        let now = self.time();
        if let Some(running) = self.running.get_mut(&op) {
            running.drive.told(now, tag, reply);
            self.drive(op);
        }
    }

    pub(super) fn call_over(&mut self, call: CallId) {
        if self.calls.contains_key(&call) {
            self.told(call, PeerReply::Failed(Failure::NoResponse));
        }
    }

    pub(super) fn wake(&mut self, op: OpId) {
        let now = self.time();
        let Some(running) = self.running.get_mut(&op) else {
            return;
        };
        let until = self.members[running.at.0].paused_until;
        if until > self.now {
            self.queue.push(until, Event::Wake { op });
            return;
        }
        running.drive.wake(now);
        self.drive(op);
    }

    /// Drops the coordinators and the tasks of a member that has stopped.
    pub(super) fn drop_work(&mut self, member: usize) {
        self.running.retain(|_, running| running.at.0 != member);
        self.streams.drop_member(member);
        self.drop_tasks(member);
        self.drop_large_tasks(member);
        self.drop_shipping(member);
        self.drop_strong_requests(member);
    }

    /// Executes the effects of a request's coordinator.
    pub(super) fn drive(&mut self, op: OpId) {
        let Some(mut running) = self.running.remove(&op) else {
            return;
        };
        let at = running.at;
        loop {
            match running.drive.poll() {
                None => break,
                Some(Wanted::Ask { to, tag, request }) => self.question(op, at, to, tag, request),
                Some(Wanted::Nothing) => {}
                Some(Wanted::Told(told)) => self.end(op, told),
                Some(Wanted::Answered(reply)) if is_task_request(op) => {
                    self.reply_to_task(op, reply);
                }
                Some(Wanted::Answered(reply)) if self.history.batches.contains_key(&op) => {
                    self.answered_batch(at.0, op, reply);
                }
                Some(Wanted::Listed { keys, up_to }) => self.listed(op, &keys, up_to.as_deref()),
                Some(Wanted::Answered(reply)) => {
                    let told = match self.history.kept.contains_key(&op) {
                        true => self.answered_kept(op, reply),
                        false => self.answered_plain(op, reply),
                    };
                    self.end(op, told);
                }
                Some(Wanted::Renew(partition, epoch)) => {
                    let look = Event::Look {
                        op,
                        partition,
                        epoch,
                    };
                    self.queue.push(self.now + LOOK, look);
                }
            }
        }
        if let Some(deadline) = running.drive.next_deadline() {
            let deadline = deadline.micros().max(self.now + 1);
            self.queue.push(deadline, Event::Wake { op });
            self.running.insert(op, running);
        }
    }

    /// Resumes a coordinator if its node has applied `epoch`, and otherwise schedules another
    /// check.
    pub(super) fn renew(&mut self, op: OpId, partition: PartitionId, epoch: Epoch) {
        let Some(Running { at, .. }) = self.running.get(&op) else {
            return;
        };
        let targets = self.members[at.0]
            .serving()
            .and_then(|node| node.placement().targets(partition));
        let now = self.time();
        match targets.filter(|targets| targets.replicas().epoch() >= epoch) {
            Some(targets) => {
                if let Some(running) = self.running.get_mut(&op) {
                    running.drive.renewed(now, partition, targets);
                    self.drive(op);
                }
            }
            None => {
                let look = Event::Look {
                    op,
                    partition,
                    epoch,
                };
                self.queue.push(self.now + LOOK, look);
            }
        }
    }

    pub(super) fn question(
        &mut self,
        op: OpId,
        at: (usize, u64),
        to: NodeId,
        tag: Tag,
        request: PeerRequest,
    ) {
        self.next_call += 1;
        let call = CallId(self.next_call);
        self.check_stays_local(op, to);
        // The history, which these checks need, has only the requests of clients.
        let mut stores = None;
        if is_intent_task(op) {
            self.note_delivery(call, &request);
        } else if !is_task_request(op) {
            self.note_minting(call, op, &request);
            self.note_intent(op, &request);
            stores = group::stored(&request);
        }
        #[cfg(feature = "plant")]
        let request = self.planted_question(op, request);
        self.calls.insert(
            call,
            Call {
                op,
                tag,
                from: at,
                stores,
            },
        );
        self.queue
            .push(self.now + CALL_PATIENCE, Event::CallOver { call });
        match (at.0, self.address(at.0, to)) {
            (_, None) => {}
            (from, Some(to)) if self.mix.streams && from != to => {
                self.push_to_stream((from, to), call, request, tag.is_spare());
            }
            (from, Some(to)) => self.send_alone((from, to), call, request),
        }
    }

    /// Sends a request to a replica outside a batch.
    pub(super) fn send_alone(&mut self, (from, to): Link, call: CallId, request: PeerRequest) {
        let message = Message::Question {
            call,
            from,
            request,
        };
        self.send(from, to, message);
    }

    pub(super) fn ask(&mut self, client: usize) {
        if self.finishing {
            return;
        }
        let (_, key, kind) = client::next(&self.random, self.mix.keys);
        let (key, kind, kept) = match self.scanning[client] {
            Some(_) => (key, Kind::Scan, None),
            None if self.random.chance(0.4) => {
                let (key, kind, kept) = self.draw_kept(client);
                (key, kind, Some(kept))
            }
            None => (
                key,
                client::with_rests(&self.mix, self.now, key, kind),
                None,
            ),
        };
        let members = self.members.iter().enumerate();
        let members: Vec<usize> = members
            .filter(|(_, one)| !one.is_spare)
            .map(|(at, _)| at)
            .collect();
        let at = match self.mix.isolates_holder() && kind == Kind::Put && kept.is_none() {
            true => self.mix.members - 1,
            false => *self.random.pick(&members),
        };
        let may_be_sloppy = kept.is_none() && matches!(kind, Kind::Put | Kind::Delete);
        // After the faults every request must succeed, even if only two nodes remain.
        let replicas = if self.healing { 2 } else { 3 };
        let terms = client::terms(&self.random, &self.mix, replicas, (kind, may_be_sloppy));
        let op = self.history.begin(key, kind, terms, self.now);
        self.history.kept.extend(kept.map(|kept| (op, kept)));
        self.draw_ttl(op);
        self.draw_batch(op);
        if kind == Kind::Scan {
            let after = self.scanning[client].take();
            let page = Page {
                after: after.map(|(key, _)| key),
                reverse: after.map_or_else(|| self.random.chance(0.5), |(_, reverse)| reverse),
                keys_only: self.random.chance(0.3),
                ..Page::default()
            };
            self.history.pages.insert(op, page);
        }
        self.waiting[client] = Some(op);
        self.queue
            .push(self.now + client::PATIENCE, Event::GiveUp { client, op });
        if self.members[at].paused_until <= self.now {
            self.coordinate_at(at, op, key, kind);
        }
    }

    /// Starts a request with member `at` as its coordinator.
    pub(super) fn coordinate_at(&mut self, at: usize, op: OpId, key: u64, kind: Kind) {
        self.members[at].show(self.now);
        let Some(node) = self.members[at].serving().cloned() else {
            self.end(op, Told::NotApplied);
            return;
        };
        self.note_region_start(at, &node, op);
        let drive = match self.history.kept.contains_key(&op) {
            true => self.coordinate_kept(&node, op),
            false if self.history.batches.contains_key(&op) => self.coordinate_batch(&node, op),
            false if self.meets_ttl(op) || self.needs_node(op) => self.coordinate_plain(&node, op),
            false => Ok(self.coordinate(&node, op, key, kind)),
        };
        let drive = match drive {
            Ok(drive) => drive,
            Err(told) => return self.end(op, told),
        };
        let at = (at, self.members[at].life);
        self.running.insert(op, Running { at, drive });
        self.drive(op);
    }

    /// Whether the node must interpret a request's consistency options, or may coalesce it. The
    /// final reads bypass the node because they must return tombstones too.
    fn needs_node(&self, op: OpId) -> bool {
        let op = self.history.op(op);
        let is_special = self.mix.coalesces || op.terms != Terms::of(Level::Quorum);
        op.kind != Kind::Scan && is_special && !self.finishing && !self.bypasses_node(op)
    }

    pub(super) fn coordinate(&mut self, node: &Node, op: OpId, key: u64, kind: Kind) -> Drive {
        let me = node.identity().node;
        let name = key_name(key);
        let view = node.view().expect("it was told");
        let (partition, replicas) = view.route(&name, Routing::WholeKey);
        let targets = node.placement().targets(partition).expect("it was told");
        let deadline = self.time().after(std::time::Duration::from_millis(2500));
        let place = KeyLocation {
            namespace: NAMESPACE,
            partition,
            key: name,
        };
        match kind {
            Kind::Get => {
                let monotonic = self.healing || self.random.chance(0.5);
                self.history.terms_mut(op).monotonic = monotonic;
                #[cfg(feature = "plant")]
                let monotonic = monotonic && self.mix.plant != Some(Plant::ReadNotMonotonic);
                let best = match replicas.contains(me) {
                    true => Nodes::of(&[me]),
                    false => Nodes::default(),
                };
                let request = read::Request {
                    targets,
                    best,
                    level: self.history.op(op).terms.level,
                    monotonic,
                    digests: false,
                    deadline,
                };
                let tuning = read::Tuning::default();
                #[cfg(feature = "plant")]
                if let Some(Plant::Coordinator(plant)) = self.mix.plant {
                    let machine = Read::with_plant(request, tuning, self.time(), plant);
                    return Drive::Read(Box::new(QuorumRead::of(machine, place)));
                }
                Drive::Read(Box::new(QuorumRead::new(
                    request,
                    tuning,
                    self.time(),
                    place,
                )))
            }
            Kind::Scan => Drive::Scan(Box::new(self.scan(node, op))),
            Kind::Put | Kind::Delete | Kind::Count => {
                let level = self.history.op(op).terms.level;
                let request = write::Request {
                    me,
                    targets,
                    conflict: Conflict::LastWriteWins,
                    level,
                    order: level,
                    sloppy: false,
                    fallbacks: Nodes::default(),
                    context: Hlc::ZERO,
                    hybrid: node.hybrid_time(node.now()),
                    deadline,
                    seed: op.0,
                };
                let payload = match kind {
                    Kind::Put => Payload::Put {
                        value: Bytes::copy_from_slice(&op.0.to_le_bytes()),
                        content_type: String::new(),
                        deadline: None,
                    },
                    _ => Payload::Delete,
                };
                let tuning = write::Tuning::default();
                let stores_hints = node.placement().stores_data();
                #[cfg(feature = "plant")]
                if let Some(Plant::Coordinator(plant)) = self.mix.plant {
                    let machine = Write::with_plant(request, tuning, self.time(), plant);
                    let machine = machine.storing_hints(stores_hints);
                    return Drive::Write(Box::new(QuorumWrite::of(machine, place, payload)));
                }
                let machine = Write::new(request, tuning, self.time()).storing_hints(stores_hints);
                // Treat the value as a large one, which other regions get only by shipping.
                let write = QuorumWrite::of(machine, place, payload).shipping_values_from(1);
                Drive::Write(Box::new(write))
            }
        }
    }

    fn scan(&self, node: &Node, op: OpId) -> QuorumScan {
        let Page {
            after,
            reverse,
            keys_only,
            ..
        } = self.history.pages[&op];
        let after = after.map(key_name);
        let view = node.view().expect("it was told");
        let (lower, upper) = match (after, reverse) {
            (None, _) => (Bytes::new(), None),
            (after, true) => (Bytes::new(), after),
            (Some(after), false) => ([&after, &b"\0"[..]].concat().into(), None),
        };
        let page = RangeQuery {
            me: node.identity().node,
            namespace: NAMESPACE,
            ring: view.ring(),
            routing: Routing::WholeKey,
            level: self.history.op(op).terms.level,
            lower,
            upper,
            reverse,
            keys_only,
            limit: 1 + self.random.index(3),
            len_max: 1 << 20,
            now: node.now(),
            deadline: self.time().after(std::time::Duration::from_millis(2500)),
        };
        let partitions = view.ring().partitions().iter();
        #[cfg(feature = "plant")]
        let partitions = {
            let left_out = usize::from(self.mix.plant == Some(Plant::PartitionLeftOut));
            partitions.skip(left_out)
        };
        let targets = |partition| {
            let targets = node.placement().targets(partition).expect("it was told");
            (partition, targets)
        };
        let scan = QuorumScan::new(page, partitions.map(targets), self.time());
        match self.mix.page_skips_max {
            0 => scan,
            skips_max => scan.with_skips_max(skips_max),
        }
    }

    fn listed(&mut self, op: OpId, keys: &[(Bytes, ReplicaRecord)], up_to: Option<&[u8]>) {
        let version =
            |found: &ReplicaRecord| RecordHead::decode(&found.record).expect("a record").version;
        if !self.history.pages[&op].keys_only {
            keys.iter()
                .for_each(|(key, found)| self.check_listed_value(key_of(key), found));
        }
        let page = self.history.pages.get_mut(&op).expect("it was begun");
        page.keys = keys
            .iter()
            .map(|(key, found)| (key_of(key), version(found)))
            .collect();
        page.up_to = up_to.map(key_of);
        self.report.empty_pages += u64::from(keys.is_empty() && up_to.is_some());
        let next = page.up_to.map(|last| (last, page.reverse));
        if let Some(client) = self.waiting.iter().position(|one| *one == Some(op)) {
            self.scanning[client] = next;
        }
        self.end(op, Told::Listed);
    }

    /// Invariant 23: a scan lists each version with the value that was written.
    fn check_listed_value(&mut self, key: u64, found: &ReplicaRecord) {
        let object = Object::decode(&found.record, found.deadline).expect("a record");
        let listed = object.latest().expect("it has a value");
        let source = self.history.versions(key).get(&listed.version);
        if source.is_some_and(|source| source.0.to_le_bytes() != listed.value[..]) {
            let what = format!("a scan lists {listed:?}, which {source:?} did not write");
            self.broken.get_or_insert((23, what));
        }
    }

    pub(super) fn give_up(&mut self, client: usize, op: OpId) {
        if self.waiting[client] != Some(op) {
            return;
        }
        // In runs with long faults, keep waiting for a paused coordinator. This tests responses
        // based on replies from before the pause.
        let running = self.running.get(&op).filter(|_| self.mix.long > 0.0);
        match running.map(|running| self.members[running.at.0].paused_until) {
            Some(until) if until > self.now => {
                self.queue
                    .push(until + CALL_PATIENCE, Event::GiveUp { client, op });
            }
            _ => self.end(op, Told::Nothing),
        }
    }

    /// Records an acknowledged write, for which `hints` hints were stored. Without hints, a sloppy
    /// write is as strict as its level.
    pub(super) fn applied(&mut self, op: OpId, version: Version, hints: usize) -> Told {
        // The version of an ownerless write has no dot yet.
        let is_ownerless = version.dot.incarnation == Incarnation::new(0);
        let terms = self.history.terms_mut(op);
        (terms.sloppy, terms.ownerless) = (terms.sloppy && hints > 0, is_ownerless);
        self.report.ownerless += u64::from(is_ownerless);
        self.report.weak += u64::from(!self.history.op(op).is_strict());
        Told::Applied(version)
    }

    pub(super) fn end(&mut self, op: OpId, told: Told) {
        let told = match (told, self.history.op(op).kind) {
            (Told::NotApplied, Kind::Get | Kind::Scan) => Told::Refused,
            _ => told,
        };
        if !self.history.end(op, told, self.now) {
            return;
        }
        self.note_region_end(op);
        // Items without their own response get the outcome of the batch.
        for item in self.history.batches.get(&op).cloned().unwrap_or_default() {
            self.end(
                item,
                if told == Told::Refused {
                    Told::NotApplied
                } else {
                    told
                },
            );
        }
        self.trace(op, told);
        self.tell_op(op);
        if let Some(client) = self.waiting.iter().position(|one| *one == Some(op)) {
            self.waiting[client] = None;
            let is_open = matches!(told, Told::Unknown | Told::Nothing)
                || self.hits(Aim::CountsRepeated, 1.0);
            if is_open && self.history.op(op).kind == Kind::Count {
                self.uncertain[client] = Some(op);
            }
            let (wait, ..) = client::next(&self.random, self.mix.keys);
            self.queue.push(self.now + wait, Event::Ask { client });
        }
    }

    pub(super) fn trace(&mut self, op: OpId, told: Told) {
        let line = format!("{} {op:?} {told:?}", self.now);
        for byte in line.bytes() {
            self.report.trace =
                (self.report.trace ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Returns the current monotonic time, which is the same on all nodes.
    pub(super) fn time(&self) -> Time {
        Time::from_micros(self.now)
    }
}

enum Wanted {
    Ask {
        to: NodeId,
        tag: Tag,
        request: PeerRequest,
    },
    /// A background task has finished.
    Nothing,
    Told(Told),
    Listed {
        keys: Vec<(Bytes, ReplicaRecord)>,
        up_to: Option<Bytes>,
    },
    Answered(Result<Reply, NodeError>),
    Renew(PartitionId, Epoch),
}

impl Drive {
    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        match self {
            Self::Write(write) => write.on_reply(now, tag, reply),
            Self::Read(read) => read.on_reply(now, tag, reply),
            Self::Scan(scan) => scan.on_reply(now, tag, reply),
            Self::Intent(task) => task.on_reply(now, tag, reply),
            Self::Step(step) => step.on_reply(now, tag, reply),
        }
    }

    fn wake(&mut self, now: Time) {
        match self {
            Self::Write(write) => write.wake(now),
            Self::Read(read) => read.wake(now),
            Self::Scan(scan) => scan.wake(now),
            Self::Intent(task) => task.wake(now),
            Self::Step(step) => step.wake(now),
        }
    }

    fn renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        match self {
            Self::Write(write) => write.on_renewed(now, partition, targets),
            Self::Read(read) => read.on_renewed(now, partition, targets),
            Self::Scan(scan) => scan.on_renewed(now, partition, targets),
            Self::Intent(task) => task.on_renewed(now, partition, targets),
            Self::Step(step) => step.on_renewed(now, partition, targets),
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        match self {
            Self::Write(write) => write.next_deadline(),
            Self::Read(read) => read.next_deadline(),
            Self::Scan(scan) => scan.next_deadline(),
            Self::Intent(task) => task.next_deadline(),
            Self::Step(step) => step.next_deadline(),
        }
    }

    fn poll(&mut self) -> Option<Wanted> {
        Some(match self {
            Self::Write(write) => wanted(write.poll_effect()?, |outcome| {
                Wanted::Told(match outcome {
                    WriteOutcome::Applied { version, .. } => Told::Applied(version),
                    WriteOutcome::NotApplied { .. } => Told::NotApplied,
                    WriteOutcome::Unknown {
                        why: write::WriteFailure::Contended,
                        ..
                    } => Told::Contended,
                    WriteOutcome::Unknown { .. } => Told::Unknown,
                })
            }),
            Self::Read(read) => wanted(read.poll_effect()?, |outcome| {
                Wanted::Told(match outcome {
                    read::Outcome::Read { state, .. } => {
                        Told::Read(state.latest().map(|(version, _)| version))
                    }
                    read::Outcome::Refused { .. } => Told::Refused,
                })
            }),
            Self::Intent(task) => wanted(task.poll_effect()?, |()| Wanted::Nothing),
            Self::Step(step) => wanted(step.poll_effect()?, Wanted::Answered),
            Self::Scan(scan) => wanted(scan.poll_effect()?, |outcome| match outcome {
                RangeOutcome::Page { keys, up_to } => Wanted::Listed { keys, up_to },
                RangeOutcome::Refused(_) => Wanted::Told(Told::Refused),
            }),
        })
    }
}

fn wanted<O>(effect: Effect<O>, told: impl FnOnce(O) -> Wanted) -> Wanted {
    match effect {
        Effect::Send { to, tag, request } => Wanted::Ask { to, tag, request },
        Effect::Renew { partition, epoch } => Wanted::Renew(partition, epoch),
        Effect::Reply(outcome) => told(outcome),
    }
}
