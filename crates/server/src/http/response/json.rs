//! Serializes JSON responses.
//!
//! Values, versions and contexts are passed as [`LazyText`] and formatted directly into the output
//! buffer. Base64 also bypasses JSON escaping, whose scan takes longer than the encoding itself.

use std::io;

use base64_simd::Out;
use bytes::Bytes;
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use ringwood_lsm::Slice;
use ringwood_types::{ContextToken, Version};
use serde::{Serialize, Serializer};
use serde_json::ser::Formatter;

use crate::http::transport::response_body::ResponseBody;

/// Returns a 200 response with a JSON body.
pub(crate) fn ok(body: &impl Serialize) -> Response<ResponseBody> {
    respond(StatusCode::OK, body, 128)
}

/// Returns a JSON response. A good estimate in `capacity` avoids reallocating a large body.
pub(crate) fn respond(
    status: StatusCode,
    body: &impl Serialize,
    capacity: usize,
) -> Response<ResponseBody> {
    let mut text = to_vec(body, capacity);
    text.push(b'\n');
    let mut response = super::empty(status);
    *response.body_mut() = Bytes::from(text).into();
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}

pub(crate) fn to_vec(body: &impl Serialize, capacity: usize) -> Vec<u8> {
    let mut text = Vec::with_capacity(capacity);
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, Base64Bytes);
    body.serialize(&mut serializer)
        .expect("response types always serialize");
    text
}

/// A JSON string that is formatted during serialization, without an allocation of its own.
#[derive(Clone, Debug)]
pub(crate) enum LazyText {
    Utf8(String),
    Base64(Slice),
    Version(Version),
    Context(ContextToken),
}

impl LazyText {
    /// Returns the length of the text, before JSON escaping.
    pub(crate) fn text_len(&self) -> usize {
        match self {
            Self::Utf8(text) => text.len(),
            Self::Base64(bytes) => bytes.len().div_ceil(3) * 4,
            Self::Version(_) => Version::TEXT_LEN,
            Self::Context(context) => context.as_str().len(),
        }
    }
}

impl Serialize for LazyText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Utf8(text) => serializer.serialize_str(text),
            Self::Base64(bytes) => serializer.serialize_bytes(bytes),
            Self::Version(version) => {
                let text = version.to_text();
                serializer.serialize_str(std::str::from_utf8(&text).expect("versions are ASCII"))
            }
            Self::Context(context) => serializer.serialize_str(context.as_str()),
        }
    }
}

/// A JSON formatter that writes byte arrays as base64 strings.
struct Base64Bytes;

impl Formatter for Base64Bytes {
    fn write_byte_array<W>(&mut self, writer: &mut W, value: &[u8]) -> io::Result<()>
    where
        W: ?Sized + io::Write,
    {
        // A multiple of three bytes encodes without padding, so the pieces can be concatenated.
        const PIECE_LEN: usize = 768;
        let mut text = [0; PIECE_LEN / 3 * 4];
        writer.write_all(b"\"")?;
        for piece in value.chunks(PIECE_LEN) {
            let text = base64_simd::STANDARD.encode(piece, Out::from_slice(&mut text));
            writer.write_all(text)?;
        }
        writer.write_all(b"\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    #[test]
    fn values_of_any_length_are_encoded_as_base64() {
        for len in (0..10).chain(760..780).chain([1536, 5000]) {
            let bytes: Vec<u8> = (0..=255).cycle().skip(7).take(len).collect();
            let value = LazyText::Base64(Slice::from(bytes.clone()));
            let mut text = Vec::new();
            let mut serializer = serde_json::Serializer::with_formatter(&mut text, Base64Bytes);
            value.serialize(&mut serializer).unwrap();
            assert_eq!(text, format!("\"{}\"", STANDARD.encode(&bytes)).as_bytes());
            assert_eq!(text.len(), value.text_len() + 2);
        }
    }
}
