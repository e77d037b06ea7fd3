//! Resume state for imports and exports.
//!
//! [`Journal`] serves the unordered tree import. It appends one line for each acknowledged file,
//! and ignores a torn last line. [`ProgressFile`] serves ordered transfers. It holds one
//! [`Progress`] record as JSON and is replaced atomically. Neither file is synced, so they survive
//! a killed process but not necessarily a power failure.
//!
//! A journal makes a transfer skip work, so it is valid only for the namespace of the earlier run. It
//! records the uid of that namespace, which differs in another cluster and after a drop or a restore.
//!
//! # Journal format
//! ```text
//! ringwood-import-tree 2 <prefix> <directory> <namespace>, each percent-encoded
//! <key, percent-encoded> <length> <modified, ns> <status changed, ns> <sha256>
//! ```

use std::collections::HashMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{BufWriter, ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;
use serde::{Deserialize, Serialize};

use super::summary::Omissions;

const KIND: &str = "ringwood-import-tree 2";
/// The start of a journal of a release before 0.20.0, which does not name its namespace.
const UNBOUND_KIND: &str = "ringwood-import-tree 1 ";

/// Returns a text that identifies the client's namespace. The address stands in for the uid of a server
/// that sends none.
///
/// # Errors
/// If the namespace is missing, or the server stays unavailable.
pub(crate) fn namespace_id(client: &Client, retry: &Retry) -> Result<String> {
    let name = client.namespace();
    let namespace = retry.run(|| client.admin().namespace(name).wait())?;
    let uid = namespace.uid.unwrap_or_else(|| client.bases().join(","));
    Ok(format!("{name} {uid}"))
}

fn unbound(path: &Path) -> anyhow::Error {
    anyhow!(
        "journal {} does not name its namespace, because a release before 0.20.0 or another command \
         wrote it; remove it to start over",
        path.display()
    )
}

fn of_another_namespace(path: &Path) -> anyhow::Error {
    anyhow!(
        "journal {} belongs to another namespace or cluster, or the namespace has been restored or \
         created again; remove it to start over",
        path.display()
    )
}

/// The size and the times of a file, used to detect changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) len: u64,
    modified_ns: i128,
    /// The time of the last status change. It reveals a replacement that has kept the modification
    /// time, as `cp -p` and `tar` do.
    changed_ns: i128,
}

impl Stamp {
    pub(crate) fn of(file: &Metadata) -> Self {
        let time = |seconds: i64, ns: i64| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
        Self {
            len: file.len(),
            modified_ns: time(file.mtime(), file.mtime_nsec()),
            changed_ns: time(file.ctime(), file.ctime_nsec()),
        }
    }
}

/// The set of files that the server has acknowledged. The default journal records nothing.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    known: HashMap<Vec<u8>, Stamp>,
    out: Option<BufWriter<File>>,
}

impl Journal {
    /// Opens or creates the journal of an import into the `namespace` with this [id](namespace_id).
    ///
    /// # Errors
    /// If the file belongs to another import or is not a journal.
    pub(crate) fn open(path: &Path, prefix: &[u8], root: &Path, namespace: &str) -> Result<Self> {
        let root =
            fs::canonicalize(root).with_context(|| format!("cannot read {}", root.display()))?;
        let encode = |bytes: &[u8]| percent_encode(bytes, NON_ALPHANUMERIC).to_string();
        let source = format!(
            "{KIND} {} {} ",
            encode(prefix),
            encode(root.as_os_str().as_encoded_bytes())
        );
        let head = format!("{source}{}\n", encode(namespace.as_bytes()));
        let about = || format!("journal {}", path.display());
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .with_context(about)?;
        let text = fs::read(path).with_context(about)?;
        // Drop a torn last line.
        let whole = text
            .iter()
            .rposition(|&byte| byte == b'\n')
            .map_or(0, |at| at + 1);
        let text = std::str::from_utf8(&text[..whole]).with_context(about)?;
        if whole > 0 && !text.starts_with(&head) {
            return Err(match text {
                _ if text.starts_with(UNBOUND_KIND) => unbound(path),
                _ if text.starts_with(&source) => of_another_namespace(path),
                _ => anyhow!(
                    "{} belongs to another import; remove it or choose another file",
                    about()
                ),
            });
        }
        let known = text.lines().skip(1).map(parse).collect::<Option<_>>();
        let known =
            known.with_context(|| format!("{} is corrupt; remove it to start over", about()))?;
        file.set_len(whole as u64)?;
        file.seek(SeekFrom::End(0))?;
        let mut out = BufWriter::new(file);
        if whole == 0 {
            out.write_all(head.as_bytes())?;
            out.flush()?;
        }
        Ok(Self {
            known,
            out: Some(out),
        })
    }

    /// Returns whether this file was acknowledged earlier and has not changed since.
    pub(crate) fn has(&self, key: &[u8], stamp: Stamp) -> bool {
        self.known.get(key) == Some(&stamp)
    }

    /// Records an acknowledged file.
    ///
    /// # Errors
    /// If the journal cannot be written.
    pub(crate) fn add(&mut self, key: &[u8], stamp: Stamp, hash: &str) -> Result<()> {
        if let Some(out) = &mut self.out {
            let key = percent_encode(key, NON_ALPHANUMERIC);
            let Stamp {
                len,
                modified_ns,
                changed_ns,
            } = stamp;
            writeln!(out, "{key} {len} {modified_ns} {changed_ns} {hash}")
                .context("cannot write the journal")?;
        }
        Ok(())
    }

    /// Flushes the recorded lines to the operating system.
    ///
    /// # Errors
    /// If the journal cannot be written.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.out
            .as_mut()
            .map_or(Ok(()), Write::flush)
            .context("cannot write the journal")
    }
}

