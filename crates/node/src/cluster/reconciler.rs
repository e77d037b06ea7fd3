//! The reconciliation loop of the metadata leader.
//!
//! On each tick the leader adjusts the Raft voters (`voters`), places missing replicas, aborts
//! moves that cannot finish, starts planned moves, removes leaving nodes that have died, gives
//! joining nodes their share (`auto_rebalance`), opens and removes `regions`, expires the trash,
//! and runs incarnation GC. Every step follows from
//! the committed topology and the health of the members, so a new leader continues where the
//! previous one stopped.
//!
//! # Invariants
//! - `regions-4`: a node of another region is marked as permanently failed only while other nodes of
//!   that region respond. A cut between regions therefore never moves data.

mod auto_rebalance;
mod incarnation_gc;
mod regions;

use std::time::Duration;

use ringwood_protocol::Time;
use ringwood_protocol::raft::Status;
use ringwood_protocol::swim::State;
use ringwood_protocol::topology::placement::Goal;
use ringwood_protocol::topology::{
    Command, Node, NodeRole, NodeState, Partition, Plan, Stage, Topology,
};
use ringwood_types::{Epoch, NodeId, PartitionId};

use super::context::Context;
use super::voters;
use crate::metadata;

use auto_rebalance::Rebalancer;
use incarnation_gc::IncarnationGc;
use regions::Reachability;

/// How long a layout must be stable before planning, so that nodes that join together share a plan.
const PLANNING_DELAY: Duration = Duration::from_millis(300);
/// The maximum number of partitions that one node receives or sends concurrently.
const STREAMS_MAX: usize = 64;

/// The leader's state between two ticks.
#[derive(Debug, Default)]
pub(super) struct Reconciler {
    /// The epoch of the latest layout, and the time at which it was first seen.
    layout: Option<(Epoch, Time)>,
    /// The layout in which every replica that can be placed has been placed.
    complete: Option<Epoch>,
    /// The latest epoch in which no move was to be aborted or started.
    quiet: Option<Epoch>,
    rebalancer: Rebalancer,
    reachability: Reachability,
    pub(super) incarnation_gc: IncarnationGc,
}

impl Reconciler {
    /// Plans again after a command was refused, because work that seemed done may not be.
    pub(super) fn replan(&mut self, now: Time) {
        self.complete = None;
        if let Some((_, since)) = &mut self.layout {
            *since = now;
        }
    }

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

    /// Discards the planning state, because this node is not the leader.
    pub(super) fn reset(&mut self) {
        (self.layout, self.complete) = (None, None);
        self.rebalancer = Rebalancer::default();
        self.reachability = Reachability::default();
    }

    /// INVARIANT regions-4: returns whether an unresponsive node may be marked as permanently
    /// failed. Silence in another region counts only while other nodes of that region respond.
    pub(super) fn may_give_up(&self, cx: &Context, now: Time, node: NodeId) -> bool {
        cx.metadata.topology().is_some_and(|topology| {
            let region = topology.region_of(node);
            region == topology.region_of(cx.me)
                || self.reachability.is_steady(now, topology, region)
        })
    }

    /// Takes the plan of an automatic rebalance.
    pub(super) fn on_planned(&mut self, plan: Plan) {
        self.rebalancer.on_planned(plan);
    }

    /// Returns the commands that abort stuck moves, start planned ones and open filled regions. An
    /// idle cluster skips the walk over all partitions.
    fn advance_moves(&mut self, topology: &Topology) -> Vec<Command> {
        if self.quiet == Some(topology.epoch()) {
            return Vec::new();
        }
        let due = topology.due(STREAMS_MAX).into_iter();
        let begins = due.map(|partition| Command::Begin { partition });
        let commands: Vec<Command> = (abort_stuck_moves(topology).chain(begins))
            .chain(regions::open_filled(topology))
            .collect();
        self.quiet = commands.is_empty().then(|| topology.epoch());
        commands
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
        let mut commands: Vec<Command> = Vec::new();
        let layout = topology.layout();
        if self.should_plan(now, layout) {
            // The size of a missing replica is unknown, so the plan is made without sizes.
            let plan = Plan::new(topology, Goal::Repair, &[]);
            match plan.is_empty() {
                true => self.complete = Some(layout),
                false => commands.push(plan.command()),
            }
        }
        commands.extend(remove_dead_leavers(topology, &status, is_healthy));
        commands.extend(regions::finish_removals(topology, &status));
        commands.extend(self.advance_moves(topology));
        if cx.node.has_trash()
            && let Some(time) = cx.node.confirmed_time()
        {
            let due = topology.due_trash_step(time.reached, time.latest);
            commands.extend(due.map(|step| Command::Trash { step }));
        }
        let is_complete = self.complete == Some(layout);
        (self.rebalancer).tick(&mut cx.outbox, now, topology, is_complete, is_healthy);
        if let Some(change) = change {
            cx.metadata.handle(now, metadata::Input::Change(change));
        }
        for command in commands {
            cx.outbox.propose(now, command);
        }
        self.incarnation_gc.tick(cx, now);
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
        let local = topology.in_region(topology.moving_region(at), &at.replicas);
        let is_source_lost =
            !transition.leaves.is_some_and(is_lost) && local.iter().any(|one| is_lost(one.node));
        let began = transition.began;
        (can_abort && (is_joiner_lost || is_source_lost))
            .then_some(Command::Abort { partition, began })
    };
    let ids = topology.ring().partitions().iter();
    ids.zip(topology.partitions()).filter_map(abort)
}

/// Removes the leaving nodes that do not respond, if the cluster does not depend on them.
///
/// A leaving node normally deletes its data and delivers its hints before it is removed. A dead one
/// would block the cleanup of its moves until the permanent failure threshold. Marking it as failed
/// ends those moves and removes it in one commit. This is safe under three conditions:
///
/// - The node is a replica of no partition. Its moves have passed the barrier that allows the
///   deletion of its copies (invariants 5 and 21), and the new replicas fence its epochs (3 and 11).
///   Every group of a strong namespace has also reported a configuration without it.
/// - Its demotion from voter is committed, so the metadata group does not need its vote.
/// - All staying data nodes are healthy and no replica is rebuilding, so anti-entropy repair can
///   replace the hints that it holds.
fn remove_dead_leavers(
    topology: &Topology,
    status: &Status,
    is_healthy: impl Fn(NodeId) -> bool,
) -> Vec<Command> {
    let in_state = |state| topology.nodes().filter(move |node| node.state == state);
    let mut staying = in_state(NodeState::Joined).filter(|node| node.role() == NodeRole::Data);
    if !status.members_are_settled || !staying.all(|node| is_healthy(node.id)) {
        return Vec::new();
    }
    let is_needed = |node: &Node| {
        let mut replicas = topology.partitions().iter().flat_map(Partition::members);
        let mut groups = topology.groups().iter();
        status.members.has_voter(node.id)
            || groups.any(|group| group.hosts.contains(&node.id))
            || replicas.any(|one| one.node == node.id || one.rebuilding)
    };
    in_state(NodeState::Leaving)
        .filter(|node| !is_healthy(node.id) && !is_needed(node))
        .map(|node| Command::MarkPermanentlyFailed {
            node: node.id,
            // An operator has asked for the departure, and no replica is lost.
            by_operator: true,
        })
        .collect()
}
