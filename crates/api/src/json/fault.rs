//! The faults of nodes that still run, and the work that is blocked, as `/v1/cluster` lists them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A fault of a running node, or of the link between two nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FaultRow {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The name of the affected node.
    pub node: String,
    /// The name of the node at the other end, if a link is affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// A description for operators.
    pub message: String,
    /// The recommended action.
    pub action: String,
}

/// Background work that cannot finish until its cause is removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BlockedRow {
    /// The kind of work: `election`, `rebuild`, `move`, `shard_move`, `decommission`, `rebalance`, `split`
    /// or `merge`.
    pub work: String,
    /// The namespace, if the work concerns its shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The work and its obstacle, for operators.
    pub message: String,
    /// The recommended action.
    pub action: String,
}

/// A kind of fault. The most serious ones come first.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// The node's disk has stopped completing writes.
    DiskHung,
    /// A file of the node is damaged, and the node cannot heal it at present.
    Damage,
    /// The certificate of the node's peer port has expired.
    CertificateExpired,
    /// The node's clock differs from those of its peers, or has jumped.
    ClockWrong,
    /// A file of the node is damaged, and the node is healing it.
    Healing,
    /// The node has found damage so often that its disk should be replaced.
    RepeatedDamage,
    /// The node has rebuilt itself, and still has its damaged store.
    StoreAside,
    /// The node's disk syncs slowly.
    DiskSlow,
    /// The TLS handshake between two nodes fails for another reason than an expired certificate.
    TlsRejected,
    /// Two nodes reach each other only through a third one.
    LinkCut,
    /// A kind that this version does not know. A server never reports it.
    #[default]
    #[serde(other)]
    Unknown,
}

impl FaultKind {
    /// Returns whether the fault is a damaged file, whether or not the node is healing it.
    #[must_use]
    pub const fn is_damaged_file(self) -> bool {
        matches!(self, Self::Damage | Self::Healing)
    }
}
