//! The body of `/v1/cluster/history`.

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
    /// The nodes whose version keeps no history. Their figures are not included.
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
