//! Translates stored keys into the namespace and key that a user knows, for offline tools that
//! report keys found in a store's files.

use std::collections::BTreeMap;

use ringwood_lsm::{Db, Options};
use ringwood_types::{NamespaceId, PartitionId};

use crate::error::OpenError;
use crate::node::{DATA, SYSTEM};
use crate::storage::catalog::Catalog;
use crate::storage::split;

/// A key as a user knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserKey {
    /// The name of the namespace, or its id if the catalog does not list it.
    pub namespace: String,
    /// The partition of the key.
    pub partition: PartitionId,
    /// The key.
    pub key: Vec<u8>,
}

/// A table of namespace names, for translating stored keys.
#[derive(Clone, Debug, Default)]
pub struct UserKeys {
    names: BTreeMap<NamespaceId, String>,
}

impl UserKeys {
    /// Reads the catalog of a store that no process has open. Without a catalog, use
    /// [`UserKeys::default`], which names namespaces by their ids.
    ///
    /// # Errors
    /// Fails if the store cannot be opened, or has no catalog because it does not belong to a node.
    pub fn read(options: Options) -> Result<Self, OpenError> {
        let db = Db::open(Options {
            create: false,
            threads: 0,
            ..options
        })?;
        let catalog = Catalog::load(&db.keyspace(SYSTEM)?)?;
        let name = |namespace: &crate::Namespace| (namespace.id(), namespace.name().to_owned());
        let names = catalog.list().iter().map(|one| name(one)).collect();
        db.close()?;
        Ok(Self { names })
    }

    /// Translates a stored key. Returns `None` if it is not a user's key.
    #[must_use]
    pub fn name(&self, keyspace: &str, stored_key: &[u8]) -> Option<UserKey> {
        if keyspace != DATA {
            return None;
        }
        let (namespace, partition, key) = split(stored_key)?;
        let by_id = || format!("#{namespace}");
        Some(UserKey {
            namespace: self.names.get(&namespace).cloned().unwrap_or_else(by_id),
            partition,
            key: key.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_are_decoded() {
        let names = BTreeMap::from([(NamespaceId::new(1), "default".to_owned())]);
        let keys = UserKeys { names };
        let name = |stored: &[u8]| keys.name(DATA, stored);
        let expected = |namespace: &str, partition, key: &[u8]| UserKey {
            namespace: namespace.into(),
            partition: PartitionId::new(partition),
            key: key.into(),
        };
        let found = name(b"\0\0\0\x01\x01\x02photos/1").unwrap();
        assert_eq!(found, expected("default", 258, b"photos/1"));
        assert_eq!(name(b"\0\0\0\x09\0\0").unwrap(), expected("#9", 0, b""));
        assert_eq!(name(b"\0\0\0\x01\0"), None, "too short");
        assert_eq!(keys.name(SYSTEM, b"identity"), None);
    }
}
