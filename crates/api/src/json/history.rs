//! The bodies that report the recent past: the load of the cluster, the work of one node, and events.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The recent load of the cluster or of one node, as series of points at equal intervals.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct HistoryReply {
    /// The time of the first point, in milliseconds since the Unix epoch.
    pub start: u64,
    /// The time between two points, in milliseconds.
    pub interval_ms: u64,
    /// The points of each series, oldest first, by the name of the series. They combine the nodes
    /// in `nodes`. A point is `null` if no node has a figure for its time.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The nodes whose figures are included, ordered by name.
    pub nodes: Vec<NodeLoad>,
    /// The nodes that are down or did not respond in time. Their figures are not included.
    pub nodes_unreachable: Vec<String>,
    /// Always empty.
    pub nodes_outdated: Vec<String>,
}

/// The current load of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeLoad {
    /// The node name.
    pub name: String,
    /// The node's latest point of each series that has one.
    pub latest: BTreeMap<String, f64>,
}

/// The recent work of one node, or the reason why it is unknown.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeStatsReply {
    /// The node name.
    pub node: String,
    /// Always `false`.
    pub outdated: bool,
    /// The figures, or `null` if the node is down or did not respond in time.
    pub stats: Option<NodeStats>,
}

/// The work of a node's storage engine, its links to other nodes, and its namespaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeStats {
    /// The time of the first point on the node's clock, in milliseconds since the Unix epoch.
    pub start: u64,
    /// The time between two points, in milliseconds.
    pub interval_ms: u64,
    /// The points of each series, oldest first. A point is `null` if there was nothing to measure.
    pub series: BTreeMap<String, Vec<Option<f64>>>,
    /// The other active members, ordered by name.
    pub peers: Vec<PeerLoad>,
    /// The namespaces that had requests in the last ten seconds, ordered by name.
    pub namespaces: Vec<NamespaceLoad>,
}

/// A node's link to one peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PeerLoad {
    /// The name of the peer.
    pub name: String,
    /// The duration of a probe that was sent for this report, or `null` if it had no response
    /// within 0.5 s.
    pub round_trip_seconds: Option<f64>,
    /// Replica requests of eventual namespaces in the last ten seconds. A batch counts once.
    pub requests_per_second: f64,
    /// The 99th percentile of the duration of those requests.
    pub latency_p99_seconds: Option<f64>,
}

/// The data requests that a node has coordinated for one namespace in the last ten seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NamespaceLoad {
    /// The namespace, or `(other)` for all that have no metrics of their own.
    pub name: String,
    /// Requests that read.
    pub reads_per_second: f64,
    /// Requests that may write.
    pub writes_per_second: f64,
    /// Requests that were rejected or failed.
    pub errors_per_second: f64,
    /// The 99th percentile of the duration.
    pub latency_p99_seconds: Option<f64>,
}

/// The changes that the running nodes have observed since they started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct EventsReply {
    /// The events, newest first.
    pub events: Vec<EventRow>,
    /// The nodes that are down or did not respond in time.
    pub nodes_unreachable: Vec<String>,
    /// Always empty.
    pub nodes_outdated: Vec<String>,
}

/// A change in the cluster or in one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventRow {
    /// When the first node observed the change, in milliseconds since the Unix epoch.
    pub at: u64,
    /// `node`, `fault`, `storage`, `leader`, `placement`, `namespace`, `settings`, `backup` or
    /// `deletion`. Later versions may add kinds.
    pub kind: String,
    /// Whether the change is a problem.
    pub warning: bool,
    /// The name of the affected node, or `null` if the change concerns the whole cluster.
    pub node: Option<String>,
    /// A description for operators.
    pub message: String,
    /// The names of the nodes that observed the change.
    pub observers: Vec<String>,
}
