//! [`Pass`]: the unfinished line of the audit log for an operation that the gate has let through.

use crate::audit::Entry;
use crate::auth::{Extent, Extents, Target};
use crate::error::{Result, ServiceError};

/// Records the outcome of one operation. Dropping it records an unknown outcome.
#[must_use]
pub struct Pass(Option<Entry>);

impl Pass {
    /// Adds the objects of `target` to `entry`.
    #[inline]
    pub(super) fn new<'t>(entry: Option<Entry>, target: &Target<'t, impl Extents<'t>>) -> Self {
        let Some(mut entry) = entry else {
            return Self(None);
        };
        let mut lease = None;
        for extent in target.extents.clone() {
            match extent {
                Extent::Key(key) => entry.key(key),
                Extent::Prefix(prefix) => entry.prefix(prefix),
                Extent::Range(start, end) => entry.range(Some(start), end),
                Extent::Lease(id) => lease = lease.or(Some(id)),
            }
        }
        let lease = lease.map(|id| id.to_string());
        if let Some(subject) = target.subject.or(lease.as_deref()) {
            entry.target(subject);
        }
        if let Some(command) = target.command {
            entry.command(command);
        }
        Self(Some(entry))
    }

    /// Names a further object of the operation in `field`.
    pub fn note(&mut self, field: &'static str, text: &str) {
        if let Some(entry) = &mut self.0 {
            entry.detail(field, text);
        }
    }

    /// Records `result` and returns it.
    ///
    /// # Errors
    /// The error in `result`.
    #[inline]
    pub fn finish<T>(self, result: Result<T>) -> Result<T> {
        self.record(result.as_ref().err());
        result
    }

    /// Records the result of a batch, with the number of its `items` that failed.
    pub(crate) fn finish_batch<T, I>(
        mut self,
        result: Result<T>,
        items: impl FnOnce(&T) -> &Vec<Result<I>>,
    ) -> Result<T> {
        if let (Some(entry), Ok(batch)) = (&mut self.0, &result) {
            entry.failed_items(items(batch).iter().filter(|item| item.is_err()).count());
        }
        self.finish(result)
    }

    /// Records a failure that has no error code.
    pub(crate) fn record_rejection(self) {
        if let Some(entry) = self.0 {
            entry.reject();
        }
    }

    /// Records nothing, because the operation did not run and will get another pass.
    pub(crate) fn discard(self) {
        if let Some(entry) = self.0 {
            entry.discard();
        }
    }

    /// Records success, or the reason for a failure.
    #[inline]
    pub(crate) fn record(self, error: Option<&ServiceError>) {
        if let Some(entry) = self.0 {
            entry.finish(error);
        }
    }
}
