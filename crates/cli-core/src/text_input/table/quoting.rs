//! Checks the quotes of a row, and infers whether a tab-separated file uses quotes at all.
//!
//! Spreadsheets quote tab-separated cells as in CSV. Databases and shell tools do not, so their quotes
//! are data. The first row with a quote decides for the whole file. A row that fits both readings
//! equally well is an error.

use clap::ValueEnum;
use csv::StringRecord;

use crate::text_input::excerpt;

const REMEDY: &str = "pass `--quotes literal` if quotes are part of the data, or `--quotes csv` if they enclose cells";

/// The meaning of the quotes in a table. With `Literal` they are data, and each line is a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Quotes {
    Csv,
    Literal,
}

/// The present knowledge about the quotes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    Known(Quotes),
    /// The file is tab-separated, and no row has had a quote.
    Undecided,
    Inferred(Quotes),
}

impl Quoting {
    pub(super) const fn is_literal(self) -> bool {
        matches!(
            self,
            Self::Known(Quotes::Literal) | Self::Inferred(Quotes::Literal)
        )
    }

    /// Learns from a row that was parsed as CSV from `text`. The header has `width` cells.
    ///
    /// # Errors
    /// If the row is ambiguous, or contradicts an earlier one.
    pub(super) fn observe(
        &mut self,
        record: &StringRecord,
        text: &[u8],
        width: usize,
    ) -> Result<(), String> {
        if matches!(self, Self::Known(_)) || !text.contains(&b'"') {
            return Ok(());
        }
        match (*self, evidence(record, text, width)) {
            (Self::Undecided, Some(quotes)) => *self = Self::Inferred(quotes),
            (Self::Undecided, None) => {
                return Err(format!("the quotes in this row are ambiguous; {REMEDY}"));
            }
            (_, Some(Quotes::Literal)) => {
                return Err(format!(
                    "an earlier row has quotes as in CSV, but this one does not; {REMEDY}"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the meaning that the quotes of a tab-separated row suggest.
fn evidence(record: &StringRecord, text: &[u8], width: usize) -> Option<Quotes> {
    let mut has_quoted = false;
    let mut needs_quotes = false;
    let checked = checked_cells(record, text, false, |cell| {
        has_quoted = true;
        // These are the cells that some spreadsheet or CSV library quotes.
        needs_quotes |= cell.is_empty()
            || cell.trim() != cell
            || cell.contains(['"', '\t', '\r', '\n', ',', ';']);
    });
    let lines = text.split(|byte| matches!(byte, b'\r' | b'\n'));
    let lines = Vec::from_iter(lines.filter(|line| !line.trim_ascii().is_empty()));
    // A tab that starts a later line indents the text of a cell.
    let is_row = |(at, line): (usize, &&[u8])| {
        (at == 0 || !line.starts_with(b"\t")) && line.split(|&byte| byte == b'\t').count() >= width
    };
    let swallows_rows = lines.len() > 1 && lines.iter().enumerate().all(is_row);
    // In a row that has too few cells, a pair of quotes has swallowed a tab.
    if checked.is_err() || !has_quoted || swallows_rows || record.len() < width {
        return Some(Quotes::Literal);
    }
    needs_quotes.then_some(Quotes::Csv)
}

/// Returns the cells of `record` if `text`, from which it was parsed, is quoted correctly. Passes
/// the content of each quoted cell to `on_quoted`.
pub(super) fn checked_cells(
    record: &StringRecord,
    mut text: &[u8],
    is_spaced: bool,
    mut on_quoted: impl FnMut(&str),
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
            on_quoted(cell);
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
