//! Asks one member for a diagnostic report, such as its findings, events or sizes.

use std::time::Duration;

use ringwood_api::json::Finding;
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::swim::State;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::runtime::DiagnosticsRequest;
use ringwood_types::NodeId;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

/// The kind of the finding about undelivered intents.
pub(crate) const INTENTS_WAITING: &str = "intents_waiting";
/// A node waits half of this time for the probes of its peers.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the other member `node` reports undelivered intents, or does not answer.
pub(crate) async fn may_hold_intents(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    node: NodeId,
) -> bool {
    let request = DiagnosticsRequest::Findings;
    match ask::<Option<Vec<Finding>>>(backend, snapshot, node, &request).await {
        Ok(Some(findings)) => findings.iter().any(|one| one.kind == INTENTS_WAITING),
        Ok(None) | Err(_) => true,
    }
}

/// Asks a node, unless it is down.
pub(crate) async fn ask<T: DeserializeOwned>(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    node: NodeId,
    request: &DiagnosticsRequest,
) -> Result<T, Failure> {
    let peers = backend.member().map(|member| &**member.peers());
    let is_up = (snapshot.topology.node(node)).is_some_and(|one| snapshot.state(one) < State::Down);
    let json = match peers {
        _ if node == backend.node.identity().node => {
            backend
                .diagnostics()
                .answer(request, &backend.node, peers, &backend.replication.disk)
                .await
        }
        Some(peers) if is_up => peers.call(node, request, Instant::now() + TIMEOUT).await?,
        _ => return Err(Failure::Unreachable),
    };
    serde_json::from_slice(&json).map_err(|_| Failure::NoResponse)
}
