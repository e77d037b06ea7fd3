//! A client's request about keys of one partition that has replicas on other nodes: checked, begun, and answered
//! as a node answers.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_lsm::Slice;
use ringwood_protocol::Time;
use ringwood_protocol::causality::mint::SIBLINGS_MAX;
use ringwood_protocol::coordinator::write::Conflict;
use ringwood_protocol::coordinator::{
    Failure, Level, Nodes, REPLICAS_MAX, ReplicaSet, Standing, Write, read, write,
};
use ringwood_types::{ContextToken, Hlc, Kind, NodeId, Object, PartitionId, RecordError, Version};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{About, Coordinate, Effect, KeyState, Place, ReadOf, Tag, WriteOf, Writes};
use crate::error::{NodeError, Outcome, ReplicasError, ReplicasWhy};
use crate::eventual::replica::{Found, Payload, PeerReply};
use crate::namespace::Namespace;
use crate::node::Node;
use crate::node::slow_peers::Work;
use crate::replica_acks::Answered;
use crate::request::context_token;
use crate::request::siblings::{Change, entries};
use crate::request::{Consistency, KeyReply, Reply};
use crate::storage::{Entry, in_group};

/// A request about keys of one partition that goes over its replicas: it was checked, and nothing was done yet.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct Replicated {
    node: Node,
    standing: Standing,
    namespace: Arc<Namespace>,
    partition: PartitionId,
    consistency: Consistency,
    wanted: Wanted,
}

/// What is wanted.
#[derive(Debug)]
pub(crate) enum Wanted {
    /// The value of this key.
    Read(Bytes),
    /// That this is written.
    Write {
        writes: Writes,
        /// The time of what the client has read.
        context: Hlc,
    },
    /// That a key where concurrent writes stay is changed.
    Change { key: Bytes, change: Change },
}

