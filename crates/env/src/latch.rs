//! [`LatchedDisk`]: a disk wrapper that rejects all changes after the first failure.
//!
//! After a failed sync, the kernel may have dropped the unwritten pages and marked them clean, so a
//! later sync can succeed without writing them. The only safe response is to stop writing and
//! recover from the data on disk. This wrapper enforces that once, below all parts of a store.
//!
//! # Invariants
//! - `latch-1`: after the first failed sync of a file or directory, and after the first failed
//!   change with an unknown effect, every later change fails immediately with an error that names
//!   the first failure. Reads continue.
//! - `latch-2`: a clean rejection does not trip the latch.
//!   - For writes, these are a full disk and `Unsupported`. Some bytes may have been written, so
//!     the caller must rewrite or truncate the range.
//!   - For changes of names, they also include errors that occur before anything changes: too many
//!     open files, no memory, no permission, a read-only or different file system, and a name that
//!     is taken, missing or invalid.
//!   - For syncs, the only one is a failure to open the directory for lack of file descriptors.
//! - `latch-3`: syncs of the same file, and directory syncs of the same disk, run one at a time.
//!   The kernel may report an error to only one of two concurrent callers, so an `Ok` could
//!   otherwise hide a failure.
//! - `latch-4`: if the process runs out of file descriptors, the registered hook closes some files
//!   and the call is retried. The error is returned only when there is nothing left to close.
//! - `latch-5`: space that a quota withholds is not reported as free. The file system may not
//!   report quotas, so the free space that it reports when a quota rejects a write counts as
//!   withheld until the caller [resets it](LatchedDisk::forget_withheld).

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use rustix::io::Errno;

use crate::disk::{DirEntry, Disk, DiskFile, DiskLock, OpenMode};

/// A disk that rejects all changes after its first failure; see the [module documentation](self).
#[derive(Debug)]
pub struct LatchedDisk {
    disk: Arc<dyn Disk>,
    latch: Arc<Latch>,
    /// Held during a directory sync (`latch-3`).
    syncing: Mutex<()>,
    spare_files: OnceLock<SpareFiles>,
}

/// Closes files that can be reopened on demand, and returns whether it closed any.
struct SpareFiles(Box<dyn Fn() -> bool + Send + Sync>);

impl fmt::Debug for SpareFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SpareFiles")
    }
}

impl LatchedDisk {
    /// Wraps `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        let latch = Latch {
            disk: Arc::clone(&disk),
            first: OnceLock::new(),
            withheld: AtomicU64::new(0),
        };
        Self {
            disk,
            latch: Arc::new(latch),
            syncing: Mutex::new(()),
            spare_files: OnceLock::new(),
        }
    }

    /// Registers a hook that is called when the process runs out of file descriptors.
    ///
    /// `close_some` should close files that can be reopened later, and return whether it closed
    /// any. Only the first registration takes effect.
    pub fn on_too_many_files(&self, close_some: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.spare_files.set(SpareFiles(Box::new(close_some)));
    }

    /// INVARIANT latch-4: runs a call that needs a file descriptor.
    fn with_a_file<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match call() {
                Err(error) if is_too_many_files(&error) => {
                    let closed = self.spare_files.get().is_some_and(|spare| (spare.0)());
                    if !closed {
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }

    /// Returns the failure that tripped the latch, if any. Costs one atomic load.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<io::Error>> {
        self.latch.first.get().cloned()
    }

    /// Trips the latch as if `operation` on `path` had failed with `why`. Use this for a failure
    /// that was detected by other means than a disk call.
    pub fn mark_failed(&self, operation: &'static str, path: &Path, why: &io::Error) {
        self.latch.trip(operation, path, why);
    }

    /// Returns the bytes that the file system reports as free but a quota withholds.
    #[must_use]
    pub fn withheld(&self) -> u64 {
        self.latch.withheld.load(Ordering::Relaxed)
    }

    /// Trusts the reported free space again, until a quota rejects another change.
    pub fn forget_withheld(&self) {
        self.latch.withheld.store(0, Ordering::Relaxed);
    }
}

