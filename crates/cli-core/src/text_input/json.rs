//! Splits a stream of JSON into its top-level objects, and remembers the line of each.
//!
//! The objects may stand one on a line, span several lines, or be the elements of an array. The
//! reader holds one object at a time, so an array of any size can be streamed. It only finds the end
//! of an object; `serde_json` validates the content.

use std::io::{BufRead, Read};

use serde::de::{DeserializeOwned, IgnoredAny};

use super::{InputError, excerpt, newlines};

/// The text of one JSON object.
#[derive(Debug)]
pub struct JsonObject {
    /// The JSON text, including its braces.
    pub text: String,
    /// The line on which the object starts.
    pub line: usize,
}

/// A field of a [`JsonObject`].
pub struct Field<'a> {
    /// The name, with its escapes decoded.
    pub name: String,
    /// The JSON text of the value, exactly as it was written.
    pub text: &'a str,
    /// The offset of `text` in the text of the object.
    pub offset: usize,
    /// The line on which the value starts.
    pub line: usize,
}

/// A reader of the objects in a stream of UTF-8 text.
pub struct JsonObjects<R> {
    input: R,
    len_max: usize,
    line: usize,
    /// The line of the `[` of the array that the reader is in.
    array_line: Option<usize>,
    has_read_object: bool,
}

impl<R: BufRead> JsonObjects<R> {
    /// Returns a reader that rejects objects of more than `len_max` bytes.
    pub fn new(input: R, len_max: usize) -> Self {
        Self {
            input,
            len_max,
            line: 1,
            array_line: None,
            has_read_object: false,
        }
    }

    /// Returns the next object, or `None` at the end of the input.
    ///
    /// # Errors
    /// If the input cannot be read, is not a sequence of objects, or has an object that is too long.
    #[allow(clippy::should_implement_trait, reason = "callers use `?` on it")]
    pub fn next(&mut self) -> Result<Option<JsonObject>, InputError> {
        loop {
            let rest = self.input.fill_buf()?;
            let mut len = 1;
            match (rest, self.array_line) {
                ([], None) => return Ok(None),
                ([], Some(line)) => {
                    let why = format!("the input ends inside the array that starts on line {line}");
                    return Err(InputError::at(self.line, why));
                }
                ([b'{', ..], _) => return self.read_object().map(Some),
                ([b'\n', ..], _) => self.line += 1,
                ([b' ' | b'\t' | b'\r' | b',', ..], _) => {}
                // Concatenated files have a byte order mark at the start of each part.
                ([0xef, 0xbb, 0xbf, ..], _) => len = 3,
                ([b'[', ..], None) => self.array_line = Some(self.line),
                ([b']', ..], Some(_)) => self.array_line = None,
                _ => return Err(self.not_an_object()),
            }
            self.input.consume(len);
        }
    }

    fn read_object(&mut self) -> Result<JsonObject, InputError> {
        let (mut bytes, mut scanner) = (Vec::new(), Scanner::default());
        loop {
            let rest = self.input.fill_buf()?;
            let end = scanner.find_end(rest);
            let len = end.map_or(rest.len(), |end| end + usize::from(scanner.depth == 0));
            let is_last = end.is_some() || rest.is_empty();
            bytes.extend_from_slice(&rest[..len]);
            self.input.consume(len);
            if bytes.len() > self.len_max {
                let why = format!("the object is longer than {} bytes", self.len_max);
                return Err(InputError::at(self.line, why));
            }
            if is_last {
                break;
            }
        }
        self.has_read_object = true;
        let line = self.line;
        self.line += newlines(&bytes);
        bytes.truncate(bytes.trim_ascii_end().len());
        let text = String::from_utf8(bytes);
        let text = text.map_err(|error| InputError::at(line, error.to_string()))?;
        Ok(JsonObject { text, line })
    }

