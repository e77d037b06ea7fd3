//! The `import tree` command, which stores each file below a directory under one key.
//!
//! One thread walks the directory, and a pool of workers stores the files. Verification is a second
//! pass over the directory.

mod small_files;

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::mem;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::SyncSender;

use anyhow::Result;
use clap::Args;
use digest_io::IoWrapper;
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::outcome::{Outcome, unreadable};
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::Format;
use ringwood_client::blocking::{self, Wait};
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

use super::journal::{Journal, Stamp, namespace_id};
use super::large::concerns_one_value;
use super::summary::Summary;
use super::workers::run_pipeline;
use crate::transfer::{Furthest, Observed, next_piece};

/// The size of a larger file is declared, so that the server can reject it before its transfer.
const UNDECLARED_LEN_MAX: u64 = 1 << 20;

/// Import every file below a directory.
///
/// The key is the prefix followed by the file's relative path. The content type is derived from the
/// file extension. Large files are streamed. Symbolic links and files above the server's size limit
/// are skipped and listed at the end.
#[derive(Args, Debug)]
pub struct ImportTree {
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
        let (mut journal, known) = match &self.journal {
            Some(path) => {
                let namespace = namespace_id(client, &retry)?;
                let prefix = self.prefix.as_bytes();
                let open = || Journal::open(path, prefix, &self.directory, &namespace);
                (open()?, open()?)
            }
            None => Default::default(),
        };
        let mut summary = Summary::start(format, "files");
        let meter = summary.meter();
        let store = |group| store_group(client, &retry, &known, &meter, group);
        let mut skipped = HashSet::new();
        // Both passes skip the same entries, and each entry is listed once.
        let mut record = |done: Option<FileResult>, journal: &mut Journal| match &done {
            Some(FileResult::Skipped { name, .. }) if !skipped.insert(name.clone()) => Ok(()),
            _ => account(done, &mut summary, journal),
        };
        let stored = run_pipeline(
            self.concurrency,
            |out| self.walk_in_groups(out),
            store,
            |done| match done {
                Some(group) => {
                    (group.into_iter()).try_for_each(|one| record(Some(one), &mut journal))
                }
                None => record(None, &mut journal),
            },
            || retry.stop(),
        );
        // Flush after a failure too, so that the next run skips the acknowledged files.
        journal.flush()?;
        stored?;
        if self.verify {
            run_pipeline(
                self.concurrency,
                |out| {
                    self.walk(|found| out.send(found).is_ok());
                    Ok(())
                },
                |found| compare(client, &retry, found),
                |done| record(done, &mut journal),
                || retry.stop(),
            )?;
        }
        summary.finish(format, retry.retries())
    }

    /// Sends small files in groups, and any other entry alone.
    fn walk_in_groups(&self, out: &SyncSender<Vec<Entry>>) -> Result<()> {
        let (mut group, mut seen) = (Vec::new(), 0);
        self.walk(|found| match found {
            Entry::File { stamp, .. } if stamp.len <= small_files::LEN_MAX => {
                group.push(found);
                seen += 1;
                let count = small_files::batch_len(seen, self.concurrency);
                group.len() < count || out.send(mem::take(&mut group)).is_ok()
            }
            _ => out.send(vec![found]).is_ok(),
        });
        Ok(out.send(group)?)
    }

    /// Passes each entry to `send`, until that returns `false`.
    fn walk(&self, mut send: impl FnMut(Entry) -> bool) {
        for entry in WalkDir::new(&self.directory)
            .min_depth(1)
            .sort_by_file_name()
        {
            let found = match entry {
                // Only root can read this directory, which a file system creates for itself.
                Err(error) if error.path() == Some(&self.directory.join("lost+found")) => continue,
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
            if !send(found) {
                break;
            }
        }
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
        let (Ok(metadata), Ok(below)) =
            (path.symlink_metadata(), path.strip_prefix(&self.directory))
        else {
            return other("cannot be read");
        };
        let key = [self.prefix.as_bytes(), below.as_os_str().as_bytes()].concat();
        let stamp = Stamp::of(&metadata);
        Entry::File { path, key, stamp }
    }
}

