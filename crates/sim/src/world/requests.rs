//! Issues client requests, starts their coordinators and records the responses.

use std::time::Duration;

use bytes::Bytes;
use ringwood_node::{
    KeyLocation, KeyState, Node, Payload, QuorumRead, QuorumScan, QuorumWrite, RangeOutcome,
    RangeQuery, ReplicaRecord,
};
use ringwood_protocol::Time;
#[cfg(feature = "plant")]
use ringwood_protocol::quorum::Read;
use ringwood_protocol::quorum::write::{Conflict, Outcome as WriteOutcome};
use ringwood_protocol::quorum::{Level, Nodes, Write, read, write};
use ringwood_protocol::topology::Feature;
use ringwood_types::{Hlc, Incarnation, Object, RecordHead, Routing, Version};

use super::backup::is_task_request;
use super::{CALL_PATIENCE, Drive, Event, NAMESPACE, Outcome, World, key_name, key_of};
use crate::client;
use crate::history::{Kind, OpId, Page, Terms, Told};
use crate::mix::Aim;
#[cfg(feature = "plant")]
use crate::plant::Plant;

/// The timeout of a client's request at its coordinator.
const TIMEOUT: Duration = Duration::from_millis(2500);

impl World {
    /// Drops the coordinators and the tasks of a member that has stopped.
    pub(super) fn drop_work(&mut self, member: usize) {
        self.running.retain(|_, at| *at != member);
        self.lanes.drop_member(member);
        self.waiting_reads.drop_member(member);
        self.streams.drop_member(member);
        self.drop_tasks(member);
        self.drop_large_tasks(member);
        self.drop_shipping(member);
        self.drop_strong_requests(member);
    }

    /// Records the outcome of a request that member `at` has coordinated.
    pub(super) fn on_outcome(&mut self, at: usize, op: OpId, outcome: Outcome) {
        self.running.remove(&op);
        match outcome {
            Outcome::Nothing => {}
            Outcome::Told(told) => self.end(op, told),
            Outcome::Listed { keys, up_to } => self.listed(op, &keys, up_to.as_deref()),
            Outcome::Answered(reply) if is_task_request(op) => self.reply_to_task(op, reply),
            Outcome::Answered(reply) if self.history.batches.contains_key(&op) => {
                self.answered_batch(at, op, reply);
            }
            Outcome::Answered(reply) => {
                let told = match self.history.kept.contains_key(&op) {
                    true => self.answered_kept(op, reply),
                    false => self.answered_plain(op, reply),
                };
                self.end(op, told);
            }
        }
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
        self.running.insert(op, at);
        let (request, now, until) = ((at, op), self.time(), self.time().after(TIMEOUT));
        match drive {
            Drive::Write(write) => self.run_coordinator(request, *write, until, write_outcome),
            Drive::Read(read) => self.run_coordinator(request, *read, until, read_outcome),
            Drive::Scan(scan) => self.run_coordinator(request, *scan, until, scan_outcome),
            Drive::Key(key) => self.continue_key_op(request, key.coalesce(now, until), until),
            Drive::Batch(batch) => {
                self.run_coordinator(request, batch.begin(now, until), until, Outcome::Answered);
            }
        }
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
        let deadline = self.time().after(TIMEOUT);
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
                    digests: node.supports(Feature::ConditionalReads),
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
            deadline: self.time().after(TIMEOUT),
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
        match running.map(|&at| self.members[at].paused_until) {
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

fn write_outcome(outcome: WriteOutcome) -> Outcome {
    Outcome::Told(match outcome {
        WriteOutcome::Applied { version, .. } => Told::Applied(version),
        WriteOutcome::NotApplied { .. } => Told::NotApplied,
        WriteOutcome::Unknown {
            why: write::WriteFailure::Contended,
            ..
        } => Told::Contended,
        WriteOutcome::Unknown { .. } => Told::Unknown,
    })
}

fn read_outcome(outcome: read::Outcome<KeyState>) -> Outcome {
    Outcome::Told(match outcome {
        read::Outcome::Read { state, .. } => Told::Read(state.latest().map(|(version, _)| version)),
        read::Outcome::Refused { .. } => Told::Refused,
    })
}

fn scan_outcome(outcome: RangeOutcome) -> Outcome {
    match outcome {
        RangeOutcome::Page { keys, up_to } => Outcome::Listed { keys, up_to },
        RangeOutcome::Refused(_) => Outcome::Told(Told::Refused),
    }
}
