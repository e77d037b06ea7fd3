//! The value of a `put`: an argument, a file or a pipe.
//!
//! A pipe can pause for any time, but servers and proxies end a request that does. A pipe is therefore
//! read to its end before the upload starts, into memory or a temporary file. The upload can then also
//! be repeated. Only the part of a pipe that finds no room is sent as it arrives.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

/// The size from which a regular file is not loaded into memory.
const FILE_LEN_MIN: u64 = 1 << 20;
/// The bytes of a pipe that stay in memory.
const HEAD_LEN: u64 = 16 << 20;

/// A value, which consists of `head`, `file` and `pipe` in that order.
#[derive(Default)]
pub(super) struct Input {
    head: Vec<u8>,
    /// A file and its size.
    file: Option<(File, u64)>,
    /// The unread rest of a pipe.
    pipe: Option<Box<dyn Read + Send>>,
}

impl Input {
    pub(super) fn of_bytes(head: Vec<u8>) -> Self {
        Self {
            head,
            ..Self::default()
        }
    }

    pub(super) fn of_file(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        // Pipes, devices and the files below `/proc` report no size.
        if !metadata.is_file() || metadata.len() < FILE_LEN_MIN {
            return Self::of_pipe(file);
        }
        let file = Some((file, metadata.len()));
        Ok(Self {
            file,
            ..Self::default()
        })
    }

    /// Reads the start of a pipe. Call [`Input::spool`] if the size is still unknown.
    pub(super) fn of_pipe(mut pipe: impl Read + Send + 'static) -> io::Result<Self> {
        let mut input = Self::default();
        if pipe.by_ref().take(HEAD_LEN).read_to_end(&mut input.head)? as u64 == HEAD_LEN {
            input.pipe = Some(Box::new(pipe));
        }
        Ok(input)
    }

    /// Moves up to `len_max` bytes of the pipe to a file without a name in `directory`. It uses at
    /// most half of the free space, and does nothing if the directory cannot be written.
    pub(super) fn spool(&mut self, directory: &Path, len_max: u64) -> io::Result<()> {
        let (Some(pipe), Ok(mut file)) = (&mut self.pipe, tempfile::tempfile_in(directory)) else {
            return Ok(());
        };
        let disk = rustix::fs::fstatvfs(&file)?;
        let room = len_max.min(disk.f_bavail.saturating_mul(disk.f_frsize) / 2);
        let len = io::copy(&mut Read::take(pipe, room), &mut file)?;
        self.file = Some((file, len));
        if len < room {
            self.pipe = None;
        }
        Ok(())
    }

    /// Returns the size in bytes, if it is known. Only such a value can be read more than once.
    pub(super) fn size(&self) -> Option<u64> {
        let file_len = self.file.as_ref().map_or(0, |(_, len)| *len);
        self.pipe
            .is_none()
            .then_some(self.head.len() as u64 + file_len)
    }

    /// Returns a reader from the start of the value.
    pub(super) fn reader(&mut self) -> io::Result<Box<dyn Read + Send + '_>> {
        let mut reader: Box<dyn Read + Send + '_> = Box::new(&self.head[..]);
        if let Some((file, _)) = &mut self.file {
            file.rewind()?;
            reader = Box::new(reader.chain(file));
        }
        if let Some(pipe) = &mut self.pipe {
            reader = Box::new(reader.chain(pipe));
        }
        Ok(reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_keeps_its_bytes_however_much_of_it_is_spooled() {
        let directory = tempfile::tempdir().unwrap();
        let value = [vec![7; 16 << 20], b"tail".to_vec()].concat();
        for (folder, len_max, fits) in [("", 5, true), ("", 2, false), ("missing", 5, false)] {
            let mut input = Input::of_pipe(io::Cursor::new(value.clone())).unwrap();
            input
                .spool(&directory.path().join(folder), len_max)
                .unwrap();
            assert_eq!(input.size(), fits.then_some(value.len() as u64));
            for _ in 0..=u8::from(fits) {
                let mut read = Vec::new();
                input.reader().unwrap().read_to_end(&mut read).unwrap();
                assert!(read == value, "{folder:?}, {len_max}");
            }
        }
    }
}
