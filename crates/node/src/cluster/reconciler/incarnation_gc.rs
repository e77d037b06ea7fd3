//! Incarnation GC: the metadata leader removes retired incarnations from the seen-clocks.
//!
//! An *incarnation* is the period during which one disk is a replica of a partition, and is
//! *retired* when that period ends. It may have assigned dots (version ids) that no surviving
//! replica holds. Those gaps would block tombstone GC forever (`docs/internals/causality.md`,
//! rule 14). The leader takes each retired incarnation through three steps:
//!
//! 1. Close it, once no member holds a hint or a leftover that could contain one of its dots. Replicas
//!    then accept its dots only through anti-entropy. A permanently failed data node may only be cut
//!    off, so this step waits until it returns or an operator removes it.
//! 2. Settle it, once all replicas have seen the same dots of it. They then count all its dots as
//!    seen, which fills the gaps.
//! 3. Prune it from the topology, once the seen-clocks of all replicas cover it.
//!
//! The same pass removes leaving nodes that hold no partitions, hints or intents. All progress is
//! in the topology, so a new leader continues where the previous one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_control::topology::{
    Attestation, Command, Node, NodeRole, NodeState, Partition, RetiredIncarnation,
    RetirementStage, Topology,
};
use ringwood_protocol::Time;
use ringwood_types::{DotSet, Epoch, Incarnation, NodeId, PartitionId};

use crate::anti_entropy::streaming::{ReplicaStatus, StatusResponse};
use crate::cluster::context::Context;
use crate::cluster::outbox::StatusPurpose;
use crate::coverage::sometimes;
use crate::injected_bugs::{Plant, is_planted};

/// The time between two passes. Each pass evaluates the responses to the previous one.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of partitions whose statuses one pass requests.
const BATCH_MAX: usize = 256;

/// The leader's state between two passes.
#[derive(Debug, Default)]
pub(in crate::cluster) struct IncarnationGc {
    last_pass: Time,
    /// The round-robin position among the partitions, so that a stuck partition cannot block
    /// others.
    cursor: usize,
    /// The first epoch in which each leaving node was found without replicas. The key includes the
    /// epoch of the node's state, because a node can stay and then leave again.
    drained_in: BTreeMap<(NodeId, Epoch), Epoch>,
    responses: Responses,
}

/// The responses that have arrived since the last pass.
#[derive(Debug, Default)]
struct Responses {
    /// Each node with an epoch: it holds no hint of an incarnation that was retired by that epoch.
    hint_free: Vec<(NodeId, Epoch)>,
    /// The leaving nodes that still hold intents.
    delivering: Vec<NodeId>,
    statuses: BTreeMap<(PartitionId, Incarnation), ReplicaStatus>,
}

impl IncarnationGc {
    pub(super) fn tick(&mut self, cx: &mut Context, now: Time) {
        if now.since(self.last_pass) < PASS_INTERVAL {
            return;
        }
        self.last_pass = now;
        let responses = std::mem::take(&mut self.responses);
        let Some(topology) = cx.metadata.topology() else {
            return;
        };
        let may_close = !awaits_failed_node(topology);
        let with_retired = partitions_in_progress(topology, may_close);
        let is_drained =
            |node: &&Node| node.state == NodeState::Leaving && !topology.holds(node.id);
        let leaving: Vec<&Node> = topology.nodes().filter(is_drained).collect();
        self.note_drained(&leaving, topology.epoch());
        if with_retired.is_empty() && leaving.is_empty() {
            return;
        }
        // ORDER: a node loses its vote before it is removed. No peer talks to a removed node, and
        // Raft may need its vote to commit the demotion. Until that commit, the next leader may not
        // know of the demotion.
        let status = cx.metadata.status();
        let may_vote = |node| !status.members_are_settled || status.members.has_voter(node);
        let free = leaving.iter().filter(|node| !may_vote(node.id));
        let left = free.filter_map(|node| {
            responses.remove_drained(node.id, self.drained_in[&(node.id, node.since)])
        });
        let mut commands: Vec<Command> = left.collect();
        commands.extend(
            responses
                .close(topology, &with_retired)
                .filter(|_| may_close),
        );
        for &(id, partition) in &with_retired {
            let gone = partition.gone.iter();
            commands.extend(gone.filter_map(|gone| responses.next_step(id, partition, gone)));
        }
        let batch = with_retired
            .iter()
            .cycle()
            .skip(self.cursor % with_retired.len().max(1));
        let batch: Vec<_> = batch.take(BATCH_MAX.min(with_retired.len())).collect();
        self.cursor += batch.len();
        let active = topology.nodes().filter(|node| node.state.is_active());
        let targets = active.filter(|node| !with_retired.is_empty() || is_drained(node));
        let targets: Vec<_> = targets
            .map(|node| {
                let has = |at: &Partition| at.members().any(|one| one.node == node.id);
                let its = batch.iter().filter(|(_, partition)| has(partition));
                let partitions: Vec<_> = its.map(|(id, _)| *id).collect();
                (node.id, partitions)
            })
            .collect();
        for (node, partitions) in targets {
            cx.outbox
                .request_status(StatusPurpose::IncarnationGc, node, partitions);
        }
        for command in commands {
            cx.outbox.propose(now, command);
        }
    }

