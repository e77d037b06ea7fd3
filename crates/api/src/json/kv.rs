//! Bodies of `/v1/kv`: reads, writes and scans of keys.
//!
//! The response types are generic over the type `T` of their values, versions and contexts.
//! Clients use the default, `String`. The server substitutes a type that formats these fields
//! during serialization, which saves three allocations and a copy of the value for each key.

use std::borrow::Cow;

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::openapi::schema::{OneOfBuilder, Schema, Type};
use utoipa::openapi::{ObjectBuilder, RefOr};
use utoipa::{PartialSchema, ToSchema};

use super::collection::CollectionType;
use super::encoding::{Encoding, KeyText, base64_decode};

/// A value to store under a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutBody {
    /// The value, in the given encoding.
    pub value: String,
    /// The encoding of `value`. Defaults to the `encoding` query parameter, or base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
    /// The time to live in seconds, or `"never"`. Defaults to the namespace's `default_ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Ttl>)]
    pub ttl: Option<serde_json::Value>,
    /// The media type of the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The causal context from the read of the value that this write replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// The schema of a `ttl` field. The fields hold any JSON value, so that the server can reject a bad
/// one with `TTL_INVALID`, and for one batch item only.
pub(super) struct Ttl;

impl PartialSchema for Ttl {
    fn schema() -> RefOr<Schema> {
        let seconds = ObjectBuilder::new()
            .schema_type(Type::Integer)
            .minimum(Some(1));
        let never = ObjectBuilder::new()
            .schema_type(Type::String)
            .enum_values(Some(["never"]));
        OneOfBuilder::new()
            .description(Some("A time to live: a number of seconds, or `never`."))
            .item(seconds)
            .item(never)
            .into()
    }
}

impl ToSchema for Ttl {}

/// The kind of a completed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum WriteStatus {
    /// A value was stored.
    Stored,
    /// The key was deleted.
    Deleted,
}

/// An acknowledged put or delete.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct WriteReply<T = String> {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// `stored` or `deleted`.
    pub status: WriteStatus,
    /// The version that identifies this write. In a strong namespace it equals `revision`.
    #[schema(value_type = String)]
    pub version: T,
    /// In a strong namespace: the revision of the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The causal context to send with a write that replaces this one. It is empty in a strong
    /// namespace.
    #[schema(value_type = String)]
    pub context: T,
    /// The expiry time, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// The number of replicas that acknowledged the write and the total, such as `2/3`. In a strong
    /// namespace it is `quorum`.
    #[schema(value_type = String)]
    pub replicas: Cow<'static, str>,
    /// The names of the replicas that acknowledged the write, if the key has several replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_nodes: Option<Vec<String>>,
    /// The number of hints that counted towards a sloppy quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<usize>,
}

/// A key with its value, or with its siblings.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct EntryReply<T = String> {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The type, if the key is a collection. The entry then has no value.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionType>,
    /// The value, in the given encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub value: Option<T>,
    /// The encoding of `value`, or `none` if the entry has `size` or `not_kept` instead of a value.
    #[serde(default, deserialize_with = "EntryEncoding::of_value")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<EntryEncoding>)]
    pub encoding: Option<Encoding>,
    /// Writes the encoding `none`. See [`EntryReply::omit_value`].
    #[serde(rename = "encoding", skip_deserializing)]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub omitted: Option<EntryEncoding>,
    /// The size in bytes of a large value. The entry then has no `value`; read it from `/kv/`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// In a read of the past: `true` if the key existed, but its value was not kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_kept: Option<bool>,
    /// The media type that was stored with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The version of the write that stored the value. In a strong namespace it equals `revision`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub version: Option<T>,
    /// In a strong namespace: the revision of the latest write of the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// In a strong namespace: the revision that created the key. For a lock, this is the fencing
    /// token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<String>,
    /// In a strong namespace: the number of writes of the key since its creation, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_count: Option<u64>,
    /// In a strong namespace: the lease whose end deletes the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    /// All values, newest first, if concurrent writes left more than one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(no_recursion, value_type = Option<Vec<EntryReply>>)]
    pub values: Option<Vec<EntryReply<T>>>,
    /// The causal context to send with a write that replaces the value or all siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub context: Option<T>,
    /// The remaining time to live in seconds, rounded up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    /// The expiry time, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// The number of replicas that responded and the total, if the key has several replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<String>,
    /// The names of the replicas that responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_nodes: Option<Vec<String>>,
}

