//! Prints keys and values in the same way for all key-value commands.

use std::io::{self, IsTerminal, Write};

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ringwood_api::json::{Encoding, EntryReply, Item, Operation, TxnResult};
use ringwood_cli_core::client::{Client, ItemResult, Reply, split_siblings};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use serde::Deserialize;

/// Bytes of a value that a terminal shows without `--full`.
const PREVIEW_LEN: usize = 60;

/// The options that control how values are printed.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct ValueDisplay {
    /// Print values in base64 instead of as text.
    #[arg(long)]
    pub(crate) base64: bool,
    /// Print whole values at a terminal too, instead of their first 60 bytes.
    #[arg(long)]
    full: bool,
    /// Whether the values go to a terminal. A program that reads them needs every byte.
    #[arg(skip = output::stdout_is_terminal())]
    is_terminal: bool,
}

impl ValueDisplay {
    /// Returns the defaults for values that are printed to stderr.
    pub(super) fn for_stderr() -> Self {
        Self {
            is_terminal: io::stderr().is_terminal(),
            ..Self::default()
        }
    }

    /// Prints one item of a scan.
    pub(crate) fn item(
        self,
        out: &mut impl Write,
        format: Format,
        item: &EntryReply,
    ) -> Result<()> {
        if format == Format::Json {
            output::json(out, item)?;
            return Ok(());
        }
        // A key with siblings gets one line for each.
        for item in split_siblings(item.clone()) {
            out.write_all(output::printable(&item.key_bytes().unwrap_or_default()).as_bytes())?;
            if let Some(content) = self.content(&item) {
                write!(out, "\t{content}")?;
            }
            out.write_all(b"\n")?;
        }
        Ok(())
    }

    /// Prints the result of one item of a batch or a transaction.
    pub(crate) fn result(
        self,
        out: &mut impl Write,
        format: Format,
        result: &Reply<ItemResult>,
    ) -> Result<()> {
        if format == Format::Json {
            output::json(out, result)?;
            return Ok(());
        }
        if result.status == "range" {
            return self.range(out, &TxnResult::deserialize(&result.json)?);
        }
        let code = result.code.as_deref().unwrap_or_default();
        let detail = result.detail.as_deref().unwrap_or_default();
        let item = EntryReply::deserialize(&result.json).unwrap_or_default();
        let key = item.key_bytes().unwrap_or_default();
        let summary = match (result.status.as_str(), result.total, result.deleted) {
            ("failed", ..) if result.outcome.as_deref() == Some("unknown") => {
                format!("{code}: {detail} (outcome unknown)")
            }
            ("failed", ..) => format!("{code}: {detail}"),
            ("incremented", Some(total), _) => total.to_string(),
            ("deleted", _, Some(count)) => count.to_string(),
            _ => {
                let values = split_siblings(item).into_iter();
                let values = values.filter_map(|one| self.content(&one));
                values.collect::<Vec<_>>().join(" | ")
            }
        };
        writeln!(
            out,
            "{}\t{}\t{}",
            output::single_line(&result.status),
            output::printable(&key),
            output::single_line(&summary)
        )?;
        Ok(())
    }

    /// Prints the size of a range read, and then its entries.
    fn range(self, out: &mut impl Write, result: &TxnResult) -> Result<()> {
        let items = result.items.as_deref().unwrap_or_default();
        let rest = match (result.count, result.more) {
            (Some(count), _) => format!(" of {count}"),
            (None, Some(true)) => " and more".to_owned(),
            (None, _) => String::new(),
        };
        writeln!(out, "range\t\t{}{rest}", items.len())?;
        for item in items {
            write!(out, "found\t")?;
            self.item(out, Format::Table, item)?;
        }
        Ok(())
    }

    /// Formats the value of an entry, the size of a large value, or the type of a Redis collection, such as `(hash)`.
    pub(super) fn content(self, entry: &EntryReply) -> Option<String> {
        match (entry.collection, entry.size) {
            _ if entry.not_kept == Some(true) => Some("(not kept)".to_owned()),
            (Some(kind), None) => Some(format!("({kind})")),
            (_, Some(size)) => Some(large_value(size)),
            (None, None) => Some(self.value(&entry.value_bytes()?)),
        }
    }

