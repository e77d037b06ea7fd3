//! The `import csv` and `export csv` commands. A header row names the columns, and each further row
//! holds one value.
//!
//! `import` reads a file, and `columns` interprets its header and rows. `spreadsheet` decides how an export
//! writes a cell, so that a spreadsheet keeps it as text.

mod columns;
mod import;
mod spreadsheet;

use std::io::Write;

use anyhow::{Context, Result};
use base64_simd::{STANDARD, URL_SAFE_NO_PAD};
use clap::{Args, ValueEnum};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, split_siblings};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::Format;

use self::columns::{APOSTROPHE, Column, PERCENT};
pub(super) use self::import::ImportCsv;
use super::export::{ExportArgs, Layout, Scan, name_of};
use super::loss::Loss;
use super::output::{Output, format_extension};
use super::{collections, large, values};

/// The columns of an export, in order. Only counters and sets have the last one.
const EXPORTED: [Column; 9] = [
    Column::Key,
    Column::Value,
    Column::Encoding,
    Column::ContentType,
    Column::ExpiresAt,
    Column::Key64,
    Column::Escape,
    Column::Ttl,
    Column::Conflicts,
];

/// Export keys as CSV, in key order.
///
/// A cell that a spreadsheet would turn into a formula, number or date starts with an apostrophe,
/// which `import csv` removes. Binary keys and values are written in base64.
#[derive(Args, Debug)]
pub struct ExportCsv {
    /// Character that separates the cells. The default is a tab for a file named `*.tsv` or `*.tsv.gz`,
    /// and otherwise a comma.
    #[arg(long, value_enum)]
    delimiter: Option<Delimiter>,
    /// Write no apostrophes and no byte order mark, for programs other than spreadsheets.
    #[arg(long)]
    verbatim: bool,
    #[command(flatten)]
    export: ExportArgs,
}

/// The layout of an export.
struct Dialect {
    delimiter: Delimiter,
    verbatim: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[repr(u8)]
enum Delimiter {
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
        let implied = match self.export.file.as_deref().map(format_extension) {
            Some(extension) if extension == "tsv" => Delimiter::Tab,
            _ => Delimiter::Comma,
        };
        let dialect = Dialect {
            delimiter: self.delimiter.unwrap_or(implied),
            verbatim: self.verbatim,
        };
        self.export.run(client, format, &dialect)
    }
}

impl Layout for Dialect {
    fn name(&self) -> String {
        let verbatim = if self.verbatim { ", verbatim" } else { "" };
        format!("csv ({:?}{verbatim})", char::from(self.delimiter as u8))
    }

    fn write_header(&self, out: &mut Output, scan: &Scan<'_>) -> Result<()> {
        if !self.verbatim {
            // Without a byte order mark, Excel decodes the file with a legacy code page.
            out.write_all("\u{feff}".as_bytes())?;
        }
        let titles = exported(scan.conflicts.as_deref()).map(|column| column.name().to_owned());
        self.write_row(out, titles.collect(), false)
    }

    fn write(&self, out: &mut Output, entry: EntryReply, scan: &mut Scan<'_>) -> Result<()> {
        if let Some(kind) = entry.collection {
            let (loss, why) = collections::unsupported(kind);
            scan.summary.lose(loss, name_of(&entry), why);
            return Ok(());
        }
        let mut len = None;
        // Write the newest sibling last, so that it wins in a last-write-wins namespace.
        for value in split_siblings(entry).into_iter().rev() {
            if let Some(size) = value.size {
                let why = large::unsupported(size);
                scan.summary.lose(Loss::LargeValues, name_of(&value), why);
            } else {
                *len.get_or_insert(0) +=
                    self.write_value(out, &value, scan.conflicts.as_deref())?;
            }
        }
        if let Some(len) = len {
            scan.summary.add(len);
        }
        Ok(())
    }
}

impl Dialect {
    /// Writes the row of one value, and returns the size of that value.
    fn write_value(
        &self,
        out: &mut Output,
        entry: &EntryReply,
        conflicts: Option<&str>,
    ) -> Result<u64> {
        let key = (entry.key_bytes()).context("the server sent an invalid key")?;
        let value = values::decode(entry).context("the server sent an invalid value")?;
        let (key_text, value_text) = (self.as_text(&key), self.as_text(&value));
        let content_type = entry.content_type.as_deref().unwrap_or_default();
        // An import trims the content type.
        let is_encoded = self.as_text(content_type.as_bytes()) != Some(content_type.trim());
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
            // An import would give a row without either cell the namespace's default TTL.
            Column::Ttl => entry.expires_at.is_none().then(|| "never".to_owned()),
            Column::Escape if is_encoded => Some(PERCENT.to_owned()),
            Column::Escape => (!self.verbatim).then(|| APOSTROPHE.to_owned()),
            Column::Conflicts => conflicts.map(str::to_owned),
        };
        let cells = exported(conflicts).map(|column| cell(column).unwrap_or_default());
        self.write_row(out, cells.collect(), is_encoded || !self.verbatim)?;
        Ok(value.len() as u64)
    }

    /// Returns `bytes` as the text of a cell, or `None` if they must be written in base64.
    fn as_text<'a>(&self, bytes: &'a [u8]) -> Option<&'a str> {
        values::as_text(bytes, &['\n', '\t'])
            .filter(|text| self.verbatim || !spreadsheet::hides_formula(text, self.delimiter as u8))
    }

    fn write_row(&self, out: &mut Output, mut cells: Vec<String>, is_escaped: bool) -> Result<()> {
        for cell in &mut cells {
            if is_escaped && spreadsheet::needs_apostrophe(cell) {
                cell.insert(0, '\'');
            }
        }
        let len = cells.iter().map(|cell| cell.len() + 3).sum();
        // The writer flushes its output when it ends, so it must not get the file.
        let mut writer = csv::WriterBuilder::new()
            .delimiter(self.delimiter as u8)
            .buffer_capacity(len)
            .from_writer(Vec::with_capacity(len));
        writer.write_record(cells)?;
        Ok(out.write_all(&writer.into_inner()?)?)
    }
}

/// Returns the columns of an export. `conflicts` is set for a namespace of counters or sets.
fn exported(conflicts: Option<&str>) -> impl Iterator<Item = Column> {
    let columns = EXPORTED.into_iter();
    columns.filter(move |&column| column != Column::Conflicts || conflicts.is_some())
}
