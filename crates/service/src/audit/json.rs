//! Appends JSON fields to a line, in printable ASCII (invariant audit-1).
//!
//! Clients choose the keys, and operators read the log in terminals. `serde_json` leaves DEL, the C1
//! controls, line separators and bidirectional overrides unescaped, so this module escapes every
//! character outside printable ASCII.

use std::fmt::Display;
use std::io::Write;

use ringwood_api::json::KeyText;

/// The size, in bytes, at which a name is cut. Valid names are shorter.
const NAME_LEN_MAX: usize = 512;

/// Appends `,"name":`.
pub(super) fn field(line: &mut Vec<u8>, name: &str) {
    line.extend_from_slice(b",\"");
    line.extend_from_slice(name.as_bytes());
    line.extend_from_slice(b"\":");
}

/// Appends a field whose value is a name or `null`.
pub(super) fn name_field(line: &mut Vec<u8>, name: &str, value: Option<&str>) {
    field(line, name);
    match value {
        Some(text) => string(line, &text[..text.floor_char_boundary(NAME_LEN_MAX)]),
        None => line.extend_from_slice(b"null"),
    }
}

/// Appends a field whose value prints as JSON, such as a number.
pub(super) fn plain_field(line: &mut Vec<u8>, name: &str, value: impl Display) {
    field(line, name);
    display(line, value);
}

/// Appends a field whose value is a key. If the key is not UTF-8, the name gets the suffix `64`.
pub(super) fn key_field(line: &mut Vec<u8>, name: &str, key: &[u8]) {
    if let Ok(text) = std::str::from_utf8(key) {
        field(line, name);
        string(line, text);
    } else {
        field(line, &format!("{name}64"));
        binary(line, key);
    }
}

/// Appends an object with the fields that `fields` appends.
pub(super) fn object(line: &mut Vec<u8>, fields: impl FnOnce(&mut Vec<u8>)) {
    let start = line.len();
    fields(line);
    // The opening brace replaces the comma of the first field.
    match line.get_mut(start) {
        Some(comma) => *comma = b'{',
        None => line.push(b'{'),
    }
    line.push(b'}');
}

/// Appends `value` without escaping it.
pub(super) fn display(line: &mut Vec<u8>, value: impl Display) {
    write!(line, "{value}").expect("writing to memory cannot fail");
}

/// Appends a key that is not UTF-8 as a string in base64url, the form of `key64` in the HTTP API.
pub(super) fn binary(line: &mut Vec<u8>, key: &[u8]) {
    string(line, &KeyText::from(key).key64.unwrap_or_default());
}

/// Appends a string in quotes.
pub(super) fn string(line: &mut Vec<u8>, text: &str) {
    let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\';
    line.push(b'"');
    if text.bytes().all(is_plain) {
        line.extend_from_slice(text.as_bytes());
    } else {
        for unit in text.encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte) if is_plain(byte) => line.push(byte),
                Ok(byte @ (b'"' | b'\\')) => line.extend_from_slice(&[b'\\', byte]),
                Ok(b'\n') => line.extend_from_slice(b"\\n"),
                _ => display(line, format_args!("\\u{unit:04x}")),
            }
        }
    }
    line.push(b'"');
}
