//! The timing of requests: the body of `/v1/cluster/slow-requests`, and the `Ringwood-Trace` header.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The most recent slow requests of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SlowRequestsReply {
    /// The requests that the caller may see, newest first.
    pub requests: Vec<RequestTrace>,
    /// The duration from which the responding node logs a request, in microseconds.
    pub threshold_us: u64,
    /// The number of nodes whose requests are included.
    pub nodes_reporting: usize,
    /// The nodes that are down or did not respond in time. Their requests are not included.
    pub nodes_unreachable: Vec<String>,
    /// Always empty.
    pub nodes_outdated: Vec<String>,
}

/// How one request spent its time. It contains no keys and no values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RequestTrace {
    /// The name of the node that received the request.
    pub node: String,
    /// When the request arrived, in milliseconds since the Unix epoch.
    pub started_at: u64,
    /// The request id, as in the `X-Request-Id` header and the audit log.
    pub request_id: String,
    /// The W3C trace id, if the request had one or was exported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    /// `http`, `grpc`, `redis` or `etcd`.
    pub protocol: String,
    /// The IP address of the client, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The name of the client's token, if it sent a valid one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The operation or the Redis command.
    pub operation: String,
    /// The namespace, if the request had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The error code, if the request failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The time from the arrival of the request to its response, in microseconds.
    pub duration_us: u64,
    /// The step that explains most of the duration, such as `replica n3` or `disk n1`.
    pub cause: String,
    /// The waits of the request, in the order of their starts. They may overlap.
    pub steps: Vec<TraceStep>,
}

/// One wait of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TraceStep {
    /// The subject of the wait, such as `queue`, `disk`, `replica` or `leader`. Later versions may
    /// add kinds.
    pub kind: String,
    /// The name of the node for which the request waited.
    pub node: String,
    /// The time from the arrival of the request to the start of the wait, in microseconds.
    pub start_us: u64,
    /// The length of the wait, in microseconds.
    pub duration_us: u64,
    /// Whether the wait ended without a response.
    pub unanswered: bool,
}
