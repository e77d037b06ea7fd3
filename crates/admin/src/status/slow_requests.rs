//! Collects the slow logs of all nodes.

use std::collections::BTreeMap;

use ringwood_api::json::SlowRequestsReply;
use ringwood_node::Namespace;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::trace::{SlowLogReport, SlowLogRequest};
use ringwood_service::{RequestContext, Result};

use super::Status;

/// The number of requests to list if the client gives no limit.
const DEFAULT_LIMIT: usize = 50;

impl Status<'_> {
    /// Lists the newest slow requests that the caller may see: `limit` requests, or 50.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or `UNAVAILABLE` if this node has no topology.
    pub async fn slow_requests(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&Namespace>,
        node: Option<&str>,
        limit: Option<usize>,
    ) -> Result<SlowRequestsReply> {
        let (backend, limit) = (self.backend, limit.unwrap_or(DEFAULT_LIMIT));
        let mut request =
            SlowLogRequest::new(context.principal(), namespace.map(Namespace::id), limit);
        let snapshot = ClusterSnapshot::take(backend).await?;
        if let Some(name) = node {
            request.node = Some(snapshot.find(name)?.id);
        }
        let me = backend.node.identity().node;
        let mut reports =
            BTreeMap::from([(me, backend.tracer().report(request, backend.disk_monitor()))]);
        let mut reply = SlowRequestsReply::default();
        let (live, mut answers) = snapshot.peers_to_ask(me);
        if let Some(member) = backend.member() {
            answers.extend(member.slow_logs(&live, request).await);
        }
        for (node, answer) in answers {
            match answer {
                Ok(report) => drop(reports.insert(node, report)),
                Err(_) => reply.nodes_unreachable.push(snapshot.name(node)),
            }
        }
        reply.nodes_unreachable.sort();
        let entries = SlowLogReport::merge(&reports, limit);
        Ok(SlowRequestsReply {
            requests: entries
                .iter()
                .map(|entry| entry.describe(&backend.node))
                .collect(),
            threshold_us: backend.tracer().threshold_us(),
            nodes_reporting: reports.len(),
            ..reply
        })
    }
}
