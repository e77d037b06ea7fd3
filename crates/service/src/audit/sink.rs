//! The destination of the writer, and its implementation for pipes and devices.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use super::chain::Link;

/// A destination for lines.
pub(super) trait Sink: Send + 'static {
    /// Gets ready for the lines that follow `last`. Returns whether they will begin a new file.
    fn prepare(&mut self, last: Link) -> io::Result<bool>;

    /// Appends whole lines, of which `last` is the final one. After an error, the lines count as
    /// not written.
    fn append(&mut self, lines: &[u8], last: Link) -> io::Result<()>;

    /// Makes the appended lines durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// The state in which an earlier process left a log. The default is a new log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// The line that the next one follows.
    pub(super) last: Link,
    /// Whether the process ended without a `stop` line.
    pub(super) after_crash: bool,
    /// The number of lines that the process wrote, and that the end of the file lacks.
    pub(super) missing: u64,
}

/// A pipe or a device, such as `/dev/stdout`. Every process starts a new chain on it.
pub(super) struct Stream(File);

impl Stream {
    /// Opens `path` if it is a standard stream, a pipe or a device.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        // A standard stream often cannot be opened by its name: it may be a socket, or belong to
        // another user. If it is a regular file, that file is not the node's to rotate.
        let file = match path.to_str() {
            Some("/dev/stdout") => io::stdout().as_fd().try_clone_to_owned()?.into(),
            Some("/dev/stderr") => io::stderr().as_fd().try_clone_to_owned()?.into(),
            _ if path.metadata().ok().is_none_or(|found| found.is_file()) => return Ok(None),
            _ => File::options().append(true).open(path)?,
        };
        Ok(Some(Self(file)))
    }
}

impl Sink for Stream {
    fn prepare(&mut self, _last: Link) -> io::Result<bool> {
        Ok(false)
    }

    fn append(&mut self, lines: &[u8], _last: Link) -> io::Result<()> {
        self.0.write_all(lines)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}
