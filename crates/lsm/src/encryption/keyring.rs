//! [`Keyring`]: the keys of an unlocked store.

use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use ringwood_env::Disk;
use ringwood_env::encryption::{Key, Sealer};

use super::attached::{Attachment, attached};
use super::data_keys::DataKeys;
use super::keyring_file;
use crate::error::Result;
use crate::util::locks::lock;

/// The master key and the data keys of a store. It is attached to the store's disk.
///
/// The owner must not run two changes at once.
#[derive(Debug)]
pub(crate) struct Keyring(Mutex<State>);

#[derive(Debug)]
struct State {
    master: Key,
    data: DataKeys,
    /// Each writer of a table or value log with the active key holds a clone.
    writers: Arc<()>,
}

impl Attachment for Arc<Keyring> {
    const ALLOWS_STORE_FILES: bool = true;
}

/// The keyring of the store on `disk`, or `None` if the store is not encrypted.
pub(crate) fn keyring_of(disk: &dyn Disk) -> Option<&Arc<Keyring>> {
    attached(disk)
}

/// The current data keys of the store on `disk`, or `None` if the store is not encrypted.
pub(crate) fn data_keys_of(disk: &dyn Disk) -> Option<DataKeys> {
    keyring_of(disk).map(|keyring| keyring.data_keys())
}

impl Keyring {
    pub(crate) fn new(master: Key, data: DataKeys) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            master,
            data,
            writers: Arc::default(),
        })))
    }

    pub(crate) fn master(&self) -> Key {
        lock(&self.0).master.clone()
    }

    pub(crate) fn data_keys(&self) -> DataKeys {
        lock(&self.0).data.clone()
    }

    /// Starts a file with the active key. The writer must keep the lease until the file is complete.
    pub(super) fn start_file(&self, context: &[u8]) -> (Sealer, Arc<()>) {
        let state = lock(&self.0);
        let (key, lease) = (state.data.active.clone(), Arc::clone(&state.writers));
        drop(state);
        (Sealer::new(&key, context), lease)
    }

    /// Stores the current keys in `directory`, durably and atomically.
    pub(crate) fn save(&self, disk: &dyn Disk, directory: &Path) -> Result<()> {
        keyring_file::write(disk, directory, &self.master(), &self.data_keys())
    }

    /// Stores other keys and then uses them (`crypt-1`). Returns a reference that stays alive while
    /// a file is being written with a data key that this call has replaced.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown), the file may have either set
    /// of keys. After any other error it is unchanged.
    pub(crate) fn change(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        master: Key,
        data: DataKeys,
    ) -> Result<Weak<()>> {
        debug_assert!(
            data.get(self.data_keys().active.id()).is_some(),
            "crypt-1: the key of the newest files stays in the keyring"
        );
        debug_assert!(
            !data.accepts_plain() || self.data_keys().accepts_plain(),
            "crypt-2: a finished conversion never accepts plain files again"
        );
        keyring_file::write(disk, directory, &master, &data)?;
        let mut state = lock(&self.0);
        let old_writers = match state.data.active == data.active {
            true => Weak::new(),
            false => Arc::downgrade(&std::mem::take(&mut state.writers)),
        };
        (state.master, state.data) = (master, data);
        Ok(old_writers)
    }
}
