//! The commands that read a range of keys: `scan`, `keys` and `count`.

use std::io::{self, BufWriter, Write};

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::client::scan::grown;
use ringwood_cli_core::client::{Client, ClientError, Range};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use serde_json::json;

use super::display::{ValueDisplay, warn_of_pattern};

/// The size of the first page of a scan. The server may allow less.
const PAGE: usize = 1000;

/// List a range of keys in order.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  ringwood scan user/                            keys with the prefix user/, and their values
  ringwood scan --start 2026-01 --end 2026-02 --keys-only
  ringwood scan log/ --reverse --limit 1         the last key")]
pub struct Scan {
    #[command(flatten)]
    keys: Keys,
    /// Omit the values.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    display: ValueDisplay,
}

/// List keys without their values, like `scan --keys-only`.
#[derive(Args, Debug)]
pub struct Keys {
    #[command(flatten)]
    bounds: Bounds,
    /// Maximum number of keys to list.
    #[arg(long)]
    limit: Option<usize>,
    /// List in descending order.
    #[arg(long)]
    reverse: bool,
}

/// Count the keys in a range.
///
/// The count is exact unless the range changes meanwhile. The command reads every key of the range,
/// but no values.
#[derive(Args, Debug)]
pub struct Count {
    #[command(flatten)]
    bounds: Bounds,
}

/// The arguments that select a range.
#[derive(Args, Debug)]
struct Bounds {
    /// Include only keys with this prefix.
    #[arg(default_value = "")]
    prefix: String,
    /// First key of the range (inclusive).
    #[arg(long)]
    start: Option<String>,
    /// End of the range (exclusive).
    #[arg(long)]
    end: Option<String>,
    /// Read the keys as they were at this time: a duration ago such as 10m, or a date and time such as
    /// 2027-01-31T09:30:00Z. The namespace must keep versions.
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
}

impl Bounds {
    /// Returns the parameters of a scan of the keys within the bounds.
    fn range(&self) -> Range {
        Range {
            start: self.start.clone().map(String::into_bytes),
            end: self.end.clone().map(String::into_bytes),
            at: self.at.clone(),
            ..keys_under(&self.prefix)
        }
    }
}

impl Scan {
    /// Prints the range page by page.
    ///
    /// # Errors
    /// [`ClientError`]. The output printed so far is a complete prefix of the range.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let mut range = Range {
            reverse: self.keys.reverse,
            keys_only: self.keys_only,
            text: !self.display.base64,
            ..self.keys.bounds.range()
        };
        let limit = self.keys.limit.unwrap_or(usize::MAX);
        let mut out = BufWriter::new(io::stdout().lock());
        let (mut listed, mut cursor) = (0, None);
        while listed < limit {
            range.page = (limit - listed).min(range.page);
            let page = client.page(&range, cursor.as_deref())?;
            range.page = grown(range.page);
            listed += page.items.len();
            for mut item in page.items {
                // A list of keys has one column, so it omits the type of a collection.
                if self.keys_only && format == Format::Table {
                    item.collection = None;
                }
                self.display.item(&mut out, format, &item)?;
            }
            out.flush()?;
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        if listed == 0 && limit > 0 {
            warn_of_pattern(format, &self.keys.bounds.prefix);
        }
        Ok(Outcome::Done)
    }
}

impl Keys {
    /// Prints the keys as [`Scan::run`] does.
    ///
    /// # Errors
    /// Those of [`Scan::run`].
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let scan = Scan {
            keys: self,
            keys_only: true,
            display: ValueDisplay::default(),
        };
        scan.run(client, format)
    }
}

impl Count {
    /// Prints the number of keys.
    ///
    /// # Errors
    /// [`ClientError`]. No partial count is printed.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let count = count(client, &self.bounds.range())?;
        match format {
            Format::Json => output::json(&mut io::stdout(), &json!({ "count": count }))?,
            Format::Table => output::text(format_args!("{count}\n"))?,
        }
        if count == 0 {
            warn_of_pattern(format, &self.bounds.prefix);
        }
        Ok(Outcome::Done)
    }
}

/// Returns the parameters of a scan of the keys that start with `prefix`, without their values.
pub(super) fn keys_under(prefix: &str) -> Range {
    Range {
        prefix: (!prefix.is_empty()).then(|| prefix.as_bytes().to_vec()),
        keys_only: true,
        page: PAGE,
        ..Range::default()
    }
}

/// Counts the keys of a range. A key with siblings counts once.
pub(super) fn count(client: &Client, range: &Range) -> Result<u64, ClientError> {
    let (mut range, mut count, mut cursor) = (range.clone(), 0, None);
    loop {
        let page = client.page(&range, cursor.as_deref())?;
        range.page = grown(range.page);
        count += page.items.len() as u64;
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(count);
        }
    }
}
