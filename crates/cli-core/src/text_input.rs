//! Decodes the text files that users supply: data files, token files and configuration files.
//!
//! A byte order mark (BOM) selects UTF-8 or UTF-16, and text without one is UTF-8.
//! [`TextReader`] turns all of them into UTF-8 without a BOM. It never guesses an encoding and
//! never replaces a character, because either would change the user's data silently. It returns the
//! text before the first undecodable byte, and then an [`io::ErrorKind::InvalidData`] error that
//! names the line.
//!
//! `json` and `table` split such text into records, and keep track of their line numbers. `gzip`
//! decompresses data files.

pub mod gzip;
pub mod json;
pub mod table;

use std::fs::File;
use std::io::{self, BufRead, Cursor, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::outcome::{UsageError, unreadable};

const BUFFER_LEN: usize = 64 << 10;

/// Opens a data file, or stdin if `file` is absent or `-`. The data may be compressed with gzip.
///
/// # Errors
/// If the file cannot be read or is not text.
pub fn open(file: Option<&Path>) -> anyhow::Result<TextReader<'static>> {
    let (name, opened) = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => {
            let file = File::open(path).and_then(gzip::checked);
            (path, file.and_then(gzip::decompressed))
        }
        None => (Path::new("stdin"), gzip::decompressed(io::stdin().lock())),
    };
    opened
        .and_then(TextReader::new)
        .map_err(|error| match error.kind() {
            ErrorKind::InvalidData => {
                UsageError::new(format!("cannot read {}: {error}", name.display())).into()
            }
            _ => unreadable(name, error),
        })
}

/// Reads a whole text file, which should be small.
///
/// # Errors
/// As [`std::fs::read_to_string`]. The message does not include the path.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    TextReader::new(File::open(path)?)?.read_to_string(&mut text)?;
    Ok(text)
}

/// The reason why the next record of a data file cannot be read.
#[derive(Debug)]
pub enum InputError {
    /// The text is malformed.
    Invalid {
        /// The line of the defect, counted from 1.
        line: usize,
        /// A description of the defect.
        why: String,
    },
    /// The operating system failed to read the file.
    Io(io::Error),
}

impl InputError {
    /// Returns the error for malformed text on `line`.
    pub fn at(line: usize, why: impl Into<String>) -> Self {
        let why = why.into();
        Self::Invalid { line, why }
    }
}

impl From<io::Error> for InputError {
    fn from(error: io::Error) -> Self {
        match error.downcast::<Undecodable>() {
            Ok(Undecodable { line, fault }) => Self::at(line, format!("the text {fault}")),
            Err(error) => Self::Io(error),
        }
    }
}

/// The payload of the error that [`TextReader`] returns at an undecodable byte.
#[derive(Debug, thiserror::Error)]
#[error("line {line} {fault}")]
struct Undecodable {
    line: usize,
    fault: String,
}

/// Quotes the start of `text` for an error message.
pub fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// A stream of valid UTF-8, decoded from UTF-8 or UTF-16.
pub struct TextReader<'a> {
    decoded: Box<dyn Read + 'a>,
    is_utf16: bool,
    /// `buffer[start..valid]` is text that the caller has not consumed. `buffer[valid..end]` starts
    /// with an incomplete character or with an error.
    buffer: Box<[u8]>,
    start: usize,
    valid: usize,
    end: usize,
    /// Whether `buffer[valid..end]` starts with an error.
    is_at_error: bool,
    /// The line of `buffer[valid]`, counted from 1.
    line: usize,
}

impl<'a> TextReader<'a> {
    /// Starts to decode `input`.
    ///
    /// # Errors
    /// If `input` cannot be read, or starts like a compressed file.
    pub fn new(mut input: impl Read + 'a) -> io::Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(4).read_to_end(&mut head)?;
        if let Some(why) = unsupported(&head) {
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        }
        let is_utf16 = Encoding::for_bom(&head).is_some_and(|(encoding, _)| encoding != UTF_8);
        let decoded = DecodeReaderBytesBuilder::new()
            .utf8_passthru(true)
            .strip_bom(true)
            .build(Cursor::new(head).chain(input));
        Ok(Self {
            decoded: Box::new(decoded),
            is_utf16,
            buffer: vec![0; BUFFER_LEN].into(),
            start: 0,
            valid: 0,
            end: 0,
            is_at_error: false,
            line: 1,
        })
    }

