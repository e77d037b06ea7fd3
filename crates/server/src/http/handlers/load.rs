//! Handlers for the reports on the cluster's load: its recent history, and the use of quotas.

use ringwood_service::telemetry::history::HISTORY_SECONDS;

use super::call::Call;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// Read the recent load
    GET "/v1/cluster/history" => history,
        "cluster_history" Monitor ClusterHistory, reply: json::<HistoryReply>(),
        query: "node seconds";
    /// List the quotas and their use
    GET "/v1/cluster/quotas" => forward(status.quotas),
        "cluster_quotas" Monitor ClusterQuotas, reply: json::<QuotasReply>();
}

async fn history(call: &mut Call<'_>) -> Result<FullResponse> {
    let node = call.query.take("node")?;
    let seconds = call.query.take_number("seconds", 1, HISTORY_SECONDS)?;
    call.query.finish()?;
    let status = call.app.service.status();
    let history = status.history(&call.context, node.as_deref(), seconds);
    Ok(json::ok(&history.await?))
}
