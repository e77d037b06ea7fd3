//! Lists, creates, updates and drops the namespaces of a node.
//!
//! Every change is a command. A standalone node commits it locally (`commit`). In a cluster, the
//! metadata group commits it, and every node then adopts the committed list. A standalone node derives
//! the groups of its strong namespaces from the catalog, in the form that they would have in a new cluster.

use std::sync::Arc;

use ringwood_control::topology::{self, Command, Generation, GroupView, NewNode, Origin, Topology};
use ringwood_protocol::view::View;
use ringwood_types::{ClusterId, NamespaceId, PartitionId};

use super::commit::CommandBuilder;
use super::{Node, NodeInner};
use crate::cursor::Position;
use crate::error::NodeError;
use crate::namespace::{Namespace, Policy, PolicyChange, StoredRole};
use crate::request::NamespacePage;
use crate::storage::SizeSample;
use crate::storage::catalog;

/// The namespace id in cursors of the namespace list. Real ids start at 1.
const NO_NAMESPACE: NamespaceId = NamespaceId::new(0);

/// Administers the namespaces of a node. See [`Node::namespace_admin`].
///
/// Every change waits for the disk and is durable on return. A cluster member rejects all changes except
/// [`adopt`](Self::adopt) with [`NodeError::NoView`].
#[derive(Clone, Copy, Debug)]
pub struct NamespaceAdmin<'a> {
    node: &'a Node,
}

impl Node {
    /// Returns the interface for listing and changing namespaces.
    #[must_use]
    pub fn namespace_admin(&self) -> NamespaceAdmin<'_> {
        NamespaceAdmin { node: self }
    }

    /// Estimates the size of an eventual namespace in those of the ascending `partitions` of which this
    /// node has a complete replica. It reads at most `budget` records, and blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a read.
    pub fn sample_size(
        &self,
        namespace: &Namespace,
        partitions: &[PartitionId],
        budget: usize,
    ) -> Result<SizeSample, NodeError> {
        let store = &self.shared.store;
        let is_usable = |one: &PartitionId| {
            partitions.binary_search(one).is_ok() && store.replica_state(*one).is_in_sync
        };
        let usable = Vec::from_iter(self.identity().ring.partitions().iter().filter(is_usable));
        store.sample_size(namespace, &usable, budget)
    }

    /// Returns the groups of all strong namespaces, or `None` if this node is a cluster member
    /// without a view. A standalone node computes them, so do not call this for each request.
    #[must_use]
    pub fn groups(&self) -> Option<GroupView> {
        let me = self.identity().node;
        if let Some(view) = self.view() {
            return view.groups(me);
        }
        let topology = (self.shared.is_standalone()).then(|| self.shared.standalone_topology())?;
        View::new(&topology).groups(me)
    }
}

impl NodeInner {
    /// Returns the namespaces and groups of this standalone node in the form of a topology.
    pub(super) fn standalone_topology(&self) -> Topology {
        let node = NewNode {
            id: self.identity.node,
            name: String::new(),
            peer_address: String::new(),
            client_address: String::new(),
            zone: String::new(),
            region: String::new(),
            weight: 1,
            start: 0,
        };
        self.first_topology(node, ClusterId::new(0))
    }

    /// Describes this standalone node, as `me`, for the creation of a cluster.
    pub(crate) fn origin(&self, me: NewNode, cluster: ClusterId) -> Origin {
        let (namespaces, next_namespace) = self.catalog.committed();
        Origin {
            cluster,
            node: me,
            incarnation: self.identity.incarnation,
            ring: self.identity.ring,
            cursor_secret: *self.identity.cursor_secret(),
            namespaces,
            next_namespace,
        }
    }

