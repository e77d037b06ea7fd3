//! Simulated operator actions: changes of cluster settings and membership.

use ringwood_control::topology::placement::Goal;
use ringwood_control::topology::{Command, Node, NodeState, Plan, Topology};
use ringwood_env::faulty::CrashMode;
use ringwood_types::NodeId;

use super::{Faults, can_lose};
use crate::member::Member;
use crate::mix::{Aim, SITES};
use crate::queue::{MILLI, Moment, SECOND};
use crate::world::Event;
use crate::world::checks::epochs::check_plan;
use crate::world::control::ControlPlane;
use crate::world::health::is_healthy;
use crate::world::losses::lose_disk;
use crate::world::state::Sim;

impl Faults {
    /// Kills a node permanently and schedules its removal. At least two nodes remain in its region.
    pub(super) fn kill(
        &mut self,
        sim: &mut Sim,
        control: &mut ControlPlane,
        member: usize,
        unnoticed_for: Moment,
    ) {
        let left = if sim.mix.reshapes { 2 } else { 3 };
        let site = (0..sim.nodes.len()).filter(|&at| sim.site(at) == sim.site(member));
        let data_nodes = site
            .map(|at| &sim.nodes[at])
            .filter(|one| one.stores_data());
        let others = data_nodes.filter(|one| one.is_up()).count() > left;
        let may = |_: &_| others && self.third(sim).is_none() && can_lose(sim, member);
        let Some(node) = sim.nodes[member].serving().filter(may) else {
            return;
        };
        let node = node.identity().node;
        Self::destroy(sim, control, (member, node), unnoticed_for);
    }

    /// Takes the next step of [`Aim::HolderLeaves`], if a node holds intents.
    fn strand_holder(sim: &mut Sim, control: &mut ControlPlane) {
        let mut nodes = sim.nodes.iter().skip(1).filter_map(Member::serving);
        let Some(holder) = nodes.find(|node| node.intents().backlog().count > 0) else {
            return;
        };
        let node = holder.identity().node;
        if let Some(founder) = sim.nodes[0].serving().map(|one| one.identity().node) {
            Self::destroy(sim, control, (0, founder), sim.mix.faults_for);
        } else if joined_nodes(sim).count() == sim.mix.members {
            control.propose(sim, Command::Leave { node, fewer: false });
        }
    }

    /// Decommissions the node that [`Aim::IsolatedHolderLeaves`] cuts off, once it holds intents.
    fn decommission_isolated_holder(sim: &mut Sim, control: &mut ControlPlane) {
        let holder = sim.nodes[sim.mix.members - 1].serving();
        let holder = holder.filter(|node| node.intents().backlog().count > 0);
        let Some(node) = holder.map(|node| node.identity().node) else {
            return;
        };
        if joined_nodes(sim).any(|one| one.id == node) {
            sim.report.changes += 1;
            control.propose(sim, Command::Leave { node, fewer: false });
        }
    }

    fn destroy(
        sim: &mut Sim,
        control: &mut ControlPlane,
        (member, node): (usize, NodeId),
        unnoticed_for: Moment,
    ) {
        sim.report.removed += 1;
        sim.log(|| format!("n{member} dies"));
        if reshapes(sim, 0.5) {
            add_spare(sim, control);
        }
        lose_disk(sim, member);
        sim.note_stop(member);
        sim.nodes[member].crash(CrashMode::LoseAll);
        sim.nodes[member].is_spare = true;
        sim.nodes.dead = Some(node);
        control.epochs.by_operator.insert(node);
        control.epochs.may_move = true;
        let end = sim.began + sim.mix.faults_for;
        sim.queue
            .push(end.min(sim.now + unnoticed_for), Event::Remove { node });
    }