fn parse(line: &str) -> Option<(Vec<u8>, Stamp)> {
    let mut words = line.split(' ');
    let key = percent_decode_str(words.next()?).collect();
    let stamp = Stamp {
        len: words.next()?.parse().ok()?,
        modified_ns: words.next()?.parse().ok()?,
        changed_ns: words.next()?.parse().ok()?,
    };
    words.next().map(|_| (key, stamp))
}

/// The progress of an ordered transfer. The field names are stored in the journal file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Progress {
    /// Identifies the transfer, so that another transfer cannot resume from this record.
    pub(crate) what: String,
    /// The [id](namespace_id) of the namespace of an import or an export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    /// The SHA-256 digest of the writes in the completed items of an import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<String>,
    /// The data that the earlier runs have left out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) omissions: Omissions,
    /// Bytes of the file that an export has written.
    pub(crate) offset: u64,
    /// Whether an export writes to a temporary file instead of in place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_part_file: bool,
    /// The moment that an export of the past reads, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<u64>,
    /// The last exported key.
    pub(crate) last_key: Option<Vec<u8>>,
    /// Number of completed items.
    pub(crate) items: u64,
}

fn is_default(omissions: &Omissions) -> bool {
    *omissions == Omissions::default()
}

/// The file that stores a [`Progress`] record.
#[derive(Debug)]
pub(crate) struct ProgressFile {
    path: Option<PathBuf>,
}

impl ProgressFile {
    /// Opens the file and returns the progress to resume from. Without a path, nothing is recorded. The
    /// file is valid only in the client's namespace.
    ///
    /// # Errors
    /// If the file belongs to another transfer or namespace, or cannot be parsed, or if the server stays
    /// unavailable.
    pub(crate) fn open_bound(
        path: Option<&Path>,
        what: String,
        client: &Client,
        retry: &Retry,
    ) -> Result<(Self, Progress)> {
        let namespace = path.map(|_| namespace_id(client, retry)).transpose()?;
        Self::open_for(path, what, namespace)
    }

    fn open_for(
        path: Option<&Path>,
        what: String,
        namespace: Option<String>,
    ) -> Result<(Self, Progress)> {
        let begin = Progress {
            what,
            namespace,
            ..Progress::default()
        };
        let progress_file = Self {
            path: path.map(Path::to_owned),
        };
        let Some(path) = path else {
            return Ok((progress_file, begin));
        };
        let about = || format!("journal {}", path.display());
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((progress_file, begin)),
            Err(error) => return Err(error).with_context(about),
        };
        let progress: Progress = serde_json::from_slice(&text).with_context(about)?;
        if begin.namespace.is_some() && progress.namespace.is_none() {
            return Err(unbound(path));
        }
        if progress.what != begin.what {
            bail!(
                "{} belongs to another transfer ({}); remove it or choose another file",
                about(),
                progress.what
            );
        }
        if progress.namespace != begin.namespace {
            return Err(of_another_namespace(path));
        }
        Ok((progress_file, progress))
    }

    /// Replaces the stored record atomically.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn save(&self, progress: &Progress) -> Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let mut next = path.clone().into_os_string();
        next.push(".next");
        let replaced =
            fs::write(&next, serde_json::to_vec(progress)?).and_then(|()| fs::rename(&next, path));
        replaced.with_context(|| format!("cannot write the journal {}", path.display()))
    }

    /// Removes the file after the transfer has completed.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub(crate) fn finish(&self) -> Result<()> {
        match self.path.as_ref().map(fs::remove_file) {
            None | Some(Ok(())) => Ok(()),
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            Some(Err(error)) => Err(error).context("cannot remove the journal"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp {
        len: 3,
        modified_ns: 77,
        changed_ns: 78,
    };

    #[test]
    fn journal_keeps_entries_and_drops_a_torn_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let open = || Journal::open(&path, b"p/", directory.path(), "n");
        let mut journal = open().unwrap();
        journal.add(b"p/a b\xff", STAMP, "00").unwrap();
        journal.add(b"p/c", STAMP, "00").unwrap();
        journal.flush().unwrap();
        drop(journal);
        let text = fs::read(&path).unwrap();
        fs::write(&path, &text[..text.len() - 4]).unwrap();
        let mut journal = open().unwrap();
        assert!(journal.has(b"p/a b\xff", STAMP));
        assert!(
            !journal.has(b"p/a b\xff", Stamp { len: 4, ..STAMP }),
            "the file has changed"
        );
        assert!(!journal.has(b"p/c", STAMP), "its line was torn");
        journal.add(b"p/c", STAMP, "00").unwrap();
        drop(journal);
        assert!(open().unwrap().has(b"p/c", STAMP));
    }

    #[test]
    fn a_journal_of_something_else_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        drop(Journal::open(&path, b"p/", directory.path(), "n").unwrap());
        assert!(Journal::open(&path, b"q/", directory.path(), "n").is_err());
        fs::write(&path, "my diary\n").unwrap();
        assert!(Journal::open(&path, b"p/", directory.path(), "n").is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "my diary\n");
    }

    #[test]
    fn a_position_is_kept_until_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("position");
        let open = |what: &str| ProgressFile::open_for(Some(&path), what.to_owned(), None);
        let (progress_file, mut progress) = open("x").unwrap();
        assert_eq!(progress.offset, 0);
        (progress.offset, progress.last_key) = (5, Some(b"\xff".to_vec()));
        progress_file.save(&progress).unwrap();
        let (_, again) = open("x").unwrap();
        assert_eq!((again.offset, again.last_key), (5, Some(b"\xff".to_vec())));
        assert!(open("y").is_err());
        progress_file.finish().unwrap();
        assert_eq!(open("x").unwrap().1.offset, 0);
    }
}