/// Stores the files of `group`, and stops at the first failure that ends the import.
fn store_group(
    client: &Client,
    retry: &Retry,
    known: &Journal,
    meter: &(impl Fn(usize) + Sync),
    group: Vec<Entry>,
) -> Vec<FileResult> {
    let new = group.iter().map(|found| match found {
        Entry::File { path, key, stamp } if !known.has(key, *stamp) => Some((&**path, &**key)),
        _ => None,
    });
    let hashes = small_files::store(client, &Vec::from_iter(new));
    let (mut results, mut others) = (Vec::new(), Vec::new());
    for entry in group.into_iter().zip(hashes) {
        match entry {
            (Entry::File { key, stamp, .. }, Some(hash)) => {
                retry.note_progress();
                meter(usize::try_from(stamp.len).unwrap_or(0));
                results.push(FileResult::Stored { key, stamp, hash });
            }
            (other, _) => others.push(other),
        }
    }
    for found in others {
        if !matches!(results.last(), Some(FileResult::Failed(_))) {
            results.push(store(client, retry, known, meter, found));
        }
    }
    results
}

fn store(
    client: &Client,
    retry: &Retry,
    known: &Journal,
    meter: &(impl Fn(usize) + Sync),
    found: Entry,
) -> FileResult {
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
    let mut file = match File::open(&path) {
        Ok(file) => file,
        Err(error) => return cannot_read(name(), &error),
    };
    let content_type = mime_guess::from_path(&path).first_raw();
    let mut furthest = Furthest::new(retry);
    let put = || {
        // A regular file can always be rewound.
        let _ = file.rewind();
        furthest.restart();
        let mut hash = Sha256::new();
        let reader = Observed(&file, |piece: &[u8]| {
            hash.update(piece);
            furthest.advance(piece.len());
            meter(piece.len());
        });
        // A tree has each key once, so a delayed copy of this put undoes no other file.
        let put = client
            .data()
            .put_stream(&key, blocking::source(reader))
            .idempotent();
        let put = put.size(Some(stamp.len).filter(|&len| len > UNDECLARED_LEN_MAX));
        let put = (content_type.into_iter()).fold(put, |put, text| put.content_type(text));
        put.wait()?;
        Ok(base16ct::lower::encode_string(&hash.finalize()))
    };
    match retry.run(put) {
        Ok(hash) => FileResult::Stored { key, stamp, hash },
        Err(error) => classify_error(error, name()),
    }
}

/// Classifies an error as specific to this file or as fatal for the import.
fn classify_error(error: ClientError, name: String) -> FileResult {
    match concerns_one_value(&error) {
        true => FileResult::Skipped {
            name,
            why: error.to_string(),
        },
        false => FileResult::Failed(error),
    }
}

fn compare(client: &Client, retry: &Retry, found: Entry) -> FileResult {
    let (path, key) = match found {
        Entry::File { path, key, .. } => (path, key),
        Entry::Other { name, why } => {
            let why = why.to_owned();
            return FileResult::Skipped { name, why };
        }
    };
    match stored_hash(client, retry, &key) {
        Ok(stored) => compare_file(&path, stored),
        Err(error) => classify_error(error, path.display().to_string()),
    }
}

/// Compares a file with the hash of its stored value. Without a stored value the file is not read,
/// because the import may have skipped it for its size.
fn compare_file(path: &Path, stored: Option<Sha256>) -> FileResult {
    let name = path.display().to_string();
    let Some(stored) = stored else {
        let why = "is not stored".into();
        return FileResult::Skipped { name, why };
    };
    let mut hash = IoWrapper(Sha256::new());
    if let Err(error) = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hash)) {
        return cannot_read(name, &error);
    }
    if hash.0.finalize() == stored.finalize() {
        return FileResult::Same;
    }
    let why = "the stored value differs from the file".into();
    FileResult::Skipped { name, why }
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

/// Downloads a value and returns its hash, or `None` if the key is missing.
fn stored_hash(client: &Client, retry: &Retry, key: &[u8]) -> Result<Option<Sha256>, ClientError> {
    let Some(mut stream) = retry.run(|| client.data().get_stream(key).wait())? else {
        return Ok(None);
    };
    let mut hash = Sha256::new();
    while let Some(piece) = next_piece(&mut stream, retry)? {
        hash.update(&piece);
    }
    Ok(Some(hash))
}

fn cannot_read(name: String, error: &io::Error) -> FileResult {
    let why = format!("cannot be read: {error}");
    FileResult::Skipped { name, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_reads_a_file_only_if_its_key_is_stored() {
        let directory = tempfile::tempdir().unwrap();
        let reason = |stored| match compare_file(&directory.path().join("absent"), stored) {
            FileResult::Skipped { why, .. } => why,
            _ => panic!("an absent file must be skipped"),
        };
        assert_eq!(reason(None), "is not stored");
        assert!(reason(Some(Sha256::new())).starts_with("cannot be read"));
    }
}
