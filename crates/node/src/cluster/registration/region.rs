//! Compares the configured region of this node with the topology, and names an unnamed region.

use ringwood_control::topology::{Command, Topology};
use ringwood_protocol::Time;

use crate::cluster::context::Context;

/// INVARIANT regions-3: returns whether this node is configured with a region other than its own.
pub(super) fn has_changed(cx: &Context) -> bool {
    let (Some(topology), Some(me)) = (cx.metadata.topology(), cx.member(cx.me)) else {
        return false;
    };
    !topology.members().is_of_removed_region(me.id)
        && !topology.regions().allows_name(me.region, &cx.info.region)
}

/// Proposes the configured name for this node's region, if the region is still unnamed.
pub(super) fn publish_name(cx: &mut Context, now: Time) {
    let is_due = |topology: &Topology| {
        !topology.members().is_of_removed_region(cx.me)
            && topology.regions().named(&cx.info.region).is_none()
    };
    if !cx.info.region.is_empty() && cx.metadata.topology().is_some_and(is_due) {
        let (node, name) = (cx.me, cx.info.region.clone());
        cx.outbox.propose(now, Command::NameRegion { node, name });
    }
}
