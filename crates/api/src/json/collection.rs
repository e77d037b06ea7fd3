//! Bodies of `/collections`: the elements of the hashes, sets, lists and sorted sets that Redis
//! commands create in a strong namespace.
//!
//! A collection can be larger than any body, so it is read and written in parts. Each part names
//! the position of its first element.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::encoding::Encoding;
use super::strict_json::objects;

/// The type of a collection. The names are those of the Redis command `TYPE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CollectionType {
    /// Fields with values.
    Hash,
    /// Distinct members.
    Set,
    /// A sequence of values.
    List,
    /// Distinct members, ordered by their scores.
    Zset,
}

impl fmt::Display for CollectionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::Zset => "zset",
        })
    }
}

/// One element of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Element {
    /// In a hash: the name of the field, in the given encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The value or the member, in the given encoding.
    pub value: String,
    /// In a sorted set: the score as text, such as `1.5` or `-inf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<String>,
}

/// Consecutive elements of a collection.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CollectionReply {
    /// The type of the collection.
    #[serde(rename = "type")]
    pub kind: CollectionType,
    /// The revision of the collection's latest change. Parts with different revisions do not fit
    /// together.
    pub revision: String,
    /// The number of elements in the whole collection.
    pub length: u64,
    /// The position of the first element of this part, from 0.
    pub offset: u64,
    /// The elements. There can be fewer than the limit although more follow.
    pub elements: Vec<Element>,
    /// The encoding of the fields and values.
    pub encoding: Encoding,
    /// The expiry time, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
}

/// Consecutive elements to store in a collection.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CollectionBody {
    /// The type of the collection.
    #[serde(rename = "type")]
    pub kind: CollectionType,
    /// The number of elements in the earlier parts. With 0, the part replaces the key. Otherwise
    /// the key must be a collection of this type, with at least that many elements.
    #[serde(default)]
    pub offset: u64,
    /// At least one element.
    #[serde(deserialize_with = "objects")]
    pub elements: Vec<Element>,
    /// The encoding of the fields and values. Defaults to base64.
    #[serde(default)]
    pub encoding: Encoding,
    /// The expiry time, in milliseconds since the Unix epoch. Without it, the key does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
}
