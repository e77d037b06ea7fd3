//! Imports one file or stdin, for the formats that hold one record after another.
//!
//! An import reads a bounded window of records while it sends the previous one. The journal advances
//! once a whole window is acknowledged, and counts records. A resumed import reads past that many records,
//! so it does not depend on byte offsets, which change when an editor saves the corrected file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::text_input::{self, InputError, TextReader, excerpt};
use ringwood_cli_core::ui::output::{self, Format, printable};
use ringwood_client::blocking::Wait;
use ringwood_node::TTL_SECONDS_MAX;
use serde_json::Value;

use super::collections::Part;
use super::journal::{Progress, ProgressFile};
use super::large::Upload;
use super::put_item::PutItem;
use super::summary::Summary;
use super::values;
use super::window::Window;

/// Maximum length of a record in the input. No valid item is longer.
pub(super) const RECORD_LEN_MAX: usize = 64 << 20;
/// Maximum size of a window. A window is acknowledged completely before the next one is sent.
const WINDOW_BYTES: usize = 16 << 20;
const WINDOW_RECORDS: usize = 30_000;
const WINDOW_LARGE_VALUES: usize = 16;
/// An expiry time below this bound, in the year 1973, was probably given in seconds.
const PLAUSIBLE_EXPIRY_MIN: u64 = 100_000_000_000;
/// An expiry time above this bound, just after the year 9999, may have been given in microseconds.
const PLAUSIBLE_EXPIRY_MAX: u64 = 253_402_400_000_000;

/// A reader of a file format that can be imported.
pub(super) trait Source {
    /// A record that has been delimited but not interpreted.
    type Record;

    /// Returns the next record and its extent, or `None` at the end of the input.
    fn next(&mut self) -> Result<Option<(Self::Record, Extent)>, InputError>;

    /// Returns the writes of a record.
    fn writes(&mut self, record: Self::Record) -> Result<Writes, InputError>;
}

/// The writes of one record.
pub(super) enum Writes {
    /// Puts, in the order in which they must be sent.
    Puts(Vec<Put>),
    /// A part of a collection.
    Part(Part),
    /// A large value, for which the source has also read the records of all further parts. The put
    /// has its content type and its expiry.
    Large(Upload, Box<Put>),
}

impl Writes {
    /// Returns the latest expiry time of the writes.
    fn expires_at(&self) -> Option<u64> {
        match self {
            Self::Puts(puts) => puts.iter().filter_map(|put| put.entry.expires_at).max(),
            Self::Part(part) => part.expires_at(),
            Self::Large(_, put) => put.entry.expires_at,
        }
    }

    /// Like [`add_to`](Self::add_to), but passes expiry times on unchanged, even if they have passed.
    pub(super) fn add_exactly_to(self, window: &mut Window, summary: &mut Summary) {
        match self {
            Self::Part(part) => window.push_part(part),
            Self::Puts(puts) if puts.iter().all(|put| put.entry.expires_at.is_some()) => {
                for put in puts {
                    let entry = &put.entry;
                    let expiry = entry.expires_at.map(|at| ("expires_at", at.into()));
                    window.push(&put.key, &PutItem { entry, expiry }, put.value_len);
                }
            }
            other => other.add_to(window, summary),
        }
    }

    /// Adds the writes to `window`, and skips those that have expired.
    pub(super) fn add_to(self, window: &mut Window, summary: &mut Summary) {
        match self {
            Self::Puts(puts) => {
                for put in puts {
                    match put.item(now_ms()) {
                        Ok(item) => window.push(&put.key, &item, put.value_len),
                        Err(why) => summary.skip(printable(&put.key), why.to_owned()),
                    }
                }
            }
            Self::Large(upload, put) => match put.item(now_ms()) {
                Ok(fields) => window.push_large(upload, fields.to_value()),
                Err(why) => summary.skip(printable(&put.key), why.to_owned()),
            },
            Self::Part(part) => match part.expires_at().map(|at| seconds_left(at, now_ms())) {
                Some(Err(why)) => summary.skip(printable(part.key()), why.to_owned()),
                _ => window.push_part(part),
            },
        }
    }
}

/// Returns the seconds from `now` until the expiry time `at`, or the reason to skip the item.
fn seconds_left(at: u64, now: u64) -> Result<u64, &'static str> {
    match at {
        _ if at > now => Ok((at - now).div_ceil(1000)),
        PLAUSIBLE_EXPIRY_MIN.. => Err("has expired"),
        _ => Err("has expired; `expires_at` counts milliseconds, not seconds"),
    }
}

/// Decodes the key of an item.
pub(super) fn key_of(entry: &EntryReply) -> Result<Vec<u8>, &'static str> {
    entry.key_bytes().ok_or(match (&entry.key, &entry.key64) {
        (None, None) => "`key` is missing",
        (None, Some(_)) => "`key64` is not base64url",
        (Some(_), _) => "`key` and `key64` are both set; remove one of them",
    })
}