    /// Describes the text that stands where an object should start.
    fn not_an_object(&mut self) -> InputError {
        let mut found = Vec::new();
        // After a read error, the bytes before it still describe the line.
        let _ = self.input.by_ref().take(200).read_until(b'\n', &mut found);
        let found = String::from_utf8_lossy(found.trim_ascii_end());
        let fix = if found.starts_with("```") {
            "; remove the Markdown code fence"
        } else if found.starts_with(['/', '#']) {
            "; remove the comment, because JSON has none"
        } else if !self.has_read_object && self.array_line.is_none() {
            "; if the file is a table, use `ringwood import csv`"
        } else {
            ""
        };
        let why = format!("expected a JSON object, found {}{fix}", excerpt(&found));
        InputError::at(self.line, why)
    }
}

impl JsonObject {
    /// Deserializes the object. An error names the line in the file.
    ///
    /// # Errors
    /// If the text is not valid JSON for a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, InputError> {
        serde_json::from_str(&self.text).map_err(|error| {
            let line = self.line + error.line().saturating_sub(1);
            InputError::at(line, self.explain(&error))
        })
    }

    /// Describes an error without its position in the object, which is not the position in the file.
    fn explain(&self, error: &serde_json::Error) -> String {
        let message = error.to_string();
        let position = format!(" at line {} column {}", error.line(), error.column());
        let why = message.strip_suffix(&position).unwrap_or(&message);
        if error.is_eof() {
            return "the object is incomplete; a closing quote or bracket is missing".to_owned();
        }
        if !error.is_syntax() {
            return why.to_owned();
        }
        let line = self.text.lines().nth(error.line().saturating_sub(1));
        let found = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
        match found.unwrap_or_default() {
            "" => why.to_owned(),
            // In a skipped value, the parser does not recognize a trailing comma as such.
            found if found.starts_with('}') && why == "key must be a string" => {
                "trailing comma before `}`".to_owned()
            }
            found => format!("invalid JSON at {}: {why}", excerpt(found)),
        }
    }

    /// Checks the syntax of the object, and returns its fields in order.
    ///
    /// # Errors
    /// If the text is not valid JSON.
    pub fn fields(&self) -> Result<Vec<Field<'_>>, InputError> {
        self.parse::<IgnoredAny>()?;
        let (mut fields, mut line) = (Vec::new(), self.line);
        let (mut scanner, mut start, mut colon) = (Scanner::default(), 1, None);
        for (at, byte) in self.text.bytes().enumerate() {
            let is_separator = scanner.depth == 1 && !scanner.in_string;
            scanner.ends_at(byte);
            match (byte, colon) {
                (b':', None) if is_separator => colon = Some(at),
                (b',' | b'}', Some(name_end)) if is_separator => {
                    let name = serde_json::from_str(&self.text[start..name_end]);
                    let name = name.map_err(|_| InputError::at(line, "invalid field name"))?;
                    let value = self.text[name_end + 1..at].trim_ascii_start();
                    let offset = at - value.len();
                    fields.push(Field {
                        name,
                        text: value.trim_ascii_end(),
                        offset,
                        line: line + newlines(&self.text.as_bytes()[start..offset]),
                    });
                    line += newlines(&self.text.as_bytes()[start..at]);
                    (start, colon) = (at + 1, None);
                }
                _ => {}
            }
        }
        Ok(fields)
    }
}

impl<'a> Field<'a> {
    /// Returns a reader of the objects in this field's array.
    pub fn objects(&self) -> JsonObjects<&'a [u8]> {
        JsonObjects {
            line: self.line,
            ..JsonObjects::new(self.text.as_bytes(), usize::MAX)
        }
    }

    /// Returns the value without whitespace between its tokens. Numbers and the order of fields stay
    /// as they were written.
    pub fn compact(&self) -> String {
        let mut scanner = Scanner::default();
        let is_kept = |c: &char| {
            scanner.ends_at(u8::try_from(*c).unwrap_or(u8::MAX));
            scanner.in_string || !c.is_ascii_whitespace()
        };
        self.text.chars().filter(is_kept).collect()
    }
}