    /// Returns the topology of a cluster whose only member is this standalone node, as `me`.
    pub(crate) fn first_topology(&self, me: NewNode, cluster: ClusterId) -> Topology {
        let shards = self.catalog.standalone_shards();
        let first = Topology::bootstrap(self.origin(me, cluster))
            .with_groups(&shards, self.catalog.highest_generation())
            .with_floors(&self.catalog.floors())
            .with_trash(&self.trash.stored.load());
        match self.upgrade_hold.held() {
            Some(protocol) => first.held_at(protocol),
            None => first,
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
        } = &*self.node.shared;
        limits.check_page(limit)?;
        if !self.node.shared.placement().is_known() {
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

    /// Returns the namespace with this id, unless it has been deleted. It may be in the trash.
    #[must_use]
    pub fn by_id(self, id: NamespaceId) -> Option<Arc<Namespace>> {
        self.node.shared.catalog.find_id(id).ok()
    }

    /// Returns all namespaces that clients can use, in name order.
    #[must_use]
    pub fn all(self) -> Vec<Arc<Namespace>> {
        self.node.shared.catalog.visible()
    }

    /// Like [`all`](Self::all), followed by the hidden namespaces of a restore and of the trash.
    #[must_use]
    pub fn all_with_hidden(self) -> Vec<Arc<Namespace>> {
        self.node.shared.catalog.list()
    }

    /// Returns the namespace that has this hidden name.
    #[must_use]
    pub fn hidden(self, name: &str) -> Option<Arc<Namespace>> {
        self.node.shared.catalog.hidden(name)
    }

    /// Returns the hidden namespace that a restore will give the name `name`.
    #[must_use]
    pub fn staged(self, name: &str) -> Option<Arc<Namespace>> {
        self.node.shared.catalog.staged(name)
    }

    /// Returns whether a restore has replaced `other` with `namespace`, or is about to do the reverse.
    #[must_use]
    pub fn is_counterpart(self, namespace: &Namespace, other: NamespaceId) -> bool {
        self.node
            .shared
            .catalog
            .counterparts(namespace)
            .any(|id| id == other)
    }

    /// Returns the name of a strong namespace's home, or `None` if the cluster does not use regions.
    #[must_use]
    pub fn home(self, namespace: NamespaceId) -> Option<String> {
        let view = self.node.shared.view.load_full()?;
        let groups = view.groups(self.node.shared.identity.node)?.groups;
        let home = groups.home_of(namespace)?.name(view.regions())?;
        view.regions().are_used().then(|| home.to_owned())
    }

    /// Checks that a namespace could be created, if none had this name.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`] or [`NodeError::UnsupportedPolicy`].
    pub fn check(self, name: &str, policy: &Policy) -> Result<(), NodeError> {
        match self.node.shared.catalog.check_new(name, policy, usize::MAX) {
            Ok(()) | Err(NodeError::NamespaceExists { .. }) => {}
            Err(error) => return Err(error),
        }
        if u32::from(policy.shard_count()) > self.node.shared.identity.ring.partitions().get() {
            return Err(catalog::more_shards_than_partitions());
        }
        Ok(())
    }

    /// Creates a namespace.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`], [`NodeError::NamespaceExists`],
    /// [`NodeError::UnsupportedPolicy`], [`NodeError::TooManyNamespaces`], or a write's errors.
    pub fn create(self, name: &str, policy: Policy) -> Result<Arc<Namespace>, NodeError> {
        self.create_at(name, policy, Generation::FIRST)
    }

    /// Creates a namespace whose shards, if it is strong, have at least the generation
    /// `generation`. See [`Generation::for_new_namespace`].
    ///
    /// # Errors
    /// As [`create`](Self::create).
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers build the policy for this call"
    )]
    pub fn create_at(
        self,
        name: &str,
        policy: Policy,
        generation: Generation,
    ) -> Result<Arc<Namespace>, NodeError> {
        self.change(|commands| commands.create_namespace_at(name, &policy, generation, None))
    }

    /// Changes a namespace's policy.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::UnsupportedPolicy`],
    /// [`NodeError::ProtectedNamespace`], or the errors of a write.
    pub fn update(self, name: &str, change: &PolicyChange) -> Result<Arc<Namespace>, NodeError> {
        self.change(|commands| commands.update_namespace(name, change))
    }

    /// Gives `namespace` a role, if the term of this handle is still the present one.
    ///
    /// # Errors
    /// [`NodeError::Role`], [`NodeError::NoSuchNamespace`], [`NodeError::NotUpgraded`], or the errors of a write.
    pub fn change_role(
        self,
        namespace: &Namespace,
        role: StoredRole,
    ) -> Result<Arc<Namespace>, NodeError> {
        self.change(|commands| commands.change_role(namespace, role))
    }

    /// Deletes a namespace with all its keys at once, and revokes the tokens that are scoped to it.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::DefaultNamespace`],
    /// [`NodeError::ProtectedNamespace`], or the errors of a write.
    /// If the outcome is unknown, the namespace stays listed and its requests fail with
    /// [`NodeError::NamespaceInDoubt`] until the node is reopened. After any other error the
    /// namespace is unchanged.
    pub fn remove(self, name: &str) -> Result<(), NodeError> {
        let dropped = self
            .node
            .commit_locally(|commands| commands.drop_namespace(name));
        dropped.map(drop)
    }

    /// Makes the catalog equal to the list that the cluster has committed.
    ///
    /// # Errors
    /// The errors of a write. Completed changes stay, and the next call applies the rest.
    pub fn adopt(self, namespaces: &[topology::Namespace]) -> Result<(), NodeError> {
        self.node
            .shared
            .catalog
            .adopt(&self.node.shared.store, namespaces)
    }

    /// Commits a command that creates or updates a namespace, and returns that namespace.
    fn change(
        self,
        build: impl FnOnce(CommandBuilder<'_>) -> Result<Command, NodeError>,
    ) -> Result<Arc<Namespace>, NodeError> {
        let changed = self.node.commit_locally(build)?;
        Ok(changed.expect("the command creates or updates a namespace"))
    }
}
