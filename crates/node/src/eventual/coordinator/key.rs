//! Coordinates a client's read or write within one partition.
//!
//! [`PreparedKeyOp`] is the validated request. [`KeyCoordinator`] runs a quorum read or a quorum
//! write for it. Counter operations, changes of a TTL and some multi-value deletes run a read and then
//! a write that depends on the result. The child module `reply` converts the quorum's outcome into
//! the client's reply, and `ownerless` takes over a sloppy write that no replica accepts.

mod ownerless;
mod reply;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::intents::OwnerlessFailure;
use ringwood_protocol::quorum::write::Conflict;
use ringwood_protocol::quorum::{
    Level, Nodes, REPLICAS_MAX, ReplicaSet, ReplicaTargets, Write, read, write,
};
use ringwood_types::{Hlc, NamespaceId, NodeId, Object, PartitionId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    Coordinator, Effect, KeyLocation, KeyState, QuorumRead, QuorumWrite, RequestKind, Tag, Writes,
    doubts,
};
use crate::error::NodeError;
use crate::eventual::replica::PeerReply;
use crate::namespace::Namespace;
use crate::node::Node;
use crate::node::read_rounds::ReadKey;
use crate::node::slow_peers::OpClass;
use crate::request::siblings::{MultiValueWrite, attach_read};
use crate::request::{Consistency, Reply};
use crate::storage::{CounterRead, NewExpiry};

use ownerless::{OwnerlessWrite, Stalled, Takeover};

/// How long a read that spans regions waits before it asks a further replica. The default is
/// shorter than a round trip between regions, so every such read would ask all replicas.
const WAN_HEDGE: Duration = Duration::from_millis(250);

/// A validated operation on one partition's replicas. Nothing has been sent yet.
#[derive(Debug)]
#[must_use = "the request is not answered yet"]
pub struct PreparedKeyOp {
    node: Node,
    targets: ReplicaTargets,
    namespace: Arc<Namespace>,
    partition: PartitionId,
    consistency: Consistency,
    op: KeyOp,
}

/// The operation to coordinate.
#[derive(Debug)]
pub(crate) enum KeyOp {
    /// Reads this key.
    Read(Bytes),
    /// Writes last-write-wins keys.
    Write {
        writes: Writes,
        /// The timestamp of the version that the client has read.
        context: Hlc,
    },
    /// Writes a multi-value key.
    MultiValue { key: Bytes, change: MultiValueWrite },
    /// Reads a key, and extends its live versions to this expiry time.
    Expire {
        key: Bytes,
        deadline: Option<UnixMillis>,
    },
}