    /// Replaces the consumed text with the next bytes. Returns `false` at the end of the input.
    fn refill(&mut self) -> io::Result<bool> {
        self.buffer.copy_within(self.valid..self.end, 0);
        (self.start, self.valid, self.end) = (0, 0, self.end - self.valid);
        let read = self.decoded.read(&mut self.buffer[self.end..])?;
        self.end += read;
        let bytes = &self.buffer[..self.end];
        (self.valid, self.is_at_error) = match str::from_utf8(bytes) {
            // The UTF-16 decoder reports damage only by writing the replacement character.
            Ok(text) if self.is_utf16 => text
                .find(char::REPLACEMENT_CHARACTER)
                .map_or((text.len(), false), |at| (at, true)),
            Ok(text) => (text.len(), false),
            Err(error) => (
                error.valid_up_to(),
                error.error_len().is_some() || read == 0,
            ),
        };
        // UTF-16 without a BOM can be valid UTF-8, and UTF-32 valid UTF-16. Both then have a zero in
        // their first line. Later lines may have zeros, because a CSV cell can hold any character.
        let text = &bytes[..self.valid];
        if self.line == 1
            && let Some(at) = memchr::memchr2(0, b'\n', text)
            && text[at] == 0
        {
            self.valid = at;
            self.is_at_error = true;
            return Ok(true);
        }
        self.line += newlines(text);
        Ok(self.end > 0)
    }

    fn error(&self) -> io::Error {
        let byte = self.buffer[self.valid];
        let fault = if byte == 0 {
            "has a zero byte, as in UTF-32, or in UTF-16 without a byte order mark; save the file as \
             UTF-8, or convert it with a command such as `iconv -f UTF-16LE -t UTF-8`"
                .to_owned()
        } else if self.is_utf16 {
            "has a damaged UTF-16 character; correct it, or save the file as UTF-8".to_owned()
        } else {
            format!(
                "is not UTF-8 (byte 0x{byte:02x}); save the file as UTF-8, or convert it with a \
                 command such as `iconv -f WINDOWS-1252 -t UTF-8`"
            )
        };
        let line = self.line;
        io::Error::new(ErrorKind::InvalidData, Undecodable { line, fault })
    }
}

/// Counts the line feeds.
fn newlines(text: &[u8]) -> usize {
    memchr::memchr_iter(b'\n', text).count()
}

/// Explains why a file that starts with `head` is not readable text, if its type is recognized.
fn unsupported(head: &[u8]) -> Option<&'static str> {
    match head {
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd] | [0xfd, b'7', b'z', b'X'] => {
            Some("the file is compressed; decompress it first")
        }
        [b'P', b'K', 3, 4] | [0xd0, 0xcf, 0x11, 0xe0] => Some(
            "the file is a ZIP archive or an office document; unpack it, or save it as UTF-8 text",
        ),
        _ => None,
    }
}

impl BufRead for TextReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.start == self.valid {
            if self.is_at_error {
                return Err(self.error());
            }
            if !self.refill()? {
                break;
            }
        }
        Ok(&self.buffer[self.start..self.valid])
    }

    fn consume(&mut self, len: usize) {
        self.start += len;
    }
}

impl Read for TextReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(out)?;
        self.consume(len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the text up to the first error, and that error's message.
    fn decode(bytes: &[u8]) -> (String, Option<String>) {
        let mut text = Vec::new();
        let read = TextReader::new(bytes).and_then(|mut reader| reader.read_to_end(&mut text));
        let error = read.err().map(|error| error.to_string());
        (String::from_utf8(text).unwrap(), error)
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn utf8_and_marked_utf16_decode() {
        // The long text has characters that span the ends of the buffer.
        for text in ["", "a", "a = \"é😀\"\r\n", &"a€😀\n".repeat(BUFFER_LEN / 4)] {
            let marked = format!("\u{feff}{text}");
            let little = utf16(&marked, u16::to_le_bytes);
            let big = utf16(&marked, u16::to_be_bytes);
            for bytes in [text.into(), marked.into_bytes(), little, big] {
                assert_eq!(decode(&bytes), (text.to_owned(), None));
            }
        }
    }

    #[test]
    fn undecodable_byte_ends_the_text_and_is_reported_with_its_line() {
        for (bytes, before, why) in [
            (
                &b"a\ncaf\xe9\n"[..],
                "a\ncaf",
                "line 2 is not UTF-8 (byte 0xe9)",
            ),
            (b"a\n\n\xe2\x82", "a\n\n", "line 3 is not UTF-8"),
            (b"\xff\xfea\0\n\0\0\xd8b\0", "a\n", "line 2 has a damaged"),
            (b"\xff\xfea\0b", "a", "line 1 has a damaged"),
            (b"\xff\xfe\0\0a\0\0\0", "", "UTF-32"),
            (b"k\0,\0v\0\n\0", "k", "UTF-16 without a byte order mark"),
            (b"\0k\0,\0v\0\n", "", "UTF-16 without a byte order mark"),
            // The first character is U+4E2D, whose two bytes are ASCII.
            (b"-N,\0v\0\n\0", "-N,", "UTF-16 without a byte order mark"),
            (b"\x1f\x8b\x08\0", "", "compressed"),
            (b"PK\x03\x04", "", "ZIP"),
        ] {
            let (text, error) = decode(bytes);
            assert_eq!(text, before);
            assert!(
                error.as_ref().is_some_and(|error| error.contains(why)),
                "{error:?}"
            );
        }
    }
}
