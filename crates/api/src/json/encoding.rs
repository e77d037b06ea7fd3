//! Text encodings for keys and values, which are arbitrary bytes, inside JSON.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use serde::de::value::{self, StrDeserializer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The encoding of a value in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// Base64, for arbitrary bytes.
    #[default]
    Base64,
    /// The value is UTF-8 text and appears unchanged. Requests may also spell it `utf-8`.
    #[serde(alias = "utf-8", alias = "UTF-8", alias = "UTF8")]
    Utf8,
}

impl Encoding {
    /// Looks up an encoding by any name that JSON bodies accept.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<value::Error>::new(name)).ok()
    }
}

/// The two JSON fields that can hold a key. Exactly one of them is set.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct KeyText {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
}

impl From<&[u8]> for KeyText {
    #[inline]
    fn from(key: &[u8]) -> Self {
        match std::str::from_utf8(key) {
            Ok(text) => Self {
                key: Some(text.to_owned()),
                key64: None,
            },
            Err(_) => Self {
                key: None,
                key64: Some(URL_SAFE_NO_PAD.encode(key)),
            },
        }
    }
}

/// Decodes base64 in the standard or the URL-safe alphabet, with or without padding.
#[must_use]
pub fn base64_decode(text: &str) -> Option<Vec<u8>> {
    // Two searches for a byte are much faster than one search for a set of characters.
    let url_safe = text.as_bytes().contains(&b'-') || text.as_bytes().contains(&b'_');
    let engine = match (url_safe, text.ends_with('=')) {
        (false, true) => &STANDARD,
        (false, false) => &STANDARD_NO_PAD,
        (true, true) => &URL_SAFE,
        (true, false) => &URL_SAFE_NO_PAD,
    };
    engine.decode(text).ok()
}