impl PreparedKeyOp {
    pub(crate) fn new(
        node: Node,
        targets: ReplicaTargets,
        (namespace, partition): (Arc<Namespace>, PartitionId),
        consistency: Consistency,
        op: KeyOp,
    ) -> Self {
        Self {
            node,
            targets,
            namespace,
            partition,
            consistency,
            op,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the namespace of the key.
    #[must_use]
    #[inline]
    pub fn namespace_id(&self) -> NamespaceId {
        self.namespace.id()
    }

    /// Returns whether the key belongs to a large value.
    #[must_use]
    pub fn is_for_chunks(&self) -> bool {
        self.namespace.holds_chunks()
    }

    /// Describes this operation if it is a read that needs other nodes. A read that this node
    /// answers alone costs less than waiting for another read.
    pub(crate) fn shareable_read(&self) -> Option<ReadKey<'_>> {
        let KeyOp::Read(key) = &self.op else {
            return None;
        };
        let level = self.consistency.read;
        let targets = self.targets.for_read(level);
        let replicas = targets.replicas();
        let is_local = level.of(replicas.nodes().len()) == Ok(1)
            && !replicas.spans_regions()
            && replicas.contains(self.node.identity().node);
        (!is_local).then(|| ReadKey {
            namespace: self.namespace.id(),
            key,
            level,
        })
    }

    /// Looks up the replicas and their health again, after the operation has waited.
    pub(crate) fn refresh_targets(&mut self) {
        if let Some(targets) = self.node.placement().targets(self.partition) {
            self.targets = targets;
        }
    }

    /// Starts the coordinator, which replies by `deadline`.
    #[must_use]
    pub fn begin(self, now: Time, deadline: Time) -> KeyCoordinator {
        let Self {
            node,
            targets,
            namespace,
            partition,
            consistency,
            op,
        } = self;
        let mut cx = Context {
            obstacle: None,
            replicas: *targets.replicas(),
            node,
            namespace,
            partition,
            consistency,
            deadline,
        };
        let (mut next, mut expiry, mut takeover) = (None, None, None);
        let phase = match op {
            KeyOp::Read(key) => Phase::Read(cx.read(targets, key, now)),
            KeyOp::Expire { key, deadline } => {
                let read = Vec::new();
                expiry = Some(Box::new(NewExpiry { read, deadline }));
                Phase::Read(cx.read(targets, key, now))
            }
            KeyOp::Write { writes, context } => {
                takeover = cx
                    .is_sloppy()
                    .then(|| Takeover::new(now, deadline, context));
                Phase::Write(cx.write(targets, writes, context, now))
            }
            KeyOp::MultiValue { key, change } => {
                let conflicts = cx.namespace.policy().conflicts;
                let is_strict = consistency.write.of(REPLICAS_MAX) != Ok(1);
                if cx.is_sloppy() {
                    cx.obstacle = change.check_ownerless(conflicts).err();
                    takeover =
                        (cx.obstacle.is_none()).then(|| Takeover::new(now, deadline, Hlc::ZERO));
                }
                let floor = match conflicts.has_sets() {
                    true => cx.node.shared.hints.intents.marks().floor,
                    false => Hlc::ZERO,
                };
                let next_write = NextWrite {
                    key,
                    change,
                    floor,
                    began: cx.node.expiry_time(),
                };
                match next_write.change.reads_first(conflicts, is_strict) {
                    true => {
                        let key = next_write.key.clone();
                        next = Some(Box::new(next_write));
                        Phase::Read(cx.read(targets, key, now))
                    }
                    false => match takeover
                        .and_then(|_| cx.bypass_suspects(next_write.writes(&cx, None), now))
                    {
                        Some(ownerless) => Phase::Ownerless(Box::new(ownerless)),
                        None => Phase::Write(cx.multi_value_write(targets, &next_write, None, now)),
                    },
                }
            }
        };
        KeyCoordinator {
            cx,
            phase,
            next,
            expiry,
            takeover,
            counter_before: None,
            now,
        }
    }
}

/// Returns how many replicas must confirm that they hold no newer version: the write level, capped
/// at a quorum. Below a quorum, the real-time order of writes is not guaranteed.
fn order_level(copies: Level, replicas: &ReplicaSet) -> Level {
    if copies.spans_regions() {
        return Level::EachQuorum;
    }
    let count = replicas.local().nodes().len();
    let number = |level: Level| level.of(count).ok();
    match number(copies) < number(Level::Quorum) {
        true => copies,
        false => Level::Quorum,
    }
}

/// The coordinator of a client's operation on one partition.
pub struct KeyCoordinator {
    cx: Context,
    phase: Phase,
    /// The write to start when the preceding read completes.
    next: Option<Box<NextWrite>>,
    /// The change of the expiry time to start when the preceding read completes.
    expiry: Option<Box<NewExpiry>>,
    /// Set while a sloppy write may become an ownerless write.
    takeover: Option<Takeover>,
    /// The counter's state before an increment, used to compute the total for the reply.
    counter_before: Option<CounterRead>,
    /// The time of the latest input.
    now: Time,
}

/// The parameters of the request, which stay the same across its read and its write.
struct Context {
    node: Node,
    namespace: Arc<Namespace>,
    partition: PartitionId,
    consistency: Consistency,
    deadline: Time,
    /// The replicas of the latest attempt, in all regions.
    replicas: ReplicaSet,
    /// The reason why a sloppy multi-value write cannot become an intent.
    obstacle: Option<OwnerlessFailure>,
}

/// A write to a multi-value key that has not started yet.
struct NextWrite {
    key: Bytes,
    change: MultiValueWrite,
    /// For a set, the intent floor before the preceding read began.
    floor: Hlc,
    /// The time by which sums count as expired for an increment and its reply.
    began: UnixMillis,
}

impl NextWrite {
    /// Returns the data to write. `known` is the result of the preceding read, if there is one.
    fn writes(&self, cx: &Context, known: Option<&Object>) -> Writes {
        let mut draft = self.change.draft(
            &self.key,
            cx.namespace.policy().conflicts,
            known,
            self.floor,
        );
        if let Some(known) = known {
            attach_read(&mut draft, known, self.began);
        }
        Writes::of_draft(self.key.clone(), Box::new(draft))
    }
}

/// The boxes keep a coordinator cheap to move.
enum Phase {
    Read(Box<QuorumRead>),
    Write(Box<QuorumWrite>),
    Ownerless(Box<OwnerlessWrite>),
}

impl Context {
    fn is_sloppy(&self) -> bool {
        (self.consistency.sloppy).unwrap_or(self.namespace.policy().sloppy)
    }

