//! Parses JSON request bodies and decodes the keys and values in them.
//!
//! Bodies often come from files, and Windows tools save those with a byte order mark or in UTF-16.
//! Both are accepted. Text that cannot be converted exactly is rejected.

use std::borrow::Cow;

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, Object, base64_decode};
use serde::de::DeserializeOwned;

use crate::http::response::problem::{Problem, Result};

const NOT_UNICODE: &str = "it is not UTF-8 or UTF-16 text; save it as UTF-8";

/// Parses a body that must be a JSON object.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    parse_utf8(&to_utf8(body)?)
}

/// Like [`parse`], but a blank body means `{}`.
pub(crate) fn parse_optional<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    let text = to_utf8(body)?;
    match text.trim_ascii().is_empty() {
        true => parse_utf8(b"{}"),
        false => parse_utf8(&text),
    }
}

fn parse_utf8<T: DeserializeOwned>(text: &[u8]) -> Result<T> {
    let parsed = serde_json::from_slice(text).map(|Object(body)| body);
    parsed.map_err(|error| match std::str::from_utf8(text) {
        Ok(text) if text.trim_ascii().is_empty() => invalid("it is empty; send a JSON object"),
        // UTF-32 text ends up here with its zero bytes.
        Ok(text) if !text.contains('\0') => invalid(error),
        _ => invalid(NOT_UNICODE),
    })
}

/// Removes a byte order mark and converts UTF-16. Without a mark, UTF-16 is recognized by the zero
/// byte of its first character, which in JSON is ASCII.
fn to_utf8(body: &[u8]) -> Result<Cow<'_, [u8]>> {
    let (bytes, unit): (_, fn([u8; 2]) -> u16) = match body {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Ok(Cow::Borrowed(rest)),
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        [b'{' | b'[' | b' ' | b'\t' | b'\r' | b'\n', 0, ..] => (body, u16::from_le_bytes),
        [0, b'{' | b'[' | b' ' | b'\t' | b'\r' | b'\n', ..] => (body, u16::from_be_bytes),
        _ => return Ok(Cow::Borrowed(body)),
    };
    let (pairs, rest) = bytes.as_chunks();
    let chars = char::decode_utf16(pairs.iter().copied().map(unit));
    match chars.collect::<std::result::Result<String, _>>() {
        Ok(text) if rest.is_empty() => Ok(Cow::Owned(text.into_bytes())),
        _ => Err(invalid(NOT_UNICODE)),
    }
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
