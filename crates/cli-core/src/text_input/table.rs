//! Splits CSV text into rows, and remembers the line of each.
//!
//! The header decides the dialect. It is the first line that the caller recognizes when the line is
//! split at commas, semicolons or tabs, and any lines above it are a title.
//!
//! The `csv` crate accepts every input: an unclosed quote turns the rest of the file into one cell.
//! This module therefore keeps the text of each row, bounds its length, and checks the cells against
//! that text. `quoting` has that check, and decides whether a tab-separated file uses quotes.

mod quoting;

use std::io::{self, BufRead, Chain, Cursor, Read};

use csv::{ReaderBuilder, StringRecord};

pub use self::quoting::Quotes;
use self::quoting::{Quoting, checked_cells};
use super::{InputError, excerpt};

/// The delimiters that a table can have.
pub const DELIMITERS: [u8; 3] = *b",;\t";

/// The header must end within this many bytes of the start.
const HEAD_LEN: u64 = 64 << 10;

/// One row of a table.
#[derive(Debug)]
pub struct Row {
    /// The cells, from left to right.
    pub cells: Vec<String>,
    /// The line on which the row starts.
    pub line: usize,
}

/// A reader of the rows below a header.
pub struct Table<R> {
    reader: csv::Reader<Recorder<Chain<Cursor<Vec<u8>>, R>>>,
    /// The buffer that all rows share.
    record: StringRecord,
    /// Whether the header has a space after every delimiter. Such spaces are not part of the cells.
    is_spaced: bool,
    delimiter: u8,
    /// The number of cells in the header.
    width: usize,
    quoting: Quoting,
    line: usize,
    /// Whether the last byte that was counted for `line` is a carriage return.
    is_after_cr: bool,
}

impl<R: BufRead> Table<R> {
    /// Finds the header, and returns it with a reader of the rows below it. Rows of more than
    /// `len_max` bytes are rejected.
    ///
    /// # Errors
    /// If the input cannot be read, or has no line that `is_header` accepts. `expected` describes
    /// such a line for the message.
    pub fn open(
        mut input: R,
        len_max: usize,
        is_header: impl Fn(&[String]) -> bool,
        expected: &str,
    ) -> Result<(Row, Self), InputError> {
        let mut head = Vec::new();
        let read = input.by_ref().take(HEAD_LEN).read_to_end(&mut head);
        let Some((header, delimiter, end)) = find_header(&head, is_header) else {
            read?;
            return Err(InputError::at(1, no_header(&head, expected)));
        };
        // A decoding error recurs when the rows before it have been read.
        if let Err(InputError::Io(error)) = read.map_err(InputError::from) {
            return Err(InputError::Io(error));
        }
        let mut lines = head[..end].rsplit(|&byte| is_break(byte));
        let has_quoted_title = lines.next().is_some_and(|text| text.contains(&b'"'));
        let recorder = Recorder {
            input: Cursor::new(head.split_off(end)).chain(input),
            text: Vec::new(),
            start: 0,
            len_max,
        };
        let table = Self {
            reader: reader(delimiter, recorder),
            record: StringRecord::new(),
            is_spaced: header.cells[1..].iter().all(|cell| cell.starts_with(' ')),
            delimiter,
            width: header.cells.len(),
            quoting: match delimiter == b'\t' && !has_quoted_title {
                true => Quoting::Undecided,
                false => Quoting::Known(Quotes::Csv),
            },
            line: header.line,
            is_after_cr: false,
        };
        Ok((header, table))
    }

    /// States the meaning of quotes, before the first row is read. By default, they enclose cells as in
    /// CSV, unless the rows of a tab-separated file show otherwise.
    pub fn set_quotes(&mut self, quotes: Quotes) {
        self.quoting = Quoting::Known(quotes);
    }

    /// Returns whether a row has shown that the quotes of this file are data.
    pub fn has_inferred_literal_quotes(&self) -> bool {
        self.quoting == Quoting::Inferred(Quotes::Literal)
    }

    /// Returns the next row that has any content, or `None` at the end of the input.
    ///
    /// # Errors
    /// If the input cannot be read, or the row is malformed or too long.
    #[allow(clippy::should_implement_trait, reason = "callers use `?` on it")]
    pub fn next(&mut self) -> Result<Option<Row>, InputError> {
        loop {
            let row = match self.quoting.is_literal() {
                true => self.next_line()?,
                false => self.next_record()?,
            };
            match row {
                Some(row) if row.cells.iter().all(|cell| cell.trim().is_empty()) => {}
                row => return Ok(row),
            }
        }
    }

