//! Arguments and results of the client's operations that `ringwood_api` does not define.

use std::ops::Deref;

use ringwood_api::json::EntryReply;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value and its metadata, as returned by the raw API.
#[derive(Debug)]
pub(crate) struct Value {
    pub(crate) bytes: Vec<u8>,
    pub(crate) content_type: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) expires_at: Option<u64>,
    /// Causal context to send with a write that replaces this value.
    pub(crate) context: Option<String>,
    /// The revision that created the key. Only a strong namespace has one.
    pub(crate) create_revision: Option<String>,
    pub(crate) lease: Option<String>,
}

/// Options of a put.
#[derive(Clone, Debug, Default)]
pub(crate) struct PutOptions {
    pub(crate) ttl: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) buffered: bool,
    /// Causal context from an earlier read.
    pub(crate) context: Option<String>,
    pub(crate) precondition: Option<Precondition>,
    /// The lease whose end deletes the key.
    pub(crate) lease: Option<u64>,
    /// Makes a strong namespace apply a repeated put only once.
    pub(crate) idempotency_key: Option<String>,
}

/// The state that a key of a strong namespace must have for a write to take effect.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Precondition {
    /// The key's latest write has this revision.
    Revision(u64),
    Absent,
}

/// The parameters of a scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    pub(crate) start: Option<Vec<u8>>,
    pub(crate) end: Option<Vec<u8>>,
    pub(crate) prefix: Option<Vec<u8>>,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    /// Requests UTF-8 values as text instead of base64.
    pub(crate) text: bool,
    /// Reads all pages from one snapshot of a strong namespace.
    pub(crate) snapshot: bool,
    /// Maximum number of items in a page.
    pub(crate) page: usize,
}

/// A response that dereferences to its typed body and serializes as the JSON that was received.
///
/// JSON output therefore includes the fields of a newer server that `T` does not have.
#[derive(Debug)]
pub(crate) struct Reply<T> {
    body: T,
    pub(crate) json: serde_json::Value,
}

impl<T> Deref for Reply<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?;
        let body = T::deserialize(&json).map_err(D::Error::custom)?;
        Ok(Self { body, json })
    }
}

impl<T> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

/// Returns one entry for each sibling, or the entry itself if it has no siblings.
pub(crate) fn split_siblings(mut entry: EntryReply) -> Vec<EntryReply> {
    let Some(siblings) = entry.values.take().filter(|values| !values.is_empty()) else {
        return vec![entry];
    };
    let with_key = |sibling| EntryReply {
        key: entry.key.clone(),
        key64: entry.key64.clone(),
        ..sibling
    };
    siblings.into_iter().map(with_key).collect()
}

/// Removes the fields that describe the read and not the stored value. They are not part of the
/// output format of `scan` and `export`.
pub(super) fn keep_stored_fields(entry: &mut EntryReply) {
    (entry.context, entry.ttl) = (None, None);
    (entry.replicas, entry.replica_nodes) = (None, None);
    let siblings = entry.values.iter_mut().flatten();
    siblings.for_each(keep_stored_fields);
}

#[cfg(test)]
mod tests {
    use ringwood_api::json::{ChangeReply, Encoding};
    use serde_json::json;

    use super::*;

    #[test]
    fn items_hold_any_bytes() {
        for key in [&b"plain"[..], b"\xff\x00"] {
            assert_eq!(EntryReply::of_key(key).key_bytes().unwrap(), key);
        }
        let entry = |value: &str, encoding| EntryReply {
            value: Some(value.to_owned()),
            encoding,
            ..EntryReply::default()
        };
        let text = entry("hé", Some(Encoding::Utf8));
        assert_eq!(text.value_bytes().unwrap(), "hé".as_bytes());
        assert_eq!(entry("!", None).value_bytes(), None);
    }

    #[test]
    fn reply_keeps_unknown_fields() {
        let json = json!({ "status": "decided", "epoch": 7, "moves": 2, "future": [1] });
        let reply: Reply<ChangeReply> = serde_json::from_value(json.clone()).unwrap();
        assert_eq!(reply.moves, 2);
        assert_eq!(json!(reply), json);
    }
}
