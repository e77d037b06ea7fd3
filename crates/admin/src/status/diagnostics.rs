//! Fetches the recent work of one node, and the events of all nodes.

use futures_util::future::join_all;
use ringwood_api::json::{EventRow, EventsReply, NodeStatsReply};
use ringwood_protocol::swim::State;
use ringwood_service::Result;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::internals::Backend;
use ringwood_service::runtime::DiagnosticsRequest;
use ringwood_service::telemetry::events::merge;
use ringwood_service::telemetry::history::HISTORY_SECONDS;

use crate::diagnostics::ask;

const DEFAULT_EVENTS: usize = 100;

pub(super) async fn node_stats(
    backend: &Backend,
    node: Option<&str>,
    seconds: Option<u64>,
) -> Result<NodeStatsReply> {
    let snapshot = ClusterSnapshot::take(backend).await?;
    let node = match node {
        Some(name) => snapshot.find(name)?.id,
        None => backend.node.identity().node,
    };
    let seconds = seconds.unwrap_or(HISTORY_SECONDS);
    let stats = ask(
        backend,
        &snapshot,
        node,
        &DiagnosticsRequest::Stats { seconds },
    )
    .await;
    Ok(NodeStatsReply {
        node: snapshot.name(node),
        outdated: false,
        stats: stats.ok(),
    })
}

pub(super) async fn events(
    backend: &Backend,
    node: Option<&str>,
    limit: Option<usize>,
) -> Result<EventsReply> {
    let snapshot = ClusterSnapshot::take(backend).await?;
    let (node, limit) = (
        node.map(|name| snapshot.find(name)).transpose()?,
        limit.unwrap_or(DEFAULT_EVENTS),
    );
    let request = DiagnosticsRequest::Events {
        limit: limit as u64,
        node: node.map(|node| node.name.clone()),
    };
    let (mut names, mut asking) = (Vec::new(), Vec::new());
    for node in (snapshot.topology.nodes()).filter(|node| snapshot.state(node) != State::Removed) {
        names.push(node.name.clone());
        asking.push(ask::<Vec<EventRow>>(backend, &snapshot, node.id, &request));
    }
    let (mut reply, mut reports) = (EventsReply::default(), Vec::new());
    for (answer, name) in join_all(asking).await.into_iter().zip(names) {
        match answer {
            Ok(events) => reports.push((name, events)),
            Err(_) => reply.nodes_unreachable.push(name),
        }
    }
    reply.events = merge(reports);
    reply.events.truncate(limit);
    reply.nodes_unreachable.sort();
    Ok(reply)
}
