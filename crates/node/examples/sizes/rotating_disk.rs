//! [`RotatingDisk`]: real files with the timing of a hard disk.
//!
//! One head serves the accesses in order of arrival. An access takes a seek and its transfer time.
//! Only a read that continues the previous read needs no seek. Buffered writes cost nothing until
//! their sync, which takes a second seek for the file system's journal.
//!
//! The model has no page cache for reads, no prefetching and no reordering. It never syncs the real
//! files, so the real disk adds no delay.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ringwood_env::{DirEntry, Disk, DiskFile, DiskLock, OpenMode, RealDisk};

const SEEK: Duration = Duration::from_millis(8);
const BYTES_PER_SECOND: f64 = 150e6;

/// A disk that adds no delay before [`RotatingDisk::start`].
#[derive(Clone, Debug, Default)]
pub(crate) struct RotatingDisk(Arc<Mutex<Option<Head>>>);

#[derive(Debug)]
struct Head {
    busy_until: Instant,
    /// The end of the last access, if that was a read.
    position: Option<Position>,
}

/// A file and an offset.
type Position = (Arc<Path>, u64);

#[derive(Debug)]
struct RotatingFile {
    disk: RotatingDisk,
    file: Arc<dyn DiskFile>,
    path: Arc<Path>,
    is_direct: bool,
    unsynced_len: AtomicUsize,
}

impl RotatingDisk {
    pub(crate) fn start(&self) {
        *self.head() = Some(Head {
            busy_until: Instant::now(),
            position: None,
        });
    }

    /// Queues a read at `position`, or else a write, and sleeps until it has ended.
    fn access(&self, position: Option<Position>, len: usize) {
        let end = self.head().as_mut().map(|head| {
            let must_seek = position.is_none() || position != head.position;
            let transfer = Duration::from_secs_f64(len as f64 / BYTES_PER_SECOND);
            let start = head.busy_until.max(Instant::now());
            head.busy_until = start + SEEK * u32::from(must_seek) + transfer;
            head.position = position.map(|(path, offset)| (path, offset + len as u64));
            head.busy_until
        });
        if let Some(end) = end {
            thread::sleep(end.saturating_duration_since(Instant::now()));
        }
    }

    fn head(&self) -> MutexGuard<'_, Option<Head>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for RotatingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let is_direct = mode == OpenMode::DirectSync;
        Ok(Arc::new(RotatingFile {
            disk: self.clone(),
            file: RealDisk.open(path, if is_direct { OpenMode::Write } else { mode })?,
            path: path.into(),
            is_direct,
            unsynced_len: AtomicUsize::new(0),
        }))
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        self.access(None, 0);
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        RealDisk.read_dir(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        RealDisk.file_len(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }

    fn available_space(&self, path: &Path) -> io::Result<u64> {
        RealDisk.available_space(path)
    }
}

impl DiskFile for RotatingFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let len = self.file.read_at(buf, offset)?;
        let position = (Arc::clone(&self.path), offset);
        self.disk.access(Some(position), len);
        Ok(len)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        if self.is_direct {
            self.disk.access(None, buf.len());
        } else {
            self.unsynced_len.fetch_add(buf.len(), Relaxed);
        }
        self.file.write_at(buf, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.access(None, self.unsynced_len.swap(0, Relaxed));
        self.disk.access(None, 0);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
}
