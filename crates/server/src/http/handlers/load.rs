//! Handlers for the reports on the cluster's load: its recent history, and the use of quotas.

use ringwood_service::telemetry::history::HISTORY_SECONDS;

use super::call::Call;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

pub(super) async fn history(mut call: Call<'_>) -> Result<FullResponse> {
    let node = call.query.take("node")?;
    let seconds = call.query.take_number("seconds", 1, HISTORY_SECONDS)?;
    call.query.finish()?;
    let status = call.app.service.status();
    let history = status.history(&call.context, node.as_deref(), seconds);
    Ok(json::ok(&history.await?))
}

pub(super) async fn quotas(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let status = call.app.service.status();
    Ok(json::ok(&status.quotas(&call.context).await?))
}