    /// Formats a value on one line.
    fn value(self, value: &[u8]) -> String {
        let cut = match self.full || !self.is_terminal {
            true => value,
            false => &value[..value.len().min(PREVIEW_LEN)],
        };
        let more = if cut.len() < value.len() { "…" } else { "" };
        match self.base64 {
            true => STANDARD.encode(cut) + more,
            false => output::printable(cut) + more,
        }
    }

    /// Makes a get item request a text value, as a scan does, unless `--base64` or the item selects
    /// an encoding.
    pub(crate) fn request_text(self, item: &mut Item) {
        if !self.base64 && item.op == Operation::Get {
            item.encoding.get_or_insert(Encoding::Utf8);
        }
    }
}

/// Describes a value that is too large to print.
pub(super) fn large_value(size: u64) -> String {
    format!("(large value, {})", human::bytes(size))
}

/// Quotes and escapes a key for a message.
pub(super) fn quoted(key: &[u8]) -> String {
    format!("\"{}\"", output::printable(key))
}

/// Names the client's namespace for a message.
pub(super) fn namespace_label(client: &Client) -> String {
    format!("namespace {}", output::single_line(client.namespace()))
}

/// Explains an empty result if the prefix looks like a pattern, as in `keys 'user:*'`.
pub(super) fn warn_of_pattern(format: Format, prefix: &str) {
    if prefix.contains('*') {
        let prefix = quoted(prefix.as_bytes());
        let warning = format!("no keys found: {prefix} is a prefix, and * is not a wildcard");
        output::warn(format, &warning);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn failed_item_shows_an_unknown_outcome_on_one_line() {
        let failed = json!({
            "status": "failed", "key": "k", "code": "TIMEOUT", "detail": "a\nb", "outcome": "unknown",
        });
        let failed = serde_json::from_value(failed).unwrap();
        let (display, mut line) = (ValueDisplay::default(), Vec::new());
        display.result(&mut line, Format::Table, &failed).unwrap();
        assert_eq!(line, b"failed\tk\tTIMEOUT: a\\nb (outcome unknown)\n");
    }

    #[test]
    fn collection_is_shown_by_its_type() {
        let entry = serde_json::from_value(json!({ "key": "k", "type": "hash" })).unwrap();
        let (display, mut line) = (ValueDisplay::default(), Vec::new());
        display.item(&mut line, Format::Table, &entry).unwrap();
        assert_eq!(line, b"k\t(hash)\n");
    }

    #[test]
    fn scan_and_batch_print_values_alike() {
        let item = |value: &[u8]| json!({ "status": "found", "key": "k", "value": STANDARD.encode(value) });
        let lines = |display: ValueDisplay, value: &[u8]| {
            let (mut scanned, mut got) = (Vec::new(), Vec::new());
            let scan = serde_json::from_value(item(value)).unwrap();
            display.item(&mut scanned, Format::Table, &scan).unwrap();
            let result = serde_json::from_value(item(value)).unwrap();
            display.result(&mut got, Format::Table, &result).unwrap();
            let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
            let (scanned, got) = (text(scanned), text(got));
            assert_eq!(format!("found\t{scanned}"), got);
            scanned
        };
        let terminal = ValueDisplay {
            is_terminal: true,
            ..ValueDisplay::default()
        };
        let base64 = ValueDisplay {
            base64: true,
            ..terminal
        };
        let full = ValueDisplay {
            full: true,
            ..terminal
        };
        assert_eq!(
            lines(ValueDisplay::default(), b"a\xff\x1b"),
            "k\ta\\xff\\u{1b}\n"
        );
        assert_eq!(lines(base64, b"a\xff\x1b"), "k\tYf8b\n");
        let long = [b'x'; PREVIEW_LEN + 1];
        assert!(lines(terminal, &long).ends_with("x…\n"));
        assert!(lines(full, &long).ends_with("xx\n"));
        assert!(lines(base64, &long).ends_with("…\n"));
    }
}
