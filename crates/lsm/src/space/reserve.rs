//! Room kept aside on the disk, for deletes where others have taken the rest.
//!
//! What [`Share`](crate::space::Share) wants free is anybody's until it is written: another program may fill the
//! disk, and a quota may end that the disk does not tell of. Then a delete could not be logged, nor could
//! memtables be written out so that the log can go, and nothing would end in room. So a file holds some, as
//! the store grows, and gives it up in halves as the log and flushes are refused; others on the disk can take no
//! more of it than that. It is whole again before puts are taken.
//!
//! # Invariants
//! - reserve-1: a delete is refused for want of room only when nothing is held any more, or by `reserve-2`.
//! - reserve-2: the log does not take the room that writing its memtables out needs. Deletes that come faster than
//!   that is done are refused until it is.
//!
//! It holds no data: whatever fails here is told, and does no harm. Where a file system cannot allocate, there is
//! none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_env::{Disk, DiskFile, OpenMode};

use crate::files::RESERVE;
use crate::wal::FIRST_LEN;

/// The reserve is this part of the store, or as much as is in memory.
const STORE_PARTS: u64 = 64;
const LEN_MAX: u64 = 256 << 20;
/// Of a small store it is this part, up to so many bytes: log segments and tables do not get smaller with it.
const SMALL_STORE_PARTS: u64 = 4;
const SMALL_LEN_MAX: u64 = 2 << 20;

/// The file that holds room.
#[derive(Debug)]
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    len: AtomicU64,
    wanted: AtomicU64,
}

impl Reserve {
    /// What an earlier run has left.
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

    /// Takes the room that the file's length stands for: in a sparse copy of a store it is a hole.
    pub(crate) fn fill_holes(&self) {
        let len = self.len();
        if len > 0
            && let Err(error) = self.file().and_then(|file| file.allocate(len))
        {
            tracing::debug!(%error, len, "less room may be kept aside than it seems");
        }
    }

    /// Bytes that are held.
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// Bytes that should be held beside.
    pub(crate) fn lacks(&self) -> u64 {
        let wanted = self.wanted.load(Ordering::Relaxed);
        wanted.saturating_sub(self.len())
    }

    /// Notes how much a store of `store_len` bytes needs, with `in_memory_len` that are not written out.
    pub(crate) fn measure(&self, store_len: u64, in_memory_len: u64) {
        let least = (store_len / SMALL_STORE_PARTS).min(SMALL_LEN_MAX);
        let wanted = (store_len / STORE_PARTS).max(in_memory_len).max(least);
        // In few steps, up and down.
        let wanted = wanted.clamp(FIRST_LEN, LEN_MAX).next_power_of_two();
        self.wanted.store(wanted, Ordering::Relaxed);
    }

    /// Holds as much as is needed.
    pub(crate) fn fit(&self) {
        let (wanted, len) = (self.wanted.load(Ordering::Relaxed), self.len());
        if (wanted..=2 * wanted).contains(&len) {
            return;
        }
        if let Err(error) = self.resize(wanted) {
            tracing::debug!(%error, wanted, "no more room could be kept aside");
            let _ = self.resize(len);
        }
    }

    /// Gives up half of what is held; whether there was any.
    pub(crate) fn give_up_half(&self) -> bool {
        let len = self.len();
        if len == 0 {
            return false;
        }
        let half = if len > FIRST_LEN { len / 2 } else { 0 };
        tracing::warn!(
            left = half,
            "room kept aside is used: the disk has no other"
        );
        let given = self.resize(half);
        given.is_ok()
    }

    /// Whether the disk has room for `len` bytes: it is asked for them.
    pub(crate) fn could_hold(&self, len: u64) -> bool {
        let path = self.path.with_extension("tmp");
        let taken = self.disk.open(&path, OpenMode::CreateNew);
        let taken = taken.and_then(|file| file.allocate(len));
        let _ = self.disk.remove_file(&path);
        match taken {
            Ok(()) => true,
            // Only a write can tell.
            Err(error) => error.kind() == io::ErrorKind::Unsupported,
        }
    }

    fn resize(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            self.disk.remove_file(&self.path)?;
        } else {
            let file = self.file()?;
            // Also to the same length: that gives back what an allocation left behind the end when it failed.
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
