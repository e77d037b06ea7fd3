//! Parses JSON request bodies and decodes the keys and values in them.
//!
//! Bodies often come from files, so a byte order mark may select UTF-8 or UTF-16. Text that cannot be
//! converted exactly is rejected.

use std::borrow::Cow;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, Object, base64_decode};
use ringwood_api::text::{self, ENCODINGS};
use serde::de::DeserializeOwned;

use crate::http::response::problem::{Problem, Result};

/// Parses a body that must be a JSON object.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    parse_text(&decode(body)?)
}

/// Like [`parse`], but a blank body means `{}`.
pub(crate) fn parse_optional<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    let text = decode(body)?;
    match text.trim_ascii().is_empty() {
        true => parse_text("{}"),
        false => parse_text(&text),
    }
}

fn decode(body: &[u8]) -> Result<Cow<'_, str>> {
    text::decode(body).ok_or_else(not_text)
}

fn parse_text<T: DeserializeOwned>(text: &str) -> Result<T> {
    let parsed = serde_json::from_str(text).map(|Object(body)| body);
    parsed.map_err(|error| match text.trim_ascii() {
        "" => invalid("it is empty; send a JSON object"),
        // UTF-32, and UTF-16 without a byte order mark, end up here with their zero bytes.
        text if text.contains('\0') => not_text(),
        _ => invalid(error),
    })
}

fn not_text() -> Box<Problem> {
    invalid(format_args!("it is not {ENCODINGS}; save it as UTF-8"))
}

/// Returns the error for a body that the route cannot use.
pub(crate) fn invalid(cause: impl std::fmt::Display) -> Box<Problem> {
    Problem::new(Code::JsonInvalid, format!("invalid JSON body: {cause}"))
}

/// Decodes a key from the fields `key` and `key64`, of which exactly one must be set.
pub(crate) fn decode_key(key: Option<&str>, key64: Option<&str>) -> Result<Bytes> {
    let key = decode_optional_key("key", key, key64)?;
    key.ok_or_else(|| Problem::new(Code::KeyInvalid, "set exactly one of key and key64"))
}

/// Decodes a key from the field `name` or from its counterpart in base64url, if either is set.
pub(crate) fn decode_optional_key(
    name: &str,
    text: Option<&str>,
    base64: Option<&str>,
) -> Result<Option<Bytes>> {
    let invalid = |detail: String| Problem::new(Code::KeyInvalid, detail);
    match (text, base64) {
        (text, None) => Ok(text.map(|text| Bytes::copy_from_slice(text.as_bytes()))),
        (None, Some(text)) => base64_decode(text)
            .map(|key| Some(key.into()))
            .ok_or_else(|| invalid(format!("{name}64 is not base64url"))),
        (Some(_), Some(_)) => Err(invalid(format!("set only one of {name} and {name}64"))),
    }
}

/// Decodes the text of a value into its bytes.
pub(crate) fn decode_value(value: String, encoding: Encoding) -> Result<Bytes> {
    match encoding {
        Encoding::Utf8 => Ok(value.into()),
        Encoding::Base64 => base64_decode(&value).map(Bytes::from).ok_or_else(|| {
            Problem::new(
                Code::Base64Invalid,
                "the value is not valid base64; to send text, set the encoding to utf8",
            )
        }),
    }
}