    fn check_doubts(&self, read: &QuorumRead) -> Result<(), NodeError> {
        doubts::check(&self.node, &self.namespace, self.consistency.read, |keys| {
            keys.partition == self.partition && keys.contains(read.key())
        })
    }

    fn read(&self, targets: ReplicaTargets, key: Bytes, now: Time) -> Box<QuorumRead> {
        let level = self.consistency.read;
        // Monotonic reads cost nothing when the replicas agree. A client that reads from one
        // replica has not asked for them.
        let monotonic = level.of(REPLICAS_MAX) != Ok(1);
        let mut targets = targets.for_read(level);
        if monotonic {
            // A replica with slow writes lacks recent versions, and the read would wait for their repair.
            let placement = self.node.placement();
            placement
                .latencies()
                .avoid_outliers(&mut targets, OpClass::Write, now);
        }
        self.avoid_slow_replicas(&mut targets, OpClass::Read, now);
        let request = read::Request {
            targets,
            best: QuorumRead::preference(&self.node, &targets, now),
            level,
            monotonic,
            digests: true,
            deadline: self.deadline,
        };
        let location = KeyLocation {
            namespace: self.namespace.id(),
            partition: self.partition,
            key,
        };
        let mut tuning = read::Tuning::default();
        if targets.replicas().spans_regions() {
            tuning.hedge = WAN_HEDGE;
        } else {
            let patience = self.node.placement().slow_peers().read_patience();
            let limit = WAN_HEDGE.min(self.deadline.since(now) / 4);
            tuning.hedge = tuning.hedge.max(patience.min(limit));
        }
        Box::new(QuorumRead::new(request, tuning, now, location))
    }

    #[inline]
    fn avoid_slow_replicas(&self, targets: &mut ReplicaTargets, class: OpClass, now: Time) {
        let placement = self.node.placement();
        *targets = targets.deprioritize_slow(placement.slow_peers().of(class));
        placement.latencies().avoid_outliers(targets, class, now);
    }

    fn write(
        &self,
        mut targets: ReplicaTargets,
        writes: Writes,
        context: Hlc,
        now: Time,
    ) -> Box<QuorumWrite> {
        let (node, level) = (&self.node, self.consistency.write);
        let me = node.identity().node;
        let hybrid = node.hybrid_time(node.now());
        let sloppy = self.is_sloppy();
        let fallbacks = match sloppy {
            true => node.placement().fallbacks(self.partition),
            false => Nodes::default(),
        };
        self.avoid_slow_replicas(&mut targets, OpClass::Write, now);
        let request = write::Request {
            me,
            targets,
            // An *extension* is a version that only changes the expiry time. Like a sibling, it is
            // minted only once, and needs no check for newer versions (`docs/internals/causality.md`,
            // rule 28).
            conflict: match self.namespace.policy().conflicts.keeps_siblings()
                || matches!(writes, Writes::Extension { .. })
            {
                true => Conflict::Siblings,
                false => Conflict::LastWriteWins,
            },
            level,
            order: order_level(level, targets.replicas()),
            sloppy,
            fallbacks,
            context,
            hybrid,
            deadline: self.deadline,
            seed: hybrid.to_bits() ^ me.get(),
        };
        let tuning = write::Tuning::default();
        let machine = match self.choose_origin(&writes) {
            Some(minter) => Write::by(minter, request, tuning, now),
            None => Write::new(request, tuning, now),
        };
        let machine = machine.storing_hints(node.placement().stores_data());
        let location = (self.namespace.id(), self.partition);
        let write = QuorumWrite::of_writes(machine, location, writes);
        Box::new(write.in_term(self.namespace.policy().term))
    }

