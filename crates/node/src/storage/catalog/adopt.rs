//! Updates the *catalog*, this node's stored list of namespaces, to match the namespaces of a
//! topology.
//!
//! A cluster member does this with the committed topology. A standalone node does it with the result
//! of a command (`standalone`). A *hidden* namespace has a name that clients cannot
//! address. A restore fills such a *staged* namespace and then renames it, and the *trash* keeps
//! dropped namespaces hidden for a period.
//!
//! All new names and policies are stored in one batch and published together, so a restore replaces
//! all its namespaces or none (`staging-1`). A member may skip topologies, so a name can pass to
//! another namespace while its former owner is still here. That batch then hides the former owner,
//! which is dropped afterwards.

use std::sync::Arc;

use ringwood_control::topology::{
    self, is_hidden, is_in_trash, is_overwritten, replaced_name, staged_name,
};
use ringwood_lsm::Batch;
use ringwood_types::NamespaceId;

use super::{Catalog, decode, put_namespace, put_next, write};
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::storage::PartitionStore;

impl Catalog {
    /// Creates, updates, renames and drops namespaces until the catalog matches the committed topology.
    pub(crate) fn adopt(
        &self,
        store: &PartitionStore,
        committed: &[topology::Namespace],
    ) -> Result<(), NodeError> {
        let mut next = self.lock();
        let changed = self.changed_by(committed);
        if !changed.is_empty() {
            self.store_all(store, &mut next, changed, Batch::new().allow_on_full_disk())?;
        }
        self.retain(store, committed)
    }

    /// Seals hidden namespaces until they become visible again. Returns `false` if one is not hidden here.
    pub(crate) fn seal(&self, ids: &[NamespaceId]) -> bool {
        let _no_rename = self.lock();
        for &id in ids {
            match self.find_id(id) {
                Ok(one) if one.is_hidden() => one.status.seal(),
                _ => return false,
            }
        }
        true
    }

    /// Returns the namespaces that are new, or that get another name or policy.
    pub(super) fn changed_by(&self, committed: &[topology::Namespace]) -> Vec<Namespace> {
        let (names, mut changed) = (self.names.load(), Vec::new());
        for one in committed {
            let Some(policy) = decode(&one.policy) else {
                tracing::error!(
                    namespace = one.name,
                    "the namespace policy was written by a newer version of Ringwood; upgrade this node to serve it"
                );
                continue;
            };
            let mut namespace = match names.with_id(one.id) {
                Some(known) if known.policy == policy && known.name == one.name => continue,
                Some(known) if was_dropped(&known.name, &one.name) => known
                    .with_policy(policy)
                    .with_name(one.name.clone())
                    .after_drop(),
                Some(known) => known.with_policy(policy).with_name(one.name.clone()),
                None => Namespace::new(one.id, one.name.clone(), policy),
            };
            if let Some(former) = names
                .visible
                .get(&one.name)
                .filter(|former| former.id != one.id)
            {
                // Unless a restore or a change of mode has passed the name on, its former owner was dropped.
                let kept = committed.iter().find(|other| other.id == former.id);
                let is_restored = match names.with_id(one.id) {
                    Some(known) => known.name == staged_name(&one.name) || !known.is_hidden(),
                    None => kept.is_some_and(|kept| {
                        kept.name == replaced_name(&one.name) || is_overwritten(&kept.name)
                    }),
                };
                namespace.predecessor = is_restored.then_some(former.id);
                if kept.is_none() {
                    changed.push(former.with_name(replaced_name(&one.name)));
                }
            }
            changed.push(namespace);
        }
        changed
    }

    pub(super) fn store_all(
        &self,
        store: &PartitionStore,
        next: &mut NamespaceId,
        changed: Vec<Namespace>,
        mut batch: Batch,
    ) -> Result<(), NodeError> {
        let following = changed
            .iter()
            .map(|one| one.id.next().unwrap_or(one.id))
            .fold(*next, Ord::max);
        put_next(store.system(), &mut batch, following)?;
        for namespace in &changed {
            put_namespace(store.system(), &mut batch, namespace)?;
        }
        write(store.db(), &batch)?;
        *next = following;
        let replaced = Vec::from_iter(changed.iter().filter_map(|one| one.predecessor));
        self.replace(|names| {
            for one in changed {
                // A restore can keep a replaced namespace under a new name.
                if !one.is_hidden() {
                    one.status.set_replaced(false);
                }
                // ORDER: a swap closes the handles of its source, whose requests must get a retryable error.
                if is_in_trash(&one.name) && replaced.contains(&one.id) {
                    one.status.set_replaced(true);
                }
                // ORDER: a request that the new catalog ends finds its handle closed.
                one.close_earlier_handles();
                names.remove(one.id);
                names.insert(Arc::new(one));
            }
        });
        // ORDER: a request that sees this mark finds the successor under the name.
        for one in replaced.into_iter().filter_map(|id| self.find_id(id).ok()) {
            one.status.set_replaced(one.is_hidden());
        }
        Ok(())
    }

    /// Drops the namespaces that are not in `committed`.
    fn retain(
        &self,
        store: &PartitionStore,
        committed: &[topology::Namespace],
    ) -> Result<(), NodeError> {
        let mut dropped = self.list();
        dropped.retain(|one| committed.iter().all(|other| other.id != one.id));
        let batch = || Batch::new().allow_on_full_disk();
        dropped
            .iter()
            .try_for_each(|one| self.remove(store, one, batch()))
    }
}

/// Returns whether a change of name shows that a namespace has gone to the trash. If this node has skipped
/// topologies, the namespace may already be back under another name.
fn was_dropped(old: &str, new: &str) -> bool {
    old != new && (is_in_trash(new) || !(is_hidden(old) || is_hidden(new)))
}
