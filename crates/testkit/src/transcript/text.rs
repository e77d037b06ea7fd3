//! The text of a transcript: escapes, quoted words, variables, alternatives and repeats.
//!
//! Output is compared in its escaped form, and variables are stored in that form too. A transcript
//! can therefore show any bytes, and depends neither on line endings nor on trailing spaces.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};

/// The values of a transcript's `${name}` references.
#[derive(Debug, Default)]
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Defines or replaces a variable.
    pub fn set(&mut self, name: &str, value: &str) {
        self.set_escaped(name, &escape(value.as_bytes()));
    }

    pub(super) fn set_escaped(&mut self, name: &str, value: &str) {
        self.0.insert(name.to_owned(), value.to_owned());
    }

    pub(super) fn get(&self, name: &str) -> Result<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.with_context(|| format!("the variable `{name}` has no value"))
    }

    /// Replaces the variables and the escapes of `text`.
    pub(super) fn resolve(&self, mut text: &str) -> Result<Vec<u8>> {
        let mut resolved = String::new();
        while let Some((before, rest)) = text.split_once("${") {
            let (name, after) = rest.split_once('}').context("`${` is not closed")?;
            resolved.extend([before, self.get(name)?]);
            text = after;
        }
        unescape(&(resolved + text))
    }
}

/// Returns `bytes` as one line of printable text.
pub fn escape(bytes: &[u8]) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\\' | '\n' | '\r' | '\t' => text.extend(letter.escape_default()),
                _ if letter.is_control() || letter == '\u{feff}' => {
                    text += &hex(letter.to_string().as_bytes());
                }
                _ => text.push(letter),
            }
        }
        text += &hex(chunk.invalid());
    }
    if text.ends_with(' ') {
        text.replace_range(text.len() - 1.., "\\x20");
    }
    text.replace("${", "\\x24{")
}

/// Escapes each line of `bytes`. If the last line has no newline, it ends with `\c`.
pub fn escape_lines(bytes: &[u8]) -> String {
    let lines = bytes.split_inclusive(|&byte| byte == b'\n');
    let lines = lines.map(|line| match line.strip_suffix(b"\n") {
        Some(line) => escape(line) + "\n",
        None => escape(line) + "\\c\n",
    });
    lines.collect()
}

fn unescape(mut text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some((before, rest)) = text.split_once('\\') {
        bytes.extend(before.as_bytes());
        let (byte, len) = match rest.as_bytes() {
            [b'\\', ..] => (Some(b'\\'), 1),
            [b'n', ..] => (Some(b'\n'), 1),
            [b'r', ..] => (Some(b'\r'), 1),
            [b't', ..] => (Some(b'\t'), 1),
            [b'c', b'\n', ..] => (None, 2),
            [b'x', ..] => {
                let digits = rest.get(1..3).context("`\\x` needs two digits")?;
                (Some(u8::from_str_radix(digits, 16)?), 3)
            }
            _ => bail!("unknown escape `\\{rest:.1}`"),
        };
        bytes.extend(byte);
        text = &rest[len..];
    }
    bytes.extend(text.as_bytes());
    Ok(bytes)
}

/// Splits a line at the spaces outside single quotes, and removes the quotes.
pub(super) fn split_words(line: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut is_quoted = false;
    for letter in line.chars() {
        match letter {
            ' ' if !is_quoted => words.extend(word.take()),
            '\'' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    ensure!(!is_quoted, "a quote is not closed");
    words.extend(word);
    Ok(words)
}

/// Returns one text for each combination of the alternatives `${a|b}` and ranges `${1..3}` in
/// `text`. It also expands repeats, and leaves variables in place.
pub(super) fn expand(text: &str) -> Result<Vec<String>> {
    let Some((before, rest)) = text.split_once("${") else {
        return Ok(vec![text.to_owned()]);
    };
    let (parts, after) = split_alternatives(rest)?;
    let mut choices = Vec::new();
    if parts.len() > 1 {
        for part in parts {
            choices.extend(expand(part)?);
        }
    } else if let Some(repeated) = repeat(parts[0]) {
        choices.push(repeated);
    } else if let Some((low, high)) = parts[0].split_once("..") {
        choices.extend((low.parse::<u32>()?..=high.parse()?).map(|number| number.to_string()));
        ensure!(!choices.is_empty(), "the range is empty");
    } else {
        choices.push(format!("${{{}}}", parts[0]));
    }
    let ends = expand(after)?;
    let mut texts = Vec::new();
    for choice in choices {
        texts.extend(ends.iter().map(|end| format!("{before}{choice}{end}")));
    }
    Ok(texts)
}

/// Expands only the repeats `${text*count}`.
pub(super) fn expand_repeats(text: &str) -> Result<String> {
    let Some((before, rest)) = text.split_once("${") else {
        return Ok(text.to_owned());
    };
    let (parts, after) = split_alternatives(rest)?;
    ensure!(parts.len() == 1, "expected output cannot have alternatives");
    let middle = repeat(parts[0]).unwrap_or_else(|| format!("${{{}}}", parts[0]));
    Ok(format!("{before}{middle}{}", expand_repeats(after)?))
}

fn repeat(inner: &str) -> Option<String> {
    let (text, count) = inner.rsplit_once('*')?;
    Some(text.repeat(count.parse().ok()?))
}

/// Reads the text after a `${` up to the matching brace. Returns its alternatives and the rest.
fn split_alternatives(text: &str) -> Result<(Vec<&str>, &str)> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' if depth > 0 => depth -= 1,
            b'|' | b'}' if depth == 0 => {
                parts.push(&text[start..at]);
                start = at + 1;
                if byte == b'}' {
                    return Ok((parts, &text[start..]));
                }
            }
            _ => {}
        }
    }
    bail!("`${{` is not closed")
}
