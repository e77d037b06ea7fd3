//! The `import csv` command.

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::text_input::table::{Quotes, Row, Table};
use ringwood_cli_core::text_input::{InputError, TextReader};
use ringwood_cli_core::ui::output::{self, Format};

use super::columns::{ColumnArgs, Columns};
use crate::import_export::import::{ImportArgs, RECORD_LEN_MAX, Record, Source, Write, refusal};

/// Import keys from a CSV file with a header row.
///
/// The columns `key` and `value` are required. Optional columns are `encoding`, `content_type`,
/// `expires_at` (Unix milliseconds), `ttl` (seconds, or "never"), `key64` and `escape`. Cells are
/// separated by commas, semicolons or tabs. Lines above the header are ignored.
#[derive(Args, Debug)]
pub struct ImportCsv {
    #[command(flatten)]
    columns: ColumnArgs,
    /// Whether quotes enclose cells as in CSV, or are part of the data. The default is `csv`, unless
    /// the rows of a tab-separated file show otherwise.
    #[arg(long, value_enum, value_name = "MEANING")]
    quotes: Option<Quotes>,
    #[command(flatten)]
    import: ImportArgs,
}

impl ImportCsv {
    /// Imports all rows up to the end of the input or the first invalid row.
    ///
    /// # Errors
    /// If the input cannot be read or has no valid header, or the server stays unavailable or
    /// rejects the whole import.
    pub(crate) fn run(mut self, client: &Client, format: Format) -> Result<Outcome> {
        self.columns.fields.clone_from(&self.import.fields);
        let rows = Rows::open(self.import.open()?, &self.columns, self.quotes, format);
        self.import.run(client, format, rows.map_err(refusal)?)
    }
}

/// The source of an import.
struct Rows {
    table: Table<TextReader<'static>>,
    columns: Columns,
    format: Format,
    /// The line that has shown that quotes are data.
    literal_line: Option<usize>,
    has_warned_of_quotes: bool,
}

impl Rows {
    fn open(
        input: TextReader<'static>,
        arguments: &ColumnArgs,
        quotes: Option<Quotes>,
        format: Format,
    ) -> Result<Self, InputError> {
        let is_header = |cells: &[String]| arguments.is_header(cells);
        let expected = arguments.expected_header();
        let (Row { cells, line }, mut table) =
            Table::open(input, RECORD_LEN_MAX, is_header, &expected)?;
        let columns = Columns::new(cells, arguments).map_err(|why| InputError::at(line, why))?;
        if let Some(quotes) = quotes.or(columns.is_export().then_some(Quotes::Csv)) {
            table.set_quotes(quotes);
        }
        if line > 1 {
            let warning = format!("the header is on line {line}; the lines above it are ignored");
            output::warn(format, &warning);
        }
        Ok(Self {
            table,
            columns,
            format,
            literal_line: None,
            has_warned_of_quotes: false,
        })
    }

    /// Warns at the first row whose cells depend on the inference that quotes are data.
    fn warn_of_literal_quotes(&mut self, row: &Row) {
        if self.has_warned_of_quotes || !self.table.has_inferred_literal_quotes() {
            return;
        }
        let evidence = *self.literal_line.get_or_insert(row.line);
        if row.cells.iter().any(|cell| cell.starts_with('"')) {
            let warning = format!(
                "line {evidence} shows that quotes are data in this file, so line {} keeps its quotes \
                 and each line is one row; if they enclose cells, pass `--quotes csv`",
                row.line
            );
            output::warn(self.format, &warning);
            self.has_warned_of_quotes = true;
        }
    }
}

impl Source for Rows {
    fn next(&mut self) -> Result<Option<Record>, InputError> {
        let Some(row) = self.table.next()? else {
            return Ok(None);
        };
        self.warn_of_literal_quotes(&row);
        let put = self.columns.put(&row.cells);
        let put = put.map_err(|why| InputError::at(row.line, why))?;
        if matches!(
            put.key_without_value(),
            Some(b"Total" | b"TOTAL" | b"Grand Total" | b"Sum")
        ) {
            let warning = format!(
                "line {} looks like a row of totals, but is imported as a key with an empty value",
                row.line
            );
            output::warn(self.format, &warning);
        }
        Ok(Some(Record {
            line: row.line,
            len: row.cells.iter().map(String::len).sum(),
            writes: vec![Write::Put(put)],
            may_be_sibling: self.columns.is_export(),
        }))
    }
}