impl Replicated {
    pub(crate) fn new(
        node: Node,
        standing: Standing,
        (namespace, partition): (Arc<Namespace>, PartitionId),
        consistency: Consistency,
        wanted: Wanted,
    ) -> Self {
        Self {
            node,
            standing,
            namespace,
            partition,
            consistency,
            wanted,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Begins it; the client is answered by `deadline`.
    #[must_use]
    pub fn begin(self, now: Time, deadline: Time) -> OverReplicas {
        let Self {
            node,
            standing,
            namespace,
            partition,
            consistency,
            wanted,
        } = self;
        let asked = Asked {
            of: standing.replicas().nodes().len(),
            node,
            namespace,
            partition,
            consistency,
            deadline,
        };
        let mut next = None;
        let machine = match wanted {
            Wanted::Read(key) => Machine::Read(asked.read(standing, key, now)),
            Wanted::Write { writes, context } => {
                Machine::Write(asked.write(standing, writes, context, now))
            }
            Wanted::Change { key, change } => {
                let conflicts = asked.namespace.policy().conflicts;
                let is_strict = consistency.write.of(REPLICAS_MAX) != Ok(1);
                let changing = Changing { key, change };
                match changing.change.reads_first(conflicts, is_strict) {
                    true => {
                        let key = changing.key.clone();
                        next = Some(changing);
                        Machine::Read(asked.read(standing, key, now))
                    }
                    false => Machine::Write(asked.change(standing, &changing, None, now)),
                }
            }
        };
        OverReplicas {
            asked,
            machine,
            next,
            counted: None,
            now,
        }
    }
}

/// How many must vouch that nothing later was there: as many as there are copies, but no more than it takes.
/// With fewer than a quorum of copies, the order of writes is not promised.
fn order(copies: Level, replicas: &ReplicaSet) -> Level {
    let number = |level: Level| level.of(replicas.nodes().len()).ok();
    match number(copies) < number(Level::Quorum) {
        true => copies,
        false => Level::Quorum,
    }
}

/// The coordinator of a client's request about keys of one partition: answers as the node does.
pub struct OverReplicas {
    asked: Asked,
    machine: Machine,
    /// What is written once it is known what is there.
    next: Option<Changing>,
    /// What was there of a counter that is to tell what it says.
    counted: Option<Object>,
    /// When it last heard of anything.
    now: Time,
}

/// What its answer tells beside what the machine knows, and how it asks.
struct Asked {
    node: Node,
    namespace: Arc<Namespace>,
    partition: PartitionId,
    consistency: Consistency,
    deadline: Time,
    /// Replicas that there are.
    of: usize,
}

/// A change on its way.
struct Changing {
    key: Bytes,
    change: Change,
}

enum Machine {
    Read(ReadOf),
    Write(WriteOf),
}

impl Asked {
    fn read(&self, standing: Standing, key: Bytes, now: Time) -> ReadOf {
        let me = self.node.identity().node;
        let level = self.consistency.read;
        let is_replica = standing.replicas().contains(me);
        let request = read::Request {
            standing: standing.but_slow(|node| self.node.is_slow(node, Work::Read)),
            best: Nodes::of(is_replica.then_some(me).as_slice()),
            level,
            // Free where the answers agree; and with one answer nobody asked for more than that.
            monotonic: level.of(REPLICAS_MAX) != Ok(1),
            digests: false,
            deadline: self.deadline,
        };
        let place = Place {
            namespace: self.namespace.id(),
            partition: self.partition,
            key,
        };
        ReadOf::new(request, read::Tuning::default(), now, place)
    }

    fn write(&self, standing: Standing, writes: Writes, context: Hlc, now: Time) -> WriteOf {
        let (node, level) = (&self.node, self.consistency.write);
        let me = node.identity().node;
        let hybrid = node.hybrid_time(node.now());
        let sloppy = self.consistency.sloppy == Some(true);
        let fallbacks = match sloppy {
            true => node.fallbacks(self.partition),
            false => Nodes::default(),
        };
        let request = write::Request {
            me,
            standing: standing.but_slow(|one| node.is_slow(one, Work::Write)),
            conflict: match self.namespace.policy().conflicts.keeps_siblings() {
                true => Conflict::Siblings,
                false => Conflict::LastWriteWins,
            },
            level,
            order: order(level, standing.replicas()),
            sloppy,
            fallbacks,
            context,
            hybrid,
            deadline: self.deadline,
            seed: hybrid.to_bits() ^ me.get(),
        };
        let tuning = write::Tuning::default();
        let machine = match self.minter_of(&writes) {
            Some(minter) => Write::by(minter, request, tuning, now),
            None => Write::new(request, tuning, now),
        };
        let place = (self.namespace.id(), self.partition);
        WriteOf::of_writes(machine, place, writes)
    }

    /// The replica that counts what has an id: the one that its client names, or else the same for everybody who asks while
    /// the replicas are the same (rendezvous hashing).
    fn minter_of(&self, writes: &Writes) -> Option<NodeId> {
        let Writes::Sibling { draft, .. } = writes else {
            return None;
        };
        let id = draft.id?.to_le_bytes();
        let actors = self.node.shared.actors(self.partition).ok()?;
        let first = actors.into_iter().max_by_key(|&(node, actor)| {
            (
                draft.actor == Some(actor),
                xxh3_64_with_seed(&id, node.get()),
            )
        });
        first.map(|(node, _)| node)
    }

    fn change(
        &self,
        standing: Standing,
        changing: &Changing,
        known: Option<&Object>,
        now: Time,
    ) -> WriteOf {
        let conflicts = self.namespace.policy().conflicts;
        let writes = Writes::Sibling {
            key: changing.key.clone(),
            draft: Box::new(changing.change.draft(conflicts, known)),
            object: Bytes::new(),
        };
        self.write(standing, writes, Hlc::ZERO, now)
    }

    fn found(&self, read: &ReadOf, outcome: read::Outcome<KeyState>) -> Result<Reply, NodeError> {
        match outcome {
            read::Outcome::Read { state, answered } => {
                let answered = self.answered(answered);
                let reply = match (state.latest(), state.object()) {
                    (Some((version, found)), _) => self.entry(version, found, answered)?,
                    (None, Some(object)) => self.siblings(read.key(), object, &answered),
                    (None, None) => KeyReply::Missing {
                        context: None,
                        answered,
                    },
                };
                Ok(Reply::Key(reply))
            }
            read::Outcome::Refused { why, answered, .. } => {
                let why = ReplicasWhy::Read(why);
                Err(self.error(why, Outcome::NotApplied, answered, read.failures()))
            }
        }
    }

    /// What is stored last, unless it is a tombstone, or has expired.
    fn entry(
        &self,
        version: Version,
        found: &Found,
        answered: Answered,
    ) -> Result<KeyReply, NodeError> {
        let (namespace, partition) = (self.namespace.id(), self.partition);
        let is_over = found
            .deadline
            .is_some_and(|deadline| deadline <= self.node.now());
        let record = Slice::from_owner(found.record.clone());
        let entry = Entry::decode((namespace, partition), record, found.deadline)
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        Ok(match entry.filter(|_| !is_over) {
            Some(entry) => {
                self.node.shared.counters.keys_found.add(1);
                KeyReply::Entry(entry.answered_by(answered))
            }
            None => KeyReply::Missing {
                context: Some(ContextToken::new(namespace, partition, version.time)),
                answered,
            },
        })
    }

    fn siblings(&self, key: &Bytes, object: &Object, answered: &Answered) -> KeyReply {
        let (node, place) = (&self.node, (&*self.namespace, self.partition));
        let secret = &node.identity().secret;
        let (context, mut entries) = entries(secret, place, key, object, node.now());
        for entry in &mut entries {
            *entry = entry.clone().answered_by(answered.clone());
        }
        let counters = &self.node.shared.counters;
        match entries.len() {
            0 => KeyReply::Missing {
                context: Some(context),
                answered: answered.clone(),
            },
            1 => {
                counters.keys_found.add(1);
                KeyReply::Entry(entries.remove(0))
            }
            _ => {
                counters.keys_found.add(1);
                counters.siblings_found.add(1);
                KeyReply::Siblings(entries)
            }
        }
    }

    /// What a change is answered with that has become `version`, among all that its minter holds of the key.
    fn changed(
        &self,
        key: &Bytes,
        version: Version,
        object: &Bytes,
        counted: Option<&Object>,
        answered: Answered,
    ) -> Result<KeyReply, NodeError> {
        let partition = self.partition;
        let damaged = |cause| NodeError::DamagedRecord { partition, cause };
        let object = Object::decode(object, None).map_err(damaged)?;
        if let Some(before) = counted {
            let mut all = before.clone();
            all.join(&object);
            return Ok(self.siblings(key, &all, &answered));
        }
        self.note_crowd(key, object.siblings().len());
        let written = object.get(version.dot);
        let written = written.ok_or(damaged(RecordError::Object))?;
        let context = object.context_of(version.dot).unwrap_or_default();
        let secret = &self.node.identity().secret;
        let context = context_token::give_out(secret, &self.namespace, partition, key, context);
        Ok(match written.kind {
            Kind::Tombstone => KeyReply::Deleted {
                version,
                context,
                answered,
            },
            Kind::Live | Kind::Counted => KeyReply::Stored {
                version,
                context,
                deadline: written.deadline,
                answered,
            },
        })
    }

    fn written(
        &self,
        write: &WriteOf,
        counted: Option<&Object>,
        outcome: write::Outcome,
    ) -> Result<Reply, NodeError> {
        if write.was_minted_again() {
            self.node.shared.counters.writes_minted_again.add(1);
        }
        let (why, outcome, copies) = match outcome {
            write::Outcome::Applied { version, copies } => {
                let place = (self.namespace.id(), self.partition);
                let answered = self.answered(copies.nodes).and_hints(copies.hints);
                let reply = |payload: &Payload, version| {
                    KeyReply::of_write(place, &payload.written(version), answered.clone())
                };
                return Ok(match write.writes() {
                    Writes::Key(_, payload) => Reply::Key(reply(payload, version)),
                    Writes::Sibling { key, object, .. } => {
                        Reply::Key(self.changed(key, version, object, counted, answered)?)
                    }
                    Writes::Group(writes) => {
                        let writes = writes.iter().zip(in_group(version, writes.len()));
                        let replies =
                            writes.map(|((_, payload), version)| Ok(reply(payload, version)));
                        Reply::Batch(replies.collect())
                    }
                });
            }
            write::Outcome::NotApplied { why } => (why, Outcome::NotApplied, 0),
            write::Outcome::Unknown { why, copies } => (why, Outcome::Unknown, copies.nodes.len()),
        };
        self.node.shared.counters.writes_failed.add(1);
        Err(self.error(ReplicasWhy::Write(why), outcome, copies, write.failures()))
    }

    /// Warns before writes are refused, and ever more seldom.
    fn note_crowd(&self, key: &[u8], values: usize) {
        if values <= SIBLINGS_MAX / 4 {
            return;
        }
        let crowded = &self.node.shared.counters.siblings_crowded;
        crowded.add(1);
        if crowded.get().is_power_of_two() {
            tracing::warn!(
                namespace = %self.namespace.name(), key = %key.escape_ascii(), values, limit = SIBLINGS_MAX,
                "a key has many concurrent values: read it, and write with the context that comes"
            );
        }
    }

    fn answered(&self, nodes: Nodes) -> Answered {
        let names = nodes.as_slice().iter().map(|&id| self.node.name_of(id));
        Answered::by(names.collect(), self.of)
    }

    fn error(
        &self,
        why: ReplicasWhy,
        outcome: Outcome,
        answered: usize,
        failures: impl Iterator<Item = (NodeId, Failure)>,
    ) -> NodeError {
        let failures: Vec<_> = failures.collect();
        let is_full = |(_, failure): &(NodeId, Failure)| *failure == Failure::TooManyVersions;
        if outcome == Outcome::NotApplied && failures.iter().any(is_full) {
            self.node.shared.counters.siblings_refused.add(1);
            return NodeError::TooManySiblings;
        }
        // Others might count it that were not reached.
        let is_beyond = |(_, failure): &(NodeId, Failure)| *failure == Failure::Overflow;
        if outcome == Outcome::NotApplied && !failures.is_empty() && failures.iter().all(is_beyond)
        {
            return NodeError::CounterOverflow;
        }
        let failures = failures.into_iter();
        let failures = failures.map(|(node, failure)| (self.node.name_of(node), failure));
        self.node.shared.counters.quorum_failures.add(why);
        NodeError::Replicas(Box::new(ReplicasError {
            why,
            outcome,
            answered,
            of: self.of,
            failures: failures.collect(),
        }))
    }
}

impl Coordinate for OverReplicas {
    type Outcome = Result<Reply, NodeError>;

    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        self.now = now;
        match &mut self.machine {
            Machine::Read(read) => read.told(now, tag, reply),
            // What a read had asked that is over by now.
            Machine::Write(_) if matches!(tag.about, About::Read | About::Repair) => {}
            Machine::Write(write) => write.told(now, tag, reply),
        }
    }

    fn wake(&mut self, now: Time) {
        self.now = now;
        match &mut self.machine {
            Machine::Read(read) => read.wake(now),
            Machine::Write(write) => write.wake(now),
        }
    }

    fn renewed(&mut self, now: Time, partition: PartitionId, standing: Standing) {
        self.asked.of = standing.replicas().nodes().len();
        match &mut self.machine {
            Machine::Read(read) => read.renewed(now, partition, standing),
            Machine::Write(write) => write.renewed(now, partition, standing),
        }
    }

    fn abandoned(&mut self, now: Time) {
        match &mut self.machine {
            Machine::Read(read) => read.abandoned(now),
            Machine::Write(write) => write.abandoned(now),
        }
    }

    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        loop {
            let Self {
                asked,
                machine,
                next,
                counted,
                now,
            } = self;
            return Some(match machine {
                Machine::Read(read) => match read.poll_effect()? {
                    Effect::Reply(read::Outcome::Read { state, .. }) if next.is_some() => {
                        let changing = next.take().expect("it was there");
                        let known = state.object().cloned().unwrap_or_default();
                        if let Err(refused) = changing.change.check_known(&asked.namespace, &known)
                        {
                            return Some(Effect::Reply(Err(refused)));
                        }
                        let Some(standing) = asked.node.standing(asked.partition) else {
                            return Some(Effect::Reply(Err(NodeError::NoView)));
                        };
                        let write = asked.change(standing, &changing, Some(&known), *now);
                        *counted = changing.change.counts().then_some(known);
                        *machine = Machine::Write(write);
                        continue;
                    }
                    effect => effect.map(|outcome| asked.found(read, outcome)),
                },
                Machine::Write(write) => {
                    let effect = write.poll_effect()?;
                    effect.map(|outcome| asked.written(write, counted.as_ref(), outcome))
                }
            });
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        match &self.machine {
            Machine::Read(read) => read.next_deadline(),
            Machine::Write(write) => write.next_deadline(),
        }
    }

    fn bytes_held(&self) -> usize {
        match &self.machine {
            Machine::Read(read) => read.bytes_held(),
            Machine::Write(write) => write.bytes_held(),
        }
    }
}
