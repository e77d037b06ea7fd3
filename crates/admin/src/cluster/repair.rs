//! Starts an anti-entropy repair of all replicas at an operator's request.
//!
//! Repair normally runs by itself, one partition after another. An empty hinted handoff message
//! means that hints were lost, and makes its receiver repair the partition as soon as it can. This
//! module sends that message to every replica of every partition.

use std::collections::BTreeMap;

use ringwood_api::json::RepairReply;
use ringwood_node::HintDelivery;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::{Backend, TaskSet};
use ringwood_service::{RequestContext, Result};
use ringwood_types::{NodeId, PartitionId};

pub(super) async fn start(backend: &Backend, context: &RequestContext<'_>) -> Result<RepairReply> {
    let snapshot = ClusterSnapshot::take(backend).await?;
    let mut partitions_by_node = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    for (id, partition) in snapshot.partitions() {
        for replica in partition.members() {
            partitions_by_node.entry(replica.node).or_default().push(id);
        }
    }
    let mut requests = TaskSet::new();
    if let Some(member) = backend.member() {
        let (epoch, until) = (snapshot.topology.epoch(), context.deadline.expires_at());
        for (node, partitions) in partitions_by_node {
            let member = member.clone();
            requests.spawn(async move {
                for partition in partitions {
                    let hints_lost = HintDelivery {
                        epoch,
                        partition,
                        hints: Vec::new(),
                    };
                    if !member.deliver_hints(node, hints_lost, until).await {
                        return Some(node);
                    }
                }
                None
            });
        }
    }
    let skipped = requests.join_all().await.into_iter().flatten();
    let mut skipped: Vec<String> = skipped.map(|node| snapshot.name(node)).collect();
    skipped.sort_unstable();
    Ok(RepairReply {
        status: "comparing".to_owned(),
        away: skipped,
    })
}