/// Tracks the strings and brackets of JSON text, one byte at a time.
#[derive(Default)]
struct Scanner {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// The last byte outside of a string that was not whitespace.
    previous: u8,
}

impl Scanner {
    /// Advances up to the first byte for which [`Self::ends_at`] is true, and returns its index.
    fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        loop {
            // Inside a string, only three bytes change the state.
            if self.in_string && !self.is_escaped {
                at += memchr::memchr3(b'"', b'\\', b'\n', &bytes[at..])?;
            }
            if self.ends_at(*bytes.get(at)?) {
                return Some(at);
            }
            at += 1;
        }
    }

    /// Advances by one byte. Returns whether the byte closes the object, or shows that the object was
    /// left open. The second case keeps one broken line from swallowing the rest of the file.
    fn ends_at(&mut self, byte: u8) -> bool {
        if self.in_string {
            self.in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return byte == b'\n';
        }
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => return false,
            b'{' if self.depth > 0 && !matches!(self.previous, b':' | b'[' | b',') => return true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            b'"' => self.in_string = true,
            _ => {}
        }
        self.previous = byte;
        self.depth == 0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Returns the lines of the valid objects, and the error that follows them.
    fn read(text: &str) -> (Vec<usize>, Option<(usize, String)>) {
        let (mut objects, mut lines) = (JsonObjects::new(text.as_bytes(), 40), Vec::new());
        let mut read_all = || -> Result<(), InputError> {
            while let Some(object) = objects.next()? {
                object.parse::<Value>()?;
                lines.push(object.line);
            }
            Ok(())
        };
        let error = read_all().err().map(|error| match error {
            InputError::Invalid { line, why } => (line, why),
            InputError::Io(error) => panic!("{error}"),
        });
        (lines, error)
    }

    #[test]
    fn objects_are_found_in_lines_arrays_and_indented_text() {
        for (text, lines) in [
            ("", &[][..]),
            ("{}\r\n\r\n{\"a\":\"}\\\"{\\\\\"}", &[1, 3]),
            ("[\n {\n  \"a\": [{}, {}]\n },\n {},\n]\n", &[2, 5]),
            ("{}\n\u{feff}[{},{}]", &[1, 2, 2]),
        ] {
            assert_eq!(read(text), (lines.to_vec(), None), "{text}");
        }
    }

    #[test]
    fn malformed_text_is_reported_with_its_line() {
        for (text, line, why) in [
            ("{}\n{\"a\":1\n{}\n", 2, "incomplete"),
            ("{}\n{\"a\":\"x}\n{}\n", 2, "incomplete"),
            ("{}\n{\n\"a\":\nx}", 4, "expected value"),
            ("[{},\n", 2, "inside the array that starts on line 1"),
            ("{}\n// note\n", 2, "comment"),
            ("{}\n{\"a\":NaN}", 2, "at \"NaN}\""),
            ("{}\n{\"a\":1,}", 2, "trailing comma"),
            (
                &format!("{{}}\n{{\"a\":\"{:40}\"}}", ""),
                2,
                "longer than 40",
            ),
        ] {
            let (lines, error) = read(text);
            let error = error.unwrap();
            assert_eq!((lines, error.0), (vec![1], line), "{text}");
            assert!(error.1.contains(why), "{text}: {error:?}");
        }
    }

    #[test]
    fn fields_keep_their_text_and_line() {
        let text = "{\"a:,\": 1.50 ,\n\"b\":\n{\"z\": [1, 2], \"y\": \"é ,}\"}}".to_owned();
        let object = JsonObject { text, line: 7 };
        let fields = object.fields().unwrap();
        let summary = |at: usize| (&*fields[at].name, fields[at].line, fields[at].compact());
        assert_eq!(fields.len(), 2);
        assert_eq!(summary(0), ("a:,", 7, "1.50".into()));
        assert_eq!(summary(1), ("b", 9, r#"{"z":[1,2],"y":"é ,}"}"#.into()));
    }
}
