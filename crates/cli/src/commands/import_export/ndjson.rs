//! The `import ndjson` and `export ndjson` commands. Each line is a JSON object with a key, its
//! value and its expiry time.
//!
//! An import reads a window of lines and distributes it over parallel lanes by key hash, which
//! keeps the writes to one key in order. The journal advances once a whole window is acknowledged.
//! An export writes the pages of a scan in key order and advances the journal after each page.

use std::fs::{self, File, OpenOptions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ringwood_api::error::ProblemBody;
use serde_json::{Value, json};

use crate::client::{Client, ClientError, Range, batch_capacity, len_in_batch};
use crate::outcome::{Outcome, UsageError, unreadable};
use crate::ui::output::{self, Format, printable};

use super::journal::{Progress, ProgressFile};
use super::line;
use super::pages::Pages;
use super::retry::{Retry, RetryArgs};
use super::summary::Summary;

/// Maximum size of a window. A window is acknowledged completely before the next one is sent.
const WINDOW_BYTES: usize = 16 << 20;
const WINDOW_ITEMS: usize = 8000;
/// Maximum size of one request. The server's limits apply if they are lower.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_ITEMS: usize = 500;
/// Maximum line length. No valid item is longer.
const LINE_LEN_MAX: u64 = 64 << 20;
const PAGE: usize = 1000;

/// Import keys from newline-delimited JSON, as written by `export ndjson`.
///
/// Each line has `key` or `key64` (base64url), and `value` (base64, or text with
/// `"encoding":"utf8"`). Optional fields are `content_type`, and `expires_at` (Unix milliseconds)
/// or `ttl` (seconds, or "never"). Lines for the same key are applied in order.
#[derive(Args, Debug)]
pub(crate) struct ImportNdjson {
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

/// Export keys as newline-delimited JSON, in key order.
#[derive(Args, Debug)]
pub(crate) struct ExportNdjson {
    /// Output file. Omit it or pass `-` to write to stdout.
    file: Option<PathBuf>,
    /// Export only keys with this prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    retry: RetryArgs,
}

/// A group of input lines, distributed over the sending threads.
struct Window {
    lanes: Vec<Lane>,
    /// Number of lines read.
    count: usize,
    /// The number and error of the invalid line that ended the window. Progress stops before it.
    bad_line: Option<(u64, String)>,
}

/// The items that one thread sends, in order.
#[derive(Default)]
struct Lane {
    items: Vec<Value>,
    /// The value size of each item.
    lens: Vec<usize>,
}

fn is_stdio(file: Option<&Path>) -> bool {
    file.is_none_or(|path| path == Path::new("-"))
}

impl ImportNdjson {
    /// Imports all lines up to the end of the input or the first invalid line.
    ///
    /// # Errors
    /// If the input cannot be read, or the server stays unavailable or rejects the whole import.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let retry = Retry::new(&self.retry);
        let what = format!(
            "import ndjson of {}",
            self.file.as_deref().unwrap_or(Path::new("-")).display()
        );
        let (progress_file, mut progress) = ProgressFile::open(self.journal.as_deref(), what)?;
        let mut input = self.open(progress.offset)?;
        let mut summary = Summary::start(format, "items");
        summary.done_before = progress.items;
        loop {
            let window = self.read_window(&mut *input, &mut progress, &mut summary)?;
            if let Err(error) = send_window(client, &retry, window.lanes, &mut summary) {
                // Report the items that were stored before the failure.
                summary.finish(format, retry.retries())?;
                return Err(error.into());
            }
            // ORDER: store and record the lines before an invalid line, then report it.
            progress_file.save(&progress)?;
            if let Some((number, why)) = window.bad_line {
                let why = format!(
                    "invalid item: {why}; the import stopped at this line, and all earlier lines \
                     were processed"
                );
                summary.skip(format!("line {number}"), why);
                return summary.finish(format, retry.retries());
            }
            if window.count == 0 {
                break;
            }
        }
        progress_file.finish()?;
        summary.finish(format, retry.retries())
    }

    fn open(&self, offset: u64) -> Result<Box<dyn BufRead>> {
        let Some(path) = self.file.as_deref().filter(|path| !is_stdio(Some(path))) else {
            if self.journal.is_some() {
                let what = "--journal requires an input file, because stdin cannot be resumed";
                return Err(UsageError::new(what).into());
            }
            return Ok(Box::new(io::stdin().lock()));
        };
        let mut file = File::open(path).map_err(|error| unreadable(path, error))?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Box::new(BufReader::with_capacity(1 << 20, file)))
    }

    /// Reads the next window. Lines for the same key go to the same lane.
    fn read_window(
        &self,
        input: &mut dyn BufRead,
        progress: &mut Progress,
        summary: &mut Summary,
    ) -> Result<Window> {
        let mut lanes: Vec<_> = (0..self.concurrency.max(1))
            .map(|_| Lane::default())
            .collect();
        let (mut bytes, mut count, mut line, mut bad_line) = (0, 0, Vec::new(), None);
        let now = now_ms();
        while bytes < WINDOW_BYTES && count < WINDOW_ITEMS {
            line.clear();
            let read = io::Read::take(&mut *input, LINE_LEN_MAX).read_until(b'\n', &mut line)?;
            if read == 0 {
                break;
            }
            if line.iter().all(u8::is_ascii_whitespace) {
                progress.pass(read);
                (bytes, count) = (bytes + read, count + 1);
                continue;
            }
            let puts = match line::read(&line, now) {
                Ok(puts) => puts,
                Err(why) => {
                    bad_line = Some((progress.items + 1, why));
                    break;
                }
            };
            progress.pass(read);
            (bytes, count) = (bytes + read, count + 1);
            for put in puts {
                let Some(item) = put.item else {
                    summary.skip(printable(&put.key), "has expired".into());
                    continue;
                };
                let lane = lane_of(&put.key, lanes.len());
                lanes[lane].items.push(item);
                lanes[lane].lens.push(put.value_len);
            }
        }
        Ok(Window {
            lanes,
            count,
            bad_line,
        })
    }
}

