//! Prepares the step that ends a change of mode: a copy takes the name of its source, which goes to the trash.

use ringwood_control::topology::{Feature, Topology, TrashStep, is_hidden};
use ringwood_types::NamespaceId;

use crate::error::{NodeError, RoleRefusal};
use crate::namespace::Policy;
use crate::node::Node;
use crate::storage::catalog;

/// The two namespaces of a swap, each with the term that it must still have.
#[derive(Clone, Copy, Debug)]
pub struct Swap {
    /// The stopped source.
    pub source: (NamespaceId, u64),
    /// The complete copy.
    pub copy: (NamespaceId, u64),
}

impl Node {
    /// Returns the step that performs `swap`. It is refused if either namespace changes before the commit.
    ///
    /// # Errors
    /// [`NodeError::Role`] if a term has ended, [`NodeError::NoSuchNamespace`] or
    /// [`NodeError::ProtectedNamespace`].
    pub fn swap_step(&self, topology: &Topology, swap: Swap) -> Result<TrashStep, NodeError> {
        self.require(Feature::ModeChanges)?;
        let (source, source_policy) = in_term(topology, swap.source)?;
        let (copy, copy_policy) = in_term(topology, swap.copy)?;
        let (source_policy, copy_policy) = source_policy.after_swap(&copy_policy);
        copy_policy.check()?;
        Ok(TrashStep::Swap {
            source,
            source_policy: catalog::encode(&source_policy),
            copy,
            copy_policy: catalog::encode(&copy_policy),
            at: self.period_start(),
        })
    }
}

/// Returns the id, the revision and the policy of a namespace, if it is unprotected and has this term.
fn in_term(
    topology: &Topology,
    (id, term): (NamespaceId, u64),
) -> Result<((NamespaceId, u64), Policy), NodeError> {
    let known = topology.namespaces().get(id);
    let known = known.ok_or_else(|| catalog::no_such(&format!("number {id}")))?;
    let policy = catalog::policy_of(known)?;
    if policy.term != term || is_hidden(&known.name) {
        return Err(RoleRefusal::TermEnded.of(&known.name));
    }
    policy.check_unprotected(&known.name, "given another mode")?;
    Ok(((id, known.revision), policy))
}
