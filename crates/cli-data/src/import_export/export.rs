//! The scan and the journal that the exports share, and the export to one file or to stdout for the
//! formats that write one record after another.
//!
//! An export writes the pages of a scan in key order and advances the journal after each page. A
//! resumed export truncates the file to the length that the journal records.

pub(super) mod policy;

use std::io::Write;
use std::path::{self, Path, PathBuf};

use anyhow::Result;
use clap::Args;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, Range, split_siblings};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{Format, printable};
use ringwood_client::blocking::Wait;

use super::journal::{Progress, ProgressFile};
use super::kind::Kind;
use super::leases;
use super::loss::{Loss, LossArgs};
use super::output::Output;
use super::pages::{Pages, SnapshotArgs};
use super::summary::Summary;

/// The size of the first page. The server returns fewer items if the values are large.
pub(super) const PAGE: usize = 1000;
/// The content type that a read reports for a value without one.
const UNTYPED: &str = "application/octet-stream";

/// A file format that an export can write.
pub(super) trait Layout {
    /// Names the format and its options. A journal is valid only for the same name.
    fn name(&self) -> String;

    /// Writes the start of the file.
    fn write_header(&self, _out: &mut Output, _scan: &Scan<'_>) -> Result<()> {
        Ok(())
    }

    /// Writes the records of one key, and counts them or their loss in the summary of `scan`.
    fn write(&self, out: &mut Output, entry: EntryReply, scan: &mut Scan<'_>) -> Result<()>;
}

/// The arguments that the exports to a file share.
#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// Output file, which is compressed if its name ends in `.gz`. Omit it or pass `-` to write to stdout.
    pub(super) file: Option<PathBuf>,
    #[command(flatten)]
    scan: ScanArgs,
}

/// The arguments of the exports that can resume.
#[derive(Args, Debug, Default)]
pub(super) struct ScanArgs {
    /// Export only keys with this prefix.
    #[arg(long, default_value = "")]
    pub(super) prefix: String,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    snapshot: SnapshotArgs,
    #[command(flatten)]
    loss: LossArgs,
    #[command(flatten)]
    pub(super) retry: RetryArgs,
}

/// A running scan, with its totals and its journal.
pub(super) struct Scan<'a> {
    pub(super) pages: Pages<'a>,
    pub(super) summary: Summary,
    pub(super) progress: Progress,
    /// The policy of the namespace, if it stores counters or sets.
    pub(super) conflicts: Option<String>,
    /// Shows the progress within large values, and takes the size of each piece.
    pub(super) meter: Box<dyn Fn(usize)>,
    journal: ProgressFile,
}

impl ExportArgs {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(super) fn run(
        self,
        client: &Client,
        format: Format,
        layout: &impl Layout,
    ) -> Result<Outcome> {
        let file = self.file.as_deref().filter(|path| *path != Path::new("-"));
        let has_journal = self.scan.journal.is_some();
        if file.is_none() && has_journal {
            let what = "--journal requires an output file, because stdout cannot be resumed";
            return Err(UsageError::new(what).into());
        }
        let retry = Retry::new(&self.scan.retry);
        let client = retry.run(|| client.reading_quorums())?;
        // Hide the progress display if it would be mixed with the exported records.
        let summary = Summary::start(file.map_or(Format::Json, |_| format), "items");
        let name = layout.name();
        let mut scan = self.scan.start(&client, &retry, &name, file, summary)?;
        // ORDER: read a page before the file is opened, so that a rejected scan leaves it intact.
        let mut page = scan.next_page()?;
        let mut out = match file {
            Some(path) => Output::open(path, has_journal.then_some(&mut scan.progress))?,
            None => Output::stdout(),
        };
        if scan.progress.offset == 0 {
            layout.write_header(&mut out, &scan)?;
        }
        while let Some(entries) = page {
            for entry in entries {
                layout.write(&mut out, entry, &mut scan)?;
            }
            out.flush()?;
            if has_journal {
                // ORDER: write the records before the journal counts them.
                scan.progress.offset = out.checkpoint()?;
                scan.save()?;
            }
            page = scan.next_page()?;
        }
        out.finish()?;
        // Keep the summary off stdout if the exported records are there.
        scan.finish(file.map_or(Format::Table, |_| format))
    }
}

