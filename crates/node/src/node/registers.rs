//! The *registers* of a standalone node: small named values, such as the record of backup jobs. A
//! cluster keeps them in its metadata group, and a standalone node in its own store.
//!
//! # Format
//! Keyspace `system`:
//! ```text
//! "register/" name → value
//! ```

pub(crate) mod protections;

use ringwood_lsm::{Batch, Db, Durability, Keyspace};
use ringwood_types::ClusterId;

use super::Node;
use crate::error::NodeError;

/// The register in which an offline repair or recovery leaves the id of its loss of data.
const OFFLINE_LOSS: &str = "offline loss";
/// Like [`OFFLINE_LOSS`], but never cleared.
pub(super) const LAST_OFFLINE_LOSS: &str = "last offline loss";

impl Node {
    /// Returns the id of the loss of data that an offline repair or recovery has left for the record of
    /// backup jobs. All survivors of one recovery have the same id. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a read.
    pub fn offline_loss(&self) -> Result<Option<String>, NodeError> {
        let id = self
            .local_register(OFFLINE_LOSS)?
            .filter(|id| !id.is_empty());
        Ok(id.map(|id| String::from_utf8_lossy(&id).into_owned()))
    }

    /// Durably clears the [offline loss](Self::offline_loss), once it has been recorded.
    ///
    /// # Errors
    /// The errors of a synced write.
    pub fn clear_offline_loss(&self) -> Result<(), NodeError> {
        self.set_local_register(OFFLINE_LOSS, b"")
    }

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

/// Durably leaves an [offline loss](Node::offline_loss) in the store of a stopped node.
pub(crate) fn mark_offline_loss(
    db: &Db,
    system: &Keyspace,
    id: ClusterId,
) -> Result<(), ringwood_lsm::Error> {
    let mut batch = Batch::new().allow_on_full_disk();
    let id = format!("{:032x}", id.get());
    batch.put(system.id(), &key_of(OFFLINE_LOSS), id.as_bytes())?;
    batch.put(system.id(), &key_of(LAST_OFFLINE_LOSS), id.as_bytes())?;
    db.write(&batch, Durability::Synced)?;
    Ok(())
}

pub(crate) fn key_of(name: &str) -> Vec<u8> {
    format!("register/{name}").into_bytes()
}
