//! Hands over the writes of a former replica before its data is deleted.
//!
//! A move copies every write that a quorum holds. It can miss a write that was acknowledged with fewer
//! replicas, because the leaving replica may be cut off. That replica then keeps acknowledging writes
//! in its old epoch, while the joining replica copies from the others.
//!
//! A node that stops being a replica therefore compares its seen-clock with those of the current
//! replicas. Usually a majority has seen everything, and no data is read. Otherwise the node makes
//! *passes* over the partition, in which it sends the missing versions as hints. A dot may name no stored
//! version, so the handover also ends with a pass that finds nothing to send.
//!
//! A handover stores nothing. After a restart, it begins again for all leftover data.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `handover-1` (21): a former replica deletes a partition only after a majority of the replicas has
//!   seen each of its versions. Later moves and rebuilds preserve those versions like quorum writes.
//! - `handover-2` (1): the hint-free epoch of a node does not pass the start of an unfinished handover.
//!   The node is therefore not removed, and its incarnation is not closed, until the handover ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use ringwood_control::topology::{Partition, Replica, RetirementStage, Topology, majority};
use ringwood_protocol::Time;
use ringwood_types::{DotSet, Epoch, Incarnation, NodeId, PartitionId};

use crate::anti_entropy::streaming::ReplicaStatus;
use crate::cluster::context::Context;
use crate::cluster::interface::Effect;
use crate::cluster::outbox::StatusPurpose;
use crate::eventual::handoff::{HandoverProgress, HandoverSpan};
use crate::injected_bugs::{Plant, is_planted};
use crate::node::Node;

/// The time between two spans, which limits a node to 160 MiB read and 10 MiB sent per second.
const SPAN_INTERVAL: Duration = Duration::from_millis(100);
/// The bounds of the time between two rounds of status requests. It grows with the age of a handover.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(50);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The bounds of the pause after a pass that has sent versions or has failed. It doubles each time.
const PASS_PAUSE_MIN: Duration = Duration::from_millis(250);
const PASS_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The unfinished handovers of this node.
#[derive(Debug)]
pub(super) struct Handovers {
    /// This node's role in each partition, as of the epoch `reviewed`.
    roles: Vec<Role>,
    reviewed: Option<Epoch>,
    pending: BTreeMap<PartitionId, Handover>,
    /// The partition whose span is running. Only one span runs at a time.
    running: Option<PartitionId>,
    next_span: Time,
}

/// A handover begins whenever the role falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Outsider,
    Joiner,
    Replica,
}

#[derive(Debug)]
struct Handover {
    began: Time,
    /// The partition's epoch at that time. The store may accept more writes until it has applied it.
    epoch: Epoch,
    /// The latest status of each replica.
    statuses: BTreeMap<Incarnation, ReplicaStatus>,
    next_round: Time,
    /// The progress of the present pass over all its spans, or `None` before its first span.
    pass: Option<HandoverProgress>,
    next_pass: Time,
    pass_pause: Duration,
}

impl Handovers {
    /// `on_disk` are the partitions of which the disk may hold data.
    pub(super) fn new(node: &Node, on_disk: &BTreeSet<PartitionId>) -> Self {
        node.shared.handed_over_epoch.store(0, Release);
        let role = |id| match on_disk.contains(&id) {
            true => Role::Replica,
            false => Role::Outsider,
        };
        let partitions = node.shared.store.ring().partitions().iter();
        Self {
            roles: partitions.map(role).collect(),
            reviewed: None,
            pending: BTreeMap::new(),
            running: None,
            next_span: Time::ZERO,
        }
    }

    /// Returns when the handover of a partition began, or `None` if none is unfinished.
    pub(super) fn began(&self, partition: PartitionId) -> Option<Time> {
        Some(self.pending.get(&partition)?.began)
    }

