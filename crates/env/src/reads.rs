//! Reads that are in flight together.
//!
//! A [`FileRead`] names some bytes of a file, and later holds them. A [`ReadRing`] performs many such
//! reads without a thread for each. [`read_together`] waits for several, on any disk and any system.

#[cfg_attr(not(target_os = "linux"), path = "reads/no_ring.rs")]
mod ring;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use crate::disk::DiskFile;
pub use ring::ReadRing;

/// The number of idle rings that [`read_together`] keeps. Each has a file descriptor.
const IDLE_RINGS_MAX: usize = 8;

static IS_FORBIDDEN: AtomicBool = AtomicBool::new(false);
static IDLE_RINGS: Mutex<Vec<ReadRing<()>>> = Mutex::new(Vec::new());

/// The read of one range of a file.
///
/// It keeps no error. After a failure, [`DiskFile::read_at`] reports the cause.
#[derive(Clone)]
pub struct FileRead {
    file: Arc<dyn DiskFile>,
    offset: u64,
    len: usize,
    bytes: Option<Vec<u8>>,
}

impl FileRead {
    /// Describes the read of exactly `len` bytes at `offset`. The file stays open meanwhile.
    #[must_use]
    pub fn new(file: Arc<dyn DiskFile>, offset: u64, len: usize) -> Self {
        Self {
            file,
            offset,
            len,
            bytes: None,
        }
    }

    /// Returns whether the read was created from these arguments.
    #[inline]
    #[must_use]
    pub fn is_for(&self, file: &Arc<dyn DiskFile>, offset: u64, len: usize) -> bool {
        self.offset == offset && self.len == len && Arc::ptr_eq(&self.file, file)
    }

    /// Returns the number of bytes to read.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        self.len
    }

    /// Returns the bytes, or `None` if the read has failed or has not been performed.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> Option<&[u8]> {
        self.bytes.as_deref()
    }

    /// Returns whether a [`ReadRing`] can perform the read.
    #[must_use]
    pub fn suits_ring(&self) -> bool {
        self.file.locate(self.offset, self.len).is_some() && has_io_uring()
    }

    /// Performs the read on this thread.
    pub fn perform(&mut self) {
        let mut bytes = vec![0; self.len];
        let read = self.file.read_at(&mut bytes, self.offset);
        self.bytes = read.is_ok_and(|len| len == self.len).then_some(bytes);
    }
}

impl fmt::Debug for FileRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileRead")
            .field("offset", &self.offset)
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

/// Returns whether this process may use `io_uring`. Container runtimes often forbid it.
#[must_use]
pub fn has_io_uring() -> bool {
    static IS_OFFERED: LazyLock<bool> = LazyLock::new(|| ReadRing::<()>::new().is_ok());
    !IS_FORBIDDEN.load(Relaxed) && *IS_OFFERED
}

/// Makes [`has_io_uring`] return `false` for the rest of the process, without asking the kernel.
pub fn forbid_io_uring() {
    IS_FORBIDDEN.store(true, Relaxed);
}

/// Starts all `reads`, waits for them, and returns them in the same order.
#[must_use]
pub fn read_together(mut reads: Vec<FileRead>) -> Vec<FileRead> {
    if reads.len() > 1
        && reads.iter().all(FileRead::suits_ring)
        && let Some(done) = read_in_idle_ring(reads.clone())
    {
        return done;
    }
    for read in reads.iter().skip(1) {
        read.file.will_need(read.offset, read.len as u64);
    }
    reads.iter_mut().for_each(FileRead::perform);
    reads
}

fn read_in_idle_ring(reads: Vec<FileRead>) -> Option<Vec<FileRead>> {
    let idle_rings = || IDLE_RINGS.lock().unwrap_or_else(PoisonError::into_inner);
    let idle = idle_rings().pop();
    let mut ring = idle.or_else(|| ReadRing::new().ok())?;
    let mut done = None;
    ring.push(reads, ());
    ring.finish(|reads, ()| done = Some(reads)).ok()?;
    let mut idle = idle_rings();
    if idle.len() < IDLE_RINGS_MAX {
        idle.push(ring);
    }
    done
}
