//! The `export tree` command, which writes each key as one file below a directory.
//!
//! Keys are untrusted paths, so the export never writes outside the target directory.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{Format, printable};

use super::export::{Scan, ScanArgs, drop_content_type, newest};
use super::large::Download;
use super::loss::Loss;
use super::output::{OTHER_COMPRESSIONS, format_extension};
use super::summary::Summary;
use super::{collections, values};

/// Export keys as files below a directory.
///
/// The path of a file is its key without the prefix. A file holds only the bytes of one value. The
/// export names the other data, such as TTLs, and exits with 6 unless --allow-loss accepts its loss.
#[derive(Args, Debug)]
pub struct ExportTree {
    /// Target directory. It is created if it does not exist.
    directory: PathBuf,
    #[command(flatten)]
    scan: ScanArgs,
    /// The devices and inodes of the files of this run. They reveal a file system that takes two keys
    /// for one name, because it ignores letter case or the form of accents.
    #[arg(skip)]
    files: HashSet<(u64, u64)>,
}

impl ExportTree {
    /// Writes one file for each key, in key order.
    ///
    /// # Errors
    /// If the server stays unavailable or the directory cannot be written.
    pub(crate) fn run(mut self, client: &Client, format: Format) -> Result<Outcome> {
        self.refuse_archive_name()?;
        let directory = Some(&*self.directory);
        fs::create_dir_all(&self.directory).with_context(|| self.cannot_write())?;
        let retry = Retry::new(&self.scan.retry);
        let client = retry.run(|| client.reading_quorums())?;
        let summary = Summary::start(format, "files");
        let mut scan = (self.scan).start(&client, &retry, "tree", directory, summary)?;
        ensure!(
            scan.progress.items == 0 || fs::read_dir(&self.directory)?.next().is_some(),
            "{} lacks the files that its journal records; remove the journal to start over",
            self.directory.display()
        );
        while let Some(entries) = scan.next_page()? {
            for entry in entries {
                self.export(entry, &mut scan)?;
            }
            scan.save()?;
        }
        scan.finish(format)
    }

    /// Refuses to create a directory whose name asks for an archive.
    fn refuse_archive_name(&self) -> Result<(), UsageError> {
        let extension = format_extension(&self.directory);
        let is_archive =
            extension == "tar" || OTHER_COMPRESSIONS.iter().any(|&one| extension == one);
        if !is_archive || self.directory.is_dir() {
            return Ok(());
        }
        let message = format!(
            "`export tree` writes a directory, but {} is the name of an archive; nothing was exported",
            self.directory.display()
        );
        let help =
            "export to a directory and archive that, or use `export ndjson` for a single file";
        Err(UsageError::new(message).with_help(help))
    }

    /// Writes the file of one key, and records what it cannot hold.
    fn export(&mut self, entry: EntryReply, scan: &mut Scan<'_>) -> Result<()> {
        let summary = &mut scan.summary;
        let mut entry = newest(entry, summary);
        let key = (entry.key_bytes()).context("the server sent an invalid key")?;
        let (len, written) = if entry.size.is_some() {
            let Some(download) = Download::start(&scan.pages, &entry, false)? else {
                return Ok(());
            };
            entry = download.describe(entry);
            (download.size(), self.download(&key, download, &scan.meter))
        } else if let Some(kind) = entry.collection {
            let (loss, why) = collections::unsupported(kind);
            summary.lose(loss, printable(&key), why);
            return Ok(());
        } else {
            let value = values::decode(&entry).context("the server sent an invalid value")?;
            let written = self.write(&key, |file| Ok(file.write_all(&value)?));
            (value.len() as u64, written)
        };
        match written {
            Ok(None) => {
                summary.add(len);
                drop_metadata(&entry, &key, self.path_below(&key), summary);
            }
            Ok(Some(why)) => summary.skip(printable(&key), why.to_owned()),
            Err(error) => match error.downcast_ref::<io::Error>() {
                Some(cause) if is_invalid_name(cause) => {
                    let why = format!("is not a valid file name: {cause}");
                    summary.skip(printable(&key), why);
                }
                Some(_) => return Err(error).with_context(|| self.cannot_write()),
                None => return Err(error),
            },
        }
        Ok(())
    }

    fn cannot_write(&self) -> String {
        format!("cannot write below {}", self.directory.display())
    }

    /// Returns the path of a key's file, relative to the directory.
    fn path_below<'a>(&self, key: &'a [u8]) -> &'a Path {
        let rest = &key[self.scan.prefix.len().min(key.len())..];
        Path::new(OsStr::from_bytes(rest))
    }

    fn download(
        &mut self,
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
        &mut self,
        key: &[u8],
        fill: impl FnOnce(&mut File) -> Result<()>,
    ) -> Result<Option<&'static str>> {
        let below = self.path_below(key);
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
        let earlier = path.metadata().ok();
        if earlier.as_ref().is_some_and(Metadata::is_dir)
            || created.is_err() && has_file_above(&self.directory, below)
        {
            return Ok(Some("a file and a directory would have the same name"));
        }
        created?;
        let id = |file: &Metadata| (file.dev(), file.ino());
        if (earlier.as_ref()).is_some_and(|file| self.files.contains(&id(file))) {
            return Ok(Some(
                "this file system cannot tell its name from that of an earlier key",
            ));
        }
        // Write and rename, so that an interruption leaves no partial file.
        let next = parent.join(format!(".ringwood-export-{}", std::process::id()));
        let mut file = File::create(&next)?;
        let written = fill(&mut file).and_then(|()| {
            // ORDER: the new contents are durable before an earlier file disappears.
            if earlier.is_some() {
                file.sync_data()?;
            }
            fs::rename(&next, &path)?;
            self.files.insert(id(&file.metadata()?));
            Ok(())
        });
        if written.is_err() {
            // Best-effort cleanup; the write error is the one to report.
            let _ = fs::remove_file(&next);
        }
        written.map(|()| None)
    }
}

/// Records the loss of the expiry time and the content type of a key that was written to `path`.
fn drop_metadata(entry: &EntryReply, key: &[u8], path: &Path, summary: &mut Summary) {
    if entry.expires_at.is_some() {
        let why = "a file does not expire; `export ndjson` keeps the expiry time";
        summary.lose(Loss::Ttls, printable(key), why.to_owned());
    }
    // `import tree` derives the type from the extension.
    drop_content_type(entry, mime_guess::from_path(path).first_raw(), summary);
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
        let mut export = ExportTree {
            directory: directory.path().to_owned(),
            scan: ScanArgs::default(),
            files: HashSet::new(),
        };
        export.scan.prefix = "p/".into();
        let mut write =
            |key: &[u8], value: &[u8]| export.write(key, |file| Ok(file.write_all(value)?));
        assert_eq!(write(b"p/a/b", b"1").unwrap(), None);
        assert_eq!(fs::read(directory.path().join("a/b")).unwrap(), b"1");
        for key in [
            &b"p/../x"[..],
            b"p//x",
            b"p/link/x",
            b"p/link",
            b"p/a",
            // A file system that ignores letter case leads `p/a/B` to this file too.
            b"p/a/b",
            b"p/a/b/c",
            b"p/",
        ] {
            assert!(write(key, b"2").unwrap().is_some(), "{key:?}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert_eq!(fs::read(directory.path().join("a/b")).unwrap(), b"1");
    }
}
