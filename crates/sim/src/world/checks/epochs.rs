//! Checks each topology that the metadata group commits, when the first node applies it, and the
//! fences that it sets.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_control::topology;
use ringwood_control::topology::{
    AutoRebalance, NodeRole, NodeState, Partition, Plan, RegionId, Topology, majority,
};
use ringwood_node::{Node, PeerRequest, WriteGroup};
use ringwood_types::{Epoch, Incarnation, NodeId, PartitionId, Routing};

use crate::layout;
use crate::layout::Checked;
use crate::member::Member;
use crate::queue::MILLI;
use crate::strong::Broken;
use crate::world::NAMESPACE;
use crate::world::state::Sim;

/// The topologies committed so far.
#[derive(Default)]
pub(crate) struct Epochs {
    last: Option<Topology>,
    pub(crate) changes: Changes,
    /// The replicas of each partition in each serving region.
    partitions: BTreeMap<(PartitionId, RegionId, Epoch), Partition>,
    /// Whether replicas have had a reason to move: an operator command or a permanent failure.
    pub(crate) may_move: bool,
    /// The nodes that the operator marks permanently failed.
    pub(crate) by_operator: BTreeSet<NodeId>,
}

/// The changes that the checker has observed, until the control plane records them.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) given_up: u64,
    pub(crate) returned: u64,
    pub(crate) has_move: bool,
    /// All incarnations of the permanently failed nodes that an operator has removed with an intact disk,
    /// if there is such a node.
    pub(crate) discarded: Option<BTreeSet<Incarnation>>,
}

impl Epochs {
    /// Checks the topology of member `at`, if it is newer than the last one checked.
    pub(crate) fn check_committed(&mut self, sim: &Sim, at: usize) {
        let known = sim.nodes[at]
            .in_cluster()
            .and_then(|up| up.cluster.topology());
        let last = self.last.as_ref().map(Topology::epoch);
        let Some(topology) = known.filter(|known| Some(known.epoch()) > last).cloned() else {
            return;
        };
        let before = self.last.take().unwrap_or_else(|| topology.clone());
        self.may_move |= sim.began > 0 && topology.auto_rebalance() == AutoRebalance::Due;
        // The leader also moves replicas off a disk that stays full.
        self.may_move |= sim.mix.limited_disks || sim.report.filled > 0;
        crate::world::disks::check_new_moves(sim, &before, &topology);
        let checked = topology
            .check()
            .map_err(|broken| (broken.invariant, broken.to_string()));
        let checked = checked
            .and_then(|()| self.check_nodes(sim, &before, &topology))
            .and_then(|()| check_coordinators(sim, at, &topology))
            .and_then(|()| self.check_partitions(sim, &before, &topology));
        if let Err((invariant, what)) = checked {
            let what = format!("in {:?}: {what}", topology.epoch());
            sim.violate(invariant, what);
        }
        self.last = Some(topology);
    }

    /// Invariant 20: node states follow legal transitions, and no node is automatically marked
    /// permanently failed before the threshold can have passed.
    fn check_nodes(
        &mut self,
        sim: &Sim,
        before: &Topology,
        after: &Topology,
    ) -> Result<(), Broken> {
        for was in before.nodes() {
            let is = after.node(was.id).map(|node| node.state);
            let told = |(invariant, what)| (invariant, format!("{what}: {was:?} is {is:?}"));
            layout::check_edge(was.state, is).map_err(told)?;
            let is_given_up = was.state.is_active()
                && matches!(is, Some(NodeState::PermanentlyFailed | NodeState::Removing));
            if is_given_up && !self.by_operator.contains(&was.id) {
                self.changes.given_up += 1;
                self.may_move = true;
                if sim.now < sim.began + after.settings().permanent_failure_threshold_ms * MILLI {
                    return Err(told((20, "a node is marked failed too early")));
                }
            }
            let is_back =
                was.state == NodeState::PermanentlyFailed && is == Some(NodeState::Joined);
            self.changes.returned += u64::from(is_back);
            if was.state == NodeState::PermanentlyFailed
                && matches!(is, Some(NodeState::Removing | NodeState::Removed))
                && !self.by_operator.contains(&was.id)
            {
                let partitions = self.partitions.values().chain(before.partitions());
                let replicas = partitions.flat_map(Partition::members);
                let own = replicas.filter(|one| one.node == was.id);
                let discarded = self.changes.discarded.get_or_insert_default();
                discarded.extend(own.map(|one| one.incarnation));
            }
        }
        Ok(())
    }

