//! Commits a metadata [`Command`] on a standalone node.
//!
//! A cluster commits each command through its metadata group. A standalone node has no such group. It builds the
//! topology that it would have as a new cluster, applies the same command to it, and stores the difference in its
//! catalog, its tokens and its trash.
//!
//! The lock of the local tokens is held from the building of a command until its result is published. No command
//! is therefore refused because of a concurrent one.

mod builder;

use std::sync::Arc;

use ringwood_control::topology::{self, Command, Feature, Refused, Topology};
use ringwood_lsm::Batch;
use ringwood_strong::model as strong;

use super::tokens::LockedTokens;
use super::trash::LocalTrash;
use super::{Node, NodeInner, registers};
use crate::error::NodeError;
use crate::identity::NodeFormat;
use crate::namespace::Namespace;
use crate::storage::catalog;

pub use builder::CommandBuilder;

impl Node {
    /// Durably applies the command that `build` returns on a standalone node. Returns the namespace that the
    /// command has created or updated, if it is such a command. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of `build` and of a synced write, [`NodeError::Refused`], or [`NodeError::NoView`] on a cluster
    /// member. A renewal fails with [`NodeError::Strong`] if a repair has lost one of its shards.
    ///
    /// # Panics
    /// If the command changes something other than namespaces, tokens or the trash.
    pub fn commit_locally(
        &self,
        build: impl FnOnce(CommandBuilder<'_>) -> Result<Command, NodeError>,
    ) -> Result<Option<Arc<Namespace>>, NodeError> {
        let mut change = LocalChange::begin(&self.shared)?;
        let command = build(CommandBuilder::new(self, Some(&change.before)))?;
        change.commit(self, &command)
    }
}

/// A change of a standalone node's metadata. Only one exists at a time.
pub(super) struct LocalChange<'a> {
    shared: &'a NodeInner,
    tokens: LockedTokens<'a>,
    /// The topology on which the change is based.
    pub(super) before: Topology,
}

impl<'a> LocalChange<'a> {
    /// Waits for the previous change. Fails with [`NodeError::NoView`] on a cluster member.
    pub(super) fn begin(shared: &'a NodeInner) -> Result<Self, NodeError> {
        let tokens = shared.tokens().lock_local()?;
        let before = shared.standalone_topology().with_tokens(tokens.valid());
        Ok(Self {
            shared,
            tokens,
            before,
        })
    }

    /// Stores `after` with the floors of its names, and sets a local register in the same batch.
    pub(super) fn store_with_register(
        &mut self,
        after: &Topology,
        name: &str,
        value: &[u8],
    ) -> Result<(), NodeError> {
        let mut batch = Batch::new().allow_on_full_disk();
        let system = self.shared.store.system();
        batch.put(system.id(), &registers::key_of(name), value)?;
        self.store(after, batch, Floors::Store)
    }

    fn commit(
        &mut self,
        node: &Node,
        command: &Command,
    ) -> Result<Option<Arc<Namespace>>, NodeError> {
        let after = self.before.clone().after_standalone(command);
        let after = after.map_err(|refused| error_of(command, refused))?;
        let catalog = &self.shared.catalog;
        let urgent = Batch::new().allow_on_full_disk();
        match command {
            Command::CreateNamespace { name, .. } | Command::CreateStrongNamespace { name, .. } => {
                self.store(&after, Batch::new(), Floors::Keep)?;
                let created = catalog.find(name)?;
                tracing::info!(namespace = name, id = %created.id(), "namespace created");
                return Ok(Some(created));
            }
            Command::UpdateNamespace { id, policy, .. } => {
                let term = catalog.find_id(*id)?.policy().term;
                // A full disk must not keep the writes of a namespace stopped.
                let starts_term = catalog::decode(policy).is_some_and(|new| new.term != term);
                let batch = if starts_term { urgent } else { Batch::new() };
                self.store(&after, batch, Floors::Keep)?;
                let updated = catalog.find_id(*id)?;
                tracing::info!(namespace = updated.name(), "policy changed");
                return Ok(Some(updated));
            }
            Command::CreateToken { .. } | Command::RevokeToken { .. } => {
                self.store(&after, urgent, Floors::Keep)?;
            }
            Command::DropUnchangedNamespace { .. } | Command::Trash { .. } => {
                self.store(&after, urgent, Floors::Store)?;
            }
            Command::BeginRenewal { namespace, .. } => {
                if node.namespaces_with_lost_shards()?.contains(namespace) {
                    return Err(strong::Error::lost_in_repair().into());
                }
                self.store(&after, urgent, Floors::Store)?;
            }
            Command::Stage {
                register, value, ..
            } => self.store_with_register(&after, register, value)?,
            _ => panic!("a standalone node cannot store the result of this command"),
        }
        Ok(None)
    }

