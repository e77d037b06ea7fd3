//! Bodies of `/etcd-import`, through which `ringwood import etcd` stores keys with their revisions.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::standby::NamespaceRole;
use crate::json::strict_json::objects;

/// The start of an import.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EtcdImportBody {
    /// The revision of the source. All revisions that the namespace assigns are higher.
    #[schema(value_type = String)]
    pub revision: Value,
    /// The role of a namespace that this request creates. The default is a primary.
    #[serde(default)]
    pub role: NamespaceRole,
}

/// Keys that are stored atomically. Repeating the request has no further effect.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EtcdLoadBody {
    /// The keys. None of them may exist with another revision.
    #[serde(deserialize_with = "objects")]
    pub items: Vec<EtcdItem>,
}

/// A key as the source has it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EtcdItem {
    /// The key in base64url.
    pub key64: String,
    /// The value in base64.
    pub value: String,
    /// The revision of the latest write.
    #[schema(value_type = String)]
    pub revision: Value,
    /// The revision that created the key.
    #[schema(value_type = String)]
    pub create_revision: Value,
    /// The number of writes since then, from 1.
    pub version_count: u64,
    /// The key's lease, which must exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<Value>,
}

/// The result of storing keys.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EtcdLoadReply {
    /// The revision of the namespace afterwards.
    pub revision: String,
}
