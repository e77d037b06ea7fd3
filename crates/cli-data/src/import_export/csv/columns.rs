//! Maps the header of a CSV import to columns, and each row to a put.
//!
//! Keys and values are stored exactly as their cells spell them. An unknown column is an error unless
//! the user ignores it or selects the others, because a misspelled expiry column would store the values for ever.

use clap::Args;
use percent_encoding::percent_decode_str;
use ringwood_api::json::{Encoding, EntryReply};
use ringwood_cli_core::text_input::excerpt;
use serde_json::Value;

use crate::import_export::import::{Fields, MissingTtl, Put};
use crate::import_export::kind::Kind;
use crate::import_export::value_field::{EncodingName, whole_number};

/// The `escape` cell of a row whose cells lose one leading apostrophe in an import.
pub(super) const APOSTROPHE: &str = "apostrophe";
/// Like [`APOSTROPHE`], for a row whose content type is also percent-encoded.
pub(super) const PERCENT: &str = "percent";

/// A column that has a meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    Key,
    Key64,
    Value,
    Encoding,
    ContentType,
    ExpiresAt,
    Ttl,
    Escape,
    Conflicts,
}

impl Column {
    const ALL: [Self; 9] = [
        Self::Key,
        Self::Key64,
        Self::Value,
        Self::Encoding,
        Self::ContentType,
        Self::ExpiresAt,
        Self::Ttl,
        Self::Escape,
        Self::Conflicts,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Key64 => "key64",
            Self::Value => "value",
            Self::Encoding => "encoding",
            Self::ContentType => "content_type",
            Self::ExpiresAt => "expires_at",
            Self::Ttl => "ttl",
            Self::Escape => "escape",
            Self::Conflicts => "conflicts",
        }
    }
}

/// The options that say how the columns are read.
#[derive(Args, Debug)]
pub(super) struct ColumnArgs {
    /// Name of the column that holds the keys.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "key",
        conflicts_with = "fields"
    )]
    key_column: String,
    /// Name of the column that holds the values.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "value",
        conflicts_with = "fields"
    )]
    value_column: String,
    /// Do not import this column. Can be repeated.
    #[arg(long, value_name = "NAME", conflicts_with = "fields")]
    ignore_column: Vec<String>,
    /// Encoding of the values that have no `encoding` cell.
    #[arg(long, value_enum, ignore_case = true, default_value = "utf8")]
    encoding: EncodingName,
    /// The value of `--fields`, which all imports of records share.
    #[arg(skip)]
    pub(super) fields: Option<Fields>,
}

impl ColumnArgs {
    /// Returns whether a row names a key column and a value column.
    pub(super) fn is_header(&self, cells: &[String]) -> bool {
        let has = |column| cells.iter().any(|cell| self.column(cell) == Some(column));
        (has(Column::Key) || has(Column::Key64)) && has(Column::Value)
    }

    /// Describes the header for the message that it is missing.
    pub(super) fn expected_header(&self) -> String {
        let title = |column| self.title(column).unwrap_or("key64");
        format!(
            "header with the columns {:?} and {:?}, separated by a comma, semicolon or tab; add a \
             header, or name the columns with `--fields key=NAME,value=NAME`",
            title(Column::Key),
            title(Column::Value)
        )
    }

    /// Returns the title of `column` in the file, or `None` if `--fields` leaves it out.
    fn title(&self, column: Column) -> Option<&str> {
        match (&self.fields, column) {
            (Some(fields), _) => fields.source(column.name()),
            (None, Column::Key) => Some(&self.key_column),
            (None, Column::Value) => Some(&self.value_column),
            (None, _) => Some(column.name()),
        }
    }

    fn column(&self, title: &str) -> Option<Column> {
        let title = normalized(title);
        // The key and the value come first, because they may take the title of another column.
        let mut columns = [Column::Key, Column::Value].into_iter().chain(Column::ALL);
        columns.find(|&column| {
            self.title(column)
                .is_some_and(|name| normalized(name) == title)
        })
    }

    fn ignores(&self, title: &str) -> bool {
        if self.fields.is_some() {
            return self.column(title).is_none();
        }
        let mut ignored = self.ignore_column.iter();
        ignored.any(|name| normalized(name) == normalized(title))
    }
}

/// Drops the differences between spellings such as `content_type` and `Content Type`.
fn normalized(title: &str) -> String {
    let is_filler = |c: char| c.is_whitespace() || matches!(c, '_' | '-' | '"' | '\u{feff}');
    title.replace(is_filler, "").to_lowercase()
}

/// The meaning of each cell of a row.
pub(super) struct Columns {
    titles: Vec<String>,
    /// The column at each position, or `None` if it is ignored or has no title.
    columns: Vec<Option<Column>>,
    /// Whether the user ignores the cells that have no title.
    ignores_untitled: bool,
    /// Whether `--fields` has selected the columns.
    is_selection: bool,
    encoding: Encoding,
}

impl Columns {
    /// Interprets a header.
    ///
    /// # Errors
    /// A description of an unknown, repeated or missing column.
    pub(super) fn new(titles: Vec<String>, arguments: &ColumnArgs) -> Result<Self, String> {
        let mut columns = Vec::new();
        for title in titles.iter().map(|title| title.trim()) {
            let column = match arguments.column(title) {
                _ if arguments.ignores(title) => None,
                None if title.is_empty() => None,
                None => {
                    let known = Column::ALL.map(Column::name).join(", ");
                    return Err(format!(
                        "unknown column {title:?}; rename it to one of {known}, or name the \
                         columns to import, as in `--fields key,value`"
                    ));
                }
                column if columns.contains(&column) => {
                    return Err(format!("the column {title:?} occurs twice; remove one"));
                }
                column => column,
            };
            columns.push(column);
        }
        for column in Column::ALL {
            if let Some(fields) = &arguments.fields
                && fields.is_listed(column.name())
                && let Some(title) = arguments.title(column)
                && !columns.contains(&Some(column))
            {
                return Err(format!(
                    "--fields names {title:?}, but the header has no such column"
                ));
            }
        }
        Ok(Self {
            titles,
            columns,
            ignores_untitled: arguments.ignores(""),
            is_selection: arguments.fields.is_some(),
            encoding: arguments.encoding.into(),
        })
    }

