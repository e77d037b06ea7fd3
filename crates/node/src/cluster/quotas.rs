//! Approximate cluster-wide quotas (decision 51).
//!
//! Each node enforces namespace quotas on its own. It polls peers for their usage, estimates the
//! size of each namespace in the whole cluster, and takes a share of each request rate limit
//! according to the demand on every node.
//!
//! # Format
//! ```text
//! Usage  namespace u32 | bytes varint | requests per second varint
//! ```

use std::collections::BTreeMap;

use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::encoded_fields;

use crate::node::Node;

/// The resources that one namespace uses on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    namespace: NamespaceId,
    bytes: u64,
    /// Requests per second, including rejected ones.
    demand: u64,
}

encoded_fields!(Usage {
    namespace,
    bytes,
    demand
});

/// A node's part in enforcing quotas across the cluster. See [`Node::cluster_quotas`].
#[derive(Clone, Copy, Debug)]
pub struct ClusterQuotas<'a> {
    node: &'a Node,
}

impl Node {
    /// Returns the interface through which this node shares quotas with its peers.
    #[must_use]
    pub const fn cluster_quotas(&self) -> ClusterQuotas<'_> {
        ClusterQuotas { node: self }
    }
}

impl ClusterQuotas<'_> {
    /// Returns the local usage of each namespace that has a quota, ordered by namespace id.
    #[must_use]
    pub fn usage(&self) -> Vec<Usage> {
        let namespaces = self.node.shared.catalog.by_id();
        let limited = namespaces.iter().filter(|one| {
            one.policy().bytes_max.is_some() || one.policy().requests_per_second.is_some()
        });
        let usage = limited.map(|one| Usage {
            namespace: one.id(),
            bytes: one.bytes.local_bytes(),
            demand: one.share.demand(),
        });
        usage.collect()
    }

    /// Updates the local limits from the [usage](Self::usage) of the peers that have responded.
    pub fn share(&self, peers: &BTreeMap<NodeId, Vec<Usage>>) {
        let Some(view) = self.node.view() else { return };
        let partitions = view.ring().partitions();
        let mut held = BTreeMap::<NodeId, u64>::new();
        for &node in partitions.iter().flat_map(|one| view.replicas(one).nodes()) {
            *held.entry(node).or_default() += 1;
        }
        let held = |node: NodeId| held.get(&node).copied().unwrap_or(0);
        for namespace in self.node.shared.catalog.list() {
            let (mut bytes, mut replicas) = (
                namespace.bytes.local_bytes(),
                held(self.node.identity().node),
            );
            let mut demands = Vec::new();
            for (&node, usage) in peers {
                if let Ok(at) = usage.binary_search_by_key(&namespace.id(), |one| one.namespace) {
                    bytes = bytes.saturating_add(usage[at].bytes);
                    replicas += held(node);
                    demands.push(usage[at].demand);
                }
            }
            // Estimate the size of one copy of every partition, assuming that the replicas on
            // nodes without a report are as large as the others.
            let all = bytes.saturating_mul(partitions.get().into()) / replicas.max(1);
            namespace.bytes.set_in_cluster(all);
            if let Some(limit) = namespace.policy().requests_per_second {
                namespace.share.divide(limit, demands);
            }
        }
    }
}
