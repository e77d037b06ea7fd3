//! Imports one file or stdin, for the formats that hold one record after another.
//!
//! An import reads a bounded window of records while it sends the previous one. The journal advances
//! once a whole window is acknowledged, and counts records. A resumed import reads past that many records,
//! so it does not depend on byte offsets, which change when an editor saves the corrected file.
//!
//! `reader` fills the windows, `writes` has their items, and `fields` selects the fields of a foreign file.
//! `lookahead` checks that a JSON file has those fields.

mod fields;
pub(super) mod lookahead;
mod reader;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::text_input::{self, InputError, TextReader};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;

pub(super) use self::fields::Fields;
use self::reader::{Omission, Reader};
pub(super) use self::reader::{Record, Source};
pub(super) use self::writes::{MissingTtl, Put, Write, key_of};
use super::journal::{Progress, ProgressFile};
use super::loss::LossArgs;
use super::summary::Summary;

/// Maximum length of a record in the input. No valid item is longer.
pub(super) const RECORD_LEN_MAX: usize = 64 << 20;

/// The arguments that the imports from a file share.
#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// Input file, which may be compressed with gzip. Omit it or pass `-` to read stdin.
    file: Option<PathBuf>,
    /// Read only these fields or columns, and ignore all others. `FIELD=NAME` reads a field from
    /// another name, as in `key=id,value=body,ttl`. The fields `encoding`, `escape` and `key64` still
    /// apply, unless an entry such as `encoding=` turns them off.
    #[arg(long, value_name = "LIST")]
    pub(super) fields: Option<Fields>,
    /// Whether an item without `expires_at` and `ttl` gets the namespace's default TTL or never
    /// expires. Without this option it gets the default TTL, unless it comes from an export.
    #[arg(long, value_enum, value_name = "EXPIRY")]
    missing_ttl: Option<MissingTtl>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 8)]
    concurrency: usize,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    loss: LossArgs,
    #[command(flatten)]
    retry: RetryArgs,
}

impl ImportArgs {
    /// Opens the input.
    ///
    /// # Errors
    /// If the input cannot be read, or is stdin although a journal was requested.
    pub(super) fn open(&self) -> Result<TextReader<'static>> {
        let file = self.file.as_deref().filter(|path| *path != Path::new("-"));
        if self.journal.is_some() && file.is_none() {
            let what = "--journal requires an input file, because stdin cannot be resumed";
            return Err(UsageError::new(what).into());
        }
        text_input::open(file)
    }

    /// Imports all records up to the end of the input or the first invalid record.
    ///
    /// # Errors
    /// If the input cannot be read or does not match the journal, or the server stays unavailable or
    /// rejects the whole import.
    pub(super) fn run(
        &self,
        client: &Client,
        format: Format,
        source: impl Source,
    ) -> Result<Outcome> {
        let retry = Arc::new(Retry::new(&self.retry));
        let namespace = retry.run(|| client.admin().namespace(client.namespace()).wait())?;
        let mut reader = Reader::new(source, &namespace.policy, self.missing_ttl);
        let (progress_file, mut progress) = self.resume(client, &retry, &mut reader)?;
        let mut summary = Summary::start(format, "items").allowing(&self.loss);
        summary.resume(&progress.omissions);
        summary.done_before = progress.items;
        let mut next = Some(reader.read_chunk(self.concurrency, now_ms()));
        while let Some(chunk) = next {
            let mut in_flight = chunk.window.send(client, &retry);
            next = matches!(chunk.has_more, Ok(true))
                .then(|| reader.read_chunk(self.concurrency, now_ms()));
            report(chunk.omissions, &mut summary);
            if let Err(error) = in_flight.wait(&mut summary) {
                // Report the items that were stored before the failure.
                summary.finish(format, retry.retries())?;
                return Err(error.into());
            }
            // ORDER: store and record the items before an invalid record, then report it.
            progress.items = chunk.records;
            progress.digest = chunk.digest;
            progress.omissions = summary.omissions();
            progress_file.save(&progress)?;
            if let Err(error) = chunk.has_more {
                return stop_at(error, summary, format, &retry);
            }
        }
        if let Some(line) = reader.far_expiry {
            let warning = format!(
                "line {line} expires after the year 9999; `expires_at` counts milliseconds"
            );
            output::warn(format, &warning);
        }
        progress_file.finish()?;
        summary.finish(format, retry.retries())
    }

    /// Opens the journal, and moves `reader` past the records of the earlier runs.
    fn resume(
        &self,
        client: &Client,
        retry: &Retry,
        reader: &mut Reader<'_, impl Source>,
    ) -> Result<(ProgressFile, Progress)> {
        let journal = self.journal.as_deref();
        let (file, progress) = ProgressFile::open_bound(journal, "import".into(), client, retry)?;
        if let Some(journal) = journal {
            reader.resume(&progress).with_context(|| {
                format!(
                    "nothing was imported, because the journal {} does not match the input (remove \
                     it to start over)",
                    journal.display()
                )
            })?;
        }
        Ok((file, progress))
    }
}

/// Converts an error that occurs before the first write.
pub(super) fn refusal(error: InputError) -> anyhow::Error {
    match error {
        InputError::Io(error) => anyhow::Error::from(error).context("cannot read the input"),
        InputError::Invalid { line, why } => {
            UsageError::new(format!("nothing was imported: line {line}: {why}")).into()
        }
    }
}

fn report(omissions: Vec<Omission>, summary: &mut Summary) {
    for Omission { loss, key, why } in omissions {
        match loss {
            Some(loss) => summary.lose(loss, key, why.to_owned()),
            None => summary.skip(key, why.to_owned()),
        }
    }
}

/// Ends an import at a record that cannot be read.
fn stop_at(
    error: InputError,
    mut summary: Summary,
    format: Format,
    retry: &Retry,
) -> Result<Outcome> {
    match error {
        InputError::Io(error) => {
            summary.finish(format, retry.retries())?;
            Err(error).context("cannot read the input, so the import is incomplete")
        }
        InputError::Invalid { line, why } => {
            let why = format!(
                "invalid item: {why}; the import stopped here, and all earlier items were processed"
            );
            summary.skip(format!("line {line}"), why);
            summary.finish(format, retry.retries())
        }
    }
}

pub(super) fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
