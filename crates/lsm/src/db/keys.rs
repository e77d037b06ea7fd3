//! The methods of [`Db`] that manage the keys of an encrypted store.

use ringwood_env::encryption::Key;

use super::Db;
use crate::error::Result;
use crate::store::rotation::{EncryptionStatus, Rotation};

impl Db {
    /// Returns the ids of the store's keys and the progress of a rewrite, or `None` if the store is
    /// not encrypted. This performs no I/O.
    #[must_use]
    pub fn encryption_status(&self) -> Option<EncryptionStatus> {
        self.inner.store.rotation.as_ref().map(Rotation::status)
    }

    /// Makes `key` the master key, atomically and durably. This rewrites one small file.
    ///
    /// Save `key` first. Existing checkpoints keep the master key that they were created with.
    /// Passing the current key writes the file `KEYRING` again, which repairs it.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown), either key may be the master
    /// key, and the store accepts no writes. Reopen it with both keys; see
    /// [`Encryption::previous_key`](crate::Encryption::previous_key). Any other error changes
    /// nothing: [`Error::Encryption`](crate::Error::Encryption) if the store is not encrypted,
    /// [`Error::Io`](crate::Error::Io), or an error of [`Db::sync`].
    pub fn rotate_master_key(&self, key: &Key) -> Result<()> {
        self.inner.store.rotate_master_key(key)
    }

    /// Switches to a new data key, durably, and starts to rewrite all files with it.
    ///
    /// The rewrite runs in the background and resumes after a restart. It ends by dropping the old
    /// key, along with the old log segments that were retained for change feeds.
    /// [`Db::encryption_status`] reports its progress.
    ///
    /// # Errors
    /// See [`Db::rotate_master_key`]. Also [`Error::Encryption`](crate::Error::Encryption) if the
    /// previous rewrite is not complete.
    pub fn rotate_data_key(&self) -> Result<()> {
        self.inner.store.rotate_data_key()
    }

    /// Waits until all files are encrypted with the current data key. In a store without threads,
    /// this runs the necessary jobs.
    ///
    /// # Errors
    /// [`Error::Encryption`](crate::Error::Encryption) if the store is not encrypted;
    /// an error of [`Db::flush`] if a step fails, for example for lack of space for the copy of a
    /// file. The rewrite continues when the cause is fixed.
    pub fn wait_for_rewrite(&self) -> Result<()> {
        self.inner.store.wait_for_rewrite()
    }
}
