//! Inline requests: one line of words, as a person types them into `telnet` or `nc`.
//!
//! A word can be quoted. Double quotes allow the escapes `\n`, `\r`, `\t`, `\b`, `\a` and `\xHH`,
//! and a backslash before any other byte stands for that byte. Single quotes allow only `\'`.

use bytes::Bytes;

/// Splits a line into words. Returns `None` if a quote is not closed, or if a closing quote is not
/// the end of its word.
pub(crate) fn split(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let mut word = Vec::new();
        rest = take_word(rest, &mut word)?.trim_ascii_start();
        words.push(word.into());
    }
    Some(words)
}

/// Returns whether `line` is the request line or the `Host` header of an HTTP request.
pub(super) fn is_http(line: &[u8]) -> bool {
    let words = line.split(u8::is_ascii_whitespace);
    let mut words = words.filter(|word| !word.is_empty());
    match [(); 4].map(|()| words.next()) {
        [Some(first), ..] if first.eq_ignore_ascii_case(b"post") => true,
        [Some(first), ..] if first.eq_ignore_ascii_case(b"host:") => true,
        [_, Some([b'/' | b'*', ..]), Some(version), None] => version.starts_with(b"HTTP/"),
        _ => false,
    }
}

/// Moves the first word of `rest` to `word`, and returns the bytes that follow it.
fn take_word<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        match rest {
            [quote @ (b'"' | b'\''), tail @ ..] => {
                let tail = take_quoted(*quote, tail, word)?;
                let ends_word = tail.first().is_none_or(u8::is_ascii_whitespace);
                return ends_word.then_some(tail);
            }
            [byte, tail @ ..] if !byte.is_ascii_whitespace() => {
                word.push(*byte);
                rest = tail;
            }
            _ => return Some(rest),
        }
    }
}

/// Moves the text up to the closing `quote` to `word`, and returns the bytes after the quote.
fn take_quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match (quote, rest) {
            (b'"', [b'\\', tail @ ..]) => unescape(tail)?,
            (b'\'', [b'\\', b'\'', tail @ ..]) => (b'\'', tail),
            (_, [byte, tail @ ..]) if *byte == quote => return Some(tail),
            (_, [byte, tail @ ..]) => (*byte, tail),
            (_, []) => return None,
        };
        word.push(byte);
        rest = tail;
    }
}

/// Decodes the escape that follows a backslash. Returns its byte and the bytes after it.
fn unescape(escape: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    if let [b'x', high, low, tail @ ..] = escape
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        return Some((high << 4 | low, tail));
    }
    let (first, tail) = escape.split_first()?;
    let byte = match first {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => *other,
    };
    Some((byte, tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_escapes_form_words() {
        let words = split(br#"  set "a b\x41\n\"\xZ" 'it\'s\n' k"v" "" "#).unwrap();
        assert_eq!(words, ["set", "a bA\n\"xZ", "it's\\n", "kv", ""]);
        for unbalanced in [r#"get "a"#, "get 'a", r#"get "a"b"#, r#"get "a\"#] {
            assert_eq!(split(unbalanced.as_bytes()), None, "{unbalanced}");
        }
    }

    #[test]
    fn http_is_told_apart_from_commands() {
        for line in ["GET /a'b HTTP/1.1", "PRI * HTTP/2.0", "post", "Host: a"] {
            assert!(is_http(line.as_bytes()), "{line}");
        }
        for line in ["GET /a", "SET version HTTP/1.1", "MSET /a HTTP/1.1 b c", ""] {
            assert!(!is_http(line.as_bytes()), "{line}");
        }
    }
}
