//! Handlers for `/v1/cluster/nodes/self`: the status, maintenance and keys of this node.

use ringwood_api::json::CheckpointBody;

use super::call::Call;
use crate::http::request::json::parse;
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// Read the status of this node
    GET "/v1/cluster/nodes/self" => get,
        "node_get" Monitor NodeGet, reply: json::<NodeReply>();
    /// Read the configuration with which this node was started
    GET "/v1/cluster/nodes/self/config" => forward(status.config),
        "node_config" Monitor NodeConfig, reply: json::<ConfigReply>();
    /// Take a checkpoint of this node
    POST "/v1/cluster/nodes/self/checkpoint" => checkpoint,
        "node_checkpoint" AdminWrite NodeCheckpoint, body: json::<CheckpointBody>(),
        reply: json::<CheckpointReply>();
    /// Verify all checksums on this node
    POST "/v1/cluster/nodes/self/verify" => forward(maintenance.verify),
        "node_verify" AdminRead NodeVerify, reply: json::<VerifyReply>();
    /// Compact the whole store of this node
    POST "/v1/cluster/nodes/self/compact" => command(maintenance.compact),
        "node_compact" AdminWrite NodeCompact, reply: json::<CompactReply>();
    /// Switch this node to the first key of its key file
    POST "/v1/cluster/nodes/self/encryption/rotate-master-key"
        => forward(encryption.rotate_master_key),
        "node_rotate_master_key" AdminWrite NodeRotateMasterKey, reply: json::<EncryptionState>();
    /// Start to rewrite this node's files with a new data key
    POST "/v1/cluster/nodes/self/encryption/rotate-data-key" => forward(encryption.rotate_data_key),
        "node_rotate_data_key" AdminWrite NodeRotateDataKey, reply: json::<EncryptionState>();
}

async fn get(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    Ok(json::ok(&call.app.admin.status().node(&call.context)?))
}

async fn checkpoint(call: &mut Call<'_>) -> Result<FullResponse> {
    call.query.finish()?;
    let CheckpointBody { to } = parse(&call.read_json().await?.bytes)?;
    let maintenance = call.app.admin.maintenance();
    Ok(json::ok(&maintenance.checkpoint(&call.context, to).await?))
}