impl ScanArgs {
    /// Starts or resumes the scan for an export in the format `name` to `destination`.
    ///
    /// # Errors
    /// If the server stays unavailable, or the journal belongs to another transfer.
    pub(super) fn start<'a>(
        &self,
        client: &'a Client,
        retry: &'a Retry,
        name: &str,
        destination: Option<&Path>,
        summary: Summary,
    ) -> Result<Scan<'a>> {
        let journal = self.journal.as_deref();
        let snapshot = self.snapshot.applies(client, retry, journal.is_some())?;
        let destination = destination.and_then(|path| path::absolute(path).ok());
        let what = self.snapshot.label(format!(
            "export {name} of {:?} to {}",
            self.prefix,
            destination.unwrap_or_default().display()
        ));
        let (journal, mut progress) = ProgressFile::open_bound(journal, what, client, retry)?;
        let mut summary = summary.allowing(&self.loss);
        summary.done_before = progress.items;
        summary.resume(&progress.omissions);
        let range = Range {
            prefix: Some(self.prefix.clone().into_bytes()).filter(|prefix| !prefix.is_empty()),
            snapshot,
            at: self.snapshot.time(client, retry, &mut progress.at)?,
            page: PAGE,
            ..Range::default()
        };
        let namespace = retry.run(|| client.admin().namespace(client.namespace()).wait())?;
        // The journal of a resumed export already has this loss.
        if self.prefix.is_empty() && progress.items == 0 {
            policy::drop_limits(client.namespace(), &namespace.policy, &mut summary);
        }
        let conflicts = &namespace.policy.conflicts;
        Ok(Scan {
            conflicts: (Kind::of(conflicts).is_counters_or_sets()).then(|| conflicts.clone()),
            pages: Pages::new(client, retry, range, progress.last_key.clone()),
            meter: Box::new(summary.meter()),
            summary,
            progress,
            journal,
        })
    }
}

impl Scan<'_> {
    /// Returns the next page, which may be empty, or `None` at the end.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<EntryReply>>> {
        let page = leases::next_page(&mut self.pages, &mut self.summary)?;
        self.progress.items += page.as_ref().map_or(0, Vec::len) as u64;
        Ok(page)
    }

    /// Records in the journal that all pages so far are written.
    pub(super) fn save(&mut self) -> Result<()> {
        self.progress.last_key = self.pages.last_key().map(Vec::from);
        self.progress.omissions = self.summary.omissions();
        self.journal.save(&self.progress)
    }

    /// Removes the journal, and prints the totals.
    pub(super) fn finish(self, format: Format) -> Result<Outcome> {
        self.journal.finish()?;
        self.summary.finish(format, self.pages.retry.retries())
    }
}

/// Returns the key of `entry` for a message.
pub(super) fn name_of(entry: &EntryReply) -> String {
    printable(&entry.key_bytes().unwrap_or_default())
}

/// Returns the newest value of a key, for a format that holds only one. Further values are a loss.
pub(super) fn newest(entry: EntryReply, summary: &mut Summary) -> EntryReply {
    let mut values = split_siblings(entry);
    if values.len() > 1 {
        let why = format!(
            "only the newest of {} values is written; `export ndjson` keeps all",
            values.len()
        );
        summary.lose(Loss::Siblings, name_of(&values[0]), why);
    }
    values.swap_remove(0)
}

/// Records the loss of the content type of `entry`, unless an import would derive it as `implied`.
pub(super) fn drop_content_type(entry: &EntryReply, implied: Option<&str>, summary: &mut Summary) {
    if let Some(stored) = entry.content_type.as_deref()
        && stored != UNTYPED
        && Some(stored) != implied
    {
        let why = format!("the type {stored} is not written; `export ndjson` keeps it");
        summary.lose(Loss::ContentTypes, name_of(entry), why);
    }
}
