//! The `import tree` and `export tree` commands, which map each file below a directory to one key.
//!
//! An import walks the directory and stores files in parallel. An export treats keys as untrusted
//! paths and never writes outside the target directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::mpsc::SyncSender;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use clap::Args;
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

use crate::client::{Client, ClientError, PutOptions, Range};
use crate::outcome::{Outcome, unreadable};
use crate::ui::output::{Format, printable};

use super::journal::{Journal, ProgressFile, Stamp};
use super::pages::Pages;
use super::retry::{Retry, RetryArgs};
use super::summary::Summary;
use super::workers::run_pipeline;

/// Upper bound on any server's value size limit. Larger files are skipped without a request.
const VALUE_LEN_MAX: u64 = 16 << 20;
/// Page size of an export. The server returns fewer items if the values are large.
const PAGE: usize = 500;

/// Import every file below a directory.
///
/// The key is the prefix followed by the file's relative path. The content type is derived from the
/// file extension. Symbolic links and files above the value size limit are skipped and listed at
/// the end.
#[derive(Args, Debug)]
pub(crate) struct ImportTree {
    /// Directory to import.
    directory: PathBuf,
    /// Prefix to add to every key.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 16)]
    concurrency: usize,
    /// Record acknowledged files in this file, so that the next run skips them.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// After the import, read every key back and compare it with its file.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    retry: RetryArgs,
}

/// Export keys as files below a directory.
#[derive(Args, Debug)]
pub(crate) struct ExportTree {
    /// Target directory. It is created if it does not exist.
    directory: PathBuf,
    /// Export only keys with this prefix. The rest of the key is the file's path.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Record progress in this file, so that the next run resumes there.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    #[command(flatten)]
    retry: RetryArgs,
}

/// A directory entry: a file to import, or an entry to skip.
enum Entry {
    File {
        path: PathBuf,
        key: Vec<u8>,
        stamp: Stamp,
    },
    Other {
        name: String,
        why: &'static str,
    },
}

/// The result of importing or verifying one file.
enum FileResult {
    Stored {
        key: Vec<u8>,
        stamp: Stamp,
        hash: String,
    },
    Before,
    Same,
    Skipped {
        name: String,
        why: String,
    },
    /// An error that would also affect the remaining files, such as an unavailable server.
    Failed(ClientError),
}

impl ImportTree {
    /// Imports all files, then verifies them if requested.
    ///
    /// # Errors
    /// If the server stays unavailable or the directory cannot be read.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        fs::read_dir(&self.directory).map_err(|error| unreadable(&self.directory, error))?;
        let retry = Retry::new(&self.retry);
        let mut journal = Journal::open(
            self.journal.as_deref(),
            self.prefix.as_bytes(),
            &self.directory,
        )?;
        let known = Journal::open(
            self.journal.as_deref(),
            self.prefix.as_bytes(),
            &self.directory,
        )?;
        let mut summary = Summary::start(format, "files");
        let store = |found| store(client, &retry, &known, found);
        let stored = run_pipeline(
            self.concurrency,
            |out| self.walk(out),
            store,
            |done| account(done, &mut summary, &mut journal),
            || retry.stop(),
        );
        // Flush after a failure too, so that the next run skips the acknowledged files.
        journal.flush()?;
        stored?;
        if self.verify {
            run_pipeline(
                self.concurrency,
                |out| self.walk(out),
                |found| compare(client, &retry, found),
                |done| account(done, &mut summary, &mut journal),
                || retry.stop(),
            )?;
        }
        summary.finish(format, retry.retries())
    }

    fn walk(&self, out: &SyncSender<Entry>) -> Result<()> {
        for entry in WalkDir::new(&self.directory)
            .min_depth(1)
            .sort_by_file_name()
        {
            let found = match entry {
                Err(error) => {
                    let name = error
                        .path()
                        .unwrap_or(&self.directory)
                        .display()
                        .to_string();
                    Entry::Other {
                        name,
                        why: "cannot be read",
                    }
                }
                Ok(entry) if entry.file_type().is_dir() => continue,
                Ok(entry) => self.inspect(&entry),
            };
            // The receiver is gone because the import failed, and the caller reports that error.
            if out.send(found).is_err() {
                break;
            }
        }
        Ok(())
    }

    fn inspect(&self, entry: &walkdir::DirEntry) -> Entry {
        let path = entry.path().to_owned();
        let other = |why| Entry::Other {
            name: entry.path().display().to_string(),
            why,
        };
        if entry.file_type().is_symlink() {
            return other("is a symbolic link");
        }
        if !entry.file_type().is_file() {
            return other("is not a regular file");
        }
        let (Ok(metadata), Ok(below)) = (entry.metadata(), path.strip_prefix(&self.directory))
        else {
            return other("cannot be read");
        };
        let key = [self.prefix.as_bytes(), below.as_os_str().as_bytes()].concat();
        let modified = metadata
            .modified()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let stamp = Stamp {
            len: metadata.len(),
            modified_ns: modified.unwrap_or_default().as_nanos(),
        };
        Entry::File { path, key, stamp }
    }
}

