//! Validates the steps with which a restore replaces namespaces.
//!
//! A restore fills hidden (*staged*) namespaces, and then *switches* them with the visible ones in one
//! step. The rules of each step are in `ringwood_control::topology`.

use ringwood_control::topology::{
    Generation, Home, NewNamespace, Replacement, StagingStep, Topology, TrashStep, staged_name,
};
use ringwood_types::NamespaceId;

use super::Node;
use super::trash::Swap;
use crate::error::NodeError;
use crate::namespace::Policy;
use crate::storage::catalog;

/// A request for a [`StagingStep`].
#[derive(Clone, Debug)]
pub enum StagingRequest {
    /// Creates hidden namespaces.
    Create(Vec<StagedNamespace>),
    /// Makes them visible, in the place of any namespaces with the same names.
    Switch(Vec<StagedNamespace>),
    /// Like `Switch`, for a restore that deletes no keys (`staging-5`). A protected namespace passes its
    /// protection to its replacement.
    SwitchEmpty(Vec<StagedNamespace>),
    /// Deletes the staged and the replaced namespaces.
    Discard,
    /// Like `Discard`, but the replaced namespace of each first name is kept under the second name.
    Keep(Vec<(String, String)>),
    /// Like `Discard`, but the replaced namespaces go to the trash if that is on.
    DropReplaced,
    /// Takes a namespace out of the trash. See [`Node::undrop_step`].
    Undrop {
        /// The namespace.
        id: NamespaceId,
        /// Its new name.
        name: String,
        /// Whether a namespace that has this name goes to the trash.
        replaces: bool,
        /// Whether the tokens of that namespace pass to this one. Otherwise they are revoked.
        keeps_tokens: bool,
    },
    /// Ends a change of mode. See [`Node::swap_step`].
    Swap(Swap),
}

/// One namespace of a [`StagingRequest`].
#[derive(Clone, Debug)]
pub struct StagedNamespace {
    /// The name after the switch.
    pub name: String,
    /// The policy from this step on.
    pub policy: Policy,
    /// The lowest generation with which a strong namespace is created.
    pub generation: Generation,
    /// The home with which a strong namespace is created. The default is this node's region.
    pub home: Option<Home>,
    /// Whether the switch keeps the tokens of the replaced namespace.
    pub keeps_tokens: bool,
}

impl Node {
    /// Checks `request` against `topology`, and returns the step to commit.
    ///
    /// # Errors
    /// [`NodeError::TooManyNamespaces`], [`NodeError::ProtectedNamespace`], or the errors of
    /// [`NamespaceAdmin::check`](crate::NamespaceAdmin::check).
    pub fn staging_step(
        &self,
        topology: &Topology,
        request: &StagingRequest,
    ) -> Result<StagingStep, NodeError> {
        Ok(match request {
            StagingRequest::Create(all) => {
                let added = all
                    .iter()
                    .filter(|one| topology.namespaces().named(&one.name).is_none())
                    .count();
                let (count, limit) = (
                    self.namespace_admin().all().len(),
                    self.shared.limits.namespaces_max,
                );
                if added > limit.saturating_sub(count) {
                    return Err(NodeError::TooManyNamespaces { count, limit });
                }
                let namespaces = all.iter().map(|one| self.new_namespace(topology, one));
                StagingStep::Create {
                    namespaces: namespaces.collect::<Result<_, _>>()?,
                }
            }
            StagingRequest::Switch(all) | StagingRequest::SwitchEmpty(all) => {
                let deletes_keys = matches!(request, StagingRequest::Switch(_));
                let namespaces = all
                    .iter()
                    .map(|one| replacement(topology, one, deletes_keys));
                StagingStep::Switch {
                    namespaces: namespaces.collect::<Result<_, _>>()?,
                }
            }
            StagingRequest::DropReplaced if topology.trash().period_ms > 0 => StagingStep::Trash {
                step: TrashStep::DropReplaced {
                    at: self.period_start(),
                },
            },
            StagingRequest::Undrop {
                id,
                name,
                replaces,
                keeps_tokens,
            } => {
                let mut step = self.undrop_step(topology, *id, name, *replaces)?;
                if *keeps_tokens {
                    step = step.keeping_tokens();
                }
                StagingStep::Trash { step }
            }
            StagingRequest::Swap(swap) => StagingStep::Trash {
                step: self.swap_step(topology, *swap)?,
            },
            StagingRequest::Discard | StagingRequest::DropReplaced => StagingStep::Discard,
            StagingRequest::Keep(names) => StagingStep::Keep {
                names: names.clone(),
            },
        })
    }

    /// Durably applies `request` on a standalone node, and sets a local register in the same batch. Blocks
    /// on disk I/O. A refused step changes nothing.
    ///
    /// # Errors
    /// The errors of [`staging_step`](Self::staging_step) and of [`commit_locally`](Self::commit_locally).
    pub fn stage_locally(
        &self,
        request: &StagingRequest,
        register: &str,
        value: &[u8],
    ) -> Result<(), NodeError> {
        let staged =
            self.commit_locally(|commands| commands.stage(request, register, 0, value.into()));
        staged.map(drop)
    }

    fn new_namespace(
        &self,
        topology: &Topology,
        one: &StagedNamespace,
    ) -> Result<NewNamespace, NodeError> {
        let policy = one.policy.clone().normalized();
        self.namespace_admin().check(&one.name, &policy)?;
        let own_region =
            || topology.default_home(topology.members().region_of(self.identity().node));
        Ok(NewNamespace {
            name: one.name.clone(),
            policy: catalog::encode(&policy),
            shards: policy.is_strong().then(|| policy.shard_count()),
            generation: one.generation,
            home: one.home.unwrap_or_else(own_region),
        })
    }
}

fn replacement(
    topology: &Topology,
    one: &StagedNamespace,
    deletes_keys: bool,
) -> Result<Replacement, NodeError> {
    // If an earlier attempt has switched, the name already belongs to the restored namespace.
    let is_staged = topology
        .namespaces()
        .named(&staged_name(&one.name))
        .is_some();
    let replaced = topology.namespaces().named(&one.name).filter(|_| is_staged);
    let mut policy = one.policy.clone().normalized();
    if let Some(old) = replaced.and_then(|old| catalog::decode(&old.policy)) {
        if deletes_keys {
            old.check_unprotected(&one.name, "overwritten by a restore")?;
        }
        policy.protected |= old.protected;
    }
    Ok(Replacement {
        name: one.name.clone(),
        policy: catalog::encode(&policy),
        replaces: replaced.map(|old| (old.id, old.revision)),
        keeps_tokens: one.keeps_tokens,
    })
}
