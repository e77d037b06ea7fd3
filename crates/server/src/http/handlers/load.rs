//! Handlers for the reports on the cluster's load: its recent history and events, and the use of quotas.

use ringwood_service::telemetry::EVENTS_MAX;
use ringwood_service::telemetry::history::HISTORY_SECONDS;

use super::call::Call;
use crate::http::request::params;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// Read the recent load
    GET "/v1/cluster/history" => history,
        "cluster_history" Monitor ClusterHistory, reply: json::<HistoryReply>(),
        query: "node seconds";
    /// Read the recent work of one node, by default of this one
    GET "/v1/cluster/node-stats" => node_stats,
        "cluster_node_stats" Monitor ClusterNodeStats, reply: json::<NodeStatsReply>(),
        query: "node seconds";
    /// List the recent events
    GET "/v1/cluster/events" => events,
        "cluster_events" Monitor ClusterEvents, reply: json::<EventsReply>(), query: "node limit";
    /// List the quotas and their use
    GET "/v1/cluster/quotas" => forward(status.quotas),
        "cluster_quotas" Monitor ClusterQuotas, reply: json::<QuotasReply>();
    /// Estimate the keys and bytes of namespaces
    GET "/v1/cluster/sizes" => sizes,
        "cluster_sizes" AdminRead ClusterSizes, reply: json::<SizesReply>(), query: "cursor";
}

async fn history(call: &mut Call<'_>) -> Result<FullResponse> {
    let node = call.query.take("node")?;
    let seconds = call.query.take_number("seconds", 1, HISTORY_SECONDS)?;
    call.query.finish()?;
    let status = call.app.admin.status();
    let history = status.history(&call.context, node.as_deref(), seconds);
    Ok(json::ok(&history.await?))
}

async fn node_stats(call: &mut Call<'_>) -> Result<FullResponse> {
    let node = call.query.take("node")?;
    let seconds = call.query.take_number("seconds", 1, HISTORY_SECONDS)?;
    call.query.finish()?;
    let status = call.app.admin.status();
    let stats = status.node_stats(&call.context, node.as_deref(), seconds);
    Ok(json::ok(&stats.await?))
}

async fn events(call: &mut Call<'_>) -> Result<FullResponse> {
    let node = call.query.take("node")?;
    let limit = params::limit_up_to(&mut call.query, EVENTS_MAX as u64)?;
    call.query.finish()?;
    let status = call.app.admin.status();
    let events = status.events(&call.context, node.as_deref(), limit);
    Ok(json::ok(&events.await?))
}

async fn sizes(call: &mut Call<'_>) -> Result<FullResponse> {
    let cursor = call.query.take("cursor")?;
    call.query.finish()?;
    let status = call.app.admin.status();
    Ok(json::ok(
        &status.sizes(&call.context, cursor.as_deref()).await?,
    ))
}