impl<T> Default for EntryReply<T> {
    fn default() -> Self {
        Self {
            key: None,
            key64: None,
            collection: None,
            value: None,
            encoding: None,
            omitted: None,
            size: None,
            not_kept: None,
            content_type: None,
            version: None,
            revision: None,
            create_revision: None,
            version_count: None,
            lease: None,
            values: None,
            context: None,
            ttl: None,
            expires_at: None,
            replicas: None,
            replica_nodes: None,
        }
    }
}

impl<T> EntryReply<T> {
    /// Returns an entry that has only a key.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Self {
        let KeyText { key, key64 } = KeyText::from(key);
        Self {
            key,
            key64,
            ..Self::default()
        }
    }

    /// Marks a past value that was not kept. The encoding keeps clients from taking it for an empty one.
    pub fn mark_not_kept(&mut self) {
        self.not_kept = Some(true);
        self.omitted = Some(EntryEncoding::None);
    }

    /// Describes a large value by its `size`.
    ///
    /// Clients of earlier releases take a missing `value` for an empty one. The entry therefore
    /// gets the encoding `none`, which they reject.
    pub fn omit_value(&mut self, size: u64) {
        (self.value, self.encoding) = (None, None);
        (self.size, self.omitted) = (Some(size), Some(EntryEncoding::None));
    }
}

/// The encoding of the value in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EntryEncoding {
    /// Base64, for arbitrary bytes.
    Base64,
    /// The value is UTF-8 text and appears unchanged.
    #[serde(alias = "utf-8", alias = "UTF-8", alias = "UTF8")]
    Utf8,
    /// The entry has no value, but `size` or `not_kept`.
    None,
}

impl EntryEncoding {
    fn of_value<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Encoding>, D::Error> {
        Ok(match Option::<Self>::deserialize(json)? {
            Some(Self::Base64) => Some(Encoding::Base64),
            Some(Self::Utf8) => Some(Encoding::Utf8),
            Some(Self::None) | None => None,
        })
    }
}

impl EntryReply {
    /// Decodes the key. Returns `None` unless exactly one valid key field is set.
    #[must_use]
    pub fn key_bytes(&self) -> Option<Vec<u8>> {
        match (&self.key, &self.key64) {
            (Some(key), None) => Some(key.clone().into_bytes()),
            (None, Some(key)) => base64_decode(key),
            _ => None,
        }
    }

    /// Decodes the value. Returns `None` if there is no value or it is not valid base64.
    #[must_use]
    pub fn value_bytes(&self) -> Option<Vec<u8>> {
        let value = self.value.as_deref()?;
        match self.encoding.unwrap_or_default() {
            Encoding::Utf8 => Some(value.as_bytes().to_vec()),
            Encoding::Base64 => base64_decode(value),
        }
    }
}

/// One page of a scan.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct PageReply<T = String> {
    /// The entries, in scan order.
    #[schema(value_type = Vec<EntryReply>)]
    pub items: Vec<EntryReply<T>>,
    /// The cursor for the next page, or `null` on the last page.
    pub cursor: Option<String>,
    /// In a strong namespace: the `range` of a transaction's condition that the part of the range
    /// which this page covers is unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_token: Option<String>,
    /// In a strong namespace: the cursor from which a watch delivers every change that the scan
    /// lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watch_cursor: Option<String>,
    /// In a scan of the past: the moment that all pages read, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
}

/// A new time to live for an existing key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExpireBody {
    /// The time to live in seconds from now, or `"never"`.
    #[schema(value_type = Ttl)]
    pub ttl: serde_json::Value,
}

/// Whether a key exists.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ExistsReply {
    /// Whether the key has a value, several siblings or a collection.
    pub exists: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_of_a_large_value_is_rejected_by_an_earlier_client() {
        #[derive(Debug, Deserialize)]
        struct EarlierEntry {
            #[serde(rename = "encoding")]
            _encoding: Option<Encoding>,
        }
        let mut entry = EntryReply::<String>::of_key(b"k");
        entry.omit_value(7);
        let json = serde_json::to_string(&entry).unwrap();
        assert_eq!(json, r#"{"key":"k","encoding":"none","size":7}"#);
        serde_json::from_str::<EarlierEntry>(&json).unwrap_err();
        let entry: EntryReply = serde_json::from_str(&json).unwrap();
        assert_eq!((entry.size, entry.encoding), (Some(7), None));
    }
}
