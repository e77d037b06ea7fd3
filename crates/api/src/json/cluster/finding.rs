//! The body of `/v1/cluster/findings`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ClusterReply, NodeRow};

/// The conditions that need an operator, with the reports on which they rest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct FindingsReply {
    /// The findings about the cluster and the responding node, the severe ones first.
    pub findings: Vec<Finding>,
    /// The summary, as in `/v1/cluster`.
    pub cluster: ClusterReply,
    /// The members, as in `/v1/cluster/nodes`.
    pub nodes: Vec<NodeRow>,
}

/// A condition that needs an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// The name of the condition, such as `node_down`. Later releases can add names.
    pub kind: String,
    /// Whether the condition makes requests fail.
    pub severe: bool,
    /// The names of the members that are down, silent or faulty, if that is the condition.
    pub nodes: Vec<String>,
    /// A description for operators.
    pub message: String,
    /// The recommended action. Commands are in backticks.
    pub action: String,
}

impl Finding {
    /// Returns a finding that is not severe, and has no texts yet.
    #[must_use]
    pub fn of_kind(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            ..Self::default()
        }
    }
}
