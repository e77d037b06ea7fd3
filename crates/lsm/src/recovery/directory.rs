//! Finds, creates and locks the directory of a store.

use std::io;
use std::path::Path;

use ringwood_env::{Disk, DiskLock};

use crate::error::{Error, Result};
use crate::files::{self, FileKind};
use crate::options::Options;

/// Locks the directory as `options` require, and creates it if they allow that.
pub(super) fn enter_directory(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    if options.read_only {
        return lock_to_read(disk, options);
    }
    if !options.create {
        return lock_store(disk, options);
    }
    let path = &options.path;
    match disk.read_dir(path) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => create_directory(disk, path)?,
        Err(error) => return Err(Error::io("list", path, error)),
    }
    lock_directory(disk, options, Disk::lock)
}

/// Locks the directory exclusively if it contains a store or the remains of one. Checking first
/// avoids leaving a lock file in an unrelated directory.
pub(crate) fn lock_store(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    if options.read_only {
        return Err(Error::ReadOnly);
    }
    find_store(disk, options)?;
    lock_directory(disk, options, Disk::lock)
}

/// Like [`lock_store`], but takes a shared lock. A copy in which no lock file can be created is
/// read without a lock.
pub(crate) fn lock_to_read(disk: &dyn Disk, options: &Options) -> Result<Box<dyn DiskLock>> {
    #[derive(Debug)]
    struct Unlocked;
    impl DiskLock for Unlocked {}

    find_store(disk, options)?;
    let is_missing = || disk.file_len(&options.file(files::LOCK)).is_err();
    match lock_directory(disk, options, Disk::lock_shared) {
        Err(Error::Io { source, .. })
            if source.kind() == io::ErrorKind::ReadOnlyFilesystem
                || source.kind() == io::ErrorKind::PermissionDenied && is_missing() =>
        {
            Ok(Box::new(Unlocked))
        }
        locked => locked,
    }
}

fn find_store(disk: &dyn Disk, options: &Options) -> Result<()> {
    let path = &options.path;
    let names = disk.read_dir(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::NotFound { path: path.clone() },
        _ => Error::io("list", path, error),
    })?;
    let is_ours = |name: &str| FileKind::parse(name).is_some_and(|kind| kind != FileKind::Lock);
    if !names.iter().any(|entry| is_ours(&entry.name)) {
        return Err(Error::NotFound { path: path.clone() });
    }
    Ok(())
}

/// Locks the directory of a store for this process.
fn lock_directory(
    disk: &dyn Disk,
    options: &Options,
    lock: impl Fn(&(dyn Disk + 'static), &Path) -> io::Result<Box<dyn DiskLock>>,
) -> Result<Box<dyn DiskLock>> {
    let lock_path = options.file(files::LOCK);
    lock(disk, &lock_path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Locked {
            path: lock_path.clone(),
        },
        _ => Error::io("lock", &lock_path, error),
    })
}

/// Creates a directory and its missing parents, durably.
fn create_directory(disk: &dyn Disk, path: &Path) -> Result<()> {
    // ORDER: each directory entry is synced before anything is created below it. A directory that
    // an interrupted run left unsynced is therefore empty.
    let is_unsure = |path: &Path| match disk.read_dir(path) {
        Ok(entries) => Ok(entries.is_empty()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        // A directory that we cannot list was not created by us. Treat it as non-empty.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => Err(Error::io("list", path, error)),
    };
    let mut unsure = Vec::new();
    for path in path.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if !is_unsure(path)? {
            break;
        }
        unsure.push(path);
    }
    unsure.into_iter().rev().try_for_each(|path| {
        disk.create_dir_all(path)
            .map_err(|error| Error::io("create", path, error))?;
        sync_name(disk, path)
    })
}

/// Makes the directory entry of `path` durable by syncing its parent.
pub(crate) fn sync_name(disk: &dyn Disk, path: &Path) -> Result<()> {
    let parent = match path.parent() {
        None => return Ok(()), // the root
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    disk.sync_dir(parent)
        .map_err(|error| Error::io("sync", parent, error))
}
