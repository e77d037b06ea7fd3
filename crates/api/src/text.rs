//! Decodes text that is in memory as a whole, such as a request body or a PEM file.
//!
//! Windows tools save text with a byte order mark, or in UTF-16. The mark selects the encoding, and
//! text without a mark is UTF-8. Nothing is guessed or replaced, because either would change data silently.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// Names the accepted encodings in error messages.
pub const ENCODINGS: &str = "UTF-8, or UTF-16 with a byte order mark";

/// Returns the text without its byte order mark, or `None` if the bytes are invalid in their encoding.
///
/// UTF-16 without a mark can be valid UTF-8. It then has zero bytes, which the caller's parser must reject.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (encoding, mark_len) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark_len..])
}
