//! Measures and decodes the values of entries. Padded standard base64, which servers and exports write,
//! takes a vectorised path. [`EntryReply::value_bytes`] decides about any other text.

use base64_simd::STANDARD;
use bytes::Bytes;
use ringwood_api::json::{Encoding, EntryReply, base64_decode};
use ringwood_cli_core::ui::output::is_control;

/// Returns the size of the value in bytes, or `None` if it is missing or invalid.
pub(super) fn len(entry: &EntryReply) -> Option<usize> {
    let text = entry.value.as_deref()?.as_bytes();
    match entry.encoding {
        Some(Encoding::Utf8) => Some(text.len()),
        _ if STANDARD.check(text).is_ok() => STANDARD.decoded_length(text).ok(),
        _ => entry.value_bytes().map(|value| value.len()),
    }
}

/// Returns the value, or `None` if it is missing or invalid.
pub(super) fn decode(entry: &EntryReply) -> Option<Vec<u8>> {
    let text = entry
        .value
        .as_deref()
        .filter(|_| entry.encoding != Some(Encoding::Utf8));
    let decoded = text.and_then(|text| STANDARD.decode_to_vec(text).ok());
    decoded.or_else(|| entry.value_bytes())
}

/// Returns the bytes of a string in a part of a collection, or `None` if it is invalid.
pub(super) fn decode_text(text: String, encoding: Encoding) -> Option<Bytes> {
    match encoding {
        Encoding::Utf8 => Some(text.into()),
        Encoding::Base64 => base64_decode(&text).map(Bytes::from),
    }
}

/// Returns `bytes` as text, if they are UTF-8 and have no control characters except the `allowed` ones.
pub(super) fn as_text<'a>(bytes: &'a [u8], allowed: &[char]) -> Option<&'a str> {
    let text = str::from_utf8(bytes).ok()?;
    // Printable ASCII is the usual case. Without an early exit, this search is vectorised.
    let is_printable = bytes
        .iter()
        .fold(true, |all, byte| all & (b' '..=b'~').contains(byte));
    let is_binary = |c| is_control(c) && !allowed.contains(&c);
    (is_printable || !text.contains(is_binary)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_agrees_with_the_decoder_of_the_api() {
        let ends = [
            "", "QQ==", "QUI=", "QQ", "-_-_", "QR==", "QQ=", "Q", "====", "Q\"==", "QQ==QQ==",
            " QQ=", "éé",
        ];
        for (end, repeats) in ends.into_iter().flat_map(|end| [(end, 0), (end, 40)]) {
            for encoding in [None, Some(Encoding::Base64), Some(Encoding::Utf8)] {
                let value = Some("QUJD".repeat(repeats) + end);
                let entry = EntryReply {
                    value,
                    encoding,
                    ..EntryReply::default()
                };
                assert_eq!(decode(&entry), entry.value_bytes(), "{entry:?}");
                assert_eq!(
                    len(&entry),
                    decode(&entry).map(|value| value.len()),
                    "{entry:?}"
                );
            }
        }
    }
}
