//! Estimates the number of keys and bytes in each namespace.
//!
//! The shards of a strong namespace count their data. For an eventual namespace, one healthy replica
//! of each partition samples it. A partition or shard without a report is assumed to have the mean size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use ringwood_api::json::{ShardRow, SizeRow, SizesReply};
use ringwood_node::{Namespace, SizeSample};
use ringwood_service::admin::{ClusterSnapshot, ShardReports};
use ringwood_service::internals::Backend;
use ringwood_service::runtime::DiagnosticsRequest;
use ringwood_service::{RequestContext, Result};
use ringwood_types::{NodeId, PartitionId};

use super::Status;
use crate::diagnostics::ask;

/// The most namespaces in one response. They share one budget of reads.
const PAGE_LEN: usize = 100;

impl Status<'_> {
    /// Estimates the sizes of one page of namespaces. A caller with a scope gets only its own
    /// namespace, and a caller with a key prefix gets none.
    ///
    /// # Errors
    /// Fails if the cursor is invalid, or the node has not received the topology yet.
    pub async fn sizes(
        self,
        context: &RequestContext<'_>,
        cursor: Option<&str>,
    ) -> Result<SizesReply> {
        let (backend, node) = (self.backend, &self.backend.node);
        let (namespaces, cursor) = match context.principal().scope() {
            Some(scope) if !scope.prefix.is_empty() => return Ok(SizesReply::default()),
            Some(scope) => (vec![node.in_namespace(scope.namespace, Arc::clone)?], None),
            None => {
                let limit = PAGE_LEN.min(node.page_entries_max());
                let page = node.namespace_admin().list(limit, cursor)?;
                (page.namespaces, page.cursor)
            }
        };
        let snapshot = ClusterSnapshot::take(backend).await?;
        let sizes = estimate(backend, &snapshot, &namespaces).await;
        Ok(SizesReply { sizes, cursor })
    }
}

/// Returns the sizes of those `namespaces` on which a node has reported.
pub(crate) async fn estimate(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    namespaces: &[Arc<Namespace>],
) -> Vec<SizeRow> {
    if namespaces.is_empty() {
        return Vec::new();
    }
    let shards = ShardReports::collect(backend, snapshot).await.list().shards;
    // A strong namespace keeps its large values in an eventual namespace of chunks.
    let sampled = namespaces.iter().map(|one| one.name().to_owned()).collect();
    let samples = sample_partitions(backend, snapshot, sampled).await;
    let partitions = backend.node.identity().ring.partitions().get().into();
    let row = |(namespace, sample): (&Arc<Namespace>, SizeSample)| {
        let sampled = sample.extended_to(partitions);
        let (keys, bytes) = if namespace.policy().is_strong() {
            let counted = sum_shards(&shards, namespace.name())?;
            (
                counted.keys,
                counted
                    .bytes
                    .saturating_add(sampled.unwrap_or_default().bytes),
            )
        } else {
            (sampled?.keys, sampled?.bytes)
        };
        Some(SizeRow {
            namespace: namespace.name().to_owned(),
            keys,
            bytes,
        })
    };
    namespaces.iter().zip(samples).filter_map(row).collect()
}

fn sum_shards(shards: &[ShardRow], namespace: &str) -> Option<SizeSample> {
    let (mut sum, mut count) = (SizeSample::default(), 0);
    // During a split, the parent and its children hold the same keys.
    let serving = shards
        .iter()
        .filter(|one| matches!(&*one.role, "serving" | "splitting" | "merging"));
    for shard in serving.filter(|one| one.namespace == namespace) {
        count += 1;
        // The term is 0 if no copy of the shard has reported.
        sum += SizeSample {
            parts: (shard.term > 0).into(),
            keys: shard.keys,
            bytes: shard.bytes,
        };
    }
    sum.extended_to(count)
}

/// Returns the sum of all nodes' samples for each of `namespaces`.
async fn sample_partitions(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    namespaces: Vec<String>,
) -> Vec<SizeSample> {
    let mut asking = Vec::new();
    for (node, partitions) in choose_replicas(backend, snapshot) {
        let namespaces = namespaces.clone();
        let request = DiagnosticsRequest::Sizes {
            namespaces,
            partitions,
        };
        asking.push(async move { ask::<Vec<SizeSample>>(backend, snapshot, node, &request).await });
    }
    let mut sums = vec![SizeSample::default(); namespaces.len()];
    for samples in join_all(asking).await.into_iter().flatten() {
        for (sum, sample) in sums.iter_mut().zip(samples) {
            *sum += sample;
        }
    }
    sums
}

/// Assigns each partition to one healthy replica, and prefers this node.
fn choose_replicas(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
) -> BTreeMap<NodeId, Vec<PartitionId>> {
    let (node, me) = (&backend.node, backend.node.identity().node);
    let view = node.view();
    let healthy = BTreeSet::from_iter(snapshot.healthy_nodes());
    let mut chosen = BTreeMap::<_, Vec<_>>::new();
    for partition in node.identity().ring.partitions().iter() {
        let replicas = view
            .iter()
            .flat_map(|view| view.replicas(partition).nodes());
        let usable = replicas.copied().filter(|one| healthy.contains(one));
        let replica = usable.min_by_key(|&one| one != me).unwrap_or(me);
        chosen.entry(replica).or_default().push(partition);
    }
    chosen
}