    /// Reads a row whose cells may be quoted. If the row shows that quotes are data, reads only its
    /// first line.
    fn next_record(&mut self) -> Result<Option<Row>, InputError> {
        let start = self.reader.position().byte();
        let read = self.reader.read_record(&mut self.record);
        let len = usize::try_from(self.reader.position().byte() - start).unwrap_or(usize::MAX);
        let text = &self.reader.get_ref().unconsumed()[..len];
        let text = &text[leading_breaks(text)..];
        let cells = match read.map_err(csv::Error::into_kind) {
            Ok(true) => (self.quoting.observe(&self.record, text, self.width))
                .and_then(|()| checked_cells(&self.record, text, self.is_spaced, |_| ())),
            Ok(false) => return Ok(None),
            Err(csv::ErrorKind::Io(error)) => Err(too_long(error)?),
            Err(_) => Err("the row is not UTF-8".to_owned()),
        };
        match self.quoting.is_literal() {
            true => self.next_line(),
            false => self.consume(len, cells).map(Some),
        }
    }

    /// Reads a row whose quotes are data.
    fn next_line(&mut self) -> Result<Option<Row>, InputError> {
        let len = match self.reader.get_mut().fill_line() {
            Ok(0) => return Ok(None),
            Ok(len) => len,
            Err(error) => {
                let len = self.reader.get_ref().unconsumed().len();
                return self.consume(len, Err(too_long(error)?)).map(Some);
            }
        };
        let text = &self.reader.get_ref().unconsumed()[..len];
        let cell = |(at, cell): (usize, &str)| match self.is_spaced && at > 0 {
            true => cell.trim_start_matches(' ').to_owned(),
            false => cell.to_owned(),
        };
        let cells = str::from_utf8(&text[leading_breaks(text)..])
            .map(|text| text.split(char::from(self.delimiter)).enumerate())
            .map(|cells| cells.map(cell).collect())
            .map_err(|_| "the row is not UTF-8".to_owned());
        self.consume(len, cells).map(Some)
    }

    /// Consumes the `len` bytes of a row, and adds its line to its cells or to its defect.
    fn consume(
        &mut self,
        len: usize,
        cells: Result<Vec<String>, String>,
    ) -> Result<Row, InputError> {
        let text = self.reader.get_mut().consume(len);
        let (breaks, text) = text.split_at(leading_breaks(text));
        self.line += count_lines(breaks, &mut self.is_after_cr);
        let line = self.line;
        self.line += count_lines(text, &mut self.is_after_cr);
        let cells = cells.map_err(|why| InputError::at(line, why))?;
        Ok(Row { cells, line })
    }
}

/// Returns the defect of a row that is too long, and passes any other error on.
fn too_long(error: io::Error) -> io::Result<String> {
    match error.kind() {
        io::ErrorKind::FileTooLarge => Ok(error.to_string()),
        _ => Err(error),
    }
}

const fn is_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Returns the number of bytes in the line breaks at the start of `text`.
fn leading_breaks(text: &[u8]) -> usize {
    text.iter().take_while(|&&byte| is_break(byte)).count()
}

fn reader<R: Read>(delimiter: u8, input: R) -> csv::Reader<R> {
    ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(input)
}

/// Returns the header, its delimiter, and the offset of the line break that ends it. The header has
/// at least two cells.
fn find_header(head: &[u8], is_header: impl Fn(&[String]) -> bool) -> Option<(Row, u8, usize)> {
    let mut start = 0;
    for text in head.split(|&byte| is_break(byte)) {
        for delimiter in DELIMITERS.into_iter().filter(|byte| text.contains(byte)) {
            let record = reader(delimiter, text).into_records().find_map(Result::ok);
            let cells: Vec<_> = record.iter().flatten().map(str::to_owned).collect();
            if cells.len() > 1 && is_header(&cells) {
                let line = 1 + count_lines(&head[..start], &mut false);
                return Some((Row { cells, line }, delimiter, start + text.len()));
            }
        }
        start += text.len() + 1;
    }
    None
}

fn no_header(head: &[u8], expected: &str) -> String {
    let head = String::from_utf8_lossy(head);
    match head.trim_start().lines().next() {
        None => "the input is empty".to_owned(),
        Some(first) if first.starts_with(['{', '[']) => {
            "the input looks like JSON; use `ringwood import ndjson`".to_owned()
        }
        Some(first) => format!(
            "the input starts with {} and has no {expected}",
            excerpt(first)
        ),
    }
}

