//! Exports keys to one file or to stdout, for the formats that write one record after another.
//!
//! An export writes the pages of a scan in key order and advances the journal after each page. A
//! resumed export truncates the file to the length that the journal records.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::{Client, Range, split_siblings};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::part_file::PartFile;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{self, Format, printable};

use super::collections::{self, Parts};
use super::journal::{Progress, ProgressFile};
use super::large::{self, Download};
use super::pages::{Pages, SnapshotArgs};
use super::summary::Summary;
use super::values;

const PAGE: usize = 1000;
/// The size of the writes to the output.
pub(super) const BUFFER_LEN: usize = 128 << 10;

/// A file format that an export can write.
pub(super) trait Layout {
    /// Whether the file may have the parts of collections and of large values, each as a line of JSON.
    const HAS_PARTS: bool = false;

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
        let client = &retry.run(|| client.reading_quorums())?;
        let has_journal = self.journal.is_some();
        let snapshot = self.snapshot.applies(client, &retry, has_journal)?;
        let what = format!("export {} of {:?}", layout.name(), self.prefix);
        let (progress_file, mut progress) =
            ProgressFile::open(self.journal.as_deref(), self.snapshot.label(what))?;
        // Hide the progress display if it would be mixed with the exported records.
        let mut summary = Summary::start(file.map_or(Format::Json, |_| format), "items");
        summary.done_before = progress.items;
        let range = Range {
            prefix: Some(self.prefix.into_bytes()).filter(|prefix| !prefix.is_empty()),
            snapshot,
            at: self.snapshot.time(client, &retry, &mut progress.at)?,
            page: PAGE,
            ..Range::default()
        };
        let mut pages = Pages::new(client, &retry, range, progress.last_key.clone());
        // ORDER: read a page before the file is opened, so that a rejected scan leaves it intact.
        let mut page = pages.next(&mut summary)?;
        let (replacement, mut out) = open(file, has_journal, &mut progress)?;
        if progress.offset == 0 {
            let header = layout.header()?;
            out.write_all(&header)?;
            out.flush()?;
            progress.offset = header.len() as u64;
        }
        let (mut records, meter) = (Vec::new(), summary.meter());
        while let Some(entries) = page {
            for entry in entries {
                progress.last_key = entry.key_bytes();
                let key = progress.last_key.as_deref().unwrap_or_default();
                let mut write = |records: &[u8]| {
                    progress.offset += records.len() as u64;
                    out.write_all(records)
                };
                match (entry.collection, large_size(&entry)) {
                    (None, Some(_)) if L::HAS_PARTS => {
                        let write = |line: &[u8]| write(line).inspect(|()| meter(line.len()));
                        write_large(&pages, layout, entry, write, &mut summary)?;
                    }
                    (None, Some(size)) => summary.skip(printable(key), large::unsupported(size)),
                    (None, None) => {
                        let len = values::len(&entry).unwrap_or(0);
                        records.clear();
                        layout.write(&mut records, entry)?;
                        write(&records)?;
                        summary.add(len as u64);
                    }
                    (Some(_), _) if L::HAS_PARTS => {
                        let parts = Parts::new(&pages, key);
                        write_parts(parts, write, &mut summary)?;
                    }
                    (Some(kind), _) => summary.skip(printable(key), collections::unsupported(kind)),
                }
                progress.items += 1;
            }
            // ORDER: flush the records before the journal counts them.
            out.flush()?;
            progress_file.save(&progress)?;
            page = pages.next(&mut summary)?;
        }
        drop(out);
        replacement.map_or(Ok(()), PartFile::finish)?;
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

/// Writes the values of a key that has a large one, oldest sibling first.
fn write_large(
    pages: &Pages<'_>,
    layout: &impl Layout,
    entry: EntryReply,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
    summary: &mut Summary,
) -> Result<()> {
    let has_siblings = entry.values.is_some();
    for value in split_siblings(entry).into_iter().rev() {
        if value.size.is_none() {
            let mut record = Vec::new();
            summary.add(values::len(&value).unwrap_or(0) as u64);
            layout.write(&mut record, value)?;
            write(&record)?;
        } else if let Some(download) = Download::start(pages, &value, has_siblings)? {
            let size = download.size();
            download.write_parts(&value, &mut write)?;
            summary.add(size);
        }
    }
    Ok(())
}

/// Returns the size of the key's first large value, if it has one.
fn large_size(entry: &EntryReply) -> Option<u64> {
    let mut siblings = entry.values.iter().flatten();
    entry.size.or_else(|| siblings.find_map(|one| one.size))
}

/// Opens the output at the offset of `progress`. An earlier file stays until the returned
/// replacement is finished.
fn open(
    file: Option<&Path>,
    has_journal: bool,
    progress: &mut Progress,
) -> Result<(Option<PartFile>, Box<dyn Write>)> {
    let Some(path) = file else {
        return Ok((
            None,
            Box::new(BufWriter::with_capacity(BUFFER_LEN, io::stdout().lock())),
        ));
    };
    let about = || format!("cannot write {}", path.display());
    let begun = match progress.offset {
        0 if has_journal => PartFile::replacing(path, PartFile::resumable),
        0 => PartFile::replacing(path, PartFile::begin),
        _ if progress.has_part_file => PartFile::resumable(path).map(Some),
        _ => Ok(None),
    };
    let (replacement, part) = begun.with_context(about)?.unzip();
    progress.has_part_file = replacement.is_some();
    let in_place = || {
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
    };
    let mut file = part.map_or_else(in_place, Ok).with_context(about)?;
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
    Ok((
        replacement,
        Box::new(BufWriter::with_capacity(BUFFER_LEN, file)),
    ))
}
