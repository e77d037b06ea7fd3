//! The `import csv` command.

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::text_input::table::{Row, Table};
use ringwood_cli_core::text_input::{InputError, TextReader};
use ringwood_cli_core::ui::output::{self, Format};

use super::columns::{ColumnArgs, Columns};
use crate::import_export::import::{Extent, ImportArgs, RECORD_LEN_MAX, Source, Writes};

/// Import keys from a CSV file with a header row.
///
/// The columns `key` and `value` are required. Optional columns are `encoding`, `content_type`,
/// `expires_at` (Unix milliseconds), `ttl` (seconds, or "never"), `key64` and `escape`. Cells are
/// separated by commas, semicolons or tabs. Lines above the header are ignored.
#[derive(Args, Debug)]
pub struct ImportCsv {
    #[command(flatten)]
    columns: ColumnArgs,
    #[command(flatten)]
    import: ImportArgs,
}

impl ImportCsv {
    /// Imports all rows up to the end of the input or the first invalid row.
    ///
    /// # Errors
    /// If the input cannot be read or has no valid header, or the server stays unavailable or
    /// rejects the whole import.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let rows = match Rows::open(self.import.open()?, &self.columns, format) {
            Ok(rows) => rows,
            Err(InputError::Io(error)) => return Err(error).context("cannot read the input"),
            Err(InputError::Invalid { line, why }) => {
                let message = format!("nothing was imported: line {line}: {why}");
                return Err(UsageError::new(message).into());
            }
        };
        let name = format!("csv ({})", self.columns.describe());
        self.import.run(client, format, &name, rows)
    }
}

/// The source of an import.
struct Rows {
    table: Table<TextReader<'static>>,
    columns: Columns,
    format: Format,
}

impl Rows {
    fn open(
        input: TextReader<'static>,
        arguments: &ColumnArgs,
        format: Format,
    ) -> Result<Self, InputError> {
        let is_header = |cells: &[String]| arguments.is_header(cells);
        let expected = arguments.expected_header();
        let (Row { cells, line }, table) =
            Table::open(input, RECORD_LEN_MAX, is_header, &expected)?;
        let columns = Columns::new(cells, arguments).map_err(|why| InputError::at(line, why))?;
        if line > 1 {
            let warning = format!("the header is on line {line}; the lines above it are ignored");
            output::warn(format, &warning);
        }
        Ok(Self {
            table,
            columns,
            format,
        })
    }
}

impl Source for Rows {
    type Record = Row;

    fn next(&mut self) -> Result<Option<(Row, Extent)>, InputError> {
        Ok(self.table.next()?.map(|row| {
            let (line, len) = (row.line, row.cells.iter().map(String::len).sum());
            (row, Extent { line, len })
        }))
    }

    fn writes(&mut self, row: Row) -> Result<Writes, InputError> {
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
        Ok(Writes::Puts(vec![put]))
    }
}
