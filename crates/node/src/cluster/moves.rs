//! Advances the partition moves and replica rebuilds in which this node takes part
//! (`docs/internals/causality.md`, rules 11 and 13).
//!
//! The topology holds the stage of every move, so each pass derives the next step from it
//! (`next_step`), and a restart loses nothing. The joining replica drives a move; if none joins,
//! the first remaining replica does. The leaving replica deletes its data in the last stage, once
//! the others have all its writes (`handover`). A rebuilding replica proposes its own return to
//! service. The anti-entropy scheduler streams the data.

mod handover;
mod next_step;
mod pacer;
mod refills;
mod renewal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_control::topology::{Attestation, Command, Partition, Replica};
use ringwood_protocol::Time;
use ringwood_types::{DotSet, Epoch, NodeId, PartitionId};

use super::clock_skew::ClockSkew;
use super::context::Context;
use super::interface::Effect;
use super::outbox::StatusPurpose;
use crate::anti_entropy::scheduler::{self, Scheduler};
use crate::anti_entropy::streaming::ReplicaStatus;
use crate::eventual::handoff::HandoverProgress;
use crate::node::Node;

pub(super) use pacer::Pacer;
pub(super) use refills::Refills;
pub(super) use renewal::Renewals;

use handover::Handovers;
use next_step::{NextStep, Planner, Statuses};

/// The minimum time between two status requests to the same node.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);
/// How long a proposed command may take to appear in the topology before it is proposed again.
const PROPOSAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the last stage of a move waits for the handover. The move then ends, and the data stays as
/// a leftover. A longer wait could block the next move, which the handover may need.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// This node's part in the current moves and rebuilds.
#[derive(Debug)]
pub(super) struct Moves {
    handovers: Handovers,
    statuses: Statuses,
    /// The earliest time of the next status request to each node.
    next_request: BTreeMap<NodeId, Time>,
    /// The partition's epoch at the latest proposal, and the time at which it may be repeated.
    proposed: BTreeMap<PartitionId, (Epoch, Time)>,
    /// Partitions of which the disk may hold data.
    on_disk: BTreeSet<PartitionId>,
    /// Partitions whose local data is being deleted.
    cleaning_up: BTreeSet<PartitionId>,
    /// The latest epoch in which no partition was moving or rebuilding here. Until the topology
    /// changes, a pass need not visit the partitions again.
    nothing_moves_in: Option<Epoch>,
    /// Likewise, the latest epoch in which the disk held no leftover data.
    nothing_left_in: Option<Epoch>,
}

impl Moves {
    pub(super) fn new(node: &Node) -> Self {
        let store = &node.shared.store;
        let has_data = |id: &PartitionId| !store.status(*id).known.is_covered_by(&DotSet::new());
        let on_disk = store.ring().partitions().iter().filter(has_data).collect();
        Self {
            handovers: Handovers::new(node, &on_disk),
            statuses: Statuses::new(),
            next_request: BTreeMap::new(),
            proposed: BTreeMap::new(),
            on_disk,
            cleaning_up: BTreeSet::new(),
            nothing_moves_in: None,
            nothing_left_in: None,
        }
    }

    /// Takes the next step for each partition that is moving, or that this node is rebuilding.
    pub(super) fn advance(&mut self, cx: &mut Context, scheduler: &mut Scheduler, now: Time) {
        self.handovers.advance(cx, now);
        let Some(topology) = cx.metadata.topology() else {
            return;
        };
        if self.nothing_moves_in == Some(topology.epoch()) {
            return cx.schedule(scheduler, now, scheduler::Input::Moving(&[]));
        }
        let is_rebuilding = |one: &Replica| one.node == cx.me && one.rebuilding;
        let ids = topology.ring().partitions().iter();
        let moving: Vec<_> = (ids.zip(topology.partitions()))
            .filter(|(_, at)| at.transition.is_some() || at.members().any(is_rebuilding))
            .map(|(id, _)| id)
            .collect();
        self.nothing_moves_in = moving.is_empty().then(|| topology.epoch());
        let is_moving = |id: &PartitionId| moving.binary_search(id).is_ok();
        self.statuses.retain(|(id, _), _| is_moving(id));
        self.proposed.retain(|id, _| is_moving(id));
        cx.schedule(scheduler, now, scheduler::Input::Moving(&moving));
        let mut wanted = BTreeMap::<NodeId, BTreeSet<PartitionId>>::new();
        for partition in moving {
            // INVARIANT renewal-2: a quarantined replica is about to drop damaged rows. A stream
            // that started now would count those rows as present, and would not copy them.
            if renewal::is_quarantined(cx, partition) {
                continue;
            }
            let before = scheduler.inbound().since(partition);
            cx.schedule(scheduler, now, scheduler::Input::Stream(partition));
            if scheduler.inbound().since(partition) != before {
                self.on_disk.insert(partition);
            }
            let planner = Planner::new(cx, &self.statuses, scheduler.inbound(), partition);
            match planner.and_then(|planner| planner.next_step()) {
                Some(NextStep::Propose(command)) => self.propose(cx, now, partition, command),
                Some(NextStep::RequestStatus(nodes)) => {
                    for node in nodes {
                        wanted.entry(node).or_default().insert(partition);
                    }
                }
                Some(NextStep::CleanUp) => self.finish_move(cx, now, partition),
                None => {}
            }
        }
        for (node, partitions) in wanted {
            if self.next_request.get(&node).is_none_or(|at| *at <= now) {
                self.next_request.insert(node, now.after(STATUS_INTERVAL));
                (cx.outbox).request_status(StatusPurpose::Replication, node, partitions);
            }
        }
    }

