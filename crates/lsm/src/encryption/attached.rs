//! A disk wrapper that carries keys. It encrypts nothing itself.

use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringwood_env::{DirEntry, Disk, DiskFile, DiskLock, OpenMode};

use crate::files::is_store_file;

/// A value that can be attached to a disk.
pub(crate) trait Attachment: Any + Debug + Send + Sync {
    /// Whether the engine may write a store's files through the disk.
    const ALLOWS_STORE_FILES: bool;
}

/// Returns `disk` with `value` as its [attachment](Disk::attachment).
pub(crate) fn attach(disk: Arc<dyn Disk>, value: impl Attachment) -> Arc<dyn Disk> {
    Arc::new(Attached { disk, value })
}

/// The attachment of `disk`, if it has this type.
pub(crate) fn attached<T: Attachment>(disk: &dyn Disk) -> Option<&T> {
    disk.attachment()?.downcast_ref()
}

#[derive(Debug)]
struct Attached<T> {
    disk: Arc<dyn Disk>,
    value: T,
}

impl<T: Attachment> Attached<T> {
    /// The engine writes through a disk that it has not unlocked only if another wrapper hides the
    /// master key. It would then write plain text.
    fn check_new_name(path: &Path) -> io::Result<()> {
        let name = path.file_name().and_then(|name| name.to_str());
        if T::ALLOWS_STORE_FILES || !name.is_some_and(is_store_file) {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "a disk wrapper hides the encryption key; call `Options::encrypted` after setting the disk",
        ))
    }
}

impl<T: Attachment> Disk for Attached<T> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::CreateNew {
            Self::check_new_name(path)?;
        }
        self.disk.open(path, mode)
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
        Self::check_new_name(to)?;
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
        Some(&self.value)
    }
}