    fn check_partitions(
        &mut self,
        sim: &Sim,
        before: &Topology,
        after: &Topology,
    ) -> Result<(), Broken> {
        let pairs = before.partitions().iter().zip(after.partitions());
        for (id, (was, is)) in after.ring().partitions().iter().zip(pairs) {
            let told = |(invariant, what)| {
                (
                    invariant,
                    format!("partition {id}: {what}: {was:?} is {is:?}"),
                )
            };
            layout::check_copies(is).map_err(told)?;
            check_placed(after, id, is).map_err(told)?;
            for region in after.regions().serving().map(|region| region.id) {
                let local = in_region(after, region, is);
                if before.regions().serving().any(|one| one.id == region) {
                    layout::check_step(&in_region(after, region, was), &local).map_err(told)?;
                }
                (self.partitions).insert((id, region, is.epoch), local.clone());
                self.check_alive(sim, id, region, &local).map_err(told)?;
            }
            if sim.began > 0 && is.transition.is_some() {
                self.changes.has_move = true;
                if !self.may_move {
                    return Err(told((20, "a replica moves although no node has failed")));
                }
            }
        }
        Ok(())
    }

    /// Invariant 2: the quorums of every live epoch intersect those of the latest. An earlier epoch
    /// is live while a quorum of its read set has applied no later one.
    fn check_alive(
        &self,
        sim: &Sim,
        id: PartitionId,
        region: RegionId,
        latest: &Partition,
    ) -> Checked {
        let applied = |node: &Node| Some((node.identity().node, node.view()?.replicas(id).epoch()));
        let nodes = sim.nodes.iter().filter_map(Member::serving);
        let applied: BTreeMap<NodeId, Epoch> = nodes.filter_map(applied).collect();
        for &epoch in applied.values() {
            let Some(earlier) = self.partitions.get(&(id, region, epoch)) else {
                continue;
            };
            let read = earlier.read_set();
            let whole = read.iter().filter(|one| !one.rebuilding);
            let answer = whole.filter(|one| applied.get(&one.node).is_some_and(|at| *at <= epoch));
            if answer.count() >= majority(read.len()) {
                layout::check_quorums(earlier, latest)?;
            }
        }
        Ok(())
    }
}

/// Invariant 6: no coordinator-only node is a replica or, as member `at` sees it, a voter.
fn check_coordinators(sim: &Sim, at: usize, topology: &Topology) -> Result<(), Broken> {
    let is_coordinator = |node: &&topology::Node| node.role() == NodeRole::Coordinator;
    for node in topology.nodes().filter(is_coordinator) {
        let partitions = topology.partitions().iter();
        let mut replicas = partitions.flat_map(Partition::members);
        let mut up = sim.nodes[at].up.iter();
        if replicas.any(|one| one.node == node.id)
            || up.any(|up| up.cluster.status().members.voters().contains(&node.id))
        {
            return Err((6, format!("the coordinator {node:?} is a replica or votes")));
        }
    }
    Ok(())
}

/// Invariant 6: with automatic rebalancing, every node of a new cluster has its share.
pub(crate) fn check_balanced(sim: &Sim) -> Result<(), Broken> {
    let topology = sim.nodes.topology().filter(|_| sim.mix.auto_rebalance);
    match topology.map(Plan::balance).filter(|plan| !plan.is_empty()) {
        Some(plan) => Err((6, format!("the new cluster still needs {plan:?}"))),
        None => Ok(()),
    }
}

