//! Key rotation in an open store, and the state of the rewrite that retires the old data key.
//!
//! `background::rewrite` performs the rewrite. Every change of the keyring holds the manifest's
//! lock, which serializes the changes and ends them when the store closes.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use ringwood_env::encryption::{Key, KeyId};

use super::Store;
use crate::encryption::{DataKeys, Encryption, FileCopy, Keyring, Retiring};
use crate::error::{EncryptionProblem, Error, Result};
use crate::files::FileNumber;
use crate::manifest::Manifest;
use crate::util::locks::lock;

/// The keys of an encrypted store; see [`Db::encryption_status`](crate::Db::encryption_status).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EncryptionStatus {
    /// The id of the master key, which opens the store.
    pub master_key: KeyId,
    /// The id of the data key, which encrypts new data.
    pub data_key: KeyId,
    /// The unfinished rewrite, or `None` if all files are encrypted with `data_key`.
    pub rewrite: Option<RewriteProgress>,
}

/// The progress of the rewrite that encrypts a store in place or retires its old data key.
///
/// The figures cover tables, value logs and the files in `lost/`. They are 0 until the log has been
/// replaced. After a restart they start again, and quickly pass the files that are already done.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RewriteProgress {
    /// Whether the store is being encrypted in place, so that plain files may remain.
    pub has_plain_files: bool,
    /// Number of files to examine.
    pub files: u64,
    /// Number of those files that are done.
    pub files_done: u64,
    /// Size of the files to examine, in bytes.
    pub bytes: u64,
    /// Bytes that are done.
    pub bytes_done: u64,
    /// The reason why the last step failed, such as a lack of disk space. The rewrite retries.
    pub obstacle: Option<Error>,
}

/// The keys of an open store, and their rotation.
pub(crate) struct Rotation {
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) rate: Option<NonZero<u64>>,
    /// Never locked during I/O, because the scheduler reads it.
    pub(crate) rewrite: Mutex<Option<Rewrite>>,
    /// Locked by the job that runs a step.
    pub(crate) files: Mutex<Files>,
    /// Held to replace, remove or link a table or value log. A rewrite could otherwise bring back a
    /// file that has just been removed.
    names: Mutex<()>,
    /// Each running checkpoint holds a clone, because its files may need the old key.
    checkpoints: Arc<()>,
}

/// An unfinished rewrite.
pub(crate) struct Rewrite {
    /// Files from this number on hold no byte that was written without the active key.
    pub(crate) first_new: FileNumber,
    /// Alive while a table or value log is being written with the old key.
    pub(crate) old_writers: Weak<()>,
    pub(crate) is_listed: bool,
    pub(crate) progress: RewriteProgress,
}

/// The immutable files that a rewrite has yet to examine.
#[derive(Default)]
pub(crate) struct Files {
    /// Paths with their sizes.
    pub(crate) waiting: VecDeque<(PathBuf, u64)>,
    /// The copy of the first waiting file.
    pub(crate) copy: Option<FileCopy>,
    /// The monotonic time at which the rate limit has paid for all copied bytes.
    pub(crate) paid_at: Duration,
}

impl Rotation {
    /// Resumes the rewrite if the keyring has an unfinished one. No segment below `first_new` may be
    /// recycled in that case.
    pub(crate) fn new(keyring: Arc<Keyring>, options: &Encryption, first_new: FileNumber) -> Self {
        let rewrite = Rewrite::new(&keyring.data_keys(), first_new, Weak::new());
        Self {
            keyring,
            rate: options.rewrite_rate,
            rewrite: Mutex::new(rewrite),
            files: Mutex::default(),
            names: Mutex::default(),
            checkpoints: Arc::default(),
        }
    }

    /// Keeps the old data key in the keyring until the result is dropped.
    pub(crate) fn keep_old_key(&self) -> Arc<()> {
        Arc::clone(&self.checkpoints)
    }

    pub(crate) fn is_old_key_kept(&self) -> bool {
        Arc::strong_count(&self.checkpoints) > 1
    }

    pub(crate) fn status(&self) -> EncryptionStatus {
        let rewrite = lock(&self.rewrite);
        EncryptionStatus {
            master_key: self.keyring.master().id(),
            data_key: self.keyring.data_keys().active.id(),
            rewrite: rewrite.as_ref().map(|rewrite| rewrite.progress.clone()),
        }
    }
}

impl Rewrite {
    fn new(keys: &DataKeys, first_new: FileNumber, old_writers: Weak<()>) -> Option<Self> {
        keys.retiring.is_some().then(|| Self {
            first_new,
            old_writers,
            is_listed: false,
            progress: RewriteProgress {
                has_plain_files: keys.accepts_plain(),
                ..RewriteProgress::default()
            },
        })
    }
}

impl Store {
    /// Wraps the data keys with another master key.
    pub(crate) fn rotate_master_key(&self, master: &Key) -> Result<()> {
        let keyring = &self.rotation()?.keyring;
        let manifest = self.manifest();
        self.change_keys(&manifest, master.clone(), keyring.data_keys())?;
        tracing::info!(master_key = %master.id(), "rotated the master key");
        Ok(())
    }

    /// Makes a new data key the active one, and starts the rewrite that retires the old one.
    pub(crate) fn rotate_data_key(&self) -> Result<()> {
        let rotation = self.rotation()?;
        let manifest = self.manifest();
        let (master, old) = (rotation.keyring.master(), rotation.keyring.data_keys());
        if old.retiring.is_some() {
            let problem = EncryptionProblem::RewriteInProgress;
            return Err(Error::encryption(&self.options.path, problem));
        }
        let keys = DataKeys {
            active: master.generate_data_key(),
            retiring: Some(Retiring::Key(old.active)),
        };
        let old_writers = self.change_keys(&manifest, master, keys.clone())?;
        // ORDER: after the change, so that every later segment gets the new key.
        let first_new = self.stop_recycling_segments();
        *lock(&rotation.rewrite) = Rewrite::new(&keys, first_new, old_writers);
        drop(manifest);
        tracing::info!(data_key = %keys.active.id(), "rotated the data key; rewriting all files");
        self.jobs.wake();
        Ok(())
    }

    /// See [`Keyring::change`]. If the outcome is unknown, the store accepts no more writes.
    pub(crate) fn change_keys(
        &self,
        _locked: &MutexGuard<'_, Manifest>,
        master: Key,
        data: DataKeys,
    ) -> Result<Weak<()>> {
        self.check_writable()?;
        let (keyring, directory) = (&self.rotation()?.keyring, &self.options.path);
        let changed = keyring.change(&*self.disk, directory, master, data);
        if let Err(Error::OutcomeUnknown { cause }) = &changed {
            let why = io::Error::other(cause.to_string());
            self.disk.mark_failed("change the keys", directory, &why);
        }
        changed
    }

    pub(crate) fn rotation(&self) -> Result<&Rotation> {
        let plain = || Error::encryption(&self.options.path, EncryptionProblem::NotEncrypted);
        self.rotation.as_ref().ok_or_else(plain)
    }

    /// Keeps a rewrite from replacing any file until the result is dropped.
    pub(crate) fn hold_file_names(&self) -> Option<MutexGuard<'_, ()>> {
        self.rotation.as_ref().map(|rotation| lock(&rotation.names))
    }
}
