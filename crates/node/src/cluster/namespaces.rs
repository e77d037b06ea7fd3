//! What clients want of a cluster's namespaces, as the commands that have it decided. Each node then makes, changes
//! or drops its own.

use ringwood_protocol::topology::{self, Command};

use super::Cluster;
use crate::error::NodeError;
use crate::namespace::{Policy, PolicyChange};
use crate::storage::catalog;

impl Cluster {
    /// Makes a namespace.
    ///
    /// # Errors
    /// As [`Node::create_namespace`](crate::Node::create_namespace), before anything is written.
    pub fn create_namespace(&self, name: &str, policy: &Policy) -> Result<Command, NodeError> {
        let shared = &self.node.shared;
        let policy = policy.clone().settled();
        shared
            .catalog
            .check_new(name, &policy, shared.limits.namespaces_max)?;
        Ok(Command::CreateNamespace {
            name: name.to_owned(),
            policy: catalog::encode(&policy),
        })
    }

    /// Changes a namespace's policy, as it is known here: where somebody else has changed it meanwhile, that is refused.
    ///
    /// # Errors
    /// As [`Node::update_namespace`](crate::Node::update_namespace), before anything is written.
    pub fn update_namespace(
        &self,
        name: &str,
        change: &PolicyChange,
    ) -> Result<Command, NodeError> {
        let known = self.find_namespace(name)?;
        let policy = catalog::decode(&known.policy).ok_or(NodeError::UnsupportedPolicy {
            field: "of a newer version",
            why: "this node cannot read it; ask a node that runs that version",
        })?;
        let policy = policy.changed(change);
        policy.check()?;
        Ok(Command::UpdateNamespace {
            id: known.id,
            revision: known.revision,
            policy: catalog::encode(&policy),
        })
    }

    /// Drops a namespace with all its keys.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`].
    pub fn drop_namespace(&self, name: &str) -> Result<Command, NodeError> {
        let id = self.find_namespace(name)?.id;
        Ok(Command::DropNamespace { id })
    }

    fn find_namespace(&self, name: &str) -> Result<&topology::Namespace, NodeError> {
        let mut known = self.topology().into_iter().flat_map(|one| one.namespaces());
        let found = known.find(|one| one.name == name);
        found.ok_or_else(|| catalog::no_such(name))
    }
}
