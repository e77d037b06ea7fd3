//! Lists, creates, updates and drops the namespaces of a node.
//!
//! A standalone node changes its catalog directly. In a cluster, the metadata group commits each
//! change, and every node then adopts the committed list.

use std::sync::Arc;

use ringwood_protocol::topology;
use ringwood_types::NamespaceId;

use super::{Node, NodeInner};
use crate::cursor::Position;
use crate::error::NodeError;
use crate::namespace::{Namespace, Policy, PolicyChange};
use crate::request::NamespacePage;

/// The namespace id in cursors of the namespace list. Real ids start at 1.
const NO_NAMESPACE: NamespaceId = NamespaceId::new(0);

/// Administers the namespaces of a node. See [`Node::namespace_admin`].
///
/// Every change waits for the disk and is durable on return.
#[derive(Clone, Copy, Debug)]
pub struct NamespaceAdmin<'a> {
    shared: &'a NodeInner,
}

impl Node {
    /// Returns the interface for listing and changing namespaces.
    #[must_use]
    pub fn namespace_admin(&self) -> NamespaceAdmin<'_> {
        NamespaceAdmin {
            shared: &self.shared,
        }
    }
}

impl NamespaceAdmin<'_> {
    /// Returns up to `limit` namespaces in name order, after the page that returned `cursor`.
    ///
    /// # Errors
    /// [`NodeError::InvalidLimit`], [`NodeError::InvalidCursor`], or [`NodeError::NoView`] if the
    /// list may be out of date.
    pub fn list(self, limit: usize, cursor: Option<&str>) -> Result<NamespacePage, NodeError> {
        let NodeInner {
            catalog,
            identity,
            limits,
            ..
        } = self.shared;
        limits.check_page(limit)?;
        if !self.shared.placement().is_known() {
            return Err(NodeError::NoView);
        }
        let last = cursor
            .map(|cursor| Position::decode(cursor, &identity.secret, NO_NAMESPACE, 0))
            .transpose()?;
        let last = last.map(|at| String::from_utf8_lossy(&at.last).into_owned());
        let (namespaces, more) = catalog.page(last.as_deref(), limit);
        let cursor = namespaces.last().filter(|_| more).map(|last| {
            let at = Position {
                namespace: NO_NAMESPACE,
                range: 0,
                warm: 0,
                last: last.name().into(),
            };
            at.encode(&identity.secret)
        });
        Ok(NamespacePage { namespaces, cursor })
    }

    /// Returns all namespaces in name order.
    #[must_use]
    pub fn all(self) -> Vec<Arc<Namespace>> {
        self.shared.catalog.list()
    }

    /// Checks that a namespace could be created, if none had this name.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`] or [`NodeError::UnsupportedPolicy`].
    pub fn check(self, name: &str, policy: &Policy) -> Result<(), NodeError> {
        match self.shared.catalog.check_new(name, policy, usize::MAX) {
            Err(NodeError::NamespaceExists { .. }) => Ok(()),
            checked => checked,
        }
    }

    /// Creates a namespace.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`], [`NodeError::NamespaceExists`],
    /// [`NodeError::UnsupportedPolicy`], [`NodeError::TooManyNamespaces`], or a write's errors.
    pub fn create(self, name: &str, policy: Policy) -> Result<Arc<Namespace>, NodeError> {
        let NodeInner {
            catalog,
            store,
            limits,
            ..
        } = self.shared;
        let policy = policy.normalized();
        catalog.check_new(name, &policy, limits.namespaces_max)?;
        self.upgrade_format_for(&policy)?;
        catalog.create(store, name, policy, limits.namespaces_max)
    }

    /// Changes a namespace's policy.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::UnsupportedPolicy`], or the errors of a write.
    pub fn update(self, name: &str, change: &PolicyChange) -> Result<Arc<Namespace>, NodeError> {
        let NodeInner { catalog, store, .. } = self.shared;
        let policy = catalog.find(name)?.policy().changed(change);
        policy.check()?;
        self.upgrade_format_for(&policy)?;
        catalog.update(store, name, change)
    }

    /// Upgrades the node format before a policy with default levels is stored. An earlier release
    /// then reports a newer directory, instead of a damaged catalog.
    fn upgrade_format_for(self, policy: &Policy) -> Result<(), NodeError> {
        if policy.read_consistency.is_some() || policy.write_consistency.is_some() {
            let store = &self.shared.store;
            (self.shared.identity).upgrade_format(store.db(), store.system())?;
        }
        Ok(())
    }

    /// Drops a namespace with all its keys.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::DefaultNamespace`], or the errors of a write.
    /// If the outcome is unknown, the namespace stays listed and its requests fail with
    /// [`NodeError::NamespaceInDoubt`] until the node is reopened. After any other error the
    /// namespace is unchanged.
    pub fn remove(self, name: &str) -> Result<(), NodeError> {
        self.shared.catalog.drop(&self.shared.store, name)
    }

    /// Makes the catalog equal to the list that the cluster has committed.
    ///
    /// # Errors
    /// The errors of a write. Completed changes stay, and the next call applies the rest.
    pub fn adopt(self, namespaces: &[topology::Namespace]) -> Result<(), NodeError> {
        self.shared.catalog.adopt(&self.shared.store, namespaces)
    }
}