    /// Begins, continues and ends the handovers. Call this before any data is deleted.
    pub(super) fn advance(&mut self, cx: &mut Context, now: Time) {
        let Some(topology) = cx.metadata.topology() else {
            return;
        };
        let epoch = topology.epoch();
        if self.reviewed.replace(epoch) != Some(epoch) {
            self.review(topology, cx.me, now);
        }
        let mut wanted = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        let mut next = None;
        let may_start = self.running.is_none() && self.next_span <= now;
        self.pending.retain(|&id, handover| {
            let at = &topology.partitions()[id.index()];
            let Some(missing) = handover.missing(cx, topology, id) else {
                return true;
            };
            if missing.is_empty() {
                return false;
            }
            if handover.begin_round(now) {
                for replica in local(topology, cx.me, at.members()) {
                    wanted.entry(replica.node).or_default().push(id);
                }
            }
            if may_start && next.is_none() && handover.next_pass <= now {
                next = handover.next_span(cx, topology, id, missing);
            }
            true
        });
        // INVARIANT handover-2.
        if self.pending.is_empty() {
            cx.node.shared.handed_over_epoch.store(epoch.get(), Release);
        }
        for (node, partitions) in wanted {
            (cx.outbox).request_status(StatusPurpose::Replication, node, partitions);
        }
        if let Some(span) = next {
            self.running = Some(span.partition);
            self.next_span = now.after(SPAN_INTERVAL);
            cx.outbox.push(Effect::HandOver(Box::new(span)));
        }
    }

    pub(super) fn on_status(&mut self, status: &ReplicaStatus) {
        if let Some(handover) = self.pending.get_mut(&status.partition) {
            let incarnation = status.attestation.incarnation;
            handover.statuses.insert(incarnation, status.clone());
        }
    }

    /// Handles the end of the running span. `progress` is `None` if the span could not be read.
    pub(super) fn on_span(&mut self, now: Time, progress: Option<HandoverProgress>) {
        let Some(id) = self.running.take() else {
            return;
        };
        // A handover that has begun during the span has no pass yet.
        let handover = self.pending.get_mut(&id);
        let Some(handover) = handover.filter(|one| one.pass.is_some()) else {
            return;
        };
        let had_sent = handover.pass.take().is_some_and(|pass| pass.has_sent);
        let pass = progress.map(|span| HandoverProgress {
            has_sent: had_sent || span.has_sent,
            up_to: span.up_to,
        });
        match pass {
            Some(pass) if pass.up_to.is_some() => handover.pass = Some(pass),
            Some(pass) if !pass.has_sent => drop(self.pending.remove(&id)),
            _ => handover.repeat_pass(now),
        }
    }

    /// Begins a handover for each partition in which this node has lost its role.
    fn review(&mut self, topology: &Topology, me: NodeId, now: Time) {
        let ids = topology.ring().partitions().iter();
        for ((id, at), role) in ids.zip(topology.partitions()).zip(&mut self.roles) {
            let before = std::mem::replace(role, Role::of(at, me));
            if *role < before && !is_planted(Plant::HandoverSkipped) {
                self.pending.insert(id, Handover::new(now, at.epoch));
            }
        }
    }
}

impl Role {
    fn of(at: &Partition, node: NodeId) -> Self {
        if at.replica(node).is_some() {
            Self::Replica
        } else if at.joiner().is_some_and(|joiner| joiner.node == node) {
            Self::Joiner
        } else {
            Self::Outsider
        }
    }
}

impl Handover {
    const fn new(now: Time, epoch: Epoch) -> Self {
        Self {
            began: now,
            epoch,
            statuses: BTreeMap::new(),
            next_round: now,
            pass: None,
            next_pass: now,
            pass_pause: PASS_PAUSE_MIN,
        }
    }

    /// Returns the dots that may be stored here and that a majority is not known to have seen. Returns
    /// `None` while the store may still accept writes of the earlier role.
    fn missing(&self, cx: &Context, topology: &Topology, id: PartitionId) -> Option<DotSet> {
        let at = &topology.partitions()[id.index()];
        let status = cx.node.shared.store.status(id);
        if status.replica.epoch < self.epoch {
            return None;
        }
        // A node that has joined the partition again receives the writes of its present replicas.
        let has_rejoined = Role::of(at, cx.me) != Role::Outsider;
        let present = at.members().filter(|_| !has_rejoined);
        let stored = status.known.all_dots();
        let mut missing = DotSet::new();
        for incarnation in present.map(|one| one.incarnation).chain(former(at)) {
            missing.merge(&stored.of(incarnation));
        }
        // Like a quorum write, a version needs a majority both before and after a running move.
        let old = self.seen_by_majority(at, &local(topology, cx.me, &at.replicas));
        let new = self.seen_by_majority(at, &local(topology, cx.me, at.new_set()));
        Some(missing.difference(&old.intersection(&new)))
    }

