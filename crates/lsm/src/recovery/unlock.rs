//! Unlocks an encrypted store: exchanges the master key in the options for the store's keyring.
//!
//! Unlocking changes no file. The keyring is saved, or wrapped by a new master key, only after the
//! store has been read successfully.

use std::sync::Arc;

use ringwood_env::Disk;
use ringwood_env::encryption::KeyId;

use crate::encryption::{DataKeys, Encryption, Keyring, Retiring, attach, keyring_file, locked};
use crate::error::{Corruption, EncryptionProblem, Error, Result};
use crate::files::KEYRING;
use crate::manifest::Manifest;
use crate::options::Options;
use crate::space::reserve::Reserve;

/// Returns the id of the master key that the store in `options.path` needs, or `None` if there is
/// no encrypted store. This needs no key, and the store may be open.
///
/// # Errors
/// [`Error::Io`], [`Error::UnsupportedFormat`], or [`Error::Encryption`] if the file `KEYRING` is
/// missing or corrupt.
pub fn master_key_id(options: &Options) -> Result<Option<KeyId>> {
    if let Some(stored) = keyring_file::read(&*options.disk, &options.path)? {
        return Ok(Some(stored.master_id()));
    }
    match Manifest::read(&*options.disk, &options.path) {
        Err(error @ Error::Encryption { .. }) => Err(error),
        _ => Ok(None),
    }
}

/// The purpose for which a store is unlocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To open it for writing, which may create the store or start to encrypt it.
    Write,
    /// To read or repair it, which leaves the keys as they are.
    Inspect,
}

impl Purpose {
    pub(super) fn of(options: &Options) -> Self {
        match options.read_only {
            true => Self::Inspect,
            false => Self::Write,
        }
    }
}

/// A store whose files can be read.
pub(crate) struct Unlocked {
    /// The options, with the keyring attached to the disk if the store is encrypted.
    pub(crate) options: Options,
    /// A corrupt copy in the file `KEYRING`.
    pub(crate) damage: Option<Corruption>,
    pub(super) keyring: Option<(Arc<Keyring>, Encryption)>,
    /// Whether the keyring is new, so that the file `KEYRING` does not exist yet.
    is_unsaved: bool,
}

/// Unlocks the store of `options`. The caller holds the directory's lock.
///
/// If the options have no key, reading the manifest reports whether the store needs one.
pub(crate) fn unlock(options: &Options, purpose: Purpose) -> Result<Unlocked> {
    let mut unlocked = Unlocked {
        options: options.clone(),
        damage: None,
        keyring: None,
        is_unsaved: false,
    };
    let Some(locked) = locked(&*options.disk) else {
        return Ok(unlocked);
    };
    let (disk, encryption) = (&locked.disk, &locked.encryption);
    unlocked.options.disk = Arc::clone(disk);
    let keyring = match keyring_file::read(&**disk, &options.path)? {
        Some(stored) => {
            let master = encryption.keys().find(|key| key.id() == stored.master_id());
            let master = master.unwrap_or(&encryption.master);
            unlocked.damage.clone_from(&stored.damage);
            Keyring::new(master.clone(), stored.unwrap_keys(master)?)
        }
        None => {
            let retiring = existing_files(&unlocked.options, encryption)?;
            if purpose == Purpose::Inspect {
                return Ok(unlocked);
            }
            unlocked.is_unsaved = true;
            let active = encryption.master.generate_data_key();
            Keyring::new(encryption.master.clone(), DataKeys { active, retiring })
        }
    };
    unlocked.options.disk = attach(Arc::clone(disk), Arc::clone(&keyring));
    unlocked.keyring = Some((keyring, encryption.clone()));
    Ok(unlocked)
}

/// Returns `Plain` if a directory without a keyring has a store that may be encrypted in place, and
/// `None` if it has no store.
fn existing_files(options: &Options, encryption: &Encryption) -> Result<Option<Retiring>> {
    match Manifest::read(&*options.disk, &options.path) {
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error @ Error::Encryption { .. }) => Err(error),
        // The caller reads the manifest again, and handles any other error.
        _ if encryption.encrypts_existing => Ok(Some(Retiring::Plain)),
        Err(error) => Err(error),
        Ok(_) => Err(Error::encryption(
            &options.path,
            EncryptionProblem::NotEncrypted,
        )),
    }
}

impl Unlocked {
    /// Whether files with an old key, or with none, may remain.
    pub(super) fn needs_rewrite(&self) -> bool {
        let keyring = self.keyring.as_ref();
        keyring.is_some_and(|(keyring, _)| keyring.data_keys().retiring.is_some())
    }

    /// INVARIANT crypt-1: saves a new keyring.
    pub(super) fn save_keyring(&mut self, disk: &dyn Disk) -> Result<()> {
        if let Some((keyring, _)) = self.keyring.as_ref().filter(|_| self.is_unsaved) {
            keyring.save(disk, &self.options.path)?;
            self.is_unsaved = false;
        }
        Ok(())
    }

    /// Makes an existing store ready for encrypted writes, using the disk reserve if necessary.
    pub(super) fn prepare_writes(
        &mut self,
        disk: &dyn Disk,
        manifest: &mut Manifest,
        reserve: &Reserve,
    ) -> Result<()> {
        let is_converting = self.is_unsaved;
        // ORDER: the new manifest makes earlier releases refuse the store. It must be current
        // before any other file is encrypted.
        let encrypted = with_reserve(reserve, || {
            self.save_keyring(disk)?;
            manifest.encrypt_if_plain()
        });
        if encrypted.is_err() && is_converting && !manifest.has_failed() {
            // Nothing is encrypted yet. The store remains usable without a key, for example to
            // delete data on a full disk.
            let _ = disk.remove_file(&self.options.file(KEYRING));
        }
        encrypted?;
        self.renew_keyring(disk, reserve)
    }

    /// Rewrites `KEYRING` if it has a previous master key or a corrupt copy. The store must open
    /// without free space, so that case is left to the next open.
    fn renew_keyring(&self, disk: &dyn Disk, reserve: &Reserve) -> Result<()> {
        let Some((keyring, encryption)) = &self.keyring else {
            return Ok(());
        };
        if keyring.master() == encryption.master && self.damage.is_none() {
            return Ok(());
        }
        let (master, directory) = (&encryption.master, &self.options.path);
        let renew = || keyring.change(disk, directory, master.clone(), keyring.data_keys());
        match with_reserve(reserve, renew) {
            Err(error) if error.is_disk_full() => {
                let master_key = keyring.master().id();
                tracing::warn!(%master_key, "no disk space to rewrite KEYRING; the store still needs this master key");
                Ok(())
            }
            renewed => renewed.map(drop),
        }
    }
}

/// Repeats `attempt` while it lacks disk space and the reserve can provide more.
fn with_reserve<T>(reserve: &Reserve, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    loop {
        match attempt() {
            Err(error) if error.is_disk_full() && reserve.release_half() => {}
            outcome => return outcome,
        }
    }
}
