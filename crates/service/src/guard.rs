//! [`Guard`]: the checkpoint for every operation that deletes much data or lowers its redundancy.
//!
//! An operation declares its [`Risk`], which a protected namespace refuses. A change of the metadata
//! repeats the check of its own namespace against the revision that it commits, because this node may lag.
//! `docs/concepts/keys-and-namespaces.md` lists the operations.
//!
//! The audit log is optional, but an operator must always be able to find out where data went. The
//! node that runs such an operation therefore adds an event and writes a line to its log. Neither has
//! a key or a prefix, because monitors and debug bundles get the events.

use ringwood_api::error::Outcome;
use ringwood_env::{Clock, SystemClock};
use ringwood_node::Namespace;

use crate::backend::Backend;
use crate::context::{Protocol, RequestContext};
use crate::error::Result;

/// An effect that protection forbids.
#[derive(Clone, Copy)]
pub enum Risk<'a> {
    /// One namespace loses all its keys or gets a weaker policy. The text completes "it cannot be".
    Namespace(&'a Namespace, &'static str),
    /// Every namespace loses replicas.
    FewerReplicas {
        /// The namespaces whose protection comes from the backup that also has the lower setting.
        restored: &'a [String],
    },
}

/// A running operation. Dropping it, as when the client disconnects, reports an unknown outcome.
#[must_use]
pub struct Guard<'a> {
    backend: &'a Backend,
    description: String,
    request_id: String,
    outcome: Outcome,
}

impl<'a> Guard<'a> {
    /// Checks `risk`, and starts the report of `operation`, a phrase such as "Drop of namespace shop".
    ///
    /// # Errors
    /// `NAMESPACE_PROTECTED`.
    pub fn begin(
        backend: &'a Backend,
        context: &RequestContext<'_>,
        risk: Risk<'_>,
        operation: String,
    ) -> Result<Self> {
        Self::check(backend, risk)?;
        Ok(Self::report(backend, context, operation))
    }

    /// Checks `risk` ahead of its operation.
    ///
    /// # Errors
    /// `NAMESPACE_PROTECTED`.
    pub fn check(backend: &Backend, risk: Risk<'_>) -> Result<()> {
        let check = |one: &Namespace, action| one.policy().check_unprotected(one.name(), action);
        match risk {
            Risk::Namespace(namespace, action) => check(namespace, action)?,
            Risk::FewerReplicas { restored } => {
                for one in backend.node.namespace_admin().all() {
                    if !restored.iter().any(|name| name == one.name()) {
                        check(&one, "left with fewer replicas")?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts the report of an operation that is already checked, or that protection allows: it deletes
    /// backups or chosen keys, or it gives up copies that are out of reach.
    pub fn report(backend: &'a Backend, context: &RequestContext<'_>, operation: String) -> Self {
        let caller = context.caller;
        let description = match (caller.protocol, caller.principal.name(), caller.address) {
            (Protocol::Internal, ..) | (_, None, _) => operation,
            (_, Some(name), None) => format!("{operation} by {name}"),
            (_, Some(name), Some(address)) => format!("{operation} by {name} from {address}"),
        };
        Self {
            backend,
            description,
            request_id: context.request_id.to_owned(),
            outcome: Outcome::Unknown,
        }
    }

    /// Reports an operation that has taken effect.
    pub fn done(mut self) {
        self.outcome = Outcome::Applied;
    }

    /// Reports `result`, unless it is an error without effect, and returns it.
    ///
    /// # Errors
    /// The error of `result`.
    pub fn finish<T>(self, result: Result<T>) -> Result<T> {
        self.finish_if(&result, |_| true);
        result
    }

    /// Reports the outcome in `result`. A success counts as a deletion only if `has_deleted` is true.
    pub fn finish_if<T>(mut self, result: &Result<T>, has_deleted: impl FnOnce(&T) -> bool) {
        self.outcome = match result.as_ref().map(has_deleted) {
            Ok(true) => Outcome::Applied,
            Ok(false) => Outcome::NotApplied,
            Err(error) => error.outcome(),
        };
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let event = match self.outcome {
            Outcome::NotApplied => return,
            Outcome::Applied => std::mem::take(&mut self.description),
            Outcome::Unknown => format!("{}, with an unknown outcome", self.description),
        };
        let events = &self.backend.replication.diagnostics.events;
        if events.record_deletion(SystemClock.wall(), &event) {
            tracing::warn!(event, request_id = self.request_id, "mass deletion");
        }
    }
}
