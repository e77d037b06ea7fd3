//! [`MassDeletion`]: reports an operation that deletes many keys or backups.
//!
//! The audit log is optional, but an operator must always be able to find out where data went. The
//! node that runs such an operation therefore adds an event and writes a line to its log. Neither has
//! a key or a prefix, because monitors and debug bundles get the events.

use ringwood_api::error::Outcome;
use ringwood_env::{Clock, SystemClock};

use crate::backend::Backend;
use crate::context::{Protocol, RequestContext};
use crate::error::Result;

/// A running deletion. Dropping it, as when the client disconnects, reports an unknown outcome.
#[must_use]
pub struct MassDeletion<'a> {
    backend: &'a Backend,
    description: String,
    request_id: String,
    outcome: Outcome,
}

impl<'a> MassDeletion<'a> {
    /// Starts the report of `operation`, which is a phrase such as "Drop of namespace shop".
    pub fn begin(backend: &'a Backend, context: &RequestContext<'_>, operation: String) -> Self {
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

    /// Reports a deletion that has taken effect.
    pub fn done(mut self) {
        self.outcome = Outcome::Applied;
    }

    /// Reports `result`, unless it is an error without effect, and returns it.
    pub(crate) fn finish<T>(self, result: Result<T>) -> Result<T> {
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

impl Drop for MassDeletion<'_> {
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
