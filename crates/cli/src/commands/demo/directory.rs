//! The directory of a demo cluster. It holds a directory `nK` for each node, and an empty file
//! `nK.removed` for each node that has been removed.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use ringwood_cli_core::outcome::UsageError;

use super::NODES_MAX;

/// A directory that no other demo cluster is using.
pub(super) struct Directory {
    path: PathBuf,
    /// Whether the directory is deleted at shutdown, because `--dir` was not given.
    is_temporary: bool,
    _lock: File,
}

impl Directory {
    /// Creates and locks the given directory, or else a temporary one.
    ///
    /// # Errors
    /// [`UsageError`] if another demo cluster is using it, or an I/O error if it cannot be opened.
    pub(super) fn open(given: Option<&Path>, base_port: u16) -> Result<Self> {
        let temporary = || {
            let name = format!("ringwood-demo-{base_port}-{}", std::process::id());
            std::env::temp_dir().join(name)
        };
        let path = given.map_or_else(temporary, Path::to_owned);
        let lock = std::fs::create_dir_all(&path).and_then(|()| File::open(&path));
        let lock = lock.with_context(|| format!("cannot create or open {}", path.display()))?;
        // Some file systems cannot lock a directory. Each node's own lock still protects its data.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            let what = format!("another demo cluster is using {}", path.display());
            let help = "stop it, or choose another directory with --dir";
            return Err(UsageError::new(what).with_help(help).into());
        }
        Ok(Self {
            // Make the path independent of the working directory.
            path: std::path::absolute(path)?,
            is_temporary: given.is_none(),
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of one node.
    pub(super) fn node(&self, number: u16) -> PathBuf {
        self.path.join(format!("n{number}"))
    }

    /// Returns the numbers of the nodes that have a directory, and of those among the first
    /// `count` that were never removed.
    pub(super) fn nodes_to_start(&self, count: usize) -> BTreeSet<u16> {
        let is_wanted = |number| usize::from(number) <= count && !self.removal(number).exists();
        (1..=NODES_MAX)
            .filter(|&number| self.node(number).is_dir() || is_wanted(number))
            .collect()
    }

    /// Deletes a node's directory, and keeps a restart from creating the node again.
    pub(super) fn remove_node(&self, number: u16) -> Result<()> {
        let removal = self.removal(number);
        File::create(&removal).with_context(|| format!("cannot create {}", removal.display()))?;
        delete(&self.node(number))
    }

    /// Releases the directory, and deletes it if it is temporary.
    pub(super) fn close(self) -> Result<()> {
        if self.is_temporary {
            delete(&self.path)?;
        }
        Ok(())
    }

    fn removal(&self, number: u16) -> PathBuf {
        self.node(number).with_extension("removed")
    }
}

/// Deletes a directory and its contents.
pub(super) fn delete(dir: &Path) -> Result<()> {
    std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))
}
