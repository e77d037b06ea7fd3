//! What an open store consists of: on the disk, as the manifest says, and in memory, as readers see it.
//!
//! It changes in `install` only, under whose invariants it stands.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::files::FileNumbers;
use crate::manifest::{FileMeta, LiveFile, Manifest, ObsoleteFiles};
use crate::store::keyspaces::Keyspaces;
use crate::util::locks::lock;

pub(crate) struct Contents {
    manifest: Arc<Mutex<Manifest>>,
    /// The manifest's own, to be had while it is held for a sync.
    pub(crate) numbers: Arc<FileNumbers>,
    pub(crate) keyspaces: Keyspaces,
    /// What was part of it, and is still on the disk.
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

    /// Its holder decides what the store consists of.
    pub(super) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        lock(&self.manifest)
    }

    /// A new file, to be put into versions.
    pub(crate) fn live<M: FileMeta>(&self, meta: M) -> Arc<LiveFile<M>> {
        LiveFile::new(Arc::new(meta), Arc::clone(&self.obsolete))
    }
}
