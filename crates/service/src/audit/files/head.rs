//! The head file, which holds the number and the hash of the latest line.
//!
//! With it the chain continues even if the log was moved away or compressed while the node was
//! stopped, and lines that are missing from the end of the log are noticed. Its lock keeps a second
//! process from writing to the same log. The name starts with a dot, so that the patterns of
//! logrotate and log shippers do not match it.
//!
//! The file is one line of fixed size, overwritten in place: 20 digits, the hash, and `open` or
//! `stop`, separated by spaces.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::FILE_MODE;
use crate::audit::chain::Link;
use crate::audit::sink::Position;

/// More than the size of the file, in bytes.
const READ_LEN: u64 = 128;

/// The locked head file of a log.
pub(in crate::audit) struct Head(File);

impl Head {
    /// Opens or creates the head file of the log at `log`, and locks it.
    pub(super) fn lock(log: &Path) -> io::Result<Self> {
        let path = path_of(log);
        let mut options = File::options();
        options.write(true).create(true).mode(FILE_MODE);
        let file = options.open(&path).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(io::Error::other(
                "another process is writing to it; give each node its own file",
            )),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Reads the head file of the log at `log`. Returns `None` if it is missing or damaged.
    pub(in crate::audit) fn read(log: &Path) -> Option<Position> {
        let mut text = String::new();
        let file = File::open(path_of(log)).ok()?;
        file.take(READ_LEN).read_to_string(&mut text).ok()?;
        let mut words = text.split_ascii_whitespace();
        let last = Link {
            seq: words.next()?.parse().ok()?,
            hash: words.next()?.parse().ok()?,
        };
        Some(Position {
            last,
            after_crash: words.next()? != "stop",
            missing: 0,
        })
    }

    /// Creates the file again if it was deleted.
    pub(super) fn restore(&mut self, log: &Path) -> io::Result<()> {
        if !fs::exists(path_of(log))? {
            *self = Self::lock(log)?;
        }
        Ok(())
    }

    pub(super) fn write(&self, last: Link, is_stopped: bool) -> io::Result<()> {
        let state = if is_stopped { "stop" } else { "open" };
        let text = format!("{:020} {} {state}\n", last.seq, last.hash);
        self.0.write_all_at(text.as_bytes(), 0)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

fn path_of(log: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(log.file_name().unwrap_or_default());
    name.push(".head");
    log.with_file_name(name)
}
