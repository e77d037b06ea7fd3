//! Collects the history of all nodes, or of one, and combines it into series.

use ringwood_api::error::Code;
use ringwood_api::json::{HistoryReply, NodeLoad};
use ringwood_control::topology;
use ringwood_env::{Clock, SystemClock, UnixMillis};
use ringwood_protocol::quorum::Failure;
use ringwood_protocol::swim::State;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::telemetry::history::{
    self, HISTORY_SECONDS, HistoryReport, HistoryRequest, INTERVAL_MS, Window,
};
use ringwood_service::{Result, ServiceError};
use ringwood_types::NodeId;

pub(super) async fn history(
    backend: &Backend,
    node: Option<&str>,
    seconds: Option<u64>,
) -> Result<HistoryReply> {
    let seconds = seconds.unwrap_or(HISTORY_SECONDS);
    if !(1..=HISTORY_SECONDS).contains(&seconds) {
        let detail = format!("seconds must be from 1 to {HISTORY_SECONDS}, but is {seconds}");
        return Err(ServiceError::new(Code::ParameterInvalid, detail));
    }
    let snapshot = ClusterSnapshot::take(backend).await?;
    let nodes: Vec<&topology::Node> = match node {
        Some(name) => vec![snapshot.find(name)?],
        None => snapshot.topology.nodes().collect(),
    };
    let now = SystemClock.wall();
    let (mut window, mut reply) = (Window::new(seconds, now), HistoryReply::default());
    for (node, answer) in ask(backend, &snapshot, &nodes, window.request(), now).await {
        let name = snapshot.name(node);
        match answer {
            Ok(report) => {
                let latest = history::latest(&report);
                reply.nodes.push(NodeLoad { name, latest });
                window.add(report, now);
            }
            Err(_) => reply.nodes_unreachable.push(name),
        }
    }
    reply.nodes.sort_by_cached_key(|one| one.name.clone());
    reply.nodes_unreachable.sort();
    Ok(HistoryReply {
        start: window.start(),
        interval_ms: INTERVAL_MS,
        series: window.series(),
        ..reply
    })
}

/// Returns the answer of each of `nodes` that is a member. A member that is down is not asked.
async fn ask(
    backend: &Backend,
    snapshot: &ClusterSnapshot,
    nodes: &[&topology::Node],
    request: HistoryRequest,
    now: UnixMillis,
) -> Vec<(NodeId, Result<HistoryReport, Failure>)> {
    let (mut answers, mut live) = (Vec::new(), Vec::new());
    for node in nodes {
        match snapshot.state(node) {
            _ if node.id == backend.node.identity().node => {
                answers.push((node.id, Ok(backend.history().report(request, now))));
            }
            State::Removed => {}
            state if state < State::Down => live.push(node.id),
            _ => answers.push((node.id, Err(Failure::Unreachable))),
        }
    }
    if let Some(member) = backend.member() {
        answers.extend(member.histories(&live, request).await);
    }
    answers
}