fn store(client: &Client, retry: &Retry, known: &Journal, found: Entry) -> FileResult {
    let (path, key, stamp) = match found {
        Entry::Other { name, why } => {
            return FileResult::Skipped {
                name,
                why: why.to_owned(),
            };
        }
        Entry::File { path, key, stamp } => (path, key, stamp),
    };
    if known.has(&key, stamp) {
        return FileResult::Before;
    }
    let name = || path.display().to_string();
    let value = match read(&path) {
        Ok(value) => value,
        Err(why) => return FileResult::Skipped { name: name(), why },
    };
    let options = PutOptions {
        content_type: mime_guess::from_path(&path).first_raw().map(str::to_owned),
        ..PutOptions::default()
    };
    match retry.run(|| client.put(&key, &value, &options)) {
        Ok(_) => FileResult::Stored {
            key,
            stamp,
            hash: hash(&value),
        },
        Err(error) => classify_error(error, name()),
    }
}

/// Classifies an error as specific to this file or as fatal for the import.
fn classify_error(error: ClientError, name: String) -> FileResult {
    match &error {
        ClientError::Rejected(problem) if matches!(problem.status, 400 | 413 | 414 | 431) => {
            FileResult::Skipped {
                name,
                why: error.to_string(),
            }
        }
        _ => FileResult::Failed(error),
    }
}

fn compare(client: &Client, retry: &Retry, found: Entry) -> FileResult {
    let Entry::File { path, key, .. } = found else {
        return FileResult::Before;
    };
    let name = || path.display().to_string();
    // The import pass has already reported an unreadable file.
    let Ok(value) = read(&path) else {
        return FileResult::Before;
    };
    match retry.run(|| client.get(&key)) {
        Ok(stored) if hash(&stored.bytes) == hash(&value) => FileResult::Same,
        Ok(_) => FileResult::Skipped {
            name: name(),
            why: "the stored value differs from the file".into(),
        },
        Err(ClientError::Rejected(problem)) if problem.status == 404 => FileResult::Skipped {
            name: name(),
            why: "is not stored".into(),
        },
        Err(error) => classify_error(error, name()),
    }
}

fn account(done: Option<FileResult>, summary: &mut Summary, journal: &mut Journal) -> Result<()> {
    match done {
        None => journal.flush()?,
        Some(FileResult::Stored { key, stamp, hash }) => {
            journal.add(&key, stamp, &hash)?;
            summary.add(stamp.len);
        }
        Some(FileResult::Before) => summary.done_before += 1,
        Some(FileResult::Same) => summary.verify(),
        Some(FileResult::Skipped { name, why }) => summary.skip(name, why),
        Some(FileResult::Failed(error)) => return Err(error.into()),
    }
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let cannot = |error: io::Error| format!("cannot be read: {error}");
    let mut value = Vec::new();
    File::open(path)
        .and_then(|file| file.take(VALUE_LEN_MAX + 1).read_to_end(&mut value))
        .map_err(cannot)?;
    if value.len() as u64 > VALUE_LEN_MAX {
        return Err(format!(
            "is larger than {VALUE_LEN_MAX} bytes, which no server accepts"
        ));
    }
    Ok(value)
}

fn hash(bytes: &[u8]) -> String {
    format!("{:x}", Sha256::digest(bytes))
}

