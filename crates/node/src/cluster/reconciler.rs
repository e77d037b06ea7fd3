//! The reconciliation loop of the metadata leader.
//!
//! On each tick the leader adjusts the Raft voters (`voters`), places missing replicas, aborts
//! moves that cannot finish, starts planned moves, removes leaving coordinators that have died, gives
//! joining nodes their share (`auto_rebalance`), brings `relief` to nearly full nodes, opens and
//! removes `regions`, expires the trash and `maintenance`, and runs incarnation GC. Every step follows from the
//! committed topology, the health of the members and a `survey` of their disks, so a new leader
//! continues where the previous one stopped.
//!
//! # Invariants
//! - `regions-4`: a node of another region is marked as permanently failed only while other nodes of
//!   that region respond. A cut between regions therefore never moves data.
//! - `departure-1`: a data node is removed only after it has reported that it holds no hints and no
//!   intents, or by an operator's command.

mod auto_rebalance;
mod incarnation_gc;
mod maintenance;
mod regions;
mod relief;
mod survey;

use std::time::Duration;

use ringwood_control::topology::placement::Goal;
use ringwood_control::topology::{
    AutoRebalance, Command, Feature, Node, NodeRole, NodeState, Partition, Plan, Stage, Topology,
};
use ringwood_protocol::Time;
use ringwood_protocol::raft::Status;
use ringwood_protocol::swim::State;
use ringwood_types::{Epoch, NodeId, PartitionId};

use super::context::Context;
use super::voters;
use crate::injected_bugs::{Plant, is_planted};
use crate::metadata;

use auto_rebalance::Rebalancer;
use incarnation_gc::IncarnationGc;
use maintenance::Maintenance;
use regions::Reachability;
use relief::Relief;
use survey::{Measurement, Survey};

/// How long a layout must be stable before planning, so that nodes that join together share a plan.
const PLANNING_DELAY: Duration = Duration::from_millis(300);
/// The maximum number of partitions that one node receives or sends concurrently.
const STREAMS_MAX: usize = 64;

/// The leader's state between two ticks.
#[derive(Debug, Default)]
pub(super) struct Reconciler {
    placer: Placer,
    /// Whether this node has just founded the cluster, and the disks of the founders are yet to be compared.
    is_founding: bool,
    rebalancer: Rebalancer,
    relief: Relief,
    reachability: Reachability,
    maintenance: Maintenance,
    pub(super) survey: Survey,
    pub(super) incarnation_gc: IncarnationGc,
}

/// Places the missing replicas, and starts the planned moves.
#[derive(Debug, Default)]
struct Placer {
    /// The epoch of the latest layout, and the time at which it was first seen.
    layout: Option<(Epoch, Time)>,
    /// The layout in which every replica that can be placed has been placed.
    complete: Option<Epoch>,
    /// The measurement in which some replicas found no space. Each later one gives them another chance.
    lacks_space_in: Option<Time>,
    /// The latest epoch and measurement in which no move was to be aborted or started.
    quiet: Option<(Epoch, Time)>,
}

impl Placer {
    /// Returns whether to plan for a layout: it must be stable, and not known to be complete.
    fn should_plan(&mut self, now: Time, layout: Epoch) -> bool {
        let since = match self.layout {
            Some((seen, since)) if seen == layout => since,
            _ => {
                self.layout = Some((layout, now));
                now
            }
        };
        self.complete != Some(layout) && now.since(since) >= PLANNING_DELAY
    }

    /// Returns the command that places the missing replicas, if it is time for one.
    fn repair(
        &mut self,
        now: Time,
        topology: &Topology,
        measured: Option<&Measurement>,
    ) -> Option<Command> {
        let should_plan = self.should_plan(now, topology.layout());
        let Measurement { space, began, .. } = measured?;
        let is_retry = self.complete == Some(topology.layout())
            && self.lacks_space_in.is_some_and(|round| round != *began);
        if !should_plan && !is_retry {
            return None;
        }
        let plan = Plan::within(topology, Goal::Repair, space);
        self.lacks_space_in = (plan.unplaced > 0).then_some(*began);
        self.complete = plan.is_empty().then(|| topology.layout());
        (!plan.is_empty()).then(|| plan.command())
    }

