//! The contents of the simulated object store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_backup::{Fetched, Store, StoreError};

/// All objects, by name. A clone is a snapshot.
///
/// As a [`Store`] it is read-only and responds at once, so the checks see a single point in time.
#[derive(Clone, Default)]
pub(super) struct Objects(Arc<BTreeMap<String, Bytes>>);

impl Objects {
    /// Stores an object, or deletes it if `content` is `None`.
    pub(super) fn write(&mut self, name: String, content: Option<Bytes>) {
        let objects = Arc::make_mut(&mut self.0);
        match content {
            Some(content) => objects.insert(name, content),
            None => objects.remove(&name),
        };
    }
}

impl Store for Objects {
    async fn put(&self, _: &str, _: Bytes) -> Result<(), StoreError> {
        Err(read_only())
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        let object = self.0.get(name).ok_or(StoreError::NotFound)?;
        let len = len.and_then(|len| usize::try_from(len).ok());
        Ok(Fetched {
            content: object.slice(..len.unwrap_or(usize::MAX).min(object.len())),
            object_len: object.len() as u64,
        })
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let prefix = format!("{folder}/");
        // Callers must not rely on an ascending order.
        let names = self.0.keys().rev().filter(|name| name.starts_with(&prefix));
        Ok(names.cloned().collect())
    }

    async fn delete(&self, _: &str) -> Result<(), StoreError> {
        Err(read_only())
    }
}

fn read_only() -> StoreError {
    StoreError::Refused("a snapshot is read-only".to_owned())
}
