//! The bodies of `/v1/cluster/can-stop` and `/v1/cluster/maintenance`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether some nodes can stop together.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CanStopReply {
    /// Whether all their partitions and shards, and the metadata group, keep a quorum, and every namespace
    /// can still meet its default consistency levels.
    pub can_stop: bool,
    /// The names of the nodes.
    pub nodes: Vec<String>,
    /// The parts of the cluster that would have no quorum.
    pub risks: Vec<QuorumRisk>,
}

/// Partitions or shards that would have no quorum for the same reason, the metadata group, or a namespace
/// whose default consistency level would fail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuorumRisk {
    /// `partitions`, `shards`, `metadata` or `level`.
    pub kind: String,
    /// The namespace of the shards or of the level.
    pub namespace: Option<String>,
    /// The numbers of the partitions or shards.
    pub ids: Vec<u16>,
    /// The names of the other nodes whose replicas do not count at present.
    pub nodes: Vec<String>,
    /// A description for operators, with the causes.
    pub message: String,
}

/// The start, the extension or the end of a node's maintenance.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceBody {
    /// The node name or id.
    pub node: String,
    /// The length of the window from now, up to seven days. 0 ends the maintenance.
    pub seconds: u64,
    /// Start the maintenance even if the node cannot stop without the loss of a quorum.
    #[serde(default)]
    pub force: bool,
}

/// The maintenance window of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MaintenanceReply {
    /// The node name.
    pub node: String,
    /// The end of the window, or `null` if the node is not in maintenance.
    pub until: Option<u64>,
}
