//! The `lost/` directory, in which a repair keeps the originals of corrupt files for inspection.
//!
//! Tables are immutable, so they are hard-linked. Log segments and manifests are copied, because
//! the store would recycle or remove them.

use std::io;
use std::path::{Path, PathBuf};

use ringwood_env::{Disk, OpenMode};

use crate::error::{Error, Result};
use crate::files::{CURRENT, LOST};

/// Bytes copied per read. A read error loses this many bytes.
const PIECE_LEN: usize = 4 << 10;

/// A file to keep in `lost/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Quarantined {
    pub(super) path: PathBuf,
    /// Whether to hard-link the file instead of copying it.
    pub(super) link: bool,
}

/// Stores `files` durably in `lost/` and returns their new paths. Missing files are skipped.
pub(super) fn keep(
    disk: &dyn Disk,
    directory: &Path,
    files: &[Quarantined],
) -> Result<Vec<PathBuf>> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let lost = directory.join(LOST);
    disk.create_dir_all(&lost)
        .map_err(|error| Error::io("create", &lost, error))?;
    sync_dir(disk, directory)?;
    let mut kept = Vec::new();
    for file in files {
        kept.extend(keep_one(disk, &lost, file)?);
    }
    sync_dir(disk, &lost)?;
    Ok(kept)
}

/// Removes the originals of the files that are kept in `lost/`.
pub(super) fn remove_originals(
    disk: &dyn Disk,
    directory: &Path,
    files: &[Quarantined],
) -> Result<()> {
    // Installing the new manifest has already replaced `CURRENT`.
    let is_replaced = |file: &&Quarantined| file.path.ends_with(CURRENT);
    for Quarantined { path, .. } in files.iter().filter(|file| !is_replaced(file)) {
        match disk.remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(Error::io("remove", path, error));
            }
            _ => {}
        }
    }
    sync_dir(disk, directory)
}

fn keep_one(disk: &dyn Disk, lost: &Path, file: &Quarantined) -> Result<Option<PathBuf>> {
    let name = file.path.file_name().unwrap_or_default().to_string_lossy();
    let names = (0..).map(|n| match n {
        0 => lost.join(&*name),
        n => lost.join(format!("{name}.{n}")),
    });
    for to in names {
        let kept = if file.link {
            disk.hard_link(&file.path, &to)
        } else {
            copy(disk, &file.path, &to)
        };
        match kept {
            Ok(()) => return Ok(Some(to)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            // An earlier repair used this name.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(Error::io("keep a copy of", &file.path, error)),
        }
    }
    Ok(None)
}

/// Copies a file durably, writing zeros for the parts that cannot be read.
fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, OpenMode::Read)?;
    let target = disk.open(to, OpenMode::CreateNew)?;
    let len = source.len()?;
    let mut piece = vec![0; PIECE_LEN];
    let mut at = 0;
    while at < len {
        piece.fill(0);
        let read = source.read_at(&mut piece, at).unwrap_or(PIECE_LEN);
        let rest = usize::try_from(len - at).unwrap_or(PIECE_LEN);
        target.write_at(&piece[..read.max(1).min(rest)], at)?;
        at += PIECE_LEN as u64;
    }
    target.sync()
}

fn sync_dir(disk: &dyn Disk, directory: &Path) -> Result<()> {
    disk.sync_dir(directory)
        .map_err(|error| Error::io("sync", directory, error))
}