fn lane_of(key: &[u8], lanes: usize) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    usize::try_from(hasher.finish() % lanes as u64).expect("the remainder is below `lanes`")
}

fn now_ms() -> u64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// The result of one item: its value size, or its key and the error.
type Sent = Result<usize, (String, String)>;

fn send_window(
    client: &Client,
    retry: &Retry,
    lanes: Vec<Lane>,
    summary: &mut Summary,
) -> Result<(), ClientError> {
    let results = thread::scope(|scope| {
        let send = |lane: Lane| {
            scope.spawn(move || {
                let mut sent = Vec::with_capacity(lane.items.len());
                let ended = lane.send(client, retry, &mut sent);
                if ended.is_err() {
                    retry.stop();
                }
                (sent, ended)
            })
        };
        let lanes: Vec<_> = lanes.into_iter().map(send).collect();
        let join = |lane: thread::ScopedJoinHandle<'_, _>| {
            lane.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        lanes.into_iter().map(join).collect::<Vec<_>>()
    });
    // Count the results of every lane: a failure in one does not undo the writes of the others.
    let mut first_error = Ok(());
    for (sent, ended) in results {
        for one in sent {
            match one {
                Ok(len) => summary.add(len as u64),
                Err((name, why)) => summary.skip(name, why),
            }
        }
        first_error = first_error.and(ended);
    }
    first_error
}

impl Lane {
    fn send(self, client: &Client, retry: &Retry, sent: &mut Vec<Sent>) -> Result<(), ClientError> {
        let (mut items, mut lens) = (self.items.as_slice(), self.lens.as_slice());
        if items.is_empty() {
            return Ok(());
        }
        let limits = retry.run(|| client.limits())?;
        let bytes_max = BATCH_BYTES.min(batch_capacity(&limits));
        while !items.is_empty() {
            let mut bytes = 0;
            let fits = |item: &&Value| {
                bytes += len_in_batch(item);
                bytes <= bytes_max
            };
            let count = items
                .iter()
                .take(BATCH_ITEMS.min(limits.batch_items))
                .take_while(fits)
                .count()
                .max(1);
            send_batch(client, retry, &items[..count], &lens[..count], sent)?;
            (items, lens) = (&items[count..], &lens[count..]);
        }
        Ok(())
    }
}

/// Sends a batch, and resends its items until each has succeeded or failed permanently.
fn send_batch(
    client: &Client,
    retry: &Retry,
    items: &[Value],
    lens: &[usize],
    sent: &mut Vec<Sent>,
) -> Result<(), ClientError> {
    let mut left: Vec<usize> = (0..items.len()).collect();
    retry.run(|| {
        let some: Vec<_> = left.iter().map(|&at| &items[at]).collect();
        let report = client.batch(&some)?;
        let mut again = Vec::new();
        let mut transient = None;
        let results = report["results"].as_array().map_or(&[][..], Vec::as_slice);
        if let Some(unanswered) = left.get(results.len()..).filter(|rest| !rest.is_empty()) {
            again.extend_from_slice(unanswered);
            transient = Some(
                json!({ "detail": "the server returned fewer results than the batch had items" }),
            );
        }
        for (&at, result) in left.iter().zip(results) {
            match (result["status"].as_str(), result["retryable"].as_bool()) {
                (Some("stored"), _) => sent.push(Ok(lens[at])),
                (_, Some(true)) => {
                    again.push(at);
                    transient = Some(result.clone());
                }
                _ => sent.push(Err((name_of(result), text(result, "detail")))),
            }
        }
        left = again;
        match transient {
            None => Ok(()),
            Some(result) => Err(as_problem(&result)),
        }
    })
}

fn as_problem(result: &Value) -> ClientError {
    let problem = ProblemBody {
        status: 503,
        code: text(result, "code"),
        title: text(result, "detail"),
        retryable: true,
        ..ProblemBody::default()
    };
    ClientError::Rejected(Box::new(problem))
}

