//! [`DataKeys`]: the data keys of a store at one moment.

use ringwood_env::encryption::{Key, KeyId, Label, Opener};

/// The keys with which a store's files may be encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataKeys {
    /// The key of all new data.
    pub(crate) active: Key,
    pub(crate) retiring: Option<Retiring>,
}

/// The form of the files that an unfinished rewrite has not reached yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Retiring {
    Plain,
    Key(Key),
}

impl DataKeys {
    /// INVARIANT crypt-2.
    pub(crate) fn accepts_plain(&self) -> bool {
        self.retiring == Some(Retiring::Plain)
    }

    /// The data key with this id, if the store has it.
    pub(crate) fn get(&self, id: KeyId) -> Option<&Key> {
        let retiring = match &self.retiring {
            Some(Retiring::Key(key)) => Some(key),
            _ => None,
        };
        let mut keys = std::iter::once(&self.active).chain(retiring);
        keys.find(|key| key.id() == id)
    }

    /// Prepares to read a stream, if the store has its key.
    pub(crate) fn opener(&self, label: Label, context: &[u8]) -> Option<Opener> {
        Opener::new(self.get(label.key_id())?, label, context).ok()
    }
}
