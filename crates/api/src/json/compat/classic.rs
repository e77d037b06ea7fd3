//! Responses in the classic style, which has numeric versions and RFC 3339 times.
//!
//! A version is below 2^53, so that every JSON parser reads it exactly.

use serde::Serialize;
use utoipa::ToSchema;

use crate::json::collection::CollectionType;
use crate::json::encoding::KeyText;
use crate::json::kv::EntryEncoding;

/// An acknowledged put or delete, in the classic style.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(bound = "")]
pub struct ClassicWriteReply<T = String> {
    /// The key.
    #[serde(flatten)]
    pub key: KeyText,
    /// `deleted` for a delete. For a put, `success` under `/api/v1`, and otherwise `ok`.
    pub status: &'static str,
    /// A number that grows with each successive write of the key.
    pub version: u64,
    /// Under `/api/v1`: the names of the nodes that replicate the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Vec<String>>,
    /// For a delete: `true`, whether or not the key had a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<bool>,
    /// For a delete: the same as `version`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tombstone_version: Option<u64>,
    /// In a strong namespace: the revision, for conditional writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The causal context for a write that replaces this one. It is empty in a strong namespace.
    #[schema(value_type = String)]
    pub context: T,
    /// The number of other nodes that counted towards a sloppy quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<usize>,
}

/// A key with its value or its siblings, in the classic style.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(bound = "")]
pub struct ClassicEntryReply<T = String> {
    /// The key.
    #[serde(flatten)]
    pub key: KeyText,
    /// The value, in the given encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub value: Option<T>,
    /// A number that grows with each successive write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The remaining time to live in seconds, rounded up, or `null`.
    pub ttl: Option<u64>,
    /// The expiry time, such as `2027-01-31T10:00:00Z`, or `null`.
    pub expires_at: Option<String>,
    /// The encoding of `value`, or `none` if the entry has `size` instead of a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<EntryEncoding>,
    /// The media type that was stored with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The size in bytes of a large value. The entry then has no `value`; read it from `/kv/`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The type, if the key is a collection. The entry then has no value.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionType>,
    /// All values, newest first, if concurrent writes left more than one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(no_recursion, value_type = Option<Vec<ClassicEntryReply>>)]
    pub values: Option<Vec<ClassicEntryReply<T>>>,
    /// In a strong namespace: the revision, for conditional writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The causal context for a write that replaces the value or all siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub context: Option<T>,
}

/// One page of a scan, in the classic style.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(bound = "")]
pub struct ClassicPageReply<T = String> {
    /// The entries, in scan order.
    #[schema(value_type = Vec<ClassicEntryReply>)]
    pub keys: Vec<ClassicEntryReply<T>>,
    /// The number of entries in this page.
    pub total: usize,
    /// The `limit` of the request, or its default.
    pub limit: usize,
    /// The cursor for the next page, or `null` on the last page.
    pub cursor: Option<String>,
}