fn name_of(result: &Value) -> String {
    result["key"]
        .as_str()
        .or(result["key64"].as_str())
        .unwrap_or_default()
        .to_owned()
}

fn text(result: &Value, name: &str) -> String {
    result[name].as_str().unwrap_or_default().to_owned()
}

impl ExportNdjson {
    /// Exports all keys with the prefix.
    ///
    /// # Errors
    /// If the server stays unavailable or the file cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let to_stdout = is_stdio(self.file.as_deref());
        if to_stdout && self.journal.is_some() {
            let what = "--journal requires an output file, because stdout cannot be resumed";
            return Err(UsageError::new(what).into());
        }
        let retry = Retry::new(&self.retry);
        let what = format!("export ndjson of {:?}", self.prefix);
        let (progress_file, mut progress) = ProgressFile::open(self.journal.as_deref(), what)?;
        let mut line = Vec::new();
        // Hide the progress display if it would be mixed with the exported lines.
        let shown = if to_stdout { Format::Json } else { format };
        let mut summary = Summary::start(shown, "items");
        summary.done_before = progress.items;
        let prefix = Some(self.prefix.into_bytes()).filter(|prefix| !prefix.is_empty());
        let range = Range {
            prefix,
            page: PAGE,
            ..Range::default()
        };
        let mut pages = Pages::new(client, &retry, range, progress.last_key.clone());
        let mut page = pages.next()?;
        let starts_over = !to_stdout && self.journal.is_none();
        let file = self.file.as_deref();
        let replaced = file.filter(|path| starts_over && path.is_file());
        let (replacement, part) = replaced.and_then(Replacement::begin).unzip();
        let mut out: Box<dyn Write> = match part {
            Some(part) => Box::new(BufWriter::new(part)),
            None => open(file, &progress)?,
        };
        while let Some(items) = page {
            for item in items {
                progress.last_key = item.key_bytes();
                let len = item.value_bytes().map_or(0, |value| value.len());
                line.clear();
                let mut exported = item;
                exported.version = None;
                exported
                    .values
                    .iter_mut()
                    .flatten()
                    .for_each(|one| one.version = None);
                output::json(&mut line, &exported)?;
                out.write_all(&line)?;
                progress.offset += line.len() as u64;
                progress.items += 1;
                summary.add(len as u64);
            }
            // ORDER: flush the lines before the journal records them.
            out.flush()?;
            progress_file.save(&progress)?;
            page = pages.next()?;
        }
        drop(out);
        replacement.map_or(Ok(()), Replacement::finish)?;
        progress_file.finish()?;
        // Keep the summary off stdout if the exported lines are there.
        let format = if to_stdout { Format::Table } else { format };
        summary.finish(format, retry.retries())
    }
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
    let Some(path) = file.filter(|path| !is_stdio(Some(path))) else {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_about_one_key_stay_in_one_lane_in_order() {
        let import = ImportNdjson {
            file: None,
            concurrency: 4,
            journal: None,
            retry: RetryArgs::default(),
        };
        let lines: String = (0..100)
            .map(|at| {
                format!(
                    "{{\"key\":\"k{}\",\"value\":\"{at}\",\"encoding\":\"utf8\"}}\n",
                    at % 7
                )
            })
            .collect();
        let mut progress = Progress::default();
        let mut summary = Summary::start(Format::Json, "items");
        let mut input = lines.as_bytes();
        let Window { lanes, count, .. } = import
            .read_window(&mut input, &mut progress, &mut summary)
            .unwrap();
        assert_eq!(
            (count, progress.items, progress.offset),
            (100, 100, lines.len() as u64)
        );
        for key in 0..7 {
            let of_key = |lane: &Lane| -> Vec<u64> {
                let mine = lane
                    .items
                    .iter()
                    .filter(|put| put["key"] == format!("k{key}"));
                mine.map(|put| put["value"].as_str().unwrap().parse().unwrap())
                    .collect()
            };
            let found: Vec<_> = lanes
                .iter()
                .map(of_key)
                .filter(|values| !values.is_empty())
                .collect();
            assert_eq!(found.len(), 1);
            assert_eq!(
                found[0],
                (0..100).filter(|at| at % 7 == key).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn invalid_line_is_reported_by_number() {
        let import = ImportNdjson {
            file: None,
            concurrency: 1,
            journal: None,
            retry: RetryArgs::default(),
        };
        for bad in ["x", "{}"] {
            let text = format!("\n{bad}\n");
            let mut progress = Progress::default();
            let window = import
                .read_window(
                    &mut text.as_bytes(),
                    &mut progress,
                    &mut Summary::start(Format::Json, "items"),
                )
                .unwrap();
            assert_eq!(window.bad_line.unwrap().0, 2, "{bad}");
            assert_eq!((progress.items, progress.offset), (1, 1), "{bad}");
        }
    }
}
