//! The value of a `put`: an argument, a file or a pipe.
//!
//! A pipe can pause for any time, but servers and proxies end a request that does. A pipe is therefore
//! read to its end before the upload starts, into memory or a temporary file. The upload can then also
//! be repeated. Only the part of a pipe that finds no room is sent as it arrives.
//!
//! The temporary file may share its disk with a node. Writing back or discarding a large file at once
//! blocks that node's syncs for hundreds of milliseconds, so the file is synced and freed in steps.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// The size from which a regular file is not loaded into memory.
const FILE_LEN_MIN: u64 = 1 << 20;
/// The bytes of a pipe that stay in memory.
const HEAD_LEN: u64 = 16 << 20;
/// The bytes that are written to the temporary file between two syncs.
const SYNC_LEN: u64 = 1 << 20;
/// The bytes of the temporary file that are freed in one step.
const FREE_LEN: u64 = 2 << 20;
/// The shortest pause after such a step. A file system with a journal discards the blocks later.
const FREE_PAUSE_MIN: Duration = Duration::from_millis(2);

/// A value, which consists of `head`, `file` and `pipe` in that order.
#[derive(Default)]
pub(super) struct Input {
    head: Vec<u8>,
    /// A file and its size.
    file: Option<(File, u64)>,
    /// The unread rest of a pipe.
    pipe: Option<Box<dyn Read + Send>>,
    /// A second handle of `file`, if that is a temporary file.
    spool: Option<Spool>,
}

/// A temporary file that is truncated in steps when this value is dropped.
struct Spool(File);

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
        let (Some(pipe), Ok(file)) = (&mut self.pipe, tempfile::tempfile_in(directory)) else {
            return Ok(());
        };
        let disk = rustix::fs::fstatvfs(&file)?;
        let room = len_max.min(disk.f_bavail.saturating_mul(disk.f_frsize) / 2);
        let spool = self.spool.insert(Spool(file.try_clone()?));
        let len = spool.fill(Read::take(pipe, room))?;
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

impl Spool {
    /// Copies `source` to the file, and returns the number of bytes.
    fn fill(&mut self, mut source: impl Read) -> io::Result<u64> {
        let mut len = 0;
        loop {
            let copied = io::copy(&mut source.by_ref().take(SYNC_LEN), &mut self.0)?;
            len += copied;
            if copied < SYNC_LEN {
                return Ok(len);
            }
            // On macOS, `sync_data` would also flush the drive's cache, which is slow.
            rustix::fs::fsync(&self.0)?;
        }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let len = self.0.metadata().map_or(0, |metadata| metadata.len());
        // Closing the file frees the last step, or all that remains after an error.
        for steps in (1..len.div_ceil(FREE_LEN)).rev() {
            let began = Instant::now();
            if self.0.set_len(steps * FREE_LEN).is_err() {
                return;
            }
            thread::sleep(began.elapsed().max(FREE_PAUSE_MIN));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spool_copies_all_steps_and_shrinks_when_dropped() {
        for len in [0, SYNC_LEN, 2 * FREE_LEN + 1] {
            let file = tempfile::tempfile().unwrap();
            let mut spool = Spool(file.try_clone().unwrap());
            assert_eq!(spool.fill(io::repeat(7).take(len)).unwrap(), len);
            assert_eq!(file.metadata().unwrap().len(), len);
            drop(spool);
            assert_eq!(file.metadata().unwrap().len(), len.min(FREE_LEN));
        }
    }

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