    /// Stores the namespaces, the tokens and the trash of `after`, atomically with `batch`.
    fn store(
        &mut self,
        after: &Topology,
        mut batch: Batch,
        floors: Floors,
    ) -> Result<(), NodeError> {
        let NodeInner { catalog, store, .. } = self.shared;
        let stores_floors = floors == Floors::Store && after.supports(Feature::GenerationFloors);
        if stores_floors {
            // An earlier release would leave the stored floors behind its own drops.
            let format = NodeFormat::of(Feature::GenerationFloors);
            self.shared.raise_format(format)?;
        }
        let changed = changed_namespaces(&self.before, after);
        // An earlier release must report a newer directory, instead of a policy with unknown fields.
        for one in &changed {
            self.shared.raise_format_for(&catalog::policy_of(one)?)?;
        }
        let trash = after.trash();
        if trash != **self.shared.trash.stored.load() {
            LocalTrash::put(store.system(), &mut batch, &trash)?;
        }
        self.tokens.add_changes(after.tokens(), &mut batch)?;
        let floors = stores_floors.then(|| after.floors());
        catalog.adopt_local(store, after, &changed, floors, batch)?;
        self.shared.trash.stored.store(Arc::new(trash));
        self.tokens.publish(after.tokens());
        Ok(())
    }
}

/// Whether a change stores the generation floors. That raises the node format, so a command that cannot take
/// a name away keeps them as they are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Floors {
    Keep,
    Store,
}

/// Returns the namespaces of `after` that are new, or that have another name, policy or generation.
fn changed_namespaces(before: &Topology, after: &Topology) -> Vec<topology::Namespace> {
    let is_changed = |one: &&topology::Namespace| {
        let generation = |all: &Topology| Some(all.groups().of(one.id).next()?.generation);
        let old = before.namespaces().get(one.id);
        old.is_none_or(|old| old.name != one.name || old.policy != one.policy)
            || generation(before) != generation(after)
    };
    let changed = after.namespaces().iter().filter(is_changed);
    changed.cloned().collect()
}

/// Returns the error with which a standalone node reports a refusal. For a new strong namespace, it names the
/// field of the policy.
fn error_of(command: &Command, refused: Refused) -> NodeError {
    let (field, why) = match (command, refused) {
        (Command::CreateStrongNamespace { .. }, Refused::InvalidShards { .. }) => {
            return catalog::more_shards_than_partitions();
        }
        (Command::CreateStrongNamespace { .. }, Refused::TooManyGroups { .. }) => (
            "shards",
            "strong namespaces may have 4096 shards in total, including those in the trash; choose fewer, or delete a strong namespace with `ringwood namespace purge` or `drop --purge`",
        ),
        (Command::CreateStrongNamespace { .. }, Refused::GenerationsExhausted) => (
            "mode",
            "all generations are used up; export the data and import it into a new namespace",
        ),
        (Command::CreateStrongNamespace { .. }, Refused::NameExhausted) => (
            "mode",
            "earlier namespaces with this name have used up its generations, so its revisions cannot rise; choose another name",
        ),
        (Command::CreateToken { token }, Refused::UnknownNamespace { .. })
            if let Some(scope) = &token.scope =>
        {
            return catalog::no_such(&scope.namespace);
        }
        (_, Refused::Token { why }) => return why.into(),
        _ => return NodeError::Refused(refused),
    };
    NodeError::UnsupportedPolicy { field, why }
}
