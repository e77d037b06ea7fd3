//! An audit log in regular files: the current file, the rotated files and the head file.
//!
//! | Name | Contents |
//! |---|---|
//! | `audit.log` | The newest lines |
//! | `audit.log.0000000000001234` | Older lines, the last of which has the number 1234 |
//! | `.audit.log.head` | The number and hash of the latest line, and the lock on the log |
//!
//! Rotated files never change their names, so a log shipper sees each of them once. Other programs
//! may rename, delete or truncate the current file. Before each write the writer therefore checks
//! that the path still leads to its open file, and needs no signal.

mod head;
mod recovery;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::chain::Link;
use super::config::AuditConfig;
use super::sink::{Position, Sink};
pub(super) use head::Head;
pub(super) use recovery::is_torn_line;

/// The permissions of new files: the lines name keys, so other users must not read them.
const FILE_MODE: u32 = 0o640;
/// The number of digits in the name of a rotated file. It sets these names apart from logrotate's.
const SEQ_DIGITS: usize = 16;

/// The open files of a log.
pub(super) struct LogFiles {
    path: PathBuf,
    rotate_size: u64,
    keep_files: usize,
    head: Head,
    file: File,
    /// The size of the whole lines in `file`.
    len: u64,
    /// Whether a failed write may have left bytes beyond `len`.
    is_torn: bool,
    /// Whether the latest attempt to rotate failed.
    cannot_rotate: bool,
}

impl LogFiles {
    /// Locks and opens the log, and finds the end of its chain.
    pub(super) fn open(config: &AuditConfig) -> io::Result<(Self, Position)> {
        let absolute = std::path::absolute(&config.path)?;
        fs::create_dir_all(directory(&absolute))?;
        let file = open_for_append(&absolute)?;
        // Rotation must rename the file, and not a symbolic link to it.
        let path = absolute.canonicalize()?;
        recovery::check_is_audit_log(&file)?;
        let head = Head::lock(&path)?;
        let position = recovery::recover(&path, &file)?;
        File::open(directory(&path))?.sync_all()?;
        let files = Self {
            path,
            rotate_size: config.rotate_size,
            keep_files: config.keep_files,
            head,
            len: file.metadata()?.len(),
            file,
            is_torn: false,
            cannot_rotate: false,
        };
        Ok((files, position))
    }

    /// Renames the current file, and deletes the oldest rotated files.
    fn rotate(&mut self, last: Link) -> io::Result<()> {
        let mut rotated = self.path.clone().into_os_string();
        rotated.push(format!(".{:0SEQ_DIGITS$}", last.seq));
        if fs::exists(&rotated)? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(&self.path, rotated)?;
        if self.keep_files > 0 {
            for old in rotated_files(&self.path)?
                .iter()
                .rev()
                .skip(self.keep_files)
            {
                fs::remove_file(old)?;
            }
        }
        Ok(())
    }

    /// Switches to the file that is at the path, or creates one.
    fn reopen(&mut self) -> io::Result<()> {
        fs::create_dir_all(directory(&self.path))?;
        let file = open_for_append(&self.path)?;
        let len = file.metadata()?.len();
        let previous = std::mem::replace(&mut self.file, file);
        self.len = len;
        previous.sync_data()?;
        self.head.restore(&self.path)?;
        File::open(directory(&self.path))?.sync_all()
    }

    /// Removes the part of a failed write that reached the file.
    fn cut_torn_write(&mut self) -> io::Result<()> {
        if self.is_torn && self.file.metadata()?.len() > self.len {
            self.file.set_len(self.len)?;
        }
        self.is_torn = false;
        Ok(())
    }
}

impl Sink for LogFiles {
    fn prepare(&mut self, last: Link) -> io::Result<bool> {
        self.cut_torn_write()?;
        let open = self.file.metadata()?;
        let is_in_place = |path: &Path| {
            (path.metadata()).is_ok_and(|at| (at.dev(), at.ino()) == (open.dev(), open.ino()))
        };
        self.len = open.len();
        if (1..=self.len).contains(&self.rotate_size) && is_in_place(&self.path) {
            // A file that grows too large is better than lost lines, so this is not a failure.
            let rotated = self.rotate(last);
            if let Err(error) = &rotated
                && !self.cannot_rotate
            {
                let path = self.path.display();
                tracing::warn!("cannot rotate the audit log {path}: {error}; it may fill the disk");
            }
            self.cannot_rotate = rotated.is_err();
        }
        if !is_in_place(&self.path) {
            self.reopen()?;
        }
        Ok(self.len == 0)
    }

    fn append(&mut self, lines: &[u8], last: Link) -> io::Result<()> {
        if let Err(error) = self.file.write_all(lines) {
            self.is_torn = true;
            // If this fails too, `prepare` tries again.
            let _ = self.cut_torn_write();
            return Err(error);
        }
        self.len += lines.len() as u64;
        // The lines are written. Recovery prefers the log to a head file that is behind it.
        let _ = self.head.write(last, recovery::ends_with_stop(lines));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.head.sync()
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).append(true).create(true).mode(FILE_MODE);
    options.open(path)
}

fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Lists the files that this module has rotated, oldest first.
fn rotated_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    siblings(path, |suffix| match suffix {
        [b'.', digits @ ..] => digits.len() == SEQ_DIGITS && digits.iter().all(u8::is_ascii_digit),
        _ => false,
    })
}

/// Lists the files whose names are the name of `path` and a suffix that `is_match` accepts, in the
/// order of their names.
pub(super) fn siblings(path: &Path, is_match: impl Fn(&[u8]) -> bool) -> io::Result<Vec<PathBuf>> {
    let stem = path.file_name().unwrap_or_default().as_encoded_bytes();
    let mut found = Vec::new();
    for entry in fs::read_dir(directory(path))? {
        let name = entry?.file_name();
        if (name.as_encoded_bytes().strip_prefix(stem)).is_some_and(&is_match) {
            found.push(path.with_file_name(name));
        }
    }
    found.sort();
    Ok(found)
}