/// The first line of a record, and its length in bytes.
pub(super) struct Extent {
    pub(super) line: usize,
    pub(super) len: usize,
}

/// One value to import.
#[derive(Debug)]
pub(super) struct Put {
    key: Vec<u8>,
    value_len: usize,
    entry: EntryReply,
    ttl: Option<Value>,
}

impl Put {
    /// Validates the key and the value of `entry`. Its `expires_at` takes precedence over `ttl`,
    /// because API responses contain both and the absolute time is more precise.
    ///
    /// # Errors
    /// A description of the invalid field.
    pub(super) fn new(entry: EntryReply, ttl: Option<Value>) -> Result<Self, String> {
        let key = key_of(&entry)?;
        let value_len = values::len(&entry).ok_or_else(|| match &entry.value {
            None => "`value` is missing or null".to_owned(),
            Some(value) => format!(
                "the value {} is not base64; for plain text, set `encoding` to utf8 or pass \
                 `--encoding utf8`",
                excerpt(value)
            ),
        })?;
        Ok(Self {
            key,
            value_len,
            entry,
            ttl,
        })
    }

    /// Removes the value, and returns it with the key.
    pub(super) fn take_value(&mut self) -> (&[u8], Vec<u8>) {
        let value = values::decode(&self.entry).unwrap_or_default();
        self.entry.value = None;
        (&self.key, value)
    }

    /// Returns the key if the value is empty.
    pub(super) fn key_without_value(&self) -> Option<&[u8]> {
        (self.value_len == 0).then_some(&self.key)
    }

    /// Returns the batch item at the time `now`, in Unix milliseconds, or the reason to skip it.
    fn item(&self, now: u64) -> Result<PutItem<'_>, &'static str> {
        let expiry = match self.entry.expires_at {
            Some(at) => match seconds_left(at, now)? {
                // Nodes before 0.17.0 accept only a TTL, so it is preferred.
                seconds if seconds <= TTL_SECONDS_MAX.unsigned_abs() => ("ttl", seconds.into()),
                _ => ("expires_at", at.into()),
            },
            // Override the namespace's default TTL, so that a value without expiry stays that way.
            None => ("ttl", self.ttl.clone().unwrap_or_else(|| "never".into())),
        };
        Ok(PutItem {
            entry: &self.entry,
            expiry: Some(expiry),
        })
    }
}

/// The arguments that the imports from a file share.
#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// Input file. Omit it or pass `-` to read stdin.
    file: Option<PathBuf>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 8)]
    concurrency: usize,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    retry: RetryArgs,
}

impl ImportArgs {
    /// Opens the input.
    ///
    /// # Errors
    /// If the input cannot be read, or is stdin although a journal was requested.
    pub(super) fn open(&self) -> Result<TextReader<'static>> {
        if self.journal.is_some() && self.path() == Path::new("-") {
            let what = "--journal requires an input file, because stdin cannot be resumed";
            return Err(UsageError::new(what).into());
        }
        text_input::open(self.file.as_deref())
    }

    /// Imports all records up to the end of the input or the first invalid record. `name` names
    /// the format and the options that change what is stored. A journal is valid only for the same
    /// name, because the items of the earlier run would otherwise keep their misread values.
    ///
    /// # Errors
    /// If the input cannot be read, or the server stays unavailable or rejects the whole import.
    pub(super) fn run(
        &self,
        client: &Client,
        format: Format,
        name: &str,
        source: impl Source,
    ) -> Result<Outcome> {
        let retry = Arc::new(Retry::new(&self.retry));
        let what = format!("import {name} of {}", self.path().display());
        let (progress_file, mut progress) = ProgressFile::open(self.journal.as_deref(), what)?;
        let mut summary = Summary::start(format, "items");
        summary.done_before = progress.items;
        let mut reader = Reader::new(source, &progress);
        let mut next = Some(reader.read_window(self.concurrency, &mut summary));
        while let Some((window, filled)) = next {
            let (mut in_flight, records) = (window.send(client, &retry), reader.records);
            next = matches!(filled, Ok(Filled::Full))
                .then(|| reader.read_window(self.concurrency, &mut summary));
            if let Err(error) = in_flight.wait(&mut summary) {
                // Report the items that were stored before the failure.
                summary.finish(format, retry.retries())?;
                return Err(error.into());
            }
            // ORDER: store and record the items before an invalid record, then report it.
            (progress.items, progress.offset) = (records, 0);
            progress_file.save(&progress)?;
            match filled {
                Ok(_) => {}
                Err(InputError::Io(error)) => return Err(error).context("cannot read the input"),
                Err(InputError::Invalid { line, why }) => {
                    let why = format!(
                        "invalid item: {why}; the import stopped here, and all earlier items were \
                         processed"
                    );
                    summary.skip(format!("line {line}"), why);
                    return summary.finish(format, retry.retries());
                }
            }
        }
        reader.warn(client, format);
        progress_file.finish()?;
        ensure!(
            reader.records >= reader.records_before,
            "{} has fewer items than its journal records, so nothing was imported; run the \
             command again to import all of it",
            self.path().display()
        );
        summary.finish(format, retry.retries())
    }

    fn path(&self) -> &Path {
        self.file.as_deref().unwrap_or(Path::new("-"))
    }
}