    /// Deletes data that no move cleans up: data of a move that was aborted, that ended before the
    /// handover, or that completed while this node was marked as permanently failed. Call this after
    /// [`Self::advance`].
    pub(super) fn clean_up_leftovers(&mut self, cx: &mut Context, clock_skew: &ClockSkew) {
        let topology = cx.metadata.topology();
        let Some(topology) = topology.filter(|_| cx.node.placement().is_known()) else {
            return;
        };
        if self.nothing_left_in.replace(topology.epoch()) == Some(topology.epoch()) {
            return;
        }
        let is_available = |one: &Replica| {
            !one.rebuilding
                && clock_skew.has_responded(one.node)
                && !cx.health.is_unhealthy(one.node)
        };
        // Unless all of this holds, the local data could be the last copy.
        let is_safe_elsewhere = |at: &Partition| {
            at.transition.is_none() && !at.loss_accepted && at.replicas.iter().all(is_available)
        };
        let ids = topology.ring().partitions().iter();
        for (partition, at) in ids.zip(topology.partitions()) {
            if at.members().any(|one| one.node == cx.me) {
                self.on_disk.insert(partition);
            } else if self.on_disk.contains(&partition) {
                self.nothing_left_in = None;
                // INVARIANT handover-1.
                let is_handed_over = self.handovers.began(partition).is_none();
                if is_handed_over && is_safe_elsewhere(at) && self.cleaning_up.insert(partition) {
                    tracing::info!(%partition, "deleting leftover data of a partition that other nodes hold");
                    cx.outbox.push(Effect::CleanUp { partition });
                }
            }
        }
    }

    pub(super) fn on_status(&mut self, status: ReplicaStatus) {
        self.handovers.on_status(&status);
        // The next pass that finds a move would take this old status for a current one.
        if self.nothing_moves_in.is_some() {
            return;
        }
        let replica = (status.partition, status.attestation.incarnation);
        self.statuses.insert(replica, status);
    }

    /// Handles the end of a cleanup. `applied` is the epoch that the node had applied before it
    /// deleted the data, or `None` if the data was not deleted.
    pub(super) fn on_cleaned_up(
        &mut self,
        cx: &mut Context,
        now: Time,
        partition: PartitionId,
        applied: Option<Epoch>,
    ) {
        self.cleaning_up.remove(&partition);
        self.nothing_left_in = None;
        let Some(applied) = applied else {
            return;
        };
        self.on_disk.remove(&partition);
        if let Some(command) = end_of_move(cx, partition, applied) {
            cx.outbox.propose(now, command);
        }
    }

    pub(super) fn on_handed_over(&mut self, now: Time, progress: Option<HandoverProgress>) {
        self.handovers.on_span(now, progress);
    }

    /// Takes the last step of a move in which this node leaves.
    ///
    /// INVARIANT handover-1: the data is deleted only after the handover.
    fn finish_move(&mut self, cx: &mut Context, now: Time, partition: PartitionId) {
        let Some(began) = self.handovers.began(partition) else {
            if self.cleaning_up.insert(partition) {
                cx.outbox.push(Effect::CleanUp { partition });
            }
            return;
        };
        if now.since(began) >= HANDOVER_WAIT
            && let Some(view) = cx.node.view()
            && let Some(command) = end_of_move(cx, partition, view.epoch())
        {
            self.propose(cx, now, partition, command);
        }
    }

    /// Proposes a command unless it was proposed recently. A committed command reaches this node's
    /// topology with a delay, during which every pass would propose it again.
    fn propose(&mut self, cx: &mut Context, now: Time, partition: PartitionId, command: Command) {
        let at = (cx.metadata.topology()).and_then(|topology| topology.partition(partition));
        if let Some(epoch) = at.map(|at| at.epoch) {
            let last = self.proposed.get(&partition);
            if last.is_some_and(|&(at, until)| at == epoch && now < until) {
                return;
            }
            let until = now.after(PROPOSAL_INTERVAL);
            self.proposed.insert(partition, (epoch, until));
        }
        cx.outbox.propose(now, command);
    }
}

/// Returns the command that ends a move which this node has left, if it has `applied` the last stage.
fn end_of_move(cx: &Context, partition: PartitionId, applied: Epoch) -> Option<Command> {
    let at = cx.metadata.topology()?.partition(partition)?;
    let transition = at.transition.as_ref()?;
    let left = transition.left.filter(|left| left.node == cx.me)?;
    (applied >= transition.since).then_some(Command::CleanedUp {
        partition,
        began: transition.began,
        leaver: Attestation {
            incarnation: left.incarnation,
            applied,
        },
    })
}
