//! Splits CSV text into rows, and remembers the line of each.
//!
//! The header decides the dialect. It is the first line that the caller recognizes when the line is
//! split at commas, semicolons or tabs, and any lines above it are a title.
//!
//! The `csv` crate accepts every input: an unclosed quote turns the rest of the file into one cell.
//! This module therefore keeps the text of each row, bounds its length, and checks the cells against
//! that text.

use std::io::{self, BufRead, Chain, Cursor, Read};

use csv::{ReaderBuilder, StringRecord};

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
            line: header.line,
            is_after_cr: false,
        };
        Ok((header, table))
    }

    /// Returns the next row that has any content, or `None` at the end of the input.
    ///
    /// # Errors
    /// If the input cannot be read, or the row is malformed or too long.
    #[allow(clippy::should_implement_trait, reason = "callers use `?` on it")]
    pub fn next(&mut self) -> Result<Option<Row>, InputError> {
        loop {
            let start = self.reader.position().byte();
            let read = self.reader.read_record(&mut self.record);
            let len = usize::try_from(self.reader.position().byte() - start).unwrap_or(usize::MAX);
            let text = self.reader.get_mut().consume(len);
            let is_break = |byte: &&u8| matches!(byte, b'\r' | b'\n');
            let (breaks, text) = text.split_at(text.iter().take_while(is_break).count());
            self.line += count_lines(breaks, &mut self.is_after_cr);
            let line = self.line;
            self.line += count_lines(text, &mut self.is_after_cr);
            match read.map_err(csv::Error::into_kind) {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(csv::ErrorKind::Io(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                    return Err(InputError::at(line, error.to_string()));
                }
                Err(csv::ErrorKind::Io(error)) => return Err(error.into()),
                Err(_) => return Err(InputError::at(line, "the row is not UTF-8")),
            }
            let cells = checked_cells(&self.record, text, self.is_spaced);
            let cells = cells.map_err(|why| InputError::at(line, why))?;
            if cells.iter().any(|cell| !cell.trim().is_empty()) {
                return Ok(Some(Row { cells, line }));
            }
        }
    }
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
    for text in head.split(|byte| matches!(byte, b'\r' | b'\n')) {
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

/// Returns the cells of `record` if `text`, from which it was parsed, is quoted correctly.
fn checked_cells(
    record: &StringRecord,
    mut text: &[u8],
    is_spaced: bool,
) -> Result<Vec<String>, String> {
    let mut cells = Vec::with_capacity(record.len());
    for mut cell in record {
        let mut len = cell.len();
        if text.starts_with(b"\"") {
            let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
            if !text.starts_with(quoted.as_bytes()) {
                return Err(format!(
                    "the quotes of the cell {} do not match; close the cell with a quote, and \
                     double each quote inside it",
                    excerpt(cell)
                ));
            }
            len = quoted.len();
        } else if is_spaced && !cells.is_empty() {
            cell = cell.trim_start_matches(' ');
            if cell.starts_with('"') {
                return Err("a space precedes the opening quote of a cell; remove it".to_owned());
            }
        }
        cells.push(cell.to_owned());
        text = text.get(len + 1..).unwrap_or_default();
    }
    Ok(cells)
}

/// A reader that keeps the bytes that it has passed on, until they are consumed.
struct Recorder<R> {
    input: R,
    text: Vec<u8>,
    /// The length of the consumed part of `text`.
    start: usize,
    len_max: usize,
}

impl<R> Recorder<R> {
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
