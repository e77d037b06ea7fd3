//! Collects the slow logs of all nodes.

use std::collections::BTreeMap;

use ringwood_api::json::SlowRequestsReply;
use ringwood_node::Namespace;
use ringwood_protocol::quorum::Failure;

use super::Status;
use crate::admin::snapshot::ClusterSnapshot;
use crate::context::RequestContext;
use crate::error::Result;
use crate::trace::{SlowLogReport, SlowLogRequest};

/// The number of requests to list if the client gives no limit.
const DEFAULT_LIMIT: usize = 50;

impl Status<'_> {
    /// Lists the newest slow requests that the caller may see: `limit` requests, or 50.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this node has no topology.
    pub async fn slow_requests(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&Namespace>,
        limit: Option<usize>,
    ) -> Result<SlowRequestsReply> {
        let (backend, limit) = (self.backend, limit.unwrap_or(DEFAULT_LIMIT));
        let request = SlowLogRequest::new(context.principal(), namespace.map(Namespace::id), limit);
        let snapshot = ClusterSnapshot::take(backend).await?;
        let (driver, me) = (&backend.replication, backend.node.identity().node);
        let mut reports =
            BTreeMap::from([(me, driver.tracer.report(request, &driver.disk_monitor))]);
        let mut reply = SlowRequestsReply::default();
        let (live, mut answers) = snapshot.peers_to_ask(me);
        if let Some(member) = backend.member() {
            answers.extend(member.slow_logs(&live, request).await);
        }
        for (node, answer) in answers {
            match answer {
                Ok(report) => drop(reports.insert(node, report)),
                Err(Failure::Refused) => reply.nodes_outdated.push(snapshot.name(node)),
                Err(_) => reply.nodes_unreachable.push(snapshot.name(node)),
            }
        }
        reply.nodes_outdated.sort();
        reply.nodes_unreachable.sort();
        let entries = SlowLogReport::merge(&reports, limit);
        Ok(SlowRequestsReply {
            requests: entries
                .iter()
                .map(|entry| entry.describe(&backend.node))
                .collect(),
            threshold_us: driver.tracer.threshold_us(),
            nodes_reporting: reports.len(),
            ..reply
        })
    }
}