    /// Returns whether `export csv` has written the file. Only an export has the column `escape`.
    pub(super) fn is_export(&self) -> bool {
        self.columns.contains(&Some(Column::Escape))
    }

    /// Converts a row.
    ///
    /// # Errors
    /// A description of the problem with the row.
    pub(super) fn put(&self, cells: &[String]) -> Result<Box<Put>, String> {
        self.check_shape(cells)?;
        let raw = |column| {
            let at = self.columns.iter().position(|&one| one == Some(column))?;
            cells.get(at).map(String::as_str)
        };
        let escape = raw(Column::Escape).map(str::trim);
        let is_escaped = match escape {
            None | Some("") => false,
            Some(APOSTROPHE | PERCENT) => true,
            Some(other) => {
                let expected = "`apostrophe`, `percent` or empty";
                return Err(self.invalid_notation(Column::Escape, other, expected));
            }
        };
        let text = |column| {
            raw(column).map(|cell| match cell.strip_prefix('\'') {
                Some(rest) if is_escaped => rest,
                _ => cell,
            })
        };
        let setting = |column| text(column).map(str::trim).filter(|cell| !cell.is_empty());
        let encoding = setting(Column::Encoding).map(|cell| self.parse_encoding(cell));
        let entry = EntryReply {
            key: text(Column::Key)
                .filter(|key| !key.is_empty())
                .map(Into::into),
            key64: setting(Column::Key64).map(Into::into),
            value: text(Column::Value).map(Into::into),
            encoding: Some(encoding.unwrap_or(Ok(self.encoding))?),
            content_type: setting(Column::ContentType).map(|cell| match escape {
                Some(PERCENT) => percent_decode_str(cell).decode_utf8_lossy().into_owned(),
                _ => cell.to_owned(),
            }),
            expires_at: setting(Column::ExpiresAt).map(parse_expiry).transpose()?,
            ..EntryReply::default()
        };
        let mut put = Put::new(entry, setting(Column::Ttl).map(parse_ttl).transpose()?)?;
        put.kind = Kind::of_item(setting(Column::Conflicts))?;
        // Before 0.20.0, an export had no column `ttl` in which to write `never`.
        if self.is_export() && !self.is_selection && !self.columns.contains(&Some(Column::Ttl)) {
            put.missing_ttl = Some(MissingTtl::Never);
        }
        Ok(put)
    }

    /// Checks that the row has a cell under every title, and no content elsewhere.
    fn check_shape(&self, cells: &[String]) -> Result<(), String> {
        let has_content = |text: &String| !text.trim().is_empty();
        let width = self
            .titles
            .iter()
            .rposition(has_content)
            .map_or(0, |at| at + 1);
        if cells.len() < width {
            return Err(format!(
                "the row {} has {} of the header's {width} cells; complete or remove it",
                excerpt(&cells[0]),
                cells.len()
            ));
        }
        for (at, cell) in cells
            .iter()
            .enumerate()
            .filter(|(_, cell)| has_content(cell))
        {
            let fix = match self.titles.get(at) {
                Some(title) if has_content(title) || self.ignores_untitled => continue,
                Some(_) => "name the column, or pass --ignore-column \"\"",
                None => "put quotes around a value that contains the delimiter",
            };
            return Err(format!(
                "the cell {} has no column name; {fix}",
                excerpt(cell)
            ));
        }
        let is_title = |(cell, title): (&String, &String)| {
            cell.trim_start_matches(['\u{feff}', ' ']) == title.trim_start()
        };
        if cells.iter().zip(&self.titles).all(is_title) {
            return Err("the row repeats the header; remove it".to_owned());
        }
        Ok(())
    }

    fn parse_encoding(&self, cell: &str) -> Result<Encoding, String> {
        let name = <EncodingName as clap::ValueEnum>::from_str(cell, true);
        name.map(Encoding::from)
            .map_err(|_| self.invalid_notation(Column::Encoding, cell, "utf8 or base64"))
    }

    /// Describes an invalid cell of a column that applies although `--fields` may not list it.
    fn invalid_notation(&self, column: Column, cell: &str, expected: &str) -> String {
        let why = invalid(column, cell, expected);
        match self.is_selection {
            true => format!("{why}; {}", Fields::how_to_ignore(column.name())),
            false => why,
        }
    }
}

fn parse_expiry(cell: &str) -> Result<u64, String> {
    let expected = "milliseconds since 1970 in plain digits";
    whole_number(cell).ok_or_else(|| invalid(Column::ExpiresAt, cell, expected))
}

fn parse_ttl(cell: &str) -> Result<Value, String> {
    if cell.eq_ignore_ascii_case("never") {
        return Ok("never".into());
    }
    let seconds = whole_number(cell).map(Value::from);
    seconds.ok_or_else(|| invalid(Column::Ttl, cell, "seconds in plain digits, or `never`"))
}

fn invalid(column: Column, cell: &str, expected: &str) -> String {
    format!(
        "`{}` is {}, but must be {expected}",
        column.name(),
        excerpt(cell)
    )
}
