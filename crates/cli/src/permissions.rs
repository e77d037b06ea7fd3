//! Closes an existing data directory to the other users of the machine.
//!
//! The engine creates private files and directories. An operator, a container runtime or a release
//! before 0.20.0 may have left the directory and its files open to all users.
//!
//! Only an entry that is open to all users changes, because access for a group alone is a deliberate
//! choice. The files change too, for two reasons. The directory may belong to another user, like a
//! Kubernetes volume with `fsGroup`. And earlier checkpoints have hard links to the same files.

use std::fs::{self, DirEntry, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::process::geteuid;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
/// Marks a directory that a group shares. Kubernetes changes all files again if that group loses access.
const SET_GROUP_ID: u32 = 0o2000;
/// Marks a directory that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Closes `directory` and its entries, as far as they belong to this user. Returns a warning if all users
/// can still access a file of the store.
pub(crate) fn close_data_dir(directory: &Path) -> Option<String> {
    // The store reports a directory that it cannot read, and creates a missing one.
    let found = fs::metadata(directory).ok()?;
    let is_shared = found.mode() & STICKY != 0;
    let is_closed = !is_shared && close(directory, &found);
    let mut exposed = None;
    for entry in fs::read_dir(directory).ok()?.flatten() {
        if (is_of_store(&entry) || !is_shared)
            && let Ok(found) = entry.metadata()
            && !found.is_symlink()
            && !close(&entry.path(), &found)
            && is_of_store(&entry)
        {
            exposed = Some(entry.path());
        }
    }
    let file = exposed.filter(|_| !is_closed)?;
    Some(format!(
        "all users of this machine can access {}, and this user cannot change that; run `chmod o= {}`",
        file.display(),
        directory.display()
    ))
}

fn is_of_store(entry: &DirEntry) -> bool {
    (entry.file_name().to_str()).is_some_and(ringwood_lsm::is_store_file)
}

/// Closes one file or directory if it belongs to this user. Returns whether it is closed.
fn close(path: &Path, found: &Metadata) -> bool {
    if found.mode() & OTHERS == 0 {
        return true;
    }
    let is_of_group = found.is_dir() && found.mode() & SET_GROUP_ID != 0;
    let removed = if is_of_group { OTHERS } else { GROUP | OTHERS };
    found.uid() == geteuid().as_raw()
        && fs::set_permissions(path, Permissions::from_mode(found.mode() & !removed)).is_ok()
}
