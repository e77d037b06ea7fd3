//! The `import csv` and `export csv` commands. A header row names the columns, and each further row
//! holds one value.
//!
//! `columns` interprets the header and the rows of an import. `spreadsheet` decides how an export
//! writes a cell, so that a spreadsheet keeps it as text.

mod columns;
mod spreadsheet;

use anyhow::{Context, Result};
use base64_simd::{STANDARD, URL_SAFE_NO_PAD};
use clap::{Args, ValueEnum};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, split_siblings};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::text_input::table::{Row, Table};
use ringwood_cli_core::text_input::{InputError, TextReader};
use ringwood_cli_core::ui::output::{self, Format};

use self::columns::{APOSTROPHE, Column, ColumnArgs, Columns, PERCENT};
use super::export::{ExportArgs, Layout};
use super::import::{Extent, ImportArgs, RECORD_LEN_MAX, Source, Writes};
use super::values;

/// The columns of an export, in order.
const EXPORTED: [Column; 7] = [
    Column::Key,
    Column::Value,
    Column::Encoding,
    Column::ContentType,
    Column::ExpiresAt,
    Column::Key64,
    Column::Escape,
];

/// Export keys as CSV, in key order.
///
/// A cell that a spreadsheet would turn into a formula, number or date starts with an apostrophe,
/// which `import csv` removes. Binary keys and values are written in base64.
#[derive(Args, Debug)]
pub struct ExportCsv {
    #[command(flatten)]
    dialect: Dialect,
    #[command(flatten)]
    export: ExportArgs,
}

/// The layout of an export.
#[derive(Args, Debug)]
struct Dialect {
    /// Character that separates the cells.
    #[arg(long, value_enum, default_value_t)]
    delimiter: Delimiter,
    /// Write no apostrophes and no byte order mark, for programs other than spreadsheets.
    #[arg(long)]
    verbatim: bool,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
#[repr(u8)]
enum Delimiter {
    #[default]
    #[value(alias = ",")]
    Comma = b',',
    #[value(alias = ";")]
    Semicolon = b';',
    #[value(alias = "\t", alias = "\\t")]
    Tab = b'\t',
}

impl ExportCsv {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        self.export.run(client, format, &self.dialect)
    }
}

impl Layout for Dialect {
    fn name(&self) -> String {
        let verbatim = if self.verbatim { ", verbatim" } else { "" };
        format!("csv ({:?}{verbatim})", char::from(self.delimiter as u8))
    }

    fn header(&self) -> Result<Vec<u8>> {
        // Without a byte order mark, Excel decodes the file with a legacy code page.
        let mut out = Vec::from(if self.verbatim { "" } else { "\u{feff}" });
        self.write_row(&mut out, EXPORTED.map(|column| column.name().to_owned()))?;
        Ok(out)
    }

    fn write(&self, out: &mut Vec<u8>, entry: EntryReply) -> Result<()> {
        // Write the newest sibling last, so that it wins in a last-write-wins namespace.
        for entry in split_siblings(entry).into_iter().rev() {
            let key = entry
                .key_bytes()
                .context("the server sent an invalid key")?;
            let value = values::decode(&entry).context("the server sent an invalid value")?;
            let (key_text, value_text) = (self.as_text(&key), self.as_text(&value));
            let content_type = entry.content_type.as_deref().unwrap_or_default();
            // An import trims the content type.
            let is_encoded = !self.verbatim
                && self.as_text(content_type.as_bytes()) != Some(content_type.trim());
            let cell = |column| match column {
                Column::Key => key_text.map(str::to_owned),
                Column::Key64 => key_text
                    .is_none()
                    .then(|| URL_SAFE_NO_PAD.encode_to_string(&key)),
                Column::Value => {
                    Some(value_text.map_or_else(|| STANDARD.encode_to_string(&value), Into::into))
                }
                Column::Encoding => Some(value_text.map_or("base64", |_| "utf8").to_owned()),
                Column::ContentType if is_encoded => {
                    Some(utf8_percent_encode(content_type, NON_ALPHANUMERIC).to_string())
                }
                Column::ContentType => entry.content_type.clone(),
                Column::ExpiresAt => entry.expires_at.map(|at| at.to_string()),
                Column::Ttl => None,
                Column::Escape if is_encoded => Some(PERCENT.to_owned()),
                Column::Escape => (!self.verbatim).then(|| APOSTROPHE.to_owned()),
            };
            self.write_row(out, EXPORTED.map(|column| cell(column).unwrap_or_default()))?;
        }
        Ok(())
    }
}

impl Dialect {
    /// Returns `bytes` as the text of a cell, or `None` if they must be written in base64.
    fn as_text<'a>(&self, bytes: &'a [u8]) -> Option<&'a str> {
        let is_binary = |c| output::is_control(c) && c != '\n' && c != '\t';
        let text = str::from_utf8(bytes).ok()?;
        // Printable ASCII is the usual case. Without an early exit, this search is vectorised.
        let is_printable = bytes
            .iter()
            .fold(true, |all, byte| all & (b' '..=b'~').contains(byte));
        let is_unsafe = !self.verbatim && spreadsheet::hides_formula(text, self.delimiter as u8);
        (!is_unsafe && (is_printable || !text.contains(is_binary))).then_some(text)
    }

    fn write_row(&self, out: &mut Vec<u8>, mut cells: [String; EXPORTED.len()]) -> Result<()> {
        for cell in &mut cells {
            if !self.verbatim && spreadsheet::needs_apostrophe(cell) {
                cell.insert(0, '\'');
            }
        }
        let mut writer = csv::WriterBuilder::new()
            .delimiter(self.delimiter as u8)
            .buffer_capacity(cells.iter().map(|cell| cell.len() + 3).sum())
            .from_writer(out);
        writer.write_record(cells)?;
        Ok(writer.flush()?)
    }
}
