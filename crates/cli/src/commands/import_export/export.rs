//! Exports keys to one file or to stdout, for the formats that write one record after another.
//!
//! An export writes the pages of a scan in key order and advances the journal after each page. A
//! resumed export truncates the file to the length that the journal records.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ringwood_api::json::EntryReply;

use crate::client::{Client, Range};
use crate::commands::retry::{Retry, RetryArgs};
use crate::outcome::{Outcome, UsageError};
use crate::ui::output::{self, Format, printable};

use super::collections::{self, Parts};
use super::journal::{Progress, ProgressFile};
use super::pages::{Pages, SnapshotArgs};
use super::summary::Summary;

const PAGE: usize = 1000;

/// A file format that an export can write.
pub(super) trait Layout {
    /// Whether the file may have the parts of collections, each as a line of JSON.
    const HAS_COLLECTIONS: bool = false;

    /// Names the format and its options. A journal is valid only for the same name.
    fn name(&self) -> String;

    /// Returns the bytes that start the file.
    fn header(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    /// Appends the records of one key to `out`.
    fn write(&self, out: &mut Vec<u8>, entry: EntryReply) -> Result<()>;
}

/// The arguments that the exports to a file share.
#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// Output file. Omit it or pass `-` to write to stdout.
    file: Option<PathBuf>,
    /// Export only keys with this prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    snapshot: SnapshotArgs,
    #[command(flatten)]
    retry: RetryArgs,
}

impl ExportArgs {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(super) fn run<L: Layout>(
        self,
        client: &Client,
        format: Format,
        layout: &L,
    ) -> Result<Outcome> {
        let file = self.file.as_deref().filter(|path| *path != Path::new("-"));
        if file.is_none() && self.journal.is_some() {
            let what = "--journal requires an output file, because stdout cannot be resumed";
            return Err(UsageError::new(what).into());
        }
        let retry = Retry::new(&self.retry);
        let has_journal = self.journal.is_some();
        let snapshot = self.snapshot.applies(client, &retry, has_journal)?;
        let what = format!("export {} of {:?}", layout.name(), self.prefix);
        let (progress_file, mut progress) = ProgressFile::open(self.journal.as_deref(), what)?;
        // Hide the progress display if it would be mixed with the exported records.
        let mut summary = Summary::start(file.map_or(Format::Json, |_| format), "items");
        summary.done_before = progress.items;
        let range = Range {
            prefix: Some(self.prefix.into_bytes()).filter(|prefix| !prefix.is_empty()),
            snapshot,
            page: PAGE,
            ..Range::default()
        };
        let mut pages = Pages::new(client, &retry, range, progress.last_key.clone());
        // ORDER: read a page before the file is opened, so that a rejected scan leaves it intact.
        let mut page = pages.next()?;
        let replaced = file.filter(|path| self.journal.is_none() && path.is_file());
        let (replacement, part) = replaced.and_then(Replacement::begin).unzip();
        let mut out: Box<dyn Write> = match part {
            Some(part) => Box::new(BufWriter::new(part)),
            None => open(file, &progress)?,
        };
        if progress.offset == 0 {
            let header = layout.header()?;
            out.write_all(&header)?;
            out.flush()?;
            progress.offset = header.len() as u64;
        }
        let mut records = Vec::new();
        while let Some(entries) = page {
            for entry in entries {
                progress.last_key = entry.key_bytes();
                let key = progress.last_key.as_deref().unwrap_or_default();
                let mut write = |records: &[u8]| {
                    progress.offset += records.len() as u64;
                    out.write_all(records)
                };
                match entry.collection {
                    None => {
                        let len = entry.value_bytes().map_or(0, |value| value.len());
                        records.clear();
                        layout.write(&mut records, entry)?;
                        write(&records)?;
                        summary.add(len as u64);
                    }
                    Some(_) if L::HAS_COLLECTIONS => {
                        let parts = Parts::new(client, &retry, key, pages.snapshot());
                        write_parts(parts, write, &mut summary)?;
                    }
                    Some(kind) => summary.skip(printable(key), collections::unsupported(kind)),
                }
                progress.items += 1;
            }
            // ORDER: flush the records before the journal counts them.
            out.flush()?;
            progress_file.save(&progress)?;
            page = pages.next()?;
        }
        drop(out);
        replacement.map_or(Ok(()), Replacement::finish)?;
        progress_file.finish()?;
        // Keep the summary off stdout if the exported records are there.
        summary.finish(file.map_or(Format::Table, |_| format), retry.retries())
    }
}

/// Writes one line for each part of a collection. Each line counts as an item, as in an import.
fn write_parts(
    mut parts: Parts<'_>,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
    summary: &mut Summary,
) -> Result<()> {
    while let Some(part) = parts.next()? {
        let mut line = Vec::new();
        output::json(&mut line, &part)?;
        write(&line)?;
        summary.add(part.size() as u64);
    }
    Ok(())
}

/// A temporary file that replaces an earlier export once it is complete, so that a failed export
/// does not destroy the earlier one. An export with a journal appends to the file itself instead.
struct Replacement {
    part: PathBuf,
    path: PathBuf,
}

impl Replacement {
    /// Creates the temporary file. Returns `None` if that fails; the export then overwrites in
    /// place.
    fn begin(path: &Path) -> Option<(Self, File)> {
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).ok()?;
        let mut part = path.clone().into_os_string();
        // Include the process id, because another export may be writing the same file.
        part.push(format!(".{}.part", std::process::id()));
        let part = PathBuf::from(part);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let file = options.open(&part).ok()?;
        let replacement = Self { part, path };
        let permissions = fs::metadata(&replacement.path).ok()?.permissions();
        file.set_permissions(permissions).ok()?;
        Some((replacement, file))
    }

    fn finish(self) -> Result<()> {
        // A file that is a mount point cannot be replaced by renaming.
        fs::rename(&self.part, &self.path)
            .or_else(|_| fs::copy(&self.part, &self.path).map(drop))
            .with_context(|| format!("cannot replace {}", self.path.display()))
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // After a successful rename, the file is already gone.
        let _ = fs::remove_file(&self.part);
    }
}

fn open(file: Option<&Path>, progress: &Progress) -> Result<Box<dyn Write>> {
    let Some(path) = file else {
        return Ok(Box::new(BufWriter::new(io::stdout().lock())));
    };
    let about = || format!("cannot write {}", path.display());
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .with_context(about)?;
    let found = file.metadata()?;
    // Only a regular file can be truncated.
    if found.is_file() {
        ensure!(
            found.len() >= progress.offset,
            "{} is shorter than its journal records; remove the journal to start over",
            path.display()
        );
        file.set_len(progress.offset).with_context(about)?;
        file.seek(SeekFrom::End(0))?;
    }
    Ok(Box::new(BufWriter::new(file)))
}
