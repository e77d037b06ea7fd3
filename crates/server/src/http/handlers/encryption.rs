//! Handlers for `/v1/cluster/nodes/self/encryption`: the rotation of this node's keys.

use super::call::Call;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

pub(super) async fn rotate_master_key(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let encryption = call.app.service.encryption();
    Ok(json::ok(
        &encryption.rotate_master_key(&call.context).await?,
    ))
}

pub(super) async fn rotate_data_key(call: Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let encryption = call.app.service.encryption();
    Ok(json::ok(&encryption.rotate_data_key(&call.context).await?))
}
