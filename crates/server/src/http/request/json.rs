//! Parses JSON request bodies and decodes the values in them.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{Encoding, Object, base64_decode};
use serde::de::DeserializeOwned;

use crate::http::response::problem::{Problem, Result};

/// Parses a body that must be a JSON object.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    let parsed = serde_json::from_slice(body).map(|Object(body)| body);
    parsed.map_err(|error| Problem::new(Code::JsonInvalid, format!("invalid JSON body: {error}")))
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
