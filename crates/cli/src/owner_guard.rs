//! Keeps a data directory usable for its owner when root runs an offline command on it.
//!
//! Opening a store creates files. After `sudo ringwood repair`, they would belong to root, and a node
//! that runs as its own user could not start.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::os::unix::fs::{DirEntryExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use ringwood_cli_core::ui::output;

/// When it is dropped, gives root's new entries in a directory to the owner of that directory.
pub(crate) struct OwnerGuard {
    directory: PathBuf,
    /// The paths and inode numbers of the entries that belonged to root before.
    earlier: BTreeSet<(PathBuf, u64)>,
    user: u32,
    group: u32,
}

impl OwnerGuard {
    /// Returns `None` unless this process runs as root and the directory belongs to another user.
    pub(crate) fn new(directory: &Path) -> Option<Self> {
        let owner = fs::metadata(directory).ok()?;
        (rustix::process::geteuid().is_root() && owner.uid() != 0).then(|| Self {
            directory: directory.to_owned(),
            earlier: entries_of_root(directory),
            user: owner.uid(),
            group: owner.gid(),
        })
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        for (path, _) in entries_of_root(&self.directory).difference(&self.earlier) {
            if let Err(error) = lchown(path, Some(self.user), Some(self.group)) {
                output::diagnostic(format_args!(
                    "warning: cannot give {} to the owner of the data directory: {error}",
                    path.display()
                ));
            }
        }
    }
}

fn entries_of_root(directory: &Path) -> BTreeSet<(PathBuf, u64)> {
    let is_of_root = |entry: &DirEntry| entry.metadata().is_ok_and(|found| found.uid() == 0);
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    (entries
        .filter(is_of_root)
        .map(|one| (one.path(), one.ino())))
    .collect()
}
