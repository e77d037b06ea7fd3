//! The encryption of a backup's objects, and the choice of its key.
//!
//! A backup is either plain or encrypted with one key, which its plan names. Each document and each
//! section of a segment is sealed separately, with the object's place in the target as associated
//! data. An object that was altered, or copied to another name, therefore fails to open.

use bytes::Bytes;
use ringwood_env::encryption::Key;

use crate::error::{Error, Result};
use crate::layout;
use crate::store::Store;

/// Seals and opens objects with one key, or passes plain objects through.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cipher<'a>(Option<&'a Key>);

impl<'a> Cipher<'a> {
    pub(crate) const PLAIN: Self = Self(None);

    /// Returns the cipher of new backups: the store's first key, if it has any.
    pub(crate) fn current(store: &'a impl Store) -> Self {
        Self(store.keys().first())
    }

    /// Returns the cipher for the key with the id `key`, which `object` needs.
    pub(crate) fn find(store: &'a impl Store, key: Option<&str>, object: &str) -> Result<Self> {
        let Some(key) = key else {
            return Ok(Self::PLAIN);
        };
        let found = store.keys().iter().find(|one| one.id().to_string() == key);
        let found = found.ok_or_else(|| Error::MissingKey {
            object: object.to_owned(),
            key: key.to_owned(),
            has_other_keys: !store.keys().is_empty(),
        });
        found.map(|key| Self(Some(key)))
    }

    /// Returns the cipher of a part index or a segment, whose name contains the id of its key.
    pub(crate) fn of_object(store: &'a impl Store, name: &str) -> Result<Self> {
        Self::find(store, layout::key(name), name)
    }

    /// Returns the id of the key, or `None` for plain objects.
    pub(crate) fn key_id(self) -> Option<String> {
        self.0.map(|key| key.id().to_string())
    }

    /// Encrypts one `section` of the object with this [stem](layout::stem).
    pub(crate) fn seal(self, stem: &str, section: &str, plain: Vec<u8>) -> Vec<u8> {
        match self.0 {
            Some(key) => key.seal(context(stem, section).as_bytes(), &plain),
            None => plain,
        }
    }

    /// Decrypts and authenticates one `section` of the object `name`.
    pub(crate) fn open(self, name: &str, section: &str, stored: Bytes) -> Result<Bytes> {
        let Some(key) = self.0 else {
            return Ok(stored);
        };
        let plain = key.open(context(layout::stem(name), section).as_bytes(), &stored);
        let altered = |_| Error::corrupt(name, "it was altered or renamed after its encryption");
        plain.map(Bytes::from).map_err(altered)
    }
}

fn context(stem: &str, section: &str) -> String {
    format!("ringwood-backup {section} {stem}")
}
