//! The bodies of `/v1/cluster/waive`, and the protections in the summary of the cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The protections of a cluster: `encryption`, `tokens`, `tls`, `peer-tls`, `peer-authentication`,
/// `audit-log`, `allow-list` and `peer-allow-list`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProtectionsReply {
    /// The protections without which a node cannot join or start.
    pub demanded: Vec<String>,
    /// The protections that an administrator has waived. A waiver ends when no member has its protection.
    pub waived: Vec<String>,
    /// The protections that only some members are known to have.
    pub gaps: Vec<ProtectionGap>,
}

/// A protection that only some members are known to have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProtectionGap {
    /// The name of the protection.
    pub protection: String,
    /// The members that run without it.
    pub lacking: Vec<String>,
    /// The members that have not reported their protections, because they are down or run an earlier release.
    pub unreported: Vec<String>,
}

/// A waiver of protections, or its cancellation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WaiveBody {
    /// The names of the protections.
    pub protections: Vec<String>,
    /// Whether to cancel their waivers instead.
    #[serde(default)]
    pub cancel: bool,
}
