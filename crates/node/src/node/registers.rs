//! The *registers* of a standalone node: small named values, such as the record of backup jobs. A
//! cluster keeps them in its metadata group, and a standalone node in its own store.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "register/" name → value
//! ```

pub(crate) mod protections;

use ringwood_lsm::{Batch, Durability};

use super::Node;
use crate::error::NodeError;

impl Node {
    /// Returns the value of a local register, or `None` if it has never been set. Blocks on disk
    /// I/O.
    ///
    /// # Errors
    /// The errors of a read.
    pub fn local_register(&self, name: &str) -> Result<Option<Vec<u8>>, NodeError> {
        let stored = self.shared.store.system().get(&key_of(name))?;
        Ok(stored.map(|value| value.to_vec()))
    }

    /// Durably sets a local register. This also works on a full disk, where a backup matters most.
    ///
    /// # Errors
    /// The errors of a synced write.
    pub fn set_local_register(&self, name: &str, value: &[u8]) -> Result<(), NodeError> {
        let store = &self.shared.store;
        let mut batch = Batch::new().allow_on_full_disk();
        batch.put(store.system().id(), &key_of(name), value)?;
        store.db().write(&batch, Durability::Synced)?;
        Ok(())
    }
}

pub(crate) fn key_of(name: &str) -> Vec<u8> {
    format!("register/{name}").into_bytes()
}