    /// Returns the commands that abort stuck moves, start planned ones and open filled regions. An
    /// idle cluster walks over all partitions only once for each measurement.
    fn advance_moves(
        &mut self,
        now: Time,
        topology: &Topology,
        measured: &Measurement,
        relief: &mut Relief,
    ) -> Vec<Command> {
        let state = (topology.epoch(), measured.began);
        if self.quiet == Some(state) {
            return Vec::new();
        }
        let schedule = measured.space.schedule(topology, STREAMS_MAX);
        relief.set_obstructed(now, &schedule.obstructed);
        let begins = (schedule.due.into_iter()).map(|partition| Command::Begin { partition });
        let commands: Vec<Command> = (abort_stuck_moves(topology).chain(begins))
            .chain(regions::open_filled(topology))
            .collect();
        self.quiet = commands.is_empty().then_some(state);
        commands
    }
}

impl Reconciler {
    /// Creates the state of a node that starts with `topology`.
    pub(super) fn new(topology: Option<&Topology>) -> Self {
        let is_new = |one: &Topology| one.epoch() == Epoch::new(1) && one.nodes().count() > 1;
        Self {
            is_founding: topology.is_some_and(is_new),
            ..Self::default()
        }
    }

    /// Plans again after a command was refused, because work that seemed done may not be.
    pub(super) fn replan(&mut self, now: Time) {
        self.placer.complete = None;
        if let Some((_, since)) = &mut self.placer.layout {
            *since = now;
        }
    }

    /// Discards the planning state, because this node is not the leader.
    pub(super) fn reset(&mut self) {
        self.placer = Placer::default();
        self.rebalancer = Rebalancer::default();
        self.relief = Relief::default();
        self.reachability = Reachability::default();
        self.survey = Survey::default();
    }

    /// INVARIANT regions-4: returns whether an unresponsive node may be marked as permanently
    /// failed. Silence in another region counts only while other nodes of that region respond. A node in
    /// maintenance is never marked.
    pub(super) fn may_give_up(&self, cx: &Context, now: Time, node: NodeId) -> bool {
        cx.metadata.topology().is_some_and(|topology| {
            let region = topology.members().region_of(node);
            // INVARIANT departure-1: in a cluster without the feature, the mark would remove the node.
            let would_be_removed = !topology.supports(Feature::SilentLeaversStay)
                && topology.node(node).is_some_and(|one| {
                    one.state == NodeState::Leaving && one.role() == NodeRole::Data
                });
            !would_be_removed
                && !topology.maintenance().contains_key(&node)
                && (region == topology.members().region_of(cx.me)
                    || self.reachability.is_steady(now, topology, region))
        })
    }

    /// Takes the plan of an automatic rebalance or of a relief.
    pub(super) fn on_planned(&mut self, cx: &mut Context, now: Time, goal: Goal, plan: Plan) {
        match goal {
            Goal::Relieve => self.relief.on_planned(&mut cx.outbox, now, &plan),
            Goal::Balance | Goal::Repair => self.rebalancer.on_planned(plan),
        }
    }