    pub(in crate::cluster) fn on_status(&mut self, from: NodeId, response: StatusResponse) {
        self.responses
            .hint_free
            .push((from, response.hint_free_epoch));
        if response.must_deliver_intents {
            self.responses.delivering.push(from);
        }
        for status in response.statuses {
            let replica = (status.partition, status.attestation.incarnation);
            self.responses.statuses.insert(replica, status);
        }
    }

    fn note_drained(&mut self, drained: &[&Node], epoch: Epoch) {
        let before = std::mem::take(&mut self.drained_in);
        for key in drained.iter().map(|node| (node.id, node.since)) {
            let first = before.get(&key).copied().unwrap_or(epoch);
            self.drained_in.insert(key, first);
        }
    }
}

/// Returns whether a permanently failed node may still return with the only copy of a write.
fn awaits_failed_node(topology: &Topology) -> bool {
    let has_failed =
        |node: &Node| node.state == NodeState::PermanentlyFailed && node.role() == NodeRole::Data;
    topology.nodes().any(has_failed) && !is_planted(Plant::ClosedWithoutFailedNode)
}

/// Returns the partitions with a retired incarnation that can take its next step.
fn partitions_in_progress(topology: &Topology, may_close: bool) -> Vec<(PartitionId, &Partition)> {
    let can_advance =
        |gone: &RetiredIncarnation| may_close || gone.stage != RetirementStage::Retired;
    let partitions = topology.ring().partitions().iter();
    (partitions.zip(topology.partitions()))
        .filter(|(_, partition)| partition.gone.iter().any(can_advance))
        .collect()
}

impl Responses {
    /// Returns the command that removes a drained node, if the node holds no hints and no intents.
    ///
    /// INVARIANT handover-2: only a report from the epoch `since`, in which the node had no replicas,
    /// shows that it has handed all of them over.
    fn remove_drained(&self, node: NodeId, since: Epoch) -> Option<Command> {
        let clear = self.hint_free.iter().find(|(one, _)| *one == node)?.1;
        if self.delivering.contains(&node) {
            sometimes!(LeaveAwaitsIntents);
            return None;
        }
        (clear >= since).then_some(Command::Left { node, clear })
    }

    /// Returns the command that closes the retired incarnations of which no active member holds a
    /// hint.
    fn close(
        &self,
        topology: &Topology,
        partitions: &[(PartitionId, &Partition)],
    ) -> Option<Command> {
        let mut active = topology.nodes().filter(|node| node.state.is_active());
        let clear = |node: NodeId| self.hint_free.iter().find(|(one, _)| *one == node);
        let clear_in = active.try_fold(topology.epoch(), |least, node| {
            clear(node.id).map(|(_, epoch)| least.min(*epoch))
        })?;
        // ORDER: a replica must see a removal before the close. Only then does it flag the writes that
        // the removed node may not have shipped.
        if topology.regions().is_stretched() && clear_in < topology.members().last_removal() {
            return None;
        }
        let retired = partitions.iter().flat_map(|(id, partition)| {
            let gone = partition.gone.iter();
            let gone = gone
                .filter(|gone| gone.stage == RetirementStage::Retired && gone.since <= clear_in);
            gone.map(|gone| (*id, gone.incarnation))
        });
        let closing: Vec<_> = retired.collect();
        (!closing.is_empty()).then(|| Command::Close {
            closing,
            clear: self.hint_free.clone(),
        })
    }

    /// Returns the command that settles a closed incarnation or prunes a settled one, if it is due.
    fn next_step(
        &self,
        partition: PartitionId,
        at: &Partition,
        gone: &RetiredIncarnation,
    ) -> Option<Command> {
        let incarnation = gone.incarnation;
        // A status from before the last change of replicas is no evidence about the current set.
        let since = gone.since.max(at.members_since);
        let statuses = at.members().map(|one| {
            let status = self.statuses.get(&(partition, one.incarnation))?;
            (status.attestation.applied >= since).then_some(status)
        });
        let statuses: Vec<&ReplicaStatus> = statuses.collect::<Option<_>>()?;
        let attestations =
            || -> Vec<Attestation> { statuses.iter().map(|status| status.attestation).collect() };
        match gone.stage {
            RetirementStage::Closed => {
                let seen: Vec<DotSet> = statuses
                    .iter()
                    .map(|status| status.seen.of(incarnation))
                    .collect();
                // A replica that may store more than its seen-clock covers must reconcile the clock
                // first.
                let is_reconciled = |(status, seen): (&&ReplicaStatus, &DotSet)| {
                    seen.contains(&status.taken.of(incarnation))
                };
                let agree = seen.windows(2).all(|two| two[0] == two[1])
                    && statuses.iter().zip(&seen).all(is_reconciled);
                agree.then(|| Command::Settle {
                    partition,
                    incarnation,
                    agreed: attestations(),
                })
            }
            RetirementStage::Settled { .. } => {
                let end = gone.up_to.unwrap_or(u64::MAX);
                let covers = |status: &&ReplicaStatus| status.seen.base(incarnation) >= end;
                statuses.iter().all(covers).then(|| Command::Forget {
                    partition,
                    incarnation,
                    covered: attestations(),
                })
            }
            RetirementStage::Retired | RetirementStage::Open { .. } => None,
        }
    }
}
