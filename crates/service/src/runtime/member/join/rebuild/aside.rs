//! Moves a damaged store into a subdirectory of its data directory, which may be a mount point.
//!
//! The files first go to `damaged-partial`, which then gets its number. A start that finds that
//! directory completes the move, so half a store is never opened.

use std::io;
use std::path::PathBuf;

use ringwood_lsm::{Options, is_store_file};

pub(super) const PREFIX: &str = "damaged-";
const PARTIAL: &str = "damaged-partial";
/// With this many damaged stores on it, a disk is not worth another rebuild.
const STORES_MAX: usize = 2;

/// Returns the number of stores that have been set aside.
pub(super) fn count(Options { disk, path, .. }: &Options) -> io::Result<usize> {
    Ok(disk
        .read_dir(path)?
        .iter()
        .filter(|one| one.name.starts_with(PREFIX))
        .count())
}

/// Checks that the disk can take a second store beside the damaged one.
pub(super) fn check_room(options @ Options { disk, path, .. }: &Options) -> Result<(), String> {
    let entries = disk.read_dir(path).map_err(|error| error.to_string())?;
    if count(options).is_ok_and(|count| count >= STORES_MAX) {
        return Err(format!(
            "it has set {STORES_MAX} damaged stores aside before, so its disk should be replaced"
        ));
    }
    let needed: u64 = entries
        .iter()
        .filter(|one| is_store_file(&one.name))
        .map(|one| one.len)
        .sum();
    match disk.available_space(path).is_ok_and(|free| free < needed) {
        true => Err(format!(
            "a second copy of its data needs {} MiB of free disk space",
            needed >> 20
        )),
        false => Ok(()),
    }
}

pub(super) fn resume(options: &Options) -> io::Result<()> {
    match options.disk.read_dir(&options.path.join(PARTIAL)) {
        Ok(_) => move_store(options).map(drop),
        Err(_) => Ok(()),
    }
}

pub(super) fn move_store(Options { disk, path, .. }: &Options) -> io::Result<PathBuf> {
    let (lock, partial) = (disk.lock(&path.join("LOCK"))?, path.join(PARTIAL));
    disk.create_dir_all(&partial)?;
    disk.sync_dir(path)?;
    let names = Vec::from_iter(disk.read_dir(path)?.into_iter().map(|entry| entry.name));
    for name in &names {
        if is_store_file(name) || name == "lost" {
            disk.rename(&path.join(name), &partial.join(name))?;
        } else if name == "RESERVE" {
            disk.remove_file(&path.join(name))?;
        }
    }
    // The note describes the old log.
    lock.note(0);
    disk.sync_dir(&partial)?;
    disk.sync_dir(path)?;
    let last = names
        .iter()
        .filter_map(|name| name.strip_prefix(PREFIX)?.parse::<u64>().ok())
        .max();
    let complete = path.join(format!("{PREFIX}{}", last.unwrap_or(0).saturating_add(1)));
    disk.rename(&partial, &complete)?;
    disk.sync_dir(path).map(|()| complete)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn interrupted_move_is_completed_and_a_third_rebuild_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (path, options) = (directory.path(), Options::new(directory.path()));
        fs::create_dir(path.join(PARTIAL)).unwrap();
        for name in ["damaged-partial/CURRENT", "000007.sst", "notes.txt"] {
            options
                .disk
                .open(&path.join(name), ringwood_env::OpenMode::CreateNew)
                .unwrap();
        }
        resume(&options).unwrap();
        for name in ["damaged-1/CURRENT", "damaged-1/000007.sst", "notes.txt"] {
            assert!(path.join(name).exists(), "{name}");
        }
        resume(&options).unwrap();
        assert_eq!(check_room(&options), Ok(()));
        assert_eq!(move_store(&options).unwrap(), path.join("damaged-2"));
        assert!(
            check_room(&options)
                .unwrap_err()
                .contains("should be replaced")
        );
    }
}