    /// Runs one pass of the loop. This node must be the leader.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Time, is_readmitting: bool) {
        let Some(topology) = cx.metadata.topology() else {
            return;
        };
        let (me, detector) = (cx.me, &cx.health.detector);
        let is_healthy = |node| node == me || detector.state(node) == Some(State::Healthy);
        self.reachability.update(now, topology, is_healthy);
        let status = cx.metadata.status();
        // A member that is being readmitted is removed from Raft, and must not be added back yet.
        let change = match is_readmitting {
            true => None,
            false => voters::next_change(topology, &status, is_healthy),
        };
        let layout = topology.layout();
        self.is_founding &= layout == Epoch::new(1);
        let is_busy = topology.auto_rebalance() == AutoRebalance::Due
            || topology.partitions().iter().any(|at| !at.wanted.is_empty());
        let measured = (self.survey).tick(&mut cx.outbox, now, topology, is_busy, is_healthy);
        let mut commands = Vec::from_iter(self.placer.repair(now, topology, measured));
        commands.extend(remove_silent_coordinators(topology, &status, is_healthy));
        commands.extend(regions::finish_removals(topology, &status));
        if let Some(measured) = measured {
            commands.extend((self.placer).advance_moves(now, topology, measured, &mut self.relief));
            (self.relief).tick(
                &mut cx.outbox,
                now,
                topology,
                measured,
                &mut self.is_founding,
            );
        }
        if cx.node.has_trash()
            && let Some(time) = cx.node.confirmed_time()
        {
            let due = topology.due_trash_step(time.reached, time.latest);
            commands.extend(due.map(|step| Command::Trash { step }));
        }
        let ready = measured.filter(|one| one.is_complete && self.placer.complete == Some(layout));
        let space = ready.map(|one| &one.space);
        (self.rebalancer).tick(&mut cx.outbox, now, topology, space, is_healthy);
        if let Some(change) = change {
            cx.metadata.handle(now, metadata::Input::Change(change));
        }
        for command in commands {
            cx.outbox.propose(now, command);
        }
        self.incarnation_gc.tick(cx, now);
        self.maintenance.tick(cx, now);
    }
}

/// Aborts the moves that wait for a permanently failed node. The next plan replaces them.
fn abort_stuck_moves(topology: &Topology) -> impl Iterator<Item = Command> + '_ {
    let is_lost = |node: NodeId| {
        topology
            .node(node)
            .is_none_or(|node| !node.state.is_active())
    };
    let abort = move |(partition, at): (PartitionId, &Partition)| {
        let transition = at.transition.as_ref()?;
        let can_abort = matches!(transition.stage, Stage::Join | Stage::Streamed);
        let is_joiner_lost = transition.joins.is_some_and(|joins| is_lost(joins.node));
        // If two replicas are lost, the move that replaces the other one goes first. If the leaving
        // replica is lost, this move is such a replacement.
        let local = topology
            .members()
            .in_region(topology.moving_region(at), &at.replicas);
        let is_source_lost =
            !transition.leaves.is_some_and(is_lost) && local.iter().any(|one| is_lost(one.node));
        let began = transition.began;
        (can_abort && (is_joiner_lost || is_source_lost))
            .then_some(Command::Abort { partition, began })
    };
    let ids = topology.ring().partitions().iter();
    ids.zip(topology.partitions()).filter_map(abort)
}

/// Removes the leaving coordinators that do not respond. They store nothing and never vote.
///
/// INVARIANT departure-1: a silent data node stays even after its partitions have moved. It may only
/// be cut off, and then it acknowledges sloppy writes of which no other node has a copy.
fn remove_silent_coordinators(
    topology: &Topology,
    status: &Status,
    is_healthy: impl Fn(NodeId) -> bool,
) -> Vec<Command> {
    let is_drained = |node: NodeId| {
        let mut replicas = topology.partitions().iter().flat_map(Partition::members);
        !status.members.has_voter(node) && replicas.all(|one| one.node != node)
    };
    let is_expendable = |node: &&Node| {
        node.role() == NodeRole::Coordinator
            || is_planted(Plant::SilentLeaverRemoved) && is_drained(node.id)
    };
    (topology.nodes())
        .filter(|node| node.state == NodeState::Leaving && !is_healthy(node.id))
        .filter(is_expendable)
        .map(|node| Command::MarkPermanentlyFailed {
            node: node.id,
            // An operator has asked for the departure, and no data is lost.
            by_operator: true,
        })
        .collect()
}