/// Fills windows with the records that no earlier run has imported.
struct Reader<S> {
    source: S,
    /// The number of records that were passed over or added to a window.
    records: u64,
    /// The records, or else the lines, that the journal reports as imported.
    records_before: u64,
    lines_before: u64,
    /// The first line whose expiry time is implausibly late.
    far_expiry: Option<usize>,
    /// The first line that has several values for its key.
    siblings: Option<usize>,
}

/// The reason why a window takes no more records.
enum Filled {
    Full,
    AtEnd,
}

impl<S: Source> Reader<S> {
    fn new(source: S, progress: &Progress) -> Self {
        let (records_before, lines_before) = match progress.offset {
            0 => (progress.items, 0),
            _ => (0, progress.items),
        };
        Self {
            source,
            records: 0,
            records_before,
            lines_before,
            far_expiry: None,
            siblings: None,
        }
    }

    /// Warns of records that were stored, but perhaps not as the user has intended.
    fn warn(&self, client: &Client, format: Format) {
        if let Some(line) = self.far_expiry {
            let warning = format!(
                "line {line} expires after the year 9999; `expires_at` counts milliseconds"
            );
            output::warn(format, &warning);
        }
        if let Some(line) = self.siblings
            && let Ok(namespace) = client.admin().namespace(client.namespace()).wait()
            && namespace.policy.conflicts.starts_with("lww")
        {
            let warning = format!(
                "line {line} has siblings, but this namespace kept only the newest value of each \
                 key; to keep all, import into a namespace with `--conflicts siblings`"
            );
            output::warn(format, &warning);
        }
    }

    /// Reads the next window. After an error, the window holds the records before it.
    fn read_window(
        &mut self,
        concurrency: usize,
        summary: &mut Summary,
    ) -> (Window, Result<Filled, InputError>) {
        let mut window = Window::new(concurrency);
        let filled = self.fill(&mut window, summary);
        (window, filled)
    }

    fn fill(&mut self, window: &mut Window, summary: &mut Summary) -> Result<Filled, InputError> {
        let (mut bytes, mut records) = (0, 0);
        while bytes < WINDOW_BYTES && records < WINDOW_RECORDS {
            let Some((record, Extent { line, len })) = self.source.next()? else {
                return Ok(Filled::AtEnd);
            };
            if self.records >= self.records_before && line as u64 > self.lines_before {
                let writes = self.source.writes(record)?;
                if matches!(&writes, Writes::Puts(puts) if puts.len() > 1) {
                    self.siblings.get_or_insert(line);
                }
                if writes.expires_at() > Some(PLAUSIBLE_EXPIRY_MAX) {
                    self.far_expiry.get_or_insert(line);
                }
                if let Writes::Large(upload, _) = &writes {
                    self.records += upload.parts - 1;
                    // Each large value has an open file, so a window takes only a few.
                    bytes += WINDOW_BYTES / WINDOW_LARGE_VALUES;
                    bytes += usize::try_from(upload.size)
                        .map_or(WINDOW_BYTES, |len| len.min(WINDOW_BYTES));
                }
                writes.add_to(window, summary);
                (bytes, records) = (bytes + len, records + 1);
            }
            self.records += 1;
        }
        Ok(Filled::Full)
    }
}

pub(super) fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_and_times_to_live_are_kept() {
        let ttl = |expires_at: Option<u64>, ttl: Option<u64>| {
            let entry = EntryReply {
                value: Some(String::new()),
                expires_at,
                ..EntryReply::of_key(b"k")
            };
            let put = Put::new(entry, ttl.map(Value::from)).unwrap();
            put.item(1000)
                .ok()
                .map(|item| item.to_value()["ttl"].clone())
        };
        assert_eq!(ttl(None, None), Some("never".into()));
        assert_eq!(ttl(Some(3001), None), Some(3.into()));
        assert_eq!(ttl(Some(1000), None), None);
        assert_eq!(ttl(None, Some(60)), Some(60.into()));
        assert_eq!(ttl(Some(3001), Some(60)), Some(3.into()));
    }
}