    /// Returns the dots that a majority of `replicas` has reported.
    fn seen_by_majority(&self, at: &Partition, replicas: &[&Replica]) -> DotSet {
        // `levels[n]` has the dots that more than `n` replicas have seen.
        let mut levels = vec![DotSet::new(); majority(replicas.len())];
        for seen in replicas.iter().filter_map(|one| self.seen(at, one)) {
            for level in (1..levels.len()).rev() {
                let shared = levels[level - 1].intersection(seen);
                levels[level].merge(&shared);
            }
            levels[0].merge(seen);
        }
        levels.pop().unwrap_or_default()
    }

    /// Returns the seen-clock that a replica has reported. A report from a later epoch does not count,
    /// because the replica may already have been the source of a move that this node does not know.
    fn seen(&self, at: &Partition, replica: &Replica) -> Option<&DotSet> {
        let status = self.statuses.get(&replica.incarnation)?;
        (status.epoch <= at.epoch).then_some(&status.seen)
    }

    /// Returns whether the statuses are to be requested now.
    fn begin_round(&mut self, now: Time) -> bool {
        let is_due = self.next_round <= now;
        if is_due {
            let interval = now.since(self.began) / 8;
            self.next_round = now.after(interval.clamp(ROUND_INTERVAL_MIN, ROUND_INTERVAL_MAX));
        }
        is_due
    }

    /// Returns the next span, if the move has ended and a majority can receive the versions.
    fn next_span(
        &mut self,
        cx: &Context,
        topology: &Topology,
        id: PartitionId,
        missing: DotSet,
    ) -> Option<HandoverSpan> {
        let at = &topology.partitions()[id.index()];
        let left = at.transition.as_ref().and_then(|moves| moves.left);
        let is_ready =
            |one: &&Replica| self.seen(at, one).is_some() && !cx.health.is_unhealthy(one.node);
        let has_majority = |replicas: Vec<&Replica>| {
            let needed = majority(replicas.len());
            replicas.into_iter().filter(is_ready).count() >= needed
        };
        if left.is_some_and(|left| left.node == cx.me)
            || !has_majority(local(topology, cx.me, &at.replicas))
            || !has_majority(local(topology, cx.me, at.new_set()))
        {
            return None;
        }
        let targets = local(topology, cx.me, at.members()).into_iter();
        let targets = targets.filter(is_ready).map(|one| one.node).collect();
        let pass = self.pass.get_or_insert(HandoverProgress {
            has_sent: false,
            up_to: None,
        });
        let present = at.members().map(|one| one.incarnation);
        Some(HandoverSpan {
            partition: id,
            after: pass.up_to.clone(),
            missing,
            open: present.chain(former(at)).collect(),
            targets,
        })
    }

    /// Prepares a further pass, which needs clocks that cover the versions of this one.
    fn repeat_pass(&mut self, now: Time) {
        self.statuses.clear();
        self.next_round = now;
        self.next_pass = now.after(self.pass_pause);
        self.pass_pause = (self.pass_pause * 2).min(PASS_PAUSE_MAX);
    }
}

/// Returns those of `replicas` that serve the region of `node`.
fn local<'a>(
    topology: &Topology,
    node: NodeId,
    replicas: impl IntoIterator<Item = &'a Replica>,
) -> Vec<&'a Replica> {
    let members = topology.members();
    let region = topology.regions().serving_for(members.region_of(node));
    members.in_region(region, replicas)
}

/// Returns the former incarnations of a partition that are not closed yet.
fn former(at: &Partition) -> impl Iterator<Item = Incarnation> {
    let left = at.transition.iter().filter_map(|moves| moves.left);
    let retired = (at.gone.iter()).filter(|gone| gone.stage == RetirementStage::Retired);
    (left.map(|one| one.incarnation)).chain(retired.map(|gone| gone.incarnation))
}
