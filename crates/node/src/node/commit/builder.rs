//! [`CommandBuilder`]: validates changes of namespaces, and turns them into commands.
//!
//! Standalone nodes and cluster members build the same commands. They differ in how they commit them.

use ringwood_control::topology::{self, Command, Generation, Home, Topology};

use crate::error::NodeError;
use crate::namespace::{Namespace, Policy, PolicyChange, StoredRole};
use crate::node::Node;
use crate::node::staging::StagingRequest;
use crate::storage::catalog::{self, policy_of};

/// Builds commands for one topology. [`Cluster::commands`](crate::Cluster::commands) and
/// [`Node::commit_locally`] provide it.
#[derive(Clone, Copy, Debug)]
pub struct CommandBuilder<'a> {
    node: &'a Node,
    /// `None` on a member that has not received the topology yet.
    topology: Option<&'a Topology>,
}

impl<'a> CommandBuilder<'a> {
    pub(crate) const fn new(node: &'a Node, topology: Option<&'a Topology>) -> Self {
        Self { node, topology }
    }

    /// Returns the command that creates a namespace.
    ///
    /// # Errors
    /// [`NodeError::InvalidNamespaceName`], [`NodeError::NamespaceExists`], [`NodeError::UnsupportedPolicy`],
    /// [`NodeError::TooManyNamespaces`] or [`NodeError::NotUpgraded`].
    pub fn create_namespace(self, name: &str, policy: &Policy) -> Result<Command, NodeError> {
        self.create_namespace_at(name, policy, Generation::FIRST, None)
    }

    /// Returns the command that creates a namespace whose shards, if it is strong, have at least the
    /// generation `generation` and the home `home`. The default home is this node's region.
    ///
    /// # Errors
    /// As [`create_namespace`](Self::create_namespace).
    pub fn create_namespace_at(
        self,
        name: &str,
        policy: &Policy,
        generation: Generation,
        home: Option<Home>,
    ) -> Result<Command, NodeError> {
        let shared = &self.node.shared;
        let policy = policy.clone().normalized();
        shared
            .catalog
            .check_new(name, &policy, shared.limits.namespaces_max)?;
        self.check_features(&policy)?;
        let (is_strong, shards) = (policy.is_strong(), policy.shard_count());
        let (name, policy) = (name.to_owned(), catalog::encode(&policy));
        let own_region = |topology: &Topology| {
            let has_choice = topology.regions().iter().len() > 1;
            has_choice.then(|| {
                topology.default_home(topology.members().region_of(self.node.identity().node))
            })
        };
        Ok(
            match (is_strong, home.or_else(|| own_region(self.topology?))) {
                (true, Some(home)) => Command::CreateHomedNamespace {
                    name,
                    policy,
                    shards,
                    generation,
                    home,
                },
                (true, None) => Command::CreateStrongNamespace {
                    name,
                    policy,
                    shards,
                    generation,
                },
                (false, _) => Command::CreateNamespace { name, policy },
            },
        )
    }

    /// Returns the command that changes the policy of a namespace. The command is refused if the
    /// policy has changed since the revision that this node knows.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::UnsupportedPolicy`], [`NodeError::ProtectedNamespace`] or
    /// [`NodeError::NotUpgraded`].
    pub fn update_namespace(self, name: &str, change: &PolicyChange) -> Result<Command, NodeError> {
        let known = self.find_namespace(name)?;
        let old = policy_of(known)?;
        let policy = old.updated(change)?;
        old.check_protection(name, &policy)?;
        if policy.routing != old.routing {
            // The first split raises the revision of the namespace, so this count holds at the commit.
            let shards = self
                .topology
                .map_or(0, |one| one.groups().of(known.id).count());
            policy.check_rerouting(name == catalog::DEFAULT_NAMESPACE, shards)?;
        }
        self.check_features(&policy)?;
        Ok(Command::UpdateNamespace {
            id: known.id,
            revision: known.revision,
            policy: catalog::encode(&policy),
        })
    }

    /// Returns the command that gives `namespace` a role, if the term of this handle is still the present
    /// one. The command is refused if the policy has changed since the revision that this node knows.
    ///
    /// # Errors
    /// [`NodeError::Role`], [`NodeError::NoSuchNamespace`] or [`NodeError::NotUpgraded`].
    pub fn change_role(
        self,
        namespace: &Namespace,
        role: StoredRole,
    ) -> Result<Command, NodeError> {
        let known = self.find_namespace(namespace.name())?;
        let policy = namespace.next_term(known.id, &policy_of(known)?, role)?;
        self.check_features(&policy)?;
        Ok(Command::UpdateNamespace {
            id: known.id,
            revision: known.revision,
            policy: catalog::encode(&policy),
        })
    }

    /// Returns the command that drops a namespace, into the trash if that is on at the commit.
    ///
    /// # Errors
    /// As [`drop_namespace`](Self::drop_namespace).
    pub fn drop_to_trash(self, name: &str) -> Result<Command, NodeError> {
        match self.topology {
            Some(topology) => Ok(Command::Trash {
                step: self.node.drop_step(topology, name)?,
            }),
            None => self.drop_namespace(name),
        }
    }

    /// Returns the command that deletes a namespace and all of its keys at once.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::DefaultNamespace`] or [`NodeError::ProtectedNamespace`].
    pub fn drop_namespace(self, name: &str) -> Result<Command, NodeError> {
        if name == catalog::DEFAULT_NAMESPACE {
            return Err(NodeError::DefaultNamespace);
        }
        let known = self.find_namespace(name)?;
        policy_of(known)?.check_unprotected(name, "dropped")?;
        let (id, revision) = (known.id, known.revision);
        // The namespace may have been protected by a change that this node has not applied yet.
        Ok(Command::DropUnchangedNamespace { id, revision })
    }

    /// Returns the command that applies `request`, and sets the register `name` if it still has `revision`.
    ///
    /// # Errors
    /// Those of [`Node::staging_step`], or [`NodeError::NoView`] without a topology.
    pub fn stage(
        self,
        request: &StagingRequest,
        name: &str,
        revision: u64,
        value: Box<[u8]>,
    ) -> Result<Command, NodeError> {
        let topology = self.topology.ok_or(NodeError::NoView)?;
        Ok(Command::Stage {
            register: name.to_owned(),
            revision,
            value,
            step: self.node.staging_step(topology, request)?,
        })
    }

    /// Rejects a policy while a member may be unable to decode it.
    fn check_features(self, policy: &Policy) -> Result<(), NodeError> {
        (policy.features()).try_for_each(|feature| self.node.require(feature))
    }

    fn find_namespace(self, name: &str) -> Result<&'a topology::Namespace, NodeError> {
        let mut known = self
            .topology
            .into_iter()
            .flat_map(|one| one.namespaces().iter());
        let found = known.find(|one| one.name == name && !topology::is_hidden(name));
        found.ok_or_else(|| catalog::no_such(name))
    }
}
