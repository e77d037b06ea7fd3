//! Arguments and results of the client's key-value operations.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

/// A value and its metadata, as returned by the raw API.
#[derive(Debug)]
pub(crate) struct Value {
    pub(crate) bytes: Vec<u8>,
    pub(crate) content_type: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) expires_at: Option<u64>,
    /// Causal context to send with a write that replaces this value.
    pub(crate) context: Option<String>,
}

/// The concurrent values of a key.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Siblings {
    #[serde(flatten)]
    pub(crate) item: Item,
    /// Causal context to send with a write that replaces all siblings.
    pub(crate) context: String,
}

/// Options of a put.
#[derive(Clone, Debug, Default)]
pub(crate) struct PutOptions {
    pub(crate) ttl: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) buffered: bool,
    /// Causal context from an earlier read.
    pub(crate) context: Option<String>,
}

/// A key with an optional value, in the JSON form of scans, batches and NDJSON files.
///
/// Every field is optional and omitted when absent, so an item can be built from partial input and
/// printed as it was received.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<u64>,
    /// The siblings, if the key has several concurrent values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) values: Vec<Self>,
}

impl Item {
    /// Returns one item per sibling, or the item itself if it has none.
    pub(crate) fn each_value(self) -> Vec<Self> {
        if self.values.is_empty() {
            return vec![self];
        }
        let Self {
            key, key64, values, ..
        } = self;
        let of_key = |value| Self {
            key: key.clone(),
            key64: key64.clone(),
            ..value
        };
        values.into_iter().map(of_key).collect()
    }

    /// Decodes the key. Returns `None` unless exactly one valid key field is set.
    pub(crate) fn key_bytes(&self) -> Option<Vec<u8>> {
        match (&self.key, &self.key64) {
            (Some(key), None) => Some(key.clone().into_bytes()),
            (None, Some(key)) => URL_SAFE_NO_PAD.decode(key.trim_end_matches('=')).ok(),
            _ => None,
        }
    }

    /// Decodes the value. Returns `None` if it is missing or malformed.
    pub(crate) fn value_bytes(&self) -> Option<Vec<u8>> {
        let value = self.value.as_deref()?;
        match self.encoding.as_deref() {
            Some("utf8") => Some(value.as_bytes().to_vec()),
            None | Some("base64") => STANDARD.decode(value).ok(),
            Some(_) => None,
        }
    }

    /// Creates an item that holds only a key.
    pub(crate) fn of_key(key: &[u8]) -> Self {
        match std::str::from_utf8(key) {
            Ok(text) => Self {
                key: Some(text.to_owned()),
                ..Self::default()
            },
            Err(_) => Self {
                key64: Some(URL_SAFE_NO_PAD.encode(key)),
                ..Self::default()
            },
        }
    }
}

/// The request limits of a server.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct Limits {
    /// Maximum number of items in a page.
    pub(crate) page_items: usize,
    /// Maximum number of items in a batch.
    pub(crate) batch_items: usize,
    /// Maximum size of a batch body, in bytes.
    pub(crate) batch_len: usize,
    /// Maximum size of a value, in bytes.
    pub(crate) value_len: usize,
}

impl Default for Limits {
    /// The limits assumed for an older server that does not report them.
    fn default() -> Self {
        Self {
            page_items: 10_000,
            batch_items: 10_000,
            batch_len: 8 << 20,
            value_len: 16 << 20,
        }
    }
}

/// One page of a scan.
#[derive(Debug, Deserialize)]
pub(crate) struct Page {
    pub(crate) items: Vec<Item>,
    pub(crate) cursor: Option<String>,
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
    /// Maximum number of items in a page.
    pub(crate) page: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_hold_any_bytes() {
        for key in [&b"plain"[..], b"\xff\x00"] {
            assert_eq!(Item::of_key(key).key_bytes().unwrap(), key);
        }
        let text = Item {
            value: Some("hé".into()),
            encoding: Some("utf8".into()),
            ..Item::default()
        };
        assert_eq!(text.value_bytes().unwrap(), "hé".as_bytes());
        assert_eq!(
            Item {
                value: Some("!".into()),
                ..Item::default()
            }
            .value_bytes(),
            None
        );
    }
}
