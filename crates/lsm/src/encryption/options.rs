//! [`Encryption`]: the master key of a store, and the options that go with it.

use std::num::NonZero;
use std::sync::Arc;

use ringwood_env::Disk;
use ringwood_env::encryption::Key;

use super::attached::{Attachment, attach, attached};
use crate::options::Options;

/// The options of an encrypted store. Pass them to [`Options::encrypted`].
///
/// Creating an [`EncryptionKey`](crate::EncryptionKey) needs the Cargo feature `encryption`.
///
/// ```
/// use ringwood_lsm::{Db, Encryption, EncryptionKey, Options};
///
/// # fn main() -> ringwood_lsm::Result<()> {
/// # let directory = tempfile::tempdir().unwrap();
/// let key = EncryptionKey::generate(); // save `key.expose()` outside the store's directory
/// let db = Db::open(Options::new(directory.path()).encrypted(Encryption::new(key)))?;
/// db.rotate_data_key()?;
/// db.wait_for_rewrite()?;
/// db.close()?;
///
/// assert!(Db::open(Options::new(directory.path())).is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Encryption {
    pub(crate) master: Key,
    previous: Vec<Key>,
    pub(crate) encrypts_existing: bool,
    pub(crate) rewrite_rate: Option<NonZero<u64>>,
}

impl Encryption {
    /// Returns the default options for this master key. Without the key, the store's data is lost.
    #[must_use]
    pub fn new(master_key: Key) -> Self {
        Self {
            master: master_key,
            previous: Vec::new(),
            encrypts_existing: false,
            rewrite_rate: NonZero::new(64 << 20),
        }
    }

    /// Also accepts a store whose master key is `key`. Opening such a store for writing rotates it
    /// to the new master key, unless the disk is full; see
    /// [`Db::encryption_status`](crate::Db::encryption_status). This method can be called repeatedly.
    #[must_use]
    pub fn previous_key(mut self, key: Key) -> Self {
        self.previous.push(key);
        self
    }

    /// Sets whether a store that is not encrypted is accepted. Opening it for writing starts to
    /// encrypt it in place, which cannot be undone.
    ///
    /// The store is usable meanwhile. An interrupted conversion resumes regardless of this option.
    ///
    /// Default: `false`.
    #[must_use]
    pub fn encrypt_existing(mut self, encrypt: bool) -> Self {
        self.encrypts_existing = encrypt;
        self
    }

    /// Limits the rate at which a conversion or a rotation of the data key rewrites files, in bytes
    /// per second. `None` removes the limit, and 0 is treated as 1. A store without threads has no
    /// limit, because its caller schedules the jobs.
    ///
    /// Default: 64 MiB/s.
    #[must_use]
    pub fn rewrite_rate(mut self, bytes_per_second: Option<u64>) -> Self {
        self.rewrite_rate = bytes_per_second.and_then(|rate| NonZero::new(rate.max(1)));
        self
    }

    /// Returns the master key, followed by the previous ones.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.master).chain(&self.previous)
    }
}

impl Options {
    /// Returns these options for an encrypted store.
    ///
    /// The key is attached to [`Options::disk`], so set that field first. Files that the caller
    /// writes through the disk are not encrypted.
    #[must_use]
    pub fn encrypted(self, encryption: Encryption) -> Self {
        let disk = Arc::clone(locked(&*self.disk).map_or(&self.disk, |locked| &locked.disk));
        Self {
            disk: attach(Arc::clone(&disk), Locked { disk, encryption }),
            ..self
        }
    }

    /// Returns the value that was passed to [`Options::encrypted`], if any.
    #[must_use]
    pub fn encryption(&self) -> Option<&Encryption> {
        locked(&*self.disk).map(|locked| &locked.encryption)
    }
}

/// The attachment of a disk whose store has not been unlocked yet.
#[derive(Debug)]
pub(crate) struct Locked {
    /// The disk without this attachment.
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) encryption: Encryption,
}

impl Attachment for Locked {
    const ALLOWS_STORE_FILES: bool = false;
}

/// The options that [`Options::encrypted`] has attached to `disk`, if any.
pub(crate) fn locked(disk: &dyn Disk) -> Option<&Locked> {
    attached(disk)
}