    /// Makes a random change: a spare joins, a member leaves or is replaced, or a rebalance starts
    /// and is then cancelled.
    pub(super) fn change_membership(&mut self, sim: &mut Sim, control: &mut ControlPlane) {
        control.epochs.may_move = true;
        match sim.mix.aim {
            Some(Aim::HolderLeaves) => return Self::strand_holder(sim, control),
            Some(Aim::IsolatedHolderLeaves) => {
                return Self::decommission_isolated_holder(sim, control);
            }
            _ => {}
        }
        if let Some(topology) = sim
            .nodes
            .topology()
            .filter(|_| sim.random.chance(0.25))
            .cloned()
        {
            let plan = Plan::new(&topology, Goal::Balance, &[]);
            check_plan(sim, &topology, &plan);
            control.propose(sim, plan.command());
            sim.schedule(sim.random.below(1000 * MILLI), Event::Cancel);
            return;
        }
        if sim.random.chance(0.5) {
            return add_spare(sim, control);
        }
        let mut joined: Vec<NodeId> = joined_nodes(sim).map(|node| node.id).collect();
        joined.retain(|&node| region_allows_leave(sim, node));
        if joined.is_empty() {
            return;
        }
        sim.report.changes += 1;
        let node = *sim.random.pick(&joined);
        if reshapes(sim, 0.3) {
            replace_node(sim, control, node);
        } else {
            // A command may be committed long after it was proposed, so only one node at a time may
            // leave without a third node remaining.
            let fewer = reshapes(sim, 0.5)
                && self.third(sim).is_none_or(|third| third == node)
                && joined_nodes(sim)
                    .filter(|node| node.accepts_replicas())
                    .count()
                    >= 3
                && is_healthy(sim);
            if fewer {
                self.leaves_fewer = Some(node);
            }
            control.propose(sim, Command::Leave { node, fewer });
        }
        if reshapes(sim, 0.3) {
            sim.schedule(sim.random.below(SECOND), Event::Stay { node });
        }
    }

    /// Returns the node that may leave even if only two would remain, unless it has already left.
    fn third(&self, sim: &Sim) -> Option<NodeId> {
        let node = sim.nodes.topology()?.node(self.leaves_fewer?)?;
        (node.state != NodeState::Removed).then_some(node.id)
    }
}

/// Lowers the failure detection thresholds and the hint TTL so that faults can outlast them.
pub(crate) fn set_settings(sim: &mut Sim, control: &mut ControlPlane) {
    let before = *sim.nodes.topology().expect("it has formed").settings();
    let mut after = before;
    if let ms @ 1.. = sim.mix.given_up_after / MILLI {
        after.gossip_interval_ms = ms / 12;
        after.suspicion_threshold_ms = ms / 4;
        after.down_threshold_ms = ms / 2;
        after.permanent_failure_threshold_ms = ms;
    }
    if let ms @ 1.. = sim.mix.hints_kept_for / MILLI {
        after.hint_ttl_ms = ms;
    }
    if after != before {
        control.propose(sim, Command::SetSettings { before, after });
    }
}

pub(crate) fn remove_dead_node(sim: &mut Sim, control: &mut ControlPlane, node: NodeId) {
    let known = sim
        .nodes
        .topology()
        .and_then(|topology| topology.node(node));
    match known.map(|known| known.state) {
        Some(NodeState::Removed) => return sim.nodes.dead = None,
        Some(NodeState::PermanentlyFailed) if reshapes(sim, 0.5) => {
            replace_node(sim, control, node)
        }
        Some(NodeState::PermanentlyFailed) => {
            control.propose(sim, Command::Remove { node, fewer: true });
        }
        Some(NodeState::Joined | NodeState::Leaving) => {
            let by_operator = true;
            control.propose(sim, Command::MarkPermanentlyFailed { node, by_operator });
        }
        Some(NodeState::Removing) | None => {}
    }
    sim.schedule(500 * MILLI, Event::Remove { node });
}

fn add_spare(sim: &mut Sim, control: &mut ControlPlane) {
    let spares = (0..sim.nodes.len()).filter(|&at| sim.nodes[at].is_spare);
    let spares: Vec<usize> = spares.collect();
    // A spare with the name of a dead member would be readmitted as that member.
    if !spares.is_empty() && sim.nodes.dead.is_none() {
        sim.report.changes += 1;
        control.wipe_and_join(sim, *sim.random.pick(&spares));
    }
}

/// Replaces `old` with the node that joined last.
fn replace_node(sim: &mut Sim, control: &mut ControlPlane, old: NodeId) {
    let others = joined_nodes(sim).filter(|node| node.id != old);
    if let Some(new) = others.max_by_key(|node| node.since).map(|node| node.id) {
        control.propose(sim, Command::Replace { old, new });
    }
}

fn joined_nodes(sim: &Sim) -> impl Iterator<Item = &Node> {
    let nodes = sim.nodes.topology().into_iter().flat_map(Topology::nodes);
    nodes.filter(|node| node.state == NodeState::Joined)
}

fn reshapes(sim: &Sim, chance: f64) -> bool {
    sim.mix.reshapes && sim.random.chance(chance)
}

/// Returns whether the operator may tell a node to leave. The topology does not keep three nodes
/// in a region that has no replicas yet.
fn region_allows_leave(sim: &Sim, node: NodeId) -> bool {
    sim.nodes.topology().is_none_or(|topology| {
        let region = topology.regions().get(topology.members().region_of(node));
        region.is_none_or(|region| region.replicas > 0 || region.name != SITES[1])
    })
}
