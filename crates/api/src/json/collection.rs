//! Bodies of `/collections`: the elements of the hashes, sets, lists, sorted sets and streams that
//! Redis commands create in a strong namespace.
//!
//! A collection can be larger than any body, so it is read and written in parts. Each part names
//! the position of its first element.

pub(super) mod patch;

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::encoding::Encoding;
use super::strict_json::{objects, optional_object};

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
    /// Entries in the order of their ids, with consumer groups.
    Stream,
    /// A Redis string above the limit for values. Its elements are its consecutive pieces, each of
    /// 65,536 bytes except for the last.
    String,
}

impl fmt::Display for CollectionType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::Zset => "zset",
            Self::Stream => "stream",
            Self::String => "string",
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
    /// The value or the member, in the given encoding. In a stream: the name of a group or consumer in
    /// that encoding, and otherwise an id as plain text.
    pub value: String,
    /// In a sorted set: the score as text, such as `1.5` or `-inf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<String>,
    /// In a hash: the time at which the field expires, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// In a stream: the other properties of the record.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    pub stream: Option<Box<StreamRecord>>,
}

/// The type of a record of a stream. A stream lists its records in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum StreamRecordType {
    /// The one record with the stream's last id and its counters.
    State,
    /// A message.
    #[default]
    Entry,
    /// A consumer group.
    Group,
    /// A member of a group.
    Consumer,
    /// An entry that a consumer has not acknowledged.
    Pending,
}

/// The properties of a record of a stream. Names and fields have the given encoding, and times are
/// milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamRecord {
    /// The type of the record.
    pub record: StreamRecordType,
    /// In the state: the highest id that was deleted, or `0-0`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deleted_id: Option<String>,
    /// In the state: the number of entries that were ever added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries_added: Option<u64>,
    /// In an entry: names and values in turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fields: Option<Vec<String>>,
    /// In a group: the id of the last delivered entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_id: Option<String>,
    /// In a group: the number of entries up to that id, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries_read: Option<u64>,
    /// In a consumer or a pending entry: the name of the group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// In a consumer: the time of its latest attempt to read or claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<u64>,
    /// In a consumer: the time at which it last received an entry, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_at: Option<u64>,
    /// In a pending entry: the name of its consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// In a pending entry: the time of the latest delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivered_at: Option<u64>,
    /// In a pending entry: the number of deliveries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliveries: Option<u64>,
}

/// A change of one element of an existing collection. With `old` and `new`, it is a replacement.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ElementEditBody {
    /// The type of the collection.
    #[serde(rename = "type")]
    pub kind: CollectionType,
    /// In a list: the position of the element. Without it, `new` is appended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// The element to remove. It must exist with exactly this content.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    pub old: Option<Element>,
    /// The element to add. Its field or member must be free. An entry of a stream may have the id `*`.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    pub new: Option<Element>,
    /// The encoding of the fields and values. Defaults to base64.
    #[serde(default)]
    pub encoding: Encoding,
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
    /// The number of positions in the whole collection. An expired field of a hash keeps its position
    /// until a write reclaims it.
    pub length: u64,
    /// The number of expired fields that this part leaves out, if there are any. The next part starts
    /// after the elements and these fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired: Option<u64>,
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
    /// Whether a further part follows. A hash then waits a minute for it, even if all its fields have
    /// expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}
