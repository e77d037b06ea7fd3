//! The key files of a node: the master keys of its data directory, and the keys of its backups.
//!
//! The node only reads its key files, and reads them again while it runs. An operator rotates a key
//! by changing the file, which may therefore be a read-only mount. `master` applies such a change
//! to the store. A backup job reads the backup keys when it opens its target.

mod master;

use std::fmt;
use std::sync::Arc;

use ringwood_api::error::Code;
use ringwood_lsm::{EncryptionKey, KeyId};

use crate::error::{Result, ServiceError};

pub use master::MasterKeyFile;

/// The keys of one key file. There is at least one.
#[derive(Clone, Debug)]
pub struct Keys(Vec<EncryptionKey>);

impl Keys {
    /// Returns the list, or `None` if `keys` is empty.
    #[must_use]
    pub fn new(keys: Vec<EncryptionKey>) -> Option<Self> {
        (!keys.is_empty()).then_some(Self(keys))
    }

    /// Returns the first key, with which new data is protected.
    #[must_use]
    pub fn current(&self) -> &EncryptionKey {
        &self.0[0]
    }

    /// Returns all keys, in the order of the file.
    #[must_use]
    pub fn all(&self) -> &[EncryptionKey] {
        &self.0
    }

    /// Returns the key with this id.
    #[must_use]
    pub fn find(&self, id: KeyId) -> Option<&EncryptionKey> {
        self.0.iter().find(|key| key.id() == id)
    }
}

/// A file of keys. It displays as its path.
pub trait KeyFile: fmt::Debug + fmt::Display + Send + Sync {
    /// Reads the keys. This blocks on the disk.
    ///
    /// # Errors
    /// A message that names the file and the problem, and never quotes the file.
    fn read(&self) -> Result<Keys, String>;

    /// Like [`KeyFile::read`], and also makes the file durable. A key must survive a power failure
    /// before any data depends on it.
    ///
    /// # Errors
    /// As [`KeyFile::read`].
    fn read_durably(&self) -> Result<Keys, String>;
}

/// The key files with which a node was started.
#[derive(Clone, Debug, Default)]
pub struct KeyFiles {
    /// The master keys, if the data directory is encrypted.
    pub master: Option<Arc<dyn KeyFile>>,
    /// The backup keys, if backups are encrypted.
    pub backup: Option<Arc<dyn KeyFile>>,
}

/// Returns the error for a key file that cannot be read.
pub fn invalid_key_file(why: &str) -> ServiceError {
    ServiceError::new(
        Code::KeyFileInvalid,
        format!("cannot use the key file {why}"),
    )
}
