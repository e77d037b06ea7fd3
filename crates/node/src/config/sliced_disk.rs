//! [`SlicedDisk`]: a disk wrapper that syncs new files in small slices on demand.
//!
//! A log write waits for all bytes that the device has already accepted. The engine syncs tables and
//! new log segments every few MiB, which can delay the log by tens of milliseconds. Smaller slices
//! bound that delay. They need more syncs, so the scheduler asks for them only on a shared node.

use std::any::Any;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use ringwood_env::{Clock, DirEntry, Disk, DiskFile, DiskLock, OpenMode};

/// The size of the smallest slice.
const SLICE_LEN: usize = 256 << 10;
/// A slice grows with the duration of the fastest sync, so that slow syncs still allow 100 MB/s.
const BYTES_PER_MICROSECOND: u64 = 100;

/// A disk whose new files are synced in slices while `is_on` is set.
#[derive(Debug)]
pub(super) struct SlicedDisk {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) is_on: Arc<AtomicBool>,
    /// The size that the fastest sync so far calls for, or 0 before the first one.
    pub(super) slice_len: Arc<AtomicU64>,
}

/// A new file. It has one writer at a time.
#[derive(Debug)]
struct SlicedFile {
    file: Arc<dyn DiskFile>,
    clock: Arc<dyn Clock>,
    is_on: Arc<AtomicBool>,
    unsynced_len: AtomicU64,
    slice_len: Arc<AtomicU64>,
}

impl Disk for SlicedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        if mode != OpenMode::CreateNew {
            return Ok(file);
        }
        Ok(Arc::new(SlicedFile {
            file,
            clock: Arc::clone(&self.clock),
            is_on: Arc::clone(&self.is_on),
            unsynced_len: AtomicU64::new(0),
            slice_len: Arc::clone(&self.slice_len),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.read_dir(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.disk.file_len(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }

    fn remove_file_gradually(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file_gradually(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock_shared(path)
    }

    fn available_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.available_space(path)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.resolve(path)
    }

    fn open_files_max(&self) -> Option<u64> {
        self.disk.open_files_max()
    }

    fn attachment(&self) -> Option<&dyn Any> {
        self.disk.attachment()
    }
}

impl SlicedFile {
    fn sync_full_slice(&self) -> io::Result<()> {
        let known = self.slice_len.load(Relaxed);
        if self.unsynced_len.load(Relaxed) < known.max(SLICE_LEN as u64) {
            return Ok(());
        }
        let began = self.clock.monotonic();
        // A failed sync can lose earlier writes. Hide its kind, so that the engine never takes it for
        // a cleanly rejected write (`latch-2`).
        self.sync().map_err(io::Error::other)?;
        let micros = self.clock.monotonic().saturating_sub(began).as_micros();
        let len = u64::from(u32::try_from(micros).unwrap_or(u32::MAX)) * BYTES_PER_MICROSECOND;
        if known == 0 || len < known {
            self.slice_len.store(len.max(1), Relaxed);
        }
        Ok(())
    }
}

impl DiskFile for SlicedFile {
    fn write_at(&self, buf: &[u8], mut offset: u64) -> io::Result<()> {
        if !self.is_on.load(Relaxed) {
            return self.file.write_at(buf, offset);
        }
        for piece in buf.chunks(SLICE_LEN) {
            self.sync_full_slice()?;
            self.file.write_at(piece, offset)?;
            self.unsynced_len.fetch_add(piece.len() as u64, Relaxed);
            offset += piece.len() as u64;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.unsynced_len.store(0, Relaxed);
        self.file.sync()
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> bool {
        self.file.read_cached_at(buf, offset)
    }

    fn locate(&self, offset: u64, len: usize) -> Option<(BorrowedFd<'_>, Range<u64>)> {
        self.file.locate(offset, len)
    }

    fn decode(&self, stored: Vec<u8>, offset: u64, len: usize) -> Option<Vec<u8>> {
        self.file.decode(stored, offset, len)
    }

    fn write_back(&self, len: u64) -> io::Result<()> {
        self.file.write_back(len)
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

    fn will_need(&self, offset: u64, len: u64) {
        self.file.will_need(offset, len);
    }

    fn will_read_at_random(&self) {
        self.file.will_read_at_random();
    }

    fn will_not_need(&self, offset: u64, len: u64) {
        self.file.will_not_need(offset, len);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringwood_env::faulty::{Class, Delay, Failure, Fault};
    use ringwood_env::{FaultPlan, FaultyDisk, ManualClock};

    use super::*;

    fn new_file(is_on: bool, plan: FaultPlan) -> (FaultyDisk, Arc<dyn DiskFile>) {
        let (disk, clock) = (FaultyDisk::new(1), Arc::new(ManualClock::new(0)));
        let sliced = SlicedDisk {
            disk: Arc::new(disk.clone()),
            clock: Arc::<ManualClock>::clone(&clock),
            is_on: Arc::new(AtomicBool::new(is_on)),
            slice_len: Arc::default(),
        };
        let file = sliced.open(Path::new("new"), OpenMode::CreateNew).unwrap();
        sliced.sync_dir(Path::new("")).unwrap();
        disk.on_delay(move |by| clock.advance(by));
        disk.set_plan(plan);
        (disk, file)
    }

    #[test]
    fn slices_are_synced_on_demand_and_grow_on_a_slow_disk() {
        let bytes = [1, 2, 3, 4].map(|byte| vec![byte; SLICE_LEN]).concat();
        for (is_on, millis, durable_slices) in [(false, 1, 0), (true, 1, 3), (true, 20, 1)] {
            let by = Duration::from_millis(millis);
            let delays = vec![Delay {
                on: Class::Syncs,
                suffix: "",
                chance: 1.0,
                by,
            }];
            let (disk, file) = new_file(
                is_on,
                FaultPlan {
                    delays,
                    ..FaultPlan::default()
                },
            );
            file.write_at(&bytes, 0).unwrap();
            assert!(disk.read_file("new").unwrap() == bytes);
            let durable: usize = disk.durable_snapshot().values().map(Vec::len).sum();
            assert_eq!(durable, durable_slices * SLICE_LEN);
        }
    }

    #[test]
    fn failed_sync_is_not_reported_as_a_rejected_write() {
        let (_disk, file) = new_file(
            true,
            FaultPlan::fail(Failure::once(Class::Syncs, 1, Fault::NoSpace)),
        );
        let error = file.write_at(&vec![0; 2 * SLICE_LEN], 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Other);
    }
}
