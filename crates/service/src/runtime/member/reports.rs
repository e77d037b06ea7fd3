//! Polls other nodes for their reports: on demand for status, hot keys, history and uploads, and
//! continuously for cluster-wide quotas (decision 51).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::Space;
use ringwood_node::cluster::SpaceRequest;
use ringwood_node::cluster::growth::{LoadReports, LoadRequest};
use ringwood_node::{
    HotKeysReport, HotKeysRequest, NodeReport, ReportRequest, ShardsReport, ShardsRequest,
};
use ringwood_protocol::quorum::Failure;
use ringwood_types::NodeId;
use ringwood_wire::RpcRequest;
use tokio::time::{Instant, sleep};

use super::Member;
use crate::runtime::catch_up::{CatchUpReport, CatchUpRequest};
use crate::runtime::faults::{Fault, FaultsRequest};
use crate::runtime::redis_listener::RedisRequest;
use crate::task::{TaskSet, spawn_blocking};
use crate::telemetry::history::{HistoryReport, HistoryRequest};
use crate::trace::{SlowLogReport, SlowLogRequest};

const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than [`REPORT_TIMEOUT`], because a node with a hot key or slow requests may be overloaded.
const BUSY_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum nodes polled for quota usage per interval. Larger clusters are polled in rotation.
const NODES_PER_POLL: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Member {
    /// Returns the reports of the `nodes` that respond within 500 ms. `nodes` may include this
    /// node.
    pub async fn reports(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeReport> {
        let (until, now) = (Instant::now() + REPORT_TIMEOUT, self.time());
        let mut asking = TaskSet::new();
        for &node in nodes {
            let member = self.clone();
            asking.spawn(async move {
                let report = match node == member.node.identity().node {
                    true => member.inspect(move |cluster| cluster.report(now)).await,
                    false => member.peers.call(node, &ReportRequest, until).await.ok(),
                };
                Some((node, report?))
            });
        }
        asking.join_all().await.into_iter().flatten().collect()
    }

    /// Measures the disk space of the `nodes` that respond `within` this time. `nodes` may include this
    /// node.
    pub async fn space(&self, mut nodes: Vec<NodeId>, within: Duration) -> Space {
        let (node, me) = (self.node.clone(), self.node.identity().node);
        nodes.retain(|&one| one != me);
        let own = tokio::time::timeout(within, spawn_blocking(move || node.space_report()));
        let (own, others) = tokio::join!(own, self.ask_each(&nodes, SpaceRequest, within));
        let own = own.ok().and_then(Result::ok).map(|report| (me, report));
        let others = others
            .into_iter()
            .filter_map(|(node, answer)| Some((node, answer.ok()?)));
        Space::new(others.chain(own).collect())
    }

    /// Returns the reports on strong shards of the other `nodes` that respond within 500 ms.
    pub async fn shards(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, ShardsReport> {
        let answers = self.ask_each(nodes, ShardsRequest, REPORT_TIMEOUT).await;
        (answers.into_iter())
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect()
    }

    /// Returns the reports on lagging replicas of the other `nodes` that respond within 500 ms.
    pub async fn catch_up_reports(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, CatchUpReport> {
        let answers = self.ask_each(nodes, CatchUpRequest, REPORT_TIMEOUT).await;
        (answers.into_iter())
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect()
    }

    /// Returns the load reports of the other `nodes` that respond within two seconds.
    pub(crate) async fn loads(&self, nodes: &[NodeId], request: LoadRequest) -> LoadReports {
        let answers = self.ask_each(nodes, request, BUSY_NODE_TIMEOUT).await;
        answers
            .into_iter()
            .filter_map(|(node, answer)| Some((node, answer.ok()?)))
            .collect()
    }

    /// Asks other nodes for their hot keys, and waits up to two seconds for the answers.
    pub async fn hot_keys(
        &self,
        nodes: &[NodeId],
    ) -> Vec<(NodeId, Result<HotKeysReport, Failure>)> {
        self.ask_each(nodes, HotKeysRequest, BUSY_NODE_TIMEOUT)
            .await
    }

    /// Asks other nodes for their slow logs, and waits up to two seconds for the answers.
    pub async fn slow_logs(
        &self,
        nodes: &[NodeId],
        request: SlowLogRequest,
    ) -> Vec<(NodeId, Result<SlowLogReport, Failure>)> {
        self.ask_each(nodes, request, BUSY_NODE_TIMEOUT).await
    }

    /// Asks other nodes for their history, and waits up to 500 ms for the answers.
    pub async fn histories(
        &self,
        nodes: &[NodeId],
        request: HistoryRequest,
    ) -> Vec<(NodeId, Result<HistoryReport, Failure>)> {
        self.ask_each(nodes, request, REPORT_TIMEOUT).await
    }

    /// Asks the other active members that pass `is_wanted`, and waits up to 500 ms for the answers.
    /// It asks none until every member knows the request.
    pub(crate) async fn ask_redis_listeners(
        &self,
        request: RedisRequest,
        is_wanted: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Result<Option<String>, Failure>)> {
        let mut nodes = Vec::new();
        if let Some(view) = self.node.view() {
            nodes.extend(
                view.nodes()
                    .iter()
                    .filter(|node| node.state.is_active())
                    .map(|node| node.id),
            );
        }
        nodes.retain(|&node| node != self.node.identity().node && is_wanted(node));
        self.ask_each(&nodes, request, REPORT_TIMEOUT).await
    }

    /// Asks other nodes for their faults, and waits up to 500 ms for the answers.
    pub async fn faults(&self, nodes: &[NodeId]) -> Vec<(NodeId, Result<Vec<Fault>, Failure>)> {
        self.ask_each(nodes, FaultsRequest, REPORT_TIMEOUT).await
    }

    /// Sends a request to another node. Returns `None` if it does not answer `within` this time.
    pub(crate) async fn ask<Q: RpcRequest>(
        &self,
        node: NodeId,
        request: &Q,
        within: Duration,
    ) -> Option<Q::Answer> {
        self.peers
            .call(node, request, Instant::now() + within)
            .await
            .ok()
    }

    pub(super) async fn ask_each<Q>(
        &self,
        nodes: &[NodeId],
        request: Q,
        within: Duration,
    ) -> Vec<(NodeId, Result<Q::Answer, Failure>)>
    where
        Q: RpcRequest<Answer: Send> + Clone + Send + Sync + 'static,
    {
        let until = Instant::now() + within;
        let mut asking = TaskSet::new();
        for &node in nodes {
            let (peers, request) = (Arc::clone(&self.peers), request.clone());
            asking.spawn(async move { (node, peers.call(node, &request, until).await) });
        }
        asking.join_all().await
    }

    /// Polls the peers' quota usage and passes it to the node. Never returns, and sends no requests
    /// while no namespace has a quota.
    pub async fn share_quotas(&self) {
        let (mut usage_by_node, mut turn) = (BTreeMap::new(), Vec::new());
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(view) = self
                .node
                .view()
                .filter(|_| !self.node.cluster_quotas().usage().is_empty())
            else {
                continue;
            };
            let active = view.nodes().iter().filter(|node| node.state.is_active());
            let mut others: BTreeSet<_> = active.map(|node| node.id).collect();
            others.remove(&self.node.identity().node);
            if turn.is_empty() {
                turn.extend(&others);
            }
            let asked = turn.split_off(turn.len().saturating_sub(NODES_PER_POLL));
            usage_by_node.retain(|node, _| others.contains(node) && !asked.contains(node));
            let reports = self.reports(&asked).await.into_iter();
            usage_by_node.extend(reports.map(|(node, report)| (node, report.usage)));
            self.node.cluster_quotas().share(&usage_by_node);
        }
    }
}
