//! Handlers for `/v1/cluster/nodes/self`: the status, checkpoints and verification of this node.

use ringwood_api::json::CheckpointBody;

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

pub(super) fn get(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.service.status().node(&call.context)?))
}

pub(super) async fn checkpoint(mut call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let CheckpointBody { to } = parse(&call.read_json().await?.bytes)?;
    let maintenance = call.app.service.maintenance();
    Ok(json::ok(&maintenance.checkpoint(&call.context, to).await?))
}

pub(super) async fn verify(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let maintenance = call.app.service.maintenance();
    Ok(json::ok(&maintenance.verify(&call.context).await?))
}
