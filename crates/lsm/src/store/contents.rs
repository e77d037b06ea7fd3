//! The contents of an open store: the manifest on disk and the keyspaces in memory.
//!
//! Only the `install` module changes them, and its invariants apply.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::files::FileNumbers;
use crate::manifest::{FileMeta, LiveFile, Manifest, ObsoleteFiles};
use crate::store::keyspaces::Keyspaces;
use crate::util::locks::lock;

pub(crate) struct Contents {
    manifest: Arc<Mutex<Manifest>>,
    /// The manifest's file number counter, usable while the manifest is locked for a sync.
    pub(crate) numbers: Arc<FileNumbers>,
    pub(crate) keyspaces: Keyspaces,
    /// Files that have left the store but are not deleted yet.
    pub(crate) obsolete: Arc<ObsoleteFiles>,
}

impl Contents {
    pub(crate) fn new(
        manifest: Arc<Mutex<Manifest>>,
        keyspaces: Keyspaces,
        obsolete: Arc<ObsoleteFiles>,
    ) -> Self {
        let numbers = Arc::clone(lock(&manifest).numbers());
        Self {
            manifest,
            numbers,
            keyspaces,
            obsolete,
        }
    }

    /// Locks the manifest. Only the holder of this lock may change the store's contents.
    pub(super) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        lock(&self.manifest)
    }

    /// Wraps a new file so that versions can refer to it.
    pub(crate) fn live<M: FileMeta>(&self, meta: M) -> Arc<LiveFile<M>> {
        LiveFile::new(Arc::new(meta), Arc::clone(&self.obsolete))
    }
}
