//! Measures and decodes the values of entries. Padded standard base64, which servers and exports write,
//! takes a vectorised path. [`EntryReply::value_bytes`] decides about any other text.

use base64_simd::STANDARD;
use ringwood_api::json::{Encoding, EntryReply};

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