    /// Chooses the origin replica for an increment with an idempotency id. This is the actor that
    /// the client named, if any. Otherwise rendezvous hashing gives every coordinator of a region
    /// the same choice while the replica set is unchanged. A write that supersedes an intent goes to
    /// the senior replica.
    fn choose_origin(&self, writes: &Writes) -> Option<NodeId> {
        let Writes::MultiValue { draft, .. } = writes else {
            return None;
        };
        if draft.needs_senior() {
            return self.node.shared.senior(self.partition);
        }
        let id = draft.id?.to_le_bytes();
        let actors = self.node.placement().actors(self.partition).ok()?;
        let local = self.replicas.local();
        let first = actors.into_iter().max_by_key(|&(node, actor)| {
            (
                draft.actor == Some(actor),
                local.contains(node),
                xxh3_64_with_seed(&id, node.get()),
            )
        });
        first.map(|(node, _)| node)
    }

    /// Starts to extend the versions that `read` has found in `state`, or returns `None` if none is live.
    fn extension(
        &self,
        (read, state): (&QuorumRead, &KeyState),
        mut expiry: NewExpiry,
        now: Time,
    ) -> Result<Option<Box<QuorumWrite>>, NodeError> {
        self.check_doubts(read)?;
        expiry.read = state.live_dots(self.node.expiry_time());
        if expiry.read.is_empty() {
            return Ok(None);
        }
        let targets = self.node.placement().targets(self.partition);
        let writes = Writes::Extension {
            key: read.key().clone(),
            expiry,
            record: Bytes::new(),
        };
        Ok(Some(self.write(
            targets.ok_or(NodeError::NoView)?,
            writes,
            Hlc::ZERO,
            now,
        )))
    }

    fn multi_value_write(
        &self,
        targets: ReplicaTargets,
        next_write: &NextWrite,
        known: Option<&Object>,
        now: Time,
    ) -> Box<QuorumWrite> {
        let writes = next_write.writes(self, known);
        self.write(targets, writes, Hlc::ZERO, now)
    }
}

impl Coordinator for KeyCoordinator {
    type Outcome = Result<Reply, NodeError>;

    fn on_reply(&mut self, now: Time, tag: Tag, reply: PeerReply) {
        self.now = now;
        match &mut self.phase {
            Phase::Read(read) => read.on_reply(now, tag, reply),
            // A late response to the read that preceded this write.
            Phase::Write(_) if matches!(tag.kind, RequestKind::Read | RequestKind::Repair) => {}
            Phase::Write(write) => write.on_reply(now, tag, reply),
            Phase::Ownerless(write) => write.on_reply(now, tag, &reply),
        }
    }

    fn wake(&mut self, now: Time) {
        self.now = now;
        if let Some(takeover) = &mut self.takeover
            && takeover.at.take_if(|at| *at <= now).is_some()
        {
            let stalled = match (&self.phase, &self.next) {
                (Phase::Write(write), _) => Stalled::write(write),
                (Phase::Read(read), Some(next)) => Some(Stalled::read(&self.cx, read, next)),
                _ => None,
            };
            if let Some(ownerless) =
                stalled.and_then(|one| self.cx.take_over(one, takeover.context, now))
            {
                self.phase = Phase::Ownerless(Box::new(ownerless));
                return;
            }
        }
        match &mut self.phase {
            Phase::Read(read) => read.wake(now),
            Phase::Write(write) => write.wake(now),
            Phase::Ownerless(write) => write.wake(now),
        }
    }

    fn on_renewed(&mut self, now: Time, partition: PartitionId, targets: ReplicaTargets) {
        self.cx.replicas = *targets.replicas();
        match &mut self.phase {
            Phase::Read(read) => read.on_renewed(now, partition, targets),
            Phase::Write(write) => write.on_renewed(now, partition, targets),
            Phase::Ownerless(_) => {}
        }
    }

