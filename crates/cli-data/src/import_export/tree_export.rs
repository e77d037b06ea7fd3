//! The `export tree` command, which writes each key as one file below a directory.
//!
//! Keys are untrusted paths, so the export never writes outside the target directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use ringwood_cli_core::client::{Client, Range};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{Format, printable};

use super::journal::ProgressFile;
use super::large::Download;
use super::pages::{Pages, SnapshotArgs};
use super::summary::Summary;
use super::{collections, values};

/// Page size of an export. The server returns fewer items if the values are large.
const PAGE: usize = 500;

const HAS_SIBLINGS: &str =
    "has siblings, and a file holds only one value; use `export ndjson` to keep all of them";

/// Export keys as files below a directory.
#[derive(Args, Debug)]
pub struct ExportTree {
    /// Target directory. It is created if it does not exist.
    directory: PathBuf,
    /// Export only keys with this prefix. The rest of the key is the file's path.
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

impl ExportTree {
    /// Writes one file for each key, in key order.
    ///
    /// # Errors
    /// If the server stays unavailable or the directory cannot be written.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let cannot_write = || format!("cannot write below {}", self.directory.display());
        fs::create_dir_all(&self.directory).with_context(cannot_write)?;
        let retry = Retry::new(&self.retry);
        let client = &retry.run(|| client.reading_quorums())?;
        let has_journal = self.journal.is_some();
        let snapshot = self.snapshot.applies(client, &retry, has_journal)?;
        let what = format!(
            "export tree of {:?} to {}",
            self.prefix,
            self.directory.display()
        );
        let (progress_file, mut progress) =
            ProgressFile::open(self.journal.as_deref(), self.snapshot.label(what))?;
        let mut summary = Summary::start(format, "files");
        summary.done_before = progress.items;
        let prefix = Some(self.prefix.clone().into_bytes()).filter(|prefix| !prefix.is_empty());
        let range = Range {
            prefix,
            snapshot,
            at: self.snapshot.time(client, &retry, &mut progress.at)?,
            page: PAGE,
            ..Range::default()
        };
        let mut pages = Pages::new(client, &retry, range, progress.last_key.clone());
        let meter = summary.meter();
        while let Some(items) = pages.next(&mut summary)? {
            for item in &items {
                let key = item.key_bytes().context("the server sent an invalid key")?;
                let written = match (values::decode(item), item.collection) {
                    (Some(value), _) => {
                        let written = self.write(&key, |file| Ok(file.write_all(&value)?));
                        Some((value.len() as u64, written))
                    }
                    (None, Some(kind)) if item.size.is_none() => {
                        summary.skip(printable(&key), collections::unsupported(kind));
                        None
                    }
                    _ if item.values.is_some() => Some((0, Ok(Some(HAS_SIBLINGS)))),
                    _ if item.size.is_some() => Download::start(&pages, item, false)?
                        .map(|download| (download.size(), self.download(&key, download, &meter))),
                    _ => anyhow::bail!("the server sent no value for {}", printable(&key)),
                };
                match written {
                    None => {}
                    Some((len, Ok(None))) => summary.add(len),
                    Some((_, Ok(Some(why)))) => summary.skip(printable(&key), why.to_owned()),
                    Some((_, Err(error))) => match error.downcast_ref::<io::Error>() {
                        Some(cause) if is_invalid_name(cause) => {
                            let why = format!("is not a valid file name: {cause}");
                            summary.skip(printable(&key), why);
                        }
                        Some(_) => return Err(error).with_context(cannot_write),
                        None => return Err(error),
                    },
                }
                progress.items += 1;
                progress.last_key = Some(key);
            }
            progress_file.save(&progress)?;
        }
        progress_file.finish()?;
        summary.finish(format, retry.retries())
    }

    fn download(
        &self,
        key: &[u8],
        mut download: Download<'_>,
        meter: impl Fn(usize),
    ) -> Result<Option<&'static str>> {
        self.write(key, |file| {
            while let Some(piece) = download.next()? {
                file.write_all(&piece)?;
                meter(piece.len());
            }
            Ok(())
        })
    }

    /// Writes one file, whose content comes from `fill`. Returns the reason instead if the key cannot
    /// be used as a path.
    fn write(
        &self,
        key: &[u8],
        fill: impl FnOnce(&mut File) -> Result<()>,
    ) -> Result<Option<&'static str>> {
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
        let created = if parent.is_dir() {
            Ok(())
        } else {
            fs::create_dir_all(parent)
        };
        if path.is_dir() || created.is_err() && has_file_above(&self.directory, below) {
            return Ok(Some("a file and a directory would have the same name"));
        }
        created?;
        // Write and rename, so that an interruption leaves no partial file.
        let next = parent.join(format!(".ringwood-export-{}", std::process::id()));
        let mut file = File::create(&next)?;
        let written = fill(&mut file).and_then(|()| {
            // ORDER: the new contents are durable before an earlier file disappears.
            if path.exists() {
                file.sync_data()?;
            }
            Ok(fs::rename(&next, &path)?)
        });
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
            snapshot: SnapshotArgs::default(),
            retry: RetryArgs::default(),
        };
        let write = |key: &[u8], value: &[u8]| export.write(key, |file| Ok(file.write_all(value)?));
        assert_eq!(write(b"p/a/b", b"1").unwrap(), None);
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
            assert!(write(key, b"2").unwrap().is_some(), "{key:?}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert_eq!(fs::read(directory.path().join("a/b")).unwrap(), b"1");
    }
}
