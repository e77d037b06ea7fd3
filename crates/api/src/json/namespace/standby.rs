//! Bodies of the routes with which a namespace follows a source, stops its writes, and is promoted.
//!
//! A namespace has a *role*, which decides who may write it, and a *term*, which rises with each change of the
//! role. Each change is a compare-and-set of the term.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The header with which a feeder names its term, as `UID.TERM`. See [`TermId`].
pub const TERM_HEADER: &str = "ringwood-term";

/// One term of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TermId {
    /// The `uid` of the namespace.
    pub uid: String,
    /// The term.
    pub term: u64,
}

impl fmt::Display for TermId {
    /// Writes `UID.TERM`, the form of [`TERM_HEADER`].
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.uid, self.term)
    }
}

/// Decides who may write a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum NamespaceRole {
    /// Every client with the permission writes.
    #[default]
    Primary,
    /// Only the feeder that holds the present term writes.
    // The generator of Python clients cannot resolve a reference inside this variant.
    Standby(#[schema(inline)] Following),
    /// Nobody writes, because a switch is under way. The namespace becomes a primary again by itself
    /// if the switch does not finish.
    Stopped {
        /// The namespace that is about to take over, and the term in which it does.
        successor: TermId,
    },
}

/// The source of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Following {
    /// The kind of command that copies the source.
    pub feeder: Feeder,
    /// The addresses of the source, without credentials.
    pub urls: Vec<String>,
    /// The name of the source namespace, if the source is Ringwood.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The `uid` of the source namespace, if the source is Ringwood.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// Whether the standby holds only a part of a first copy. It then refuses the reads of other clients too.
    pub is_loading: bool,
}

/// A command that writes a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Feeder {
    /// `ringwood mirror`.
    #[default]
    Mirror,
    /// `ringwood namespace set --mode`.
    ModeChange,
    /// `ringwood import redis`.
    RedisImport,
    /// `ringwood import etcd`.
    EtcdImport,
}

/// A change of the role. It starts a new term, even if the role stays the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleBody {
    /// The namespace and its present term. The request fails with `TERM_ENDED` if either differs.
    pub expected: TermId,
    /// The new role.
    pub role: NamespaceRole,
}

/// A wait until no write of an earlier term can still be applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FenceBody {
    /// The namespace and its present term. The request fails with `TERM_ENDED` if either differs.
    pub expected: TermId,
}

/// The result of a fence.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct FenceReply {
    /// The nodes that may hold a write of an earlier term which the other replicas lack. If there are
    /// none, quorum reads and the change feed find every such write that will ever be applied.
    pub unconfirmed: Vec<String>,
}

/// The role of a namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RoleReply {
    /// The namespace and its present term.
    pub current: TermId,
    /// The role in this term.
    pub role: NamespaceRole,
}

/// The progress of a feeder, which is stored with the data of its destination.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PositionBody {
    /// Whatever the feeder needs to resume. The server does not interpret it.
    pub state: String,
    /// The milliseconds by which the destination is behind its source. Absent until the first copy is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// The `serial` of the position from which the feeder has continued. The request fails with `CHANGES_RESET`
    /// if the namespace has lost that position. Absent at the start of a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
}

/// The stored progress of a feeder.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PositionReply {
    /// The stored `state`. Absent if there is none, or if the namespace has lost data since it was stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// A number that rises with each stored position, or 0 if there is none.
    pub serial: u64,
    /// The milliseconds since the feeder last stored its position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// The stored lag plus `age_ms`, so it keeps growing after the feeder has died.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
}
