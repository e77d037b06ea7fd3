//! Determines whether the cluster is fully healthy, and describes what it lacks otherwise.

use ringwood_control::topology::{
    AutoRebalance, Command, NodeState, Partition, Region, RegionState, Release, Settings, Topology,
};
use ringwood_node::Node;
use ringwood_protocol::raft::Status;
use ringwood_protocol::swim::State;

use super::state::Sim;
use crate::member::Member;
use crate::queue::SECOND;

/// The lag of a healthy cluster whose clients are still writing, in milliseconds.
const HEALTHY_LAG_MS: u64 = 1000;

/// Whether the cluster is fully healthy: all members have joined and know the latest topology,
/// all replicas are in place and in sync, and no hints or intents remain.
pub(super) fn is_healthy(sim: &Sim) -> bool {
    health_problem(sim).is_none()
}

/// Describes the first reason why the cluster is not fully healthy.
pub(super) fn health_problem(sim: &Sim) -> Option<String> {
    let Some(topology) = sim.nodes.topology() else {
        return Some("no running node has a topology".to_owned());
    };
    if let Some(dead) = sim.nodes.dead {
        let up = sim.nodes.iter().flat_map(|one| &one.up);
        let group: Vec<_> = up
            .map(|up| (up.cluster.id(), up.cluster.status()))
            .collect();
        return Some(format!(
            "the dead {:?} is not removed by {group:?}",
            topology.node(dead)
        ));
    }
    if let Some(at) = sim.nodes.iter().position(|one| one.is_rotten) {
        return Some(format!("n{at} has damaged tables"));
    }
    if let Some(at) = sim
        .nodes
        .iter()
        .position(|one| one.injected.remains && !one.is_spare)
    {
        let known = sim.nodes.running_node(at).map(|node| node.damage());
        return Some(format!("n{at} has not healed, and reports {known:?}"));
    }
    let epoch = topology.epoch();
    for (at, member) in sim.nodes.iter().enumerate() {
        let view = member.serving().and_then(Node::view);
        if !member.is_spare && view.as_ref().is_none_or(|view| view.epoch() != epoch) {
            let known = view.map(|view| view.epoch());
            let up = member.up.as_ref().map(|up| up.cluster.status());
            let leader = sim.nodes.leader();
            return Some(format!(
                "n{at} knows {known:?} of {epoch:?}, and is {up:?}, led by {leader:?}"
            ));
        }
        let intents = member.serving().map(|node| node.intents().backlog());
        if let Some(intents) = intents.filter(|intents| intents.count > 0) {
            return Some(format!("n{at} holds {intents:?}"));
        }
        let hints = member.serving().map(|node| node.hints().backlog());
        if let Some(hints) = hints.filter(|hints| hints.count + hints.dropped > 0) {
            let up = member.up.as_ref().map(|up| &up.cluster);
            let unwell = up.into_iter().flat_map(|cluster| cluster.members());
            let unwell = unwell.filter(|one| one.state != State::Healthy);
            let unwell: Vec<_> = unwell.collect();
            return Some(format!(
                "n{at} keeps {hints:?} for others, and sees {unwell:?}"
            ));
        }
    }
    let id = |member: &Member| member.up.as_ref().map(|up| up.cluster.id());
    let members = sim.nodes.iter().filter(|member| !member.is_spare);
    for node in members.filter_map(|member| topology.node(id(member)?)) {
        if node.state != NodeState::Joined {
            return Some(format!("{} is {:?}", node.name, node.state));
        }
    }
    let nodes = topology.nodes();
    let joined = nodes.filter(|node| node.accepts_replicas()).count();
    let voters = match joined {
        0..=2 => 1,
        3..=4 => 3,
        _ if needs_three_voters(topology) => 3,
        _ => 5,
    };
    let leader = sim.nodes.leader();
    // Until the voter change is committed, a smaller set of voters is in effect, and losing one
    // of their disks could lose the metadata group.
    let stands = |leader: &Status| {
        let members = &leader.members;
        !members.is_joint() && members.voters().len() == voters && leader.commit == leader.last
    };
    if !leader.as_ref().is_some_and(stands) {
        return Some(format!("{voters} voters are expected: {leader:?}"));
    }
    if let Some(problem) = region_problem(sim).or_else(|| shipping_problem(sim)) {
        return Some(problem);
    }
    let replicas_in = |region: &Region| {
        let nodes = topology.members().nodes_in(region.id);
        let joined = nodes.filter(|node| node.accepts_replicas()).count();
        joined.min(usize::from(region.replicas))
    };
    let replicas: usize = topology.regions().iter().map(replicas_in).sum();
    let partitions = topology.partitions().iter().enumerate();
    let is_whole = |at: &Partition| {
        at.transition.is_none()
            && at.wanted.is_empty()
            && at.replicas.len() == replicas
            && !at.replicas.iter().any(|one| one.rebuilding)
            && at.gone.is_empty()
    };
    let mut open = partitions.filter(|(_, one)| !is_whole(one));
    let Some((at, partition)) = open.next() else {
        return sim.nodes.unsettled_group();
    };
    Some(format!("partition {at}, of {joined} nodes: {partition:?}"))
}

