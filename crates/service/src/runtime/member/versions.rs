//! Asks the members for their protocol versions, to report which of them delay an upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_node::{Cluster, VersionReport, VersionRequest};
use ringwood_types::NodeId;
use tokio::time::Instant;

use super::Member;
use crate::task::TaskSet;

const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

impl Member {
    /// Returns the version reports of the `nodes` that send one within 500 ms. `nodes` may include this node.
    pub async fn versions(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, VersionReport> {
        let until = Instant::now() + REPORT_TIMEOUT;
        let mut asking = TaskSet::new();
        for &node in nodes {
            let member = self.clone();
            asking.spawn(async move {
                let report = match node == member.node.identity().node {
                    true => member.inspect(Cluster::version_report).await,
                    false => member.peers.call(node, &VersionRequest, until).await.ok(),
                };
                Some((node, report?))
            });
        }
        asking.join_all().await.into_iter().flatten().collect()
    }
}
