//! Keeps the removal of a region from discarding writes that its running nodes could still deliver.
//!
//! The removal drops the replicas of the region in one commit, because it must also work for a region
//! that is lost. A node that responds, however, may hold the only copy of an acknowledged write: in its
//! queue for the other regions, or as an intent. The removal waits briefly for such nodes, and is then
//! refused. An operator who accepts the loss stops them first.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_control::region::RegionId;
use ringwood_control::topology::NodeState;
use ringwood_node::ShippingReport;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::{RequestContext, Result, ServiceError};
use ringwood_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::diagnostics::may_hold_intents;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the healthy nodes of the region `name` have delivered all their writes.
///
/// # Errors
/// `CLUSTER_REFUSED` if that takes longer than half of the request's time.
pub(super) async fn await_delivery(
    backend: &Backend,
    context: &RequestContext<'_>,
    snapshot: &ClusterSnapshot,
    name: &str,
) -> Result<()> {
    let Some(region) = snapshot.topology.regions().named(name) else {
        return Ok(());
    };
    let until = Instant::now() + context.deadline.timeout() / 2;
    loop {
        let holders = holders(backend, snapshot, region.id).await;
        if holders.is_empty() {
            return Ok(());
        }
        if Instant::now() >= until {
            let detail = format!(
                "{} may hold acknowledged writes that no other region has, so {name} was not removed. Move \
                 its clients away, start the nodes that are down, and repeat the request once `ringwood \
                 cluster regions` shows no lag. To give these writes up, stop the nodes of {name} first",
                holders.join(", ")
            );
            return Err(ServiceError::new(Code::ClusterRefused, detail));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a member of the region `name` is not healthy, and so cannot deliver its writes.
pub(super) fn may_be_lost(snapshot: &ClusterSnapshot, name: &str) -> bool {
    let region = snapshot.topology.regions().named(name).map(|one| one.id);
    snapshot.topology.nodes().any(|node| {
        Some(node.region) == region
            && node.state != NodeState::Removed
            && !snapshot.healthy_nodes().any(|id| id == node.id)
    })
}

/// Returns the names of the healthy nodes of `region` that have undelivered writes, or do not respond.
async fn holders(backend: &Backend, snapshot: &ClusterSnapshot, region: RegionId) -> Vec<String> {
    let Some(member) = backend.member() else {
        return Vec::new();
    };
    let topology = &snapshot.topology;
    let is_in_region = |node: &NodeId| topology.members().region_of(*node) == region;
    let nodes = Vec::from_iter(snapshot.healthy_nodes().filter(is_in_region));

    // ORDER: the delivery of an intent adds a write to a queue, so the intents are checked first.
    let mut holders = Vec::new();
    for &node in &nodes {
        if may_hold_intents(backend, snapshot, node).await {
            holders.push(snapshot.name(node));
        }
    }
    if !holders.is_empty() {
        return holders;
    }

    let mut minters = (backend.node.view())
        .map(|view| ShippingReport::minters(&view))
        .unwrap_or_default();
    minters.retain(|node| nodes.contains(node));
    let reports = member.shipping_reports(&minters).await;
    // One region suffices, because repair carries its writes to the others.
    let has_shipped = |report: &ShippingReport| {
        let mut others = topology.regions().serving().filter(|one| one.id != region);
        others.any(|other| report.to(other.id).is_some_and(|to| to.lag_ms == Some(0)))
    };
    minters.retain(|node| !reports.get(node).is_some_and(has_shipped));
    minters.iter().map(|&node| snapshot.name(node)).collect()
}
