//! Bodies of `/txn`: an atomic request of conditions and operations in a strong namespace.
//!
//! The fields for revisions and lease ids hold any JSON value, so that the server can reject a bad
//! one with its own error code.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::encoding::Encoding;
use super::kv::{EntryReply, Ttl};
use super::strict_json::objects;

/// A transaction. If all conditions hold, `then` runs, and otherwise `else`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnBody {
    /// The conditions, which see the state before any operation.
    #[serde(rename = "if", default, deserialize_with = "objects")]
    pub conditions: Vec<TxnCondition>,
    /// The operations to run if all conditions hold. Each sees the effects of the earlier ones.
    #[serde(default, deserialize_with = "objects")]
    pub then: Vec<TxnOperation>,
    /// The operations to run if a condition does not hold. All keys of a transaction with this
    /// branch must belong to one shard.
    #[serde(rename = "else", default, deserialize_with = "objects")]
    pub otherwise: Vec<TxnOperation>,
}

/// A condition of a transaction. It has either `range`, or a key and exactly one of `exists`,
/// `revision`, `create_revision`, `version_count`, `value` and `lease`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnCondition {
    /// The key as text. Set either this field or `key64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// Whether the key must exist or must not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// The revision of the key's latest write. A missing key has the revision `"0"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub revision: Option<Value>,
    /// The revision that created the key. This checks the fencing token of a lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub create_revision: Option<Value>,
    /// The number of writes of the key since its creation. A missing key has 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_count: Option<u64>,
    /// The value of the key, in the given encoding. A missing key fails every check of its value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The encoding of `value`. Defaults to the `encoding` query parameter, or base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
    /// The lease that the key must be attached to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<Value>,
    /// How the stored revision or value must relate to the given one. Defaults to `equal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is: Option<Comparison>,
    /// The `range_token` of a scan page. No key that the page covers may have been written, created
    /// or deleted since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<String>,
}

/// How a stored revision or value must relate to the one in a condition. Values compare bytewise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Comparison {
    /// The two are equal.
    #[default]
    Equal,
    /// The two differ.
    NotEqual,
    /// The stored one is less.
    Less,
    /// The stored one is greater.
    Greater,
}

/// The kind of an operation in a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TxnOp {
    /// Reads a key.
    #[default]
    Get,
    /// Stores a value.
    Put,
    /// Deletes a key.
    Delete,
    /// Deletes all keys with a prefix or in a range.
    DeleteRange,
    /// Adds to the decimal integer in a key. A missing key counts as 0.
    Increment,
    /// Reads keys with a prefix or in a range.
    GetRange,
}

/// The field by which a range read sorts its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RangeOrder {
    /// The key.
    Key,
    /// The revision that created the key.
    CreateRevision,
    /// The revision of the key's latest write.
    Revision,
    /// The number of writes of the key.
    VersionCount,
    /// The value, compared bytewise.
    Value,
}

/// One operation of a transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnOperation {
    /// The kind of operation.
    pub op: TxnOp,
    /// The key as text. Set either this field or `key64`, except for a range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// For `put`: the value, in the given encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// For `put` and reads: the encoding of the value. Defaults to the `encoding` query parameter,
    /// or base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
    /// For `put`, and for an `increment` that creates its key: the time to live in seconds, or
    /// `"never"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ttl>)]
    pub ttl: Option<Value>,
    /// For `put`: the media type of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// For `put`: the lease whose end deletes the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lease: Option<Value>,
    /// For `increment`: the amount to add, which may be negative. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<i64>,
    /// For a range: the prefix of the keys. That of `delete_range` must not be empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// `prefix` in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix64: Option<String>,
    /// For a range: the first key of the range (inclusive).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// `start` in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start64: Option<String>,
    /// For a range: the end of the range (exclusive).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// `end` in base64url.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end64: Option<String>,
    /// For `get_range`: the maximum number of entries. Defaults to 1,000, and 0 only counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// For `get_range`: the field by which the entries are sorted. Defaults to the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<RangeOrder>,
    /// For `get_range`: whether the order is descending.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reverse: Option<bool>,
    /// For `get_range`: whether to omit the values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_only: Option<bool>,
    /// For `get_range`: whether to count all keys of the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<bool>,
}

/// The result of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct TxnReply<T = String> {
    /// Whether all conditions held, so that `then` ran.
    pub succeeded: bool,
    /// The index, from 0, of a condition that did not hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<usize>,
    /// The revision of the shard after the transaction. A transaction across shards has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// One result for each operation of the branch that ran.
    #[schema(value_type = Vec<TxnResult>)]
    pub results: Vec<TxnResult<T>>,
}

/// The kind of result of an operation in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TxnStatus {
    /// A `get` of a key that has a value.
    Found,
    /// A `get` of a key that has no value.
    Missing,
    /// A `put`.
    Stored,
    /// A `delete` or a `delete_range`.
    Deleted,
    /// An `increment`.
    Incremented,
    /// A `get_range`.
    Range,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct TxnResult<T = String> {
    /// The kind of result.
    pub status: TxnStatus,
    /// The key, with the value that was read or the revision that was written.
    #[serde(flatten)]
    #[schema(value_type = EntryReply)]
    pub entry: EntryReply<T>,
    /// For `delete` and `delete_range`: the number of keys that existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
    /// For `increment`: the new value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<i64>,
    /// For `get_range`: the entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<EntryReply>>)]
    pub items: Option<Vec<EntryReply<T>>>,
    /// For `get_range`: the number of all keys in the range, if it was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// For `get_range`: whether the range has more keys than the limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more: Option<bool>,
}