/// Counts line breaks, which are CR, LF or CRLF. `is_after_cr` carries a CRLF across two calls.
fn count_lines(text: &[u8], is_after_cr: &mut bool) -> usize {
    let follows_cr = |at: usize| {
        text[..at]
            .last()
            .map_or(*is_after_cr, |&byte| byte == b'\r')
    };
    let breaks = memchr::memchr2_iter(b'\r', b'\n', text);
    let count = breaks
        .filter(|&at| text[at] == b'\r' || !follows_cr(at))
        .count();
    *is_after_cr = follows_cr(text.len());
    count
}

/// A reader that keeps the bytes that it has passed on, until they are consumed.
struct Recorder<R> {
    input: R,
    text: Vec<u8>,
    /// The length of the consumed part of `text`.
    start: usize,
    len_max: usize,
}

impl<R: Read> Recorder<R> {
    fn unconsumed(&self) -> &[u8] {
        &self.text[self.start..]
    }

    /// Reads until the unconsumed text has a complete line. Returns the length of that line and of the
    /// line breaks before it, which is 0 at the end of the input.
    fn fill_line(&mut self) -> io::Result<usize> {
        let mut searched = 0;
        loop {
            let text = self.unconsumed();
            let from = searched.max(leading_breaks(text));
            if let Some(at) = memchr::memchr2(b'\r', b'\n', &text[from..]) {
                return Ok(from + at);
            }
            searched = text.len();
            if self.read(&mut [0; 8 << 10])? == 0 {
                return Ok(searched);
            }
        }
    }

    fn consume(&mut self, len: usize) -> &[u8] {
        self.start += len;
        &self.text[self.start - len..self.start]
    }
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.text.drain(..std::mem::take(&mut self.start));
        if self.text.len() > self.len_max {
            let why = format!(
                "the row is longer than {} bytes; check it for an unclosed quote",
                self.len_max
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
        }
        let len = self.input.read(out)?;
        self.text.extend_from_slice(&out[..len]);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each row as `line:cell|cell`, followed by the error if there is one.
    fn read(text: &str) -> Vec<String> {
        let mut rows = Vec::new();
        let mut read_all = || -> Result<(), InputError> {
            let is_header = |cells: &[String]| cells[0] == "k";
            let (_, mut table) = Table::open(text.as_bytes(), 20_000, is_header, "header")?;
            while let Some(Row { cells, line }) = table.next()? {
                rows.push(format!("{line}:{}", cells.join("|")));
            }
            Ok(())
        };
        if let Err(InputError::Invalid { line, why }) = read_all() {
            rows.push(format!("{line}: {why}"));
        }
        rows
    }

    #[test]
    fn header_decides_the_dialect() {
        for (text, rows) in [
            ("k,v", &[][..]),
            ("k,v\na, b;c \n", &["2:a| b;c "]),
            ("5\" disks, new\n\nk;v\na;1,5", &["4:a|1,5"]),
            ("\"k\"\t\"v\"\ra\tb\rc\td\r", &["2:a|b", "3:c|d"]),
            ("k, v\na, b\n", &["2:a|b"]),
            (
                "k,v\r\n\r\na,\"x\r\n\"\"y\"\"\"\r\n,\r\n \r\nb,5\"\r\n",
                &["3:a|x\r\n\"y\"", "7:b|5\""],
            ),
        ] {
            assert_eq!(read(text), rows, "{text:?}");
        }
    }

    #[test]
    fn malformed_table_is_reported_with_its_line() {
        let endless = format!("k,v\n\na,\"{}", "b,c\n".repeat(10_000));
        for (text, error) in [
            ("", "1: the input is empty"),
            ("{\"k\":1,\"v\":2}", "1: the input looks like JSON"),
            (
                "a,b\n",
                "1: the input starts with \"a,b\" and has no header",
            ),
            ("k,v\na,\"b\nc,d\n", "2: the quotes of the cell"),
            ("k,v\na,\"b\nc,\"d\"\n", "2: the quotes of the cell"),
            ("k, v\na, \"b\"\n", "2: a space precedes"),
            (&endless, "3: the row is longer"),
        ] {
            let rows = read(text);
            assert!(rows.len() == 1 && rows[0].starts_with(error), "{rows:?}");
        }
    }
}