/// Describes a change that the leader of a healthy cluster must still make by itself.
pub(super) fn pending_change(sim: &Sim) -> Option<String> {
    let topology = sim.nodes.topology()?;
    if sim.began > 0 && topology.protocol() < Release::NEWEST.protocol {
        return Some("the protocol version is not raised".to_owned());
    }
    if topology.auto_rebalance() == AutoRebalance::Due {
        return Some("the automatic rebalance does not start".to_owned());
    }
    super::disks::overfull_node(sim)
}

/// Describes why the regions are not fully healthy.
fn region_problem(sim: &Sim) -> Option<String> {
    let regions = sim.nodes.topology()?.regions();
    let is_filling = regions.iter().any(|one| one.state == RegionState::Filling);
    let is_missing = sim.nodes.needs_second_region && !regions.is_stretched();
    (is_filling || is_missing).then(|| format!("the second region is not open: {regions:?}"))
}

/// Describes why shipping has not recovered. During the faults a lag is no defect, and must not
/// keep further faults from happening.
fn shipping_problem(sim: &Sim) -> Option<String> {
    sim.mix.regions.filter(|_| sim.healing)?;
    if !limit_changes(sim).is_empty() {
        return Some("the limits of shipping are not restored".to_owned());
    }
    let allowed_ms = if sim.finishing { 0 } else { HEALTHY_LAG_MS };
    sim.nodes.iter().enumerate().find_map(|(at, member)| {
        let mut regions = member.serving()?.shipping().report().regions.into_iter();
        let behind = regions.find(|one| {
            one.partitions_flagged > 0 || one.lag_ms.is_none_or(|lag| lag > allowed_ms)
        })?;
        Some(format!("n{at} has not shipped everything: {behind:?}"))
    })
}

/// Returns the commands that give the cluster the limits that it should have now.
pub(super) fn limit_changes(sim: &Sim) -> Vec<Command> {
    let (Some(regions), Some(topology)) = (sim.mix.regions, sim.nodes.topology()) else {
        return Vec::new();
    };
    // The run's other settings are committed first.
    let has_faults = !sim.healing && sim.now > sim.began + 2 * SECOND;
    let before = *topology.settings();
    let small_queues = regions.queue_len_max.filter(|_| has_faults);
    let after = Settings {
        hint_bytes_max: small_queues.unwrap_or(Settings::default().hint_bytes_max),
        ..before
    };
    let seconds = if has_faults {
        regions.max_lag_seconds
    } else {
        0
    };
    let settings = (after != before).then_some(Command::SetSettings { before, after });
    let has_other_limit = topology.regions().max_lag_seconds() != seconds;
    let limit = has_other_limit.then_some(Command::SetMaxLag { seconds });
    settings.into_iter().chain(limit).collect()
}

/// Returns whether the first of two regions has two data nodes. It then keeps the majority only in a
/// metadata group of three (`voters-3`).
pub(crate) fn needs_three_voters(topology: &Topology) -> bool {
    let size = |region: &Region| {
        let nodes = topology.members().nodes_in(region.id);
        nodes.filter(|node| node.accepts_replicas()).count()
    };
    let sizes: Vec<_> = topology.regions().iter().map(size).collect();
    matches!(sizes[..], [2, _])
}
