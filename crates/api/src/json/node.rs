//! Bodies of the routes that describe one node.

use serde::Serialize;
use utoipa::ToSchema;

/// How a server is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It takes every request.
    Ready,
    /// It takes reads and deletes, which make the room that puts wait for.
    DiskFull,
    /// It takes reads: the disk failed, and no write can be promised any more.
    Failed,
    /// It takes no request for data: it belongs to a cluster, and has not heard from it since it started.
    Waiting,
    /// It answers what was asked, and closes.
    Stopping,
}
