//! Stores the [`GenerationFloors`] of a standalone node, which keep the revisions of each name rising.
//!
//! The floors are stored with or before the change that takes a name away. A crash in between is harmless, because a
//! floor that names the present holder demands nothing of it. While an upgrade is held, the node stores no
//! floors, because the earlier release would not maintain them.

use std::sync::Arc;

use ringwood_control::topology::GenerationFloors;
use ringwood_lsm::{Batch, Keyspace};
use ringwood_wire::Encoded;

use super::{Catalog, damaged, write};
use crate::error::{NodeError, OpenError};
use crate::storage::PartitionStore;

const KEY: &[u8] = b"generation-floors";

pub(super) fn load(system: &Keyspace) -> Result<Option<GenerationFloors>, OpenError> {
    let stored = system.get(KEY)?;
    let decoded = stored.map(|bytes| GenerationFloors::decode(&bytes));
    decoded.transpose().map_err(|_| damaged(KEY))
}

pub(super) fn put(
    system: &Keyspace,
    batch: &mut Batch,
    floors: &GenerationFloors,
) -> ringwood_lsm::Result<()> {
    batch.put(system.id(), KEY, &floors.to_vec())
}

impl Catalog {
    /// Returns the floors of this standalone node.
    pub(crate) fn floors(&self) -> GenerationFloors {
        let next = self.lock();
        if let Some(stored) = self.floors.load_full() {
            return GenerationFloors::clone(&stored);
        }
        let names = self.names.load();
        let namespaces = names.all().map(|one| (one.id, one.name.as_str()));
        GenerationFloors::infer(namespaces, *next, self.highest_generation())
    }

    /// Durably stores `floors` in a batch of their own. The caller holds the lock.
    pub(super) fn store_floors(
        &self,
        store: &PartitionStore,
        floors: GenerationFloors,
    ) -> Result<(), NodeError> {
        let mut batch = Batch::new().allow_on_full_disk();
        put(store.system(), &mut batch, &floors)?;
        write(store.db(), &batch)?;
        self.floors.store(Some(Arc::new(floors)));
        Ok(())
    }
}
