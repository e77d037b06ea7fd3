//! Stores the result of a command in the catalog of a standalone node.
//!
//! A creation, an update, a rename and the drop of one namespace each take one batch. A command that deletes
//! several namespaces, or deletes some and changes others, first deletes them in batches of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringwood_control::topology::{self, GenerationFloors, Topology};
use ringwood_lsm::Batch;

use super::{Catalog, HIGHEST_GENERATION, floors};
use crate::error::NodeError;
use crate::namespace::{Namespace, owner_id};
use crate::storage::PartitionStore;

impl Catalog {
    /// Makes the catalog match `topology`, of which only the namespaces in `changed` differ from the stored ones.
    /// `batch` becomes part of the last write.
    pub(crate) fn adopt_local(
        &self,
        store: &PartitionStore,
        topology: &Topology,
        changed: &[topology::Namespace],
        floors: Option<GenerationFloors>,
        mut batch: Batch,
    ) -> Result<(), NodeError> {
        let mut next = self.lock();
        let mut dropped = self.list();
        dropped.retain(|one| topology.namespaces().get(one.id).is_none());
        self.check_changeable(changed, &dropped)?;
        // ORDER: a visible namespace goes last, so that an error tells the truth about its drop.
        dropped.sort_by_key(|one| !one.is_hidden());
        let last = dropped.pop_if(|_| changed.is_empty());

        let floors = floors.filter(|new| self.floors.load().as_deref() != Some(new));
        match &floors {
            Some(floors) if dropped.is_empty() => floors::put(store.system(), &mut batch, floors)?,
            Some(floors) => self.store_floors(store, floors.clone())?,
            None => {}
        }
        let highest = topology.groups().highest_generation();
        if highest > self.highest_generation() {
            let bytes = highest.get().to_le_bytes();
            batch.put(store.system().id(), HIGHEST_GENERATION, &bytes)?;
        }
        // INVARIANT staging-2: after a crash in between, the restore still runs and discards the rest.
        for one in &dropped {
            self.remove(store, one, Batch::new().allow_on_full_disk())?;
        }
        if let Some(last) = last {
            self.remove(store, &last, batch)?;
        } else {
            let handles = self.new_handles(topology, changed);
            self.store_all(store, &mut next, handles, batch)?;
        }
        self.highest_generation.fetch_max(highest.get(), Relaxed);
        if let Some(floors) = floors {
            self.floors.store(Some(Arc::new(floors)));
        }
        Ok(())
    }

    /// Rejects a namespace whose drop is in doubt (`catalog-3`), and an id in the range of the chunk namespaces.
    fn check_changeable(
        &self,
        changed: &[topology::Namespace],
        dropped: &[Arc<Namespace>],
    ) -> Result<(), NodeError> {
        for one in changed {
            if one.id.next().is_none_or(|next| owner_id(next) != next) {
                return Err(NodeError::NamespacesExhausted);
            }
            if let Ok(known) = self.find_id(one.id) {
                known.check_alive()?;
            }
        }
        dropped.iter().try_for_each(|one| one.check_alive())
    }

    /// Returns a handle for each namespace of `changed`, with the generation of its shards.
    fn new_handles(&self, topology: &Topology, changed: &[topology::Namespace]) -> Vec<Namespace> {
        let mut handles = self.changed_by(changed);
        for one in changed {
            // A renewal changes neither the name nor the policy.
            if handles.iter().all(|handle| handle.id != one.id)
                && let Ok(known) = self.find_id(one.id)
            {
                handles.push(Namespace::clone(&known));
            }
        }
        for handle in &mut handles {
            let group = topology.groups().of(handle.id).next();
            handle.generation = group.map(|one| one.generation).unwrap_or_default();
        }
        handles
    }
}