/// Invariant 6: a rebalance plan leaves no avoidable shortage of replicas or zones.
pub(crate) fn check_plan(sim: &Sim, topology: &Topology, plan: &Plan) {
    let is_lost = |state| matches!(state, NodeState::PermanentlyFailed | NodeState::Removing);
    if topology.nodes().any(|node| is_lost(node.state)) {
        return; // the plan leaves a failed node's replicas in place
    }
    let ids = topology.ring().partitions().iter();
    for (id, at) in ids.zip(topology.partitions()) {
        let wanted = plan.wanted.iter().find(|one| one.partition == id);
        let nodes = wanted.map_or_else(|| at.intended(), |one| one.nodes.clone());
        for region in topology.regions().with_replicas() {
            let all = zones(topology, region.id, topology.nodes().map(|node| node.id));
            let wants = usize::from(region.replicas).min(all.len());
            let held = zones(topology, region.id, nodes.iter().copied());
            if layout::check_flags(&held, wants, distinct(&all), &[]).is_err() {
                let what = format!("partition {id} is planned for {held:?}, of {all:?}");
                sim.violate(6, what);
            }
        }
    }
}

/// Returns the part of a partition that is in one region. Quorums and moves stay inside a region.
fn in_region(topology: &Topology, region: RegionId, partition: &Partition) -> Partition {
    let is_local = |node| topology.members().region_of(node) == region;
    let mut local = partition.clone();
    local.replicas.retain(|one| is_local(one.node));
    if !partition.mover().is_none_or(is_local) {
        local.transition = None;
    }
    local
}

fn check_placed(topology: &Topology, id: PartitionId, partition: &Partition) -> Checked {
    let mut expected = Vec::new();
    for region in topology.regions().with_replicas() {
        let all = zones(topology, region.id, topology.nodes().map(|node| node.id));
        let held = zones(
            topology,
            region.id,
            partition.replicas.iter().map(|one| one.node),
        );
        expected.extend(layout::shortages(
            &held,
            region.replicas.into(),
            distinct(&all),
        )?);
    }
    let flags = topology.shortages().into_iter();
    let flags = flags.filter_map(|(of, flag)| (of == id).then_some(flag));
    (flags.eq(expected).then_some(())).ok_or((6, "the reported shortages are not the actual ones"))
}

/// Returns the zone of each of `nodes` that may hold replicas in `region`.
fn zones(topology: &Topology, region: RegionId, nodes: impl Iterator<Item = NodeId>) -> Vec<&str> {
    let nodes = nodes.filter_map(|id| topology.node(id));
    let staying = nodes.filter(|node| node.region == region && node.accepts_replicas());
    staying.map(|node| node.zone.as_str()).collect()
}

fn distinct(zones: &[&str]) -> usize {
    zones.iter().collect::<BTreeSet<_>>().len()
}

/// Invariant 3: whether a request has an earlier epoch than the node has applied. Covers write
/// groups and keys of the default namespace.
pub(crate) fn is_fenced(node: &Node, request: &PeerRequest) -> bool {
    node.view().is_some_and(|view| match request {
        PeerRequest::Key(asked) => {
            let (_, replicas) = view.route(&asked.key, Routing::WholeKey);
            asked.namespace == NAMESPACE && asked.epoch < replicas.epoch()
        }
        PeerRequest::Group(asked) => {
            let is_fenced = !matches!(asked.request, WriteGroup::Hold { .. });
            is_fenced && asked.epoch < view.replicas(asked.partition).epoch()
        }
        PeerRequest::Range(_)
        | PeerRequest::Changes(_)
        | PeerRequest::StoreHint(_)
        | PeerRequest::Promise(_) => false,
    })
}