impl Disk for LatchedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = match mode {
            OpenMode::CreateNew => self.latch.change_name("create", path, || {
                self.with_a_file(|| self.disk.open(path, mode))
            })?,
            OpenMode::Read | OpenMode::Write | OpenMode::DirectSync => {
                self.with_a_file(|| self.disk.open(path, mode))?
            }
        };
        Ok(Arc::new(LatchedFile {
            file,
            path: path.to_owned(),
            latch: self.latch.clone(),
            syncing: Mutex::new(()),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.latch
            .change_name("create directory", path, || self.disk.create_dir_all(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.with_a_file(|| self.disk.read_dir(path))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.disk.file_len(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.latch
            .change_name("rename", from, || self.disk.rename(from, to))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.latch
            .change_name("link", to, || self.disk.hard_link(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.latch
            .change_name("remove", path, || self.disk.remove_file(path))
    }

    fn remove_file_gradually(&self, path: &Path) -> io::Result<()> {
        self.latch
            .change_name("remove", path, || self.disk.remove_file_gradually(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.latch
            .change_name("remove directory", path, || self.disk.remove_dir(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let _one = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.latch.sync("sync directory", path, || {
            self.with_a_file(|| self.disk.sync_dir(path))
        })
    }

    /// Not latched: a lock holds no data, and a lock conflict is not a disk failure.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.with_a_file(|| self.disk.lock(path))
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock_shared(path)
    }

    fn available_space(&self, path: &Path) -> io::Result<u64> {
        let free = self.disk.available_space(path)?;
        Ok(free.saturating_sub(self.withheld()))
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

#[derive(Debug)]
struct LatchedFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    latch: Arc<Latch>,
    /// Held during a sync (`latch-3`).
    syncing: Mutex<()>,
}

impl DiskFile for LatchedFile {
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

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.latch
            .change("write", &self.path, || self.file.write_at(buf, offset))
    }

    fn sync(&self) -> io::Result<()> {
        let _one = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.latch.sync("sync", &self.path, || self.file.sync())
    }

    fn write_back(&self, len: u64) -> io::Result<()> {
        let _one = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.latch
            .sync("write back", &self.path, || self.file.write_back(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.latch
            .change("set length", &self.path, || self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.latch
            .change("allocate", &self.path, || self.file.allocate(len))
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

/// The latch state, shared by a disk and its files.
#[derive(Debug)]
struct Latch {
    disk: Arc<dyn Disk>,
    first: OnceLock<Arc<io::Error>>,
    /// The free space that the disk reported when a quota last rejected a change.
    withheld: AtomicU64,
}

impl Latch {
    fn change<T>(
        &self,
        operation: &'static str,
        path: &Path,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.attempt(operation, path, is_refused_write, call)
    }

    fn change_name<T>(
        &self,
        operation: &'static str,
        path: &Path,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.attempt(operation, path, is_refused_name, call)
    }

    fn sync(
        &self,
        operation: &'static str,
        path: &Path,
        call: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        // A sync that ran out of file descriptors never started.
        self.attempt(operation, path, is_too_many_files, call)
    }

    /// Runs `call` unless the latch has tripped. An error other than a clean rejection trips it.
    fn attempt<T>(
        &self,
        operation: &'static str,
        path: &Path,
        is_refusal: impl FnOnce(&io::Error) -> bool,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.check()?;
        call().inspect_err(|error| {
            if !is_refusal(error) {
                self.trip(operation, path, error);
            } else if error.kind() == io::ErrorKind::QuotaExceeded {
                self.note_withheld(path);
            }
        })
    }

    /// INVARIANT latch-5. Measure immediately, before the caller removes its partial write.
    fn note_withheld(&self, path: &Path) {
        // Query the directory, because the file may have been renamed.
        let directory = path.parent().unwrap_or(path);
        if let Ok(free) = self.disk.available_space(directory) {
            self.withheld.store(free, Ordering::Relaxed);
        }
    }

    fn check(&self) -> io::Result<()> {
        match self.first.get() {
            None => Ok(()),
            // Use no specific error kind: the caller must not mistake this for a temporary
            // condition such as a full disk.
            Some(first) => Err(io::Error::other(ChangesStopped {
                first: first.clone(),
            })),
        }
    }

    /// Keeps only the first failure. Later ones are probably its consequences.
    fn trip(&self, operation: &'static str, path: &Path, error: &io::Error) {
        self.first.get_or_init(|| {
            let cause = match error.raw_os_error() {
                Some(code) => io::Error::from_raw_os_error(code),
                None => io::Error::new(error.kind(), error.to_string()),
            };
            Arc::new(io::Error::new(
                error.kind(),
                FirstFailure {
                    operation,
                    path: path.to_owned(),
                    cause,
                },
            ))
        });
    }
}

/// Returns whether the error means that the process or the system is out of file descriptors.
#[must_use]
pub fn is_too_many_files(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// Whether a write was rejected before it reached the device.
fn is_refused_write(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::StorageFull
            | Kind::QuotaExceeded
            | Kind::NotFound
            | Kind::AlreadyExists
            | Kind::DirectoryNotEmpty
            | Kind::Unsupported
    )
}

/// Whether a change of names was rejected without any effect.
fn is_refused_name(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    let refused = matches!(
        error.kind(),
        Kind::PermissionDenied
            | Kind::ReadOnlyFilesystem
            | Kind::CrossesDevices
            | Kind::TooManyLinks
            | Kind::OutOfMemory
            | Kind::NotADirectory
            | Kind::IsADirectory
            | Kind::InvalidFilename
            | Kind::ResourceBusy
    );
    refused || is_refused_write(error) || is_too_many_files(error)
}

/// The failure that tripped the latch.
#[derive(Debug)]
struct FirstFailure {
    operation: &'static str,
    path: PathBuf,
    cause: io::Error,
}

impl fmt::Display for FirstFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.operation, self.path.display())?;
        write!(f, " failed: {}", self.cause)
    }
}

impl Error for FirstFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.cause)
    }
}

/// The error of every change after the first failure.
#[derive(Debug)]
struct ChangesStopped {
    first: Arc<io::Error>,
}

impl fmt::Display for ChangesStopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "writes are disabled after an earlier disk failure: {}",
            self.first
        )
    }
}

impl Error for ChangesStopped {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.first)
    }
}

#[cfg(test)]
#[cfg(feature = "faulty")]
mod tests;
