//! The namespaces, and the commands that create, update and drop them.
//!
//! [`Namespaces`] holds the state. An id is never reused, because keys of a dropped namespace may still
//! be stored under it. The child modules handle hidden namespaces: `staging` those of a restore, and
//! `trash` those that were dropped. `floors` records the generations of the namespaces that lose their names.

mod floors;
mod staging;
mod trash;

use alloc::collections::{BTreeMap, BTreeSet};

use ringwood_types::NamespaceId;

use super::{Change, Changed, Topology};
use crate::topology::command::Refused;
use crate::topology::injected_bugs::Plant;
use crate::topology::model::{Namespace, is_name};
use crate::topology::token::TokenScope;

/// The name of the namespace that exists from the start and cannot be dropped.
const DEFAULT_NAME: &str = "default";
/// The id of the eventual default namespace of a new store. A strong or restored one has another id.
pub const DEFAULT_NAMESPACE: NamespaceId = NamespaceId::new(1);

/// The namespaces of a cluster, including hidden ones.
#[derive(Clone, Debug)]
pub struct Namespaces {
    by_id: BTreeMap<NamespaceId, Namespace>,
    /// `None` once all ids are used up.
    next_id: Option<NamespaceId>,
}

impl Namespaces {
    /// Returns all namespaces in id order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Namespace> {
        self.by_id.values()
    }

    /// Returns the namespace with this id, which may be hidden.
    #[must_use]
    pub fn get(&self, id: NamespaceId) -> Option<&Namespace> {
        self.by_id.get(&id)
    }

    /// Returns the namespace with this name, which may be hidden.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Namespace> {
        self.iter().find(|one| one.name == name)
    }

    pub(super) fn create(&mut self, name: &str, policy: &[u8]) -> Change {
        if !is_name(name) {
            return Err(Refused::InvalidNamespaceName);
        }
        self.check_name_is_free(name)?;
        self.insert(name, policy).map(Changed::Namespace)
    }

    fn check_name_is_free(&self, name: &str) -> Result<(), Refused> {
        match self.named(name) {
            Some(other) => Err(Refused::NamespaceExists { id: other.id }),
            None => Ok(()),
        }
    }

    fn insert(&mut self, name: &str, policy: &[u8]) -> Result<NamespaceId, Refused> {
        let id = self.next_id.ok_or(Refused::NamespacesExhausted)?;
        self.next_id = id.next();
        let namespace = Namespace {
            id,
            name: name.into(),
            policy: policy.into(),
            revision: 1,
        };
        self.by_id.insert(id, namespace);
        Ok(id)
    }

    pub(super) fn update(&mut self, id: NamespaceId, revision: u64, policy: &[u8]) -> Change {
        let namespace = self.by_id.get_mut(&id);
        let namespace = namespace.ok_or(Refused::UnknownNamespace { id })?;
        if namespace.revision != revision {
            return Err(Refused::NamespaceChanged { id });
        }
        namespace.policy = policy.into();
        namespace.revision += 1;
        Ok(Changed::Something)
    }

    /// Returns whether the namespace of a token still exists under the same name.
    pub(super) fn has_scope(&self, scope: &TokenScope) -> bool {
        let namespace = self.by_id.get(&scope.namespace_id);
        namespace.is_some_and(|namespace| namespace.name == scope.namespace)
    }

    pub(crate) const fn new(
        by_id: BTreeMap<NamespaceId, Namespace>,
        next_id: Option<NamespaceId>,
    ) -> Self {
        Self { by_id, next_id }
    }

    /// Returns the id of the next namespace, or `None` once all ids are used up.
    pub(crate) const fn next_id(&self) -> Option<NamespaceId> {
        self.next_id
    }

    pub(super) fn contains(&self, id: NamespaceId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Replaces a namespace with a changed copy.
    fn store(&mut self, namespace: Namespace) {
        self.by_id.insert(namespace.id, namespace);
    }

    /// Makes the commands fail that were planned for the present revision of a namespace.
    pub(super) fn raise_revision(&mut self, id: NamespaceId) {
        if let Some(namespace) = self.by_id.get_mut(&id) {
            namespace.revision += 1;
        }
    }

    /// Leaves out `count` ids, which a lost cluster may have issued.
    pub(super) fn skip_ids(&mut self, count: u32) {
        let next = self.next_id.and_then(|id| id.get().checked_add(count));
        self.next_id = next.map(NamespaceId::new);
    }

    /// Returns the first violation of the invariants of namespaces.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let unique: BTreeSet<_> = self.iter().map(|one| &one.name).collect();
        if unique.len() != self.by_id.len() {
            return Err("two namespaces have the same name");
        }
        let last = self.by_id.keys().next_back();
        if self
            .next_id
            .is_some_and(|next| last.is_some_and(|last| *last >= next))
        {
            return Err("the next namespace id has already been issued");
        }
        Ok(())
    }
}

impl Topology {
    /// Returns the namespaces.
    #[must_use]
    pub const fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    pub(super) fn drop_unchanged_namespace(&mut self, id: NamespaceId, revision: u64) -> Change {
        match self.namespaces.get(id) {
            Some(present) if present.revision != revision => Err(Refused::NamespaceChanged { id }),
            _ => self.drop_namespace(id),
        }
    }

    pub(super) fn drop_namespace(&mut self, id: NamespaceId) -> Change {
        if self
            .namespaces
            .get(id)
            .is_some_and(|one| one.name == DEFAULT_NAME)
        {
            return Err(Refused::DefaultNamespace);
        }
        self.release_name(id);
        let dropped = self.namespaces.by_id.remove(&id);
        dropped.ok_or(Refused::UnknownNamespace { id })?;
        self.drop_groups(id);
        self.partitions.drop_doubts(id);
        self.revoke_orphaned_tokens();
        if self.planted.has(Plant::NamespaceIdReused) {
            self.namespaces.next_id = Some(id);
        }
        Ok(Changed::Something)
    }
}
