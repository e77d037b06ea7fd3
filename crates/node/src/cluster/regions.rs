//! The control plane's work on regions: a node checks and publishes the name of its region, and the
//! leader opens filled regions and completes the removal of removed ones.

use ringwood_protocol::Time;
use ringwood_protocol::raft::Status;
use ringwood_protocol::topology::{Command, Feature, NodeState, RegionState, Topology};

use super::context::Context;

/// INVARIANT regions-3: returns whether this node is configured with a region other than its own.
pub(super) fn has_changed(cx: &Context) -> bool {
    let (Some(topology), Some(me)) = (cx.metadata.topology(), cx.member(cx.me)) else {
        return false;
    };
    !topology.is_of_removed_region(me.id)
        && !topology.regions().allows_name(me.region, &cx.info.region)
}

/// Proposes the configured name for this node's region, if the region is still unnamed. During a
/// rolling upgrade, the name waits until every member supports regions.
pub(super) fn publish_name(cx: &mut Context, now: Time) {
    let is_due = |topology: &Topology| {
        topology.supports(Feature::Regions)
            && !topology.is_of_removed_region(cx.me)
            && topology.regions().named(&cx.info.region).is_none()
    };
    if !cx.info.region.is_empty() && cx.metadata.topology().is_some_and(is_due) {
        let (node, name) = (cx.me, cx.info.region.clone());
        cx.outbox.propose(now, Command::NameRegion { node, name });
    }
}

/// Returns the commands that open the regions whose replicas have all copied the data.
pub(super) fn open_filled(topology: &Topology) -> impl Iterator<Item = Command> + '_ {
    let filling = (topology.regions().iter()).filter(|one| one.state == RegionState::Filling);
    filling.filter_map(|one| {
        let (filled, all) = topology.fill_progress(one.id);
        (filled == all).then_some(Command::OpenRegion { region: one.id })
    })
}

/// Returns the commands that remove the nodes of removed regions. A node stops once it is removed,
/// so it must have handed over its vote first.
pub(super) fn finish_removals(topology: &Topology, status: &Status) -> Vec<Command> {
    let ready = topology.nodes().filter(|node| {
        node.state == NodeState::Removing
            && topology.is_of_removed_region(node.id)
            && status.members_are_settled
            && !status.members.has_voter(node.id)
            && !topology.holds(node.id)
    });
    let remove = |node| Command::Remove { node, fewer: true };
    ready.map(|node| remove(node.id)).collect()
}