impl ExportTree {
    /// Writes one file for each key, in key order.
    ///
    /// # Errors
    /// If the server stays unavailable or the directory cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let cannot_write = || format!("cannot write below {}", self.directory.display());
        fs::create_dir_all(&self.directory).with_context(cannot_write)?;
        let retry = Retry::new(&self.retry);
        let what = format!(
            "export tree of {:?} to {}",
            self.prefix,
            self.directory.display()
        );
        let (progress_file, mut progress) = ProgressFile::open(self.journal.as_deref(), what)?;
        let mut summary = Summary::start(format, "files");
        summary.done_before = progress.items;
        let prefix = Some(self.prefix.clone().into_bytes()).filter(|prefix| !prefix.is_empty());
        let range = Range {
            prefix,
            page: PAGE,
            ..Range::default()
        };
        let mut pages = Pages::new(client, &retry, range, progress.last_key.clone());
        while let Some(items) = pages.next()? {
            for item in &items {
                let (Some(key), Some(value)) = (item.key_bytes(), item.value_bytes()) else {
                    anyhow::bail!("the server sent an item that has no key or no value");
                };
                match self.write(&key, &value) {
                    Ok(None) => summary.add(value.len() as u64),
                    Ok(Some(why)) => summary.skip(printable(&key), why.to_owned()),
                    Err(error) if is_invalid_name(&error) => {
                        summary.skip(
                            printable(&key),
                            format!("is not a valid file name: {error}"),
                        );
                    }
                    Err(error) => return Err(error).with_context(cannot_write),
                }
                progress.items += 1;
                progress.last_key = Some(key);
            }
            progress_file.save(&progress)?;
        }
        progress_file.finish()?;
        summary.finish(format, retry.retries())
    }

    /// Writes one file. Returns the reason instead if the key cannot be used as a path.
    fn write(&self, key: &[u8], value: &[u8]) -> io::Result<Option<&'static str>> {
        let below = Path::new(std::ffi::OsStr::from_bytes(
            &key[self.prefix.len().min(key.len())..],
        ));
        if !is_plain(below) {
            return Ok(Some("the key is not a normalized relative path"));
        }
        let path = self.directory.join(below);
        let parent = path.parent().unwrap_or(&self.directory);
        if leaves_through_link(&self.directory, below) {
            return Ok(Some("its path leads through a symbolic link"));
        }
        // Keys such as `a` and `a/b` cannot both be files.
        if path.is_dir()
            || fs::create_dir_all(parent).is_err_and(|_| has_file_above(&self.directory, below))
        {
            return Ok(Some("a file and a directory would have the same name"));
        }
        fs::create_dir_all(parent)?;
        // Write and rename, so that an interruption leaves no partial file.
        let next = parent.join(format!(".ringwood-export-{}", std::process::id()));
        let written = fs::write(&next, value).and_then(|()| fs::rename(&next, &path));
        if written.is_err() {
            // Best-effort cleanup; the write error is the one to report.
            let _ = fs::remove_file(&next);
        }
        written.map(|()| None)
    }
}

/// Returns whether the file system rejected this particular name as too long or invalid.
fn is_invalid_name(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidFilename | ErrorKind::InvalidInput
    ) || error.raw_os_error() == Some(libc::EILSEQ)
}

/// Returns whether a path is relative, normalized and free of `..`.
fn is_plain(path: &Path) -> bool {
    let bytes = path.as_os_str().as_bytes();
    let plain = path
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    let spelled = path
        .components()
        .collect::<PathBuf>()
        .as_os_str()
        .as_bytes()
        == bytes;
    !bytes.is_empty() && !bytes.contains(&0) && plain && spelled
}

fn leaves_through_link(directory: &Path, below: &Path) -> bool {
    let mut at = directory.to_owned();
    below.components().any(|part| {
        at.push(part);
        at.is_symlink()
    })
}

fn has_file_above(directory: &Path, below: &Path) -> bool {
    below
        .ancestors()
        .skip(1)
        .any(|above| directory.join(above).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_paths_become_files() {
        for good in ["a", "a/b", ".hidden", "a b/ü", "..."] {
            assert!(is_plain(Path::new(good)), "{good}");
        }
        for bad in [
            "",
            "/",
            "/etc/passwd",
            "..",
            "a/../b",
            "a//b",
            "a/./b",
            "a/",
            "./a",
            "a\0b",
        ] {
            assert!(!is_plain(Path::new(bad)), "{bad:?}");
        }
    }

    #[test]
    fn a_key_never_leads_out_of_the_directory() {
        let outside = tempfile::tempdir().unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), directory.path().join("link")).unwrap();
        let export = ExportTree {
            directory: directory.path().to_owned(),
            prefix: "p/".into(),
            journal: None,
            retry: crate::commands::import_export::retry::RetryArgs::default(),
        };
        assert_eq!(export.write(b"p/a/b", b"1").unwrap(), None);
        assert_eq!(fs::read(directory.path().join("a/b")).unwrap(), b"1");
        for key in [
            &b"p/../x"[..],
            b"p//x",
            b"p/link/x",
            b"p/link",
            b"p/a",
            b"p/a/b/c",
            b"p/",
        ] {
            assert!(export.write(key, b"2").unwrap().is_some(), "{key:?}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert_eq!(fs::read(directory.path().join("a/b")).unwrap(), b"1");
    }
}
