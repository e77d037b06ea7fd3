//! Keeps the master key of the store in step with the key file.
//!
//! The node switches to the first key of the file on its own, but only while the file also contains
//! the key in use. The store then opens with that file before, during and after the switch, so a
//! crash at any moment is harmless. A file that lacks the key in use may be a mistake, such as a
//! secret that a deployment tool has generated again. The node reports it, and switches only at an
//! operator's request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringwood_api::json::{EncryptionState, RewriteState};
use ringwood_lsm::{Db, KeyId};
use ringwood_node::NodeError;

use super::{KeyFile, Keys, invalid_key_file};
use crate::error::Result;

/// The file with the master keys, and the result of its latest check.
pub struct MasterKeyFile {
    file: Arc<dyn KeyFile>,
    /// Orders the checks, so that an earlier content of the file never replaces a later one.
    checking: Mutex<()>,
    problem: Mutex<Option<Problem>>,
}

/// The reason why the store does not use the first key of the file.
#[derive(Clone, PartialEq, Eq)]
struct Problem {
    message: String,
    /// Whether the file still opens the store.
    is_usable: bool,
}

impl MasterKeyFile {
    pub(crate) fn new(file: Arc<dyn KeyFile>) -> Self {
        Self {
            file,
            checking: Mutex::default(),
            problem: Mutex::default(),
        }
    }

    /// Reads the file, and switches to its first key if that is safe. This blocks on the disk.
    pub fn follow(&self, db: &Db) {
        let _checking = lock(&self.checking);
        self.record(self.check(db).err());
    }

    /// Switches to the first key of the file, even if the file lacks the key in use. This blocks on
    /// the disk.
    ///
    /// # Errors
    /// `KEY_FILE_INVALID` if the file cannot be read, or the engine's error if the switch fails.
    pub fn rotate(&self, db: &Db) -> Result<()> {
        let _checking = lock(&self.checking);
        let keys = self.file.read_durably();
        switch(db, &keys.map_err(|why| invalid_key_file(&why))?)?;
        self.record(None);
        Ok(())
    }

    /// Describes the encryption of a store, or returns `None` if it is plain.
    pub fn describe(file: Option<&Self>, db: &Db) -> Option<EncryptionState> {
        let status = db.encryption_status()?;
        let problem = file.and_then(|file| lock(&file.problem).clone());
        Some(EncryptionState {
            master_key: status.master_key.to_string(),
            data_key: status.data_key.to_string(),
            key_file_usable: problem.as_ref().is_none_or(|problem| problem.is_usable),
            problem: problem.map(|problem| problem.message),
            rewrite: status.rewrite.map(|rewrite| RewriteState {
                has_plain_files: rewrite.has_plain_files,
                files: rewrite.files,
                files_done: rewrite.files_done,
                bytes: rewrite.bytes,
                bytes_done: rewrite.bytes_done,
                problem: rewrite.obstacle.map(|error| error.to_string()),
            }),
        })
    }

    fn check(&self, db: &Db) -> Result<(), Problem> {
        let Some(in_use) = key_in_use(db) else {
            return Ok(());
        };
        if self.usable(self.file.read(), in_use)?.current().id() == in_use {
            return Ok(());
        }
        let keys = self.usable(self.file.read_durably(), in_use)?;
        switch(db, &keys).map_err(|error| Problem {
            message: format!(
                "cannot switch to the master key {}: {error}",
                keys.current().id()
            ),
            is_usable: true,
        })
    }

    /// Returns the keys of the file, unless the node could not start with them.
    fn usable(&self, read: Result<Keys, String>, in_use: KeyId) -> Result<Keys, Problem> {
        let message = match read {
            Ok(keys) if keys.find(in_use).is_some() => return Ok(keys),
            Ok(_) => format!(
                "the key file {} does not contain the master key {in_use}, which is in use",
                self.file
            ),
            Err(why) => invalid_key_file(&why).to_string(),
        };
        Err(Problem {
            message,
            is_usable: false,
        })
    }

    /// Stores the result of a check, and logs it if it has changed.
    fn record(&self, problem: Option<Problem>) {
        let before = std::mem::replace(&mut *lock(&self.problem), problem.clone());
        match problem {
            _ if problem == before => {}
            Some(Problem {
                message,
                is_usable: false,
            }) => tracing::error!(
                "{message}. The node keeps running, but could not start again. Restore the file, or \
                 run `ringwood encryption rotate-master-key` to switch to its first key"
            ),
            Some(Problem { message, .. }) => tracing::warn!("{message}; the node keeps trying"),
            None => {
                tracing::info!(file = %self.file, "the node uses the first key of its key file")
            }
        }
    }
}

fn switch(db: &Db, keys: &Keys) -> Result<(), NodeError> {
    let key = keys.current();
    if key_in_use(db) != Some(key.id()) {
        db.rotate_master_key(key)?;
    }
    Ok(())
}

fn key_in_use(db: &Db) -> Option<KeyId> {
    db.encryption_status().map(|status| status.master_key)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