    fn on_abandoned(&mut self, now: Time) {
        self.takeover = None;
        match &mut self.phase {
            Phase::Read(read) => read.on_abandoned(now),
            Phase::Write(write) => write.on_abandoned(now),
            Phase::Ownerless(write) => write.on_abandoned(now),
        }
    }

    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>> {
        loop {
            let Self {
                cx,
                phase,
                next,
                expiry,
                takeover,
                counter_before,
                now,
            } = self;
            return Some(match phase {
                Phase::Read(read) => match read.poll_effect()? {
                    Effect::Reply(read::Outcome::Read { state, .. }) if next.is_some() => {
                        let next_write = next.take().expect("checked by the guard");
                        let known = state.object().cloned().unwrap_or_default();
                        let checked = next_write.change.check_known(&cx.namespace, &known);
                        if let Err(error) = cx.check_doubts(read).and(checked) {
                            return Some(Effect::Reply(Err(error)));
                        }
                        if let Some(ownerless) = cx.bypass_senior(&next_write, &known, *now) {
                            *phase = Phase::Ownerless(Box::new(ownerless));
                            continue;
                        }
                        let location = (&*cx.namespace, cx.partition);
                        let stored = || cx.node.shared.stored_targets(location, cx.consistency);
                        let Some(targets) =
                            cx.node.placement().targets(cx.partition).or_else(stored)
                        else {
                            return Some(Effect::Reply(Err(NodeError::NoView)));
                        };
                        let write = cx.multi_value_write(targets, &next_write, Some(&known), *now);
                        *counter_before = next_write.change.is_increment().then_some(CounterRead {
                            versions: known,
                            time: next_write.began,
                        });
                        *phase = Phase::Write(write);
                        continue;
                    }
                    Effect::Reply(read::Outcome::Read { state, answered }) if expiry.is_some() => {
                        let expiry = expiry.take().expect("checked by the guard");
                        match cx.extension((read, &state), *expiry, *now) {
                            Ok(Some(write)) => {
                                *phase = Phase::Write(write);
                                continue;
                            }
                            Ok(None) => Effect::Reply(Ok(cx.missing(answered, read))),
                            Err(error) => Effect::Reply(Err(error)),
                        }
                    }
                    Effect::Reply(refused) if next.is_some() => {
                        let next_write = next.take().expect("checked by the guard");
                        let stalled = Stalled::read(cx, read, &next_write);
                        let obstacle = cx.check_ownerless(&stalled).and_then(Result::err);
                        if takeover.take().is_some()
                            && ownerless::is_unavailable(&refused)
                            && let Some(ownerless) = cx.take_over(stalled, Hlc::ZERO, *now)
                        {
                            *phase = Phase::Ownerless(Box::new(ownerless));
                            continue;
                        }
                        let obstacle = obstacle.filter(|_| ownerless::is_unavailable(&refused));
                        Effect::Reply(cx.read_reply(read, refused, obstacle))
                    }
                    effect => effect.map(|outcome| cx.read_reply(read, outcome, None)),
                },
                Phase::Write(write) => {
                    let effect = write.poll_effect()?;
                    if let Effect::Reply(outcome) = &effect
                        && let Some(Takeover { context, .. }) = takeover.take()
                        && ownerless::is_unminted(outcome)
                        && let Some(stalled) = Stalled::write(write)
                        && let Some(ownerless) = cx.take_over(stalled, context, *now)
                    {
                        *phase = Phase::Ownerless(Box::new(ownerless));
                        continue;
                    }
                    effect.map(|outcome| cx.write_reply(write, counter_before.as_ref(), outcome))
                }
                Phase::Ownerless(write) => write.poll_effect(cx)?,
            });
        }
    }

    #[inline]
    fn may_have_effect(&self) -> bool {
        match &self.phase {
            Phase::Read(read) => read.may_have_effect(),
            Phase::Write(_) | Phase::Ownerless(_) => true,
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        let deadline = match &self.phase {
            Phase::Read(read) => read.next_deadline()?,
            Phase::Write(write) => write.next_deadline()?,
            Phase::Ownerless(write) => return write.next_deadline(),
        };
        let takeover = self.takeover.and_then(|takeover| takeover.at);
        Some(takeover.map_or(deadline, |at| at.min(deadline)))
    }

    fn are_requests_overdue(&self, now: Time) -> bool {
        match &self.phase {
            Phase::Write(write) => write.are_requests_overdue(now),
            Phase::Read(_) | Phase::Ownerless(_) => true,
        }
    }

    fn bytes_held(&self) -> usize {
        match &self.phase {
            Phase::Read(read) => read.bytes_held(),
            Phase::Write(write) => write.bytes_held(),
            Phase::Ownerless(write) => write.bytes_held(),
        }
    }
}
