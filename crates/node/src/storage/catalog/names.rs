//! [`Names`]: one version of the catalog in memory.
//!
//! The hidden namespaces of a restore and of the trash are kept apart, so that no lookup by name can find one.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_types::NamespaceId;

use crate::namespace::Namespace;

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    pub(super) visible: BTreeMap<String, Arc<Namespace>>,
    pub(super) hidden: BTreeMap<NamespaceId, Arc<Namespace>>,
}

impl Names {
    /// Returns the visible namespaces in name order, and then the hidden ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.visible.values().chain(self.hidden.values())
    }

    #[inline]
    pub(super) fn with_id(&self, id: NamespaceId) -> Option<&Arc<Namespace>> {
        let visible = self.visible.values().find(|one| one.id == id);
        visible.or_else(|| self.hidden.get(&id))
    }

    /// Adds a namespace, or replaces the handle that has its id.
    pub(super) fn insert(&mut self, namespace: Arc<Namespace>) {
        if namespace.is_hidden() {
            self.remove(namespace.id);
            self.hidden.insert(namespace.id, namespace);
        } else {
            self.hidden.remove(&namespace.id);
            self.visible.insert(namespace.name.clone(), namespace);
        }
    }

    pub(super) fn remove(&mut self, id: NamespaceId) {
        self.visible.retain(|_, one| one.id != id);
        self.hidden.remove(&id);
    }
}
