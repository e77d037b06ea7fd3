//! The disk reserve: a preallocated file whose space is released so that deletes can proceed on a
//! full disk.
//!
//! The space that [`DiskAllowance`](crate::space::DiskAllowance) keeps free is not protected:
//! another program can fill the disk, or an unreported quota can run out. Deletes could then be
//! neither logged nor flushed, and the store could never free space. The reserve file grows with
//! the store and is halved each time the log or a flush runs out of space. Other programs can take
//! only the part that has been released. Puts resume only when there is space to restore the whole
//! reserve.
//!
//! The file holds no data, so its errors are only logged. There is no reserve on a file system that
//! cannot preallocate.
//!
//! # Invariants
//! - reserve-1: a delete is rejected for lack of space only if the reserve is empty, or by
//!   `reserve-2`.
//! - reserve-2: the log does not take the space needed to flush its memtables. Deletes that outpace
//!   the flush are rejected until it completes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_env::{Disk, DiskFile, OpenMode};

use crate::files::{RESERVE, SEGMENT_LEN_MIN};

/// The reserve is the store's size divided by this, or the size of the unflushed data if that is
/// larger.
const STORE_PARTS: u64 = 64;
const LEN_MAX: u64 = 256 << 20;
/// A small store reserves a larger fraction, up to the size below, because segments and tables do
/// not shrink with the store.
const SMALL_STORE_PARTS: u64 = 4;
const SMALL_LEN_MAX: u64 = 2 << 20;

/// The reserve file and its target size.
#[derive(Debug)]
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    len: AtomicU64,
    wanted: AtomicU64,
}

impl Reserve {
    /// Adopts the reserve file of an earlier run, if there is one.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let path = directory.join(RESERVE);
        let len = disk.file_len(&path).unwrap_or(0);
        Self {
            disk,
            path,
            len: AtomicU64::new(len),
            wanted: AtomicU64::new(len),
        }
    }

    /// Allocates the file's whole length. In a sparse copy of a store the file is a hole.
    pub(crate) fn fill_holes(&self) {
        let len = self.len();
        if len > 0
            && let Err(error) = self.file().and_then(|file| file.allocate(len))
        {
            tracing::debug!(%error, len, "cannot allocate the disk reserve; it may be sparse");
        }
    }

    /// The reserve's current size, in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// Bytes by which the reserve is below its target size.
    pub(crate) fn shortfall(&self) -> u64 {
        let wanted = self.wanted.load(Ordering::Relaxed);
        wanted.saturating_sub(self.len())
    }

    /// Sets the target size for a store of `store_len` bytes with `in_memory_len` unflushed bytes.
    pub(crate) fn measure(&self, store_len: u64, in_memory_len: u64) {
        let wanted = target_len(store_len, in_memory_len);
        self.wanted.store(wanted, Ordering::Relaxed);
    }

    /// Whether [`fit`](Self::fit) would shrink the file after a [`measure`](Self::measure) with
    /// these sizes.
    pub(crate) fn is_oversized(&self, store_len: u64, in_memory_len: u64) -> bool {
        self.len() > 2 * target_len(store_len, in_memory_len)
    }

    /// Resizes the file to its target size, unless it is within a factor of two above it.
    pub(crate) fn fit(&self) {
        let (wanted, len) = (self.wanted.load(Ordering::Relaxed), self.len());
        if (wanted..=2 * wanted).contains(&len) {
            return;
        }
        if let Err(error) = self.resize(wanted) {
            tracing::debug!(%error, wanted, "cannot resize the disk reserve");
            let _ = self.resize(len);
        }
    }

    /// Releases half of the reserve. Returns whether any space was released.
    pub(crate) fn release_half(&self) -> bool {
        let len = self.len();
        if len == 0 {
            return false;
        }
        let half = if len > SEGMENT_LEN_MIN { len / 2 } else { 0 };
        tracing::warn!(
            left = half,
            "the disk is full; releasing part of the disk reserve"
        );
        let given = self.resize(half);
        given.is_ok()
    }

    /// Whether `len` bytes can be allocated, tested with a temporary file.
    pub(crate) fn can_allocate(&self, len: u64) -> bool {
        let path = self.path.with_extension("tmp");
        let taken = self.disk.open(&path, OpenMode::CreateNew);
        let taken = taken.and_then(|file| file.allocate(len));
        let _ = self.disk.remove_file(&path);
        match taken {
            Ok(()) => true,
            // Without preallocation, only a real write can find out.
            Err(error) => error.kind() == io::ErrorKind::Unsupported,
        }
    }

    fn resize(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            self.disk.remove_file(&self.path)?;
        } else {
            let file = self.file()?;
            // Truncate even to the same length: that frees blocks that a failed allocation left
            // past the end.
            if len <= file.len()? {
                file.set_len(len)?;
            } else {
                file.allocate(len)?;
            }
        }
        self.len.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        match self.disk.open(&self.path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.open(&self.path, OpenMode::CreateNew)
            }
            opened => opened,
        }
    }
}

fn target_len(store_len: u64, in_memory_len: u64) -> u64 {
    let least = (store_len / SMALL_STORE_PARTS).min(SMALL_LEN_MAX);
    let wanted = (store_len / STORE_PARTS).max(in_memory_len).max(least);
    // Round to a power of two, so that the file is rarely resized.
    wanted.clamp(SEGMENT_LEN_MIN, LEN_MAX).next_power_of_two()
}
