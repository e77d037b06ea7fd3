//! Starts an anti-entropy repair of all replicas at an operator's request.
//!
//! Repair normally runs by itself, one partition after another. An empty hinted handoff message
//! with the current epoch makes its receiver repair and scrub the partition as soon as it can. This
//! module sends that message to every replica of every partition.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_api::json::{ClusterReply, NodeRow, RepairReply};
use ringwood_node::HintDelivery;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::{Backend, TaskSet};
use ringwood_service::{RequestContext, Result};
use ringwood_types::{NodeId, PartitionId};
use tokio::time::{Instant, sleep};

use super::view::ClusterView;

/// A healthy node refuses the message while it applies a topology change, so it is asked again.
const RETRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn start(backend: &Backend, context: &RequestContext<'_>) -> Result<RepairReply> {
    let mut snapshot = ClusterSnapshot::take(backend).await?;
    let all = Vec::from_iter(snapshot.topology.nodes().map(|node| node.id));
    let ((summary, nodes), mut skipped) = tokio::join!(
        Box::pin(ClusterView::new(backend).survey(context, &snapshot)),
        request(backend, context, &snapshot, &all)
    );
    for _ in 0..RETRIES {
        let has_time = Instant::now() + 2 * RETRY_PAUSE < context.deadline.expires_at();
        if !has_time || !snapshot.healthy_nodes().any(|node| skipped.contains(&node)) {
            break;
        }
        sleep(RETRY_PAUSE).await;
        snapshot = ClusterSnapshot::take(backend).await?;
        skipped = request(backend, context, &snapshot, &skipped).await;
    }
    let mut away = Vec::from_iter(skipped.into_iter().map(|node| snapshot.name(node)));
    away.sort_unstable();
    Ok(RepairReply {
        status: "comparing".to_owned(),
        away,
        obstacles: obstacles(&summary, &nodes),
    })
}

/// Asks `nodes` to repair their partitions, and returns those that have not accepted.
async fn request(
    backend: &Backend,
    context: &RequestContext<'_>,
    snapshot: &ClusterSnapshot,
    nodes: &[NodeId],
) -> Vec<NodeId> {
    let mut partitions_by_node = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    for (id, partition) in snapshot.partitions() {
        for replica in partition.members() {
            partitions_by_node.entry(replica.node).or_default().push(id);
        }
    }
    partitions_by_node.retain(|node, _| nodes.contains(node));
    let mut requests = TaskSet::new();
    if let Some(member) = backend.member() {
        let (epoch, until) = (snapshot.topology.epoch(), context.deadline.expires_at());
        for (node, partitions) in partitions_by_node {
            let member = member.clone();
            requests.spawn(async move {
                for partition in partitions {
                    let scrub = HintDelivery {
                        epoch,
                        partition,
                        hints: Vec::new(),
                    };
                    if !member.deliver_hints(node, scrub, until).await {
                        return Some(node);
                    }
                }
                None
            });
        }
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// Lists the conditions under which some replicas stay incomplete after a repair.
fn obstacles(summary: &ClusterReply, nodes: &[NodeRow]) -> Vec<String> {
    let damage = summary
        .faults
        .iter()
        .filter(|one| one.kind.is_damaged_file());
    let mut all = Vec::from_iter(damage.map(|one| format!("{}. {}", one.message, one.action)));
    let rebuilds = summary.blocked.iter().filter(|one| one.work == "rebuild");
    all.extend(rebuilds.map(|one| format!("{}. {}", one.message, one.action)));
    let next_step = "Run `ringwood status` for the next step.";
    for node in nodes.iter().filter(|one| one.partitions > 0) {
        if let Some(trouble) = &node.trouble {
            all.push(format!("{} reports that {trouble}. {next_step}", node.name));
        }
    }
    if !summary.doubtful_ranges.is_empty() {
        all.push(format!("Damage has made some keys doubtful. {next_step}"));
    }
    if summary.partitions_stuck > 0 {
        all.push(format!(
            "Some partitions lost too many replicas. {next_step}"
        ));
    }
    all
}
