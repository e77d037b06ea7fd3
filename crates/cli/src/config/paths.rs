//! Expands `~` in paths that no shell has seen, such as those in a file or after `--flag=`.
//!
//! A path that already works in its literal form keeps that meaning. Otherwise a node that has
//! stored its data in a directory named `~` would start with an empty one.

use std::fs;
use std::path::{Path, PathBuf};

/// The lock file of a data directory. An aborted start leaves it in an unused directory.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// Replaces a leading `~` with the home directory, unless the literal path exists.
pub(crate) fn expand(path: &Path) -> PathBuf {
    let expanded = in_home(path).filter(|_| !path.exists());
    expanded.unwrap_or_else(|| path.to_owned())
}

/// Expands the path of the data directory. Also returns a warning if the literal path is kept.
///
/// # Errors
/// If the path is empty, or has shell syntax that cannot be expanded.
pub(super) fn data_dir(path: &Path) -> Result<(PathBuf, Option<String>), String> {
    let text = path.to_string_lossy();
    if text.is_empty() {
        return Err("the path is empty; name a directory".to_owned());
    }
    if !text.starts_with(['~', '$']) && !text.contains("${") {
        return Ok((path.to_owned(), None));
    }
    if holds_store(path) {
        let literal = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let warning = format!(
            "{text:?} is not expanded, because {literal:?} already holds a store. To end this \
             warning, stop the node and move that directory, or give its absolute path"
        );
        return Ok((path.to_owned(), Some(warning)));
    }
    let expanded = in_home(path).filter(|_| !text.contains("${"));
    expanded.map(|path| (path, None)).ok_or_else(|| {
        format!(
            "cannot expand {text:?}; use an absolute path. Only a leading `~/` is replaced, and \
             only if the user has a home directory"
        )
    })
}

/// Returns whether a directory contains a store, complete or not.
pub(super) fn holds_store(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| ringwood_lsm::is_store_file(&entry.file_name().to_string_lossy()))
}

fn in_home(path: &Path) -> Option<PathBuf> {
    let below = path.strip_prefix("~").ok()?;
    let home = std::env::home_dir().filter(|home| home.is_absolute())?;
    Some(home.join(below))
}
