//! The role of a namespace, which decides who may write it, and the handles of its writers.
//!
//! Each change of the role starts a new *term*. A handle keeps the term in which it was looked up, and a write
//! carries that term to the shards or replicas. `docs/internals/standbys.md` describes the whole mechanism.
//!
//! # Invariants
//! - `role-1`: the term of a namespace rises with each change of its role, and no other change of the
//!   policy alters either.
//! - `role-2`: a node admits a write only if the role permits its writer, in the latest term that the node
//!   has applied.

use std::sync::atomic::Ordering;

use ringwood_types::NamespaceId;

use super::{Namespace, Policy, StoredRole};
use crate::error::{NodeError, RoleRefusal};

/// The party that writes through a handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Client,
    /// The client that has named the present term.
    Feeder,
    /// A job of the cluster, such as eviction or a restore. Every role permits it.
    Maintenance,
}

impl Policy {
    /// Returns the policy of the next term, which has `role`.
    #[must_use]
    pub fn with_role(&self, role: StoredRole) -> Self {
        Self {
            term: self.term + 1,
            role,
            ..self.clone()
        }
    }

    /// Returns the policy for a new namespace, which is a primary in its first term.
    #[must_use]
    pub fn as_primary(&self) -> Self {
        Self {
            term: 0,
            role: StoredRole::Primary,
            ..self.clone()
        }
    }

    /// Returns the policy for a backup. A restored namespace is a primary, unless its data was incomplete.
    #[must_use]
    pub fn for_backup(&self) -> Self {
        match self.is_loading() {
            true => self.as_primary().with_role(self.role.clone()),
            false => self.as_primary(),
        }
    }

    /// Returns whether the namespace holds only a part of a first copy.
    #[inline]
    #[must_use]
    pub const fn is_loading(&self) -> bool {
        matches!(
            self.role,
            StoredRole::Standby {
                is_loading: true,
                ..
            }
        )
    }

    fn check_term(&self, name: &str, expected: u64) -> Result<(), NodeError> {
        let refusal = match expected.cmp(&self.term) {
            std::cmp::Ordering::Equal => return Ok(()),
            std::cmp::Ordering::Less => RoleRefusal::TermEnded,
            std::cmp::Ordering::Greater => RoleRefusal::TermUnknown,
        };
        Err(refusal.of(name))
    }
}

impl Namespace {
    /// Returns the handle of the feeder that holds `term`.
    ///
    /// # Errors
    /// [`NodeError::Role`] unless `term` is the term of this handle.
    pub fn for_feeder(&self, term: u64) -> Result<Self, NodeError> {
        self.policy.check_term(&self.name, term)?;
        Ok(Self {
            writer: Writer::Feeder,
            ..self.clone()
        })
    }

    /// INVARIANT role-1: returns the policy that follows `present` and has `role`. Fails unless this handle
    /// belongs to the namespace `id`, and has the term of `present`.
    pub(crate) fn next_term(
        &self,
        id: NamespaceId,
        present: &Policy,
        role: StoredRole,
    ) -> Result<Policy, NodeError> {
        if id != self.id {
            return Err(RoleRefusal::TermEnded.of(&self.name));
        }
        present.check_term(&self.name, self.policy.term)?;
        Ok(present.with_role(role))
    }

    /// Returns a handle that writes in every role, for a job of the cluster. It is exempt from the rate limit.
    #[must_use]
    pub fn for_maintenance(&self) -> Self {
        Self {
            writer: Writer::Maintenance,
            ..self.without_rate_limit()
        }
    }

    /// Checks that a client may read through this handle.
    ///
    /// # Errors
    /// [`NodeError::Role`] if the namespace is loading, and the client is not its feeder.
    #[inline]
    pub fn check_readable(&self) -> Result<(), NodeError> {
        match self.policy.is_loading() && self.writer == Writer::Client {
            true => Err(self.role_error()),
            false => Ok(()),
        }
    }

    /// INVARIANT role-2: checks that a write may start through this handle.
    ///
    /// # Errors
    /// [`NodeError::Role`].
    #[inline]
    pub fn check_writable(&self) -> Result<(), NodeError> {
        self.check_latest_term()?;
        match (&self.policy.role, self.writer) {
            (StoredRole::Primary, _)
            | (StoredRole::Standby { .. }, Writer::Feeder)
            | (_, Writer::Maintenance) => Ok(()),
            _ => Err(self.role_error()),
        }
    }

    /// Fails if this node has applied a later term than that of the handle. Chunks have no term, because
    /// only the write of a manifest makes them visible.
    #[inline]
    pub(crate) fn check_latest_term(&self) -> Result<(), NodeError> {
        let latest = self.status.term.load(Ordering::Acquire);
        match latest <= self.policy.term || self.holds_chunks() {
            true => Ok(()),
            false => Err(self.term_ended()),
        }
    }

    /// Makes the handles of earlier terms fail [`check_latest_term`](Self::check_latest_term).
    pub(crate) fn publish_term(&self) {
        self.status.term.store(self.policy.term, Ordering::Release);
    }

    /// Returns the error of a write that was refused because the term of this handle has ended.
    #[cold]
    pub(crate) fn term_ended(&self) -> NodeError {
        match self.writer {
            Writer::Feeder => RoleRefusal::TermEnded.of(&self.name),
            Writer::Client | Writer::Maintenance => RoleRefusal::Changed.of(&self.name),
        }
    }

    #[cold]
    fn role_error(&self) -> NodeError {
        let refusal = match self.policy.role.clone() {
            StoredRole::Standby { source, is_loading } => RoleRefusal::Standby {
                origin: source,
                is_loading,
            },
            StoredRole::Stopped { .. } => RoleRefusal::Stopped,
            StoredRole::Primary => unreachable!("a primary refuses no client"),
        };
        refusal.of(&self.name)
    }
}
