//! [`Permits`]: a limit on the number of requests of one kind, with a share for each namespace.
//!
//! Finding the namespace of a request and charging its share cost a lookup and a lock. A quarter of
//! the permits therefore belongs to no share, and costs one atomic operation. Only a node that has
//! used up this quarter pays for the shares.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ringwood_api::error::Code;

use super::budget::{Budget, Reservation};
use super::gauge_guard::GaugeGuard;
use super::shares::Tenant;
use crate::error::{Result, ServiceError};

/// The permits for one kind of request.
pub(crate) struct Permits {
    /// The name of the requests in an error.
    kind: &'static str,
    common: AtomicUsize,
    common_limit: usize,
    shared: Budget,
}

/// Counts one request until it is dropped.
#[must_use]
pub struct RequestPermit<'a> {
    _common: Option<GaugeGuard<'a>>,
    /// The box keeps the state of the other requests small.
    shared: Option<Box<Reservation>>,
}

impl Permits {
    pub(crate) fn new(kind: &'static str, limit: usize) -> Self {
        Self {
            kind,
            common: AtomicUsize::new(0),
            common_limit: limit / 4,
            shared: Budget::new(limit - limit / 4),
        }
    }

    /// Like [`Self::new`], for a caller that uses only [`Self::take_shared`].
    pub(crate) fn all_shared(kind: &'static str, limit: usize) -> Self {
        Self {
            shared: Budget::new(limit),
            ..Self::new(kind, 0)
        }
    }

    /// Takes a permit, or returns `OVERLOADED`. It calls `tenant` only on a busy node.
    #[inline]
    pub(crate) fn take(&self, tenant: impl FnOnce() -> Tenant) -> Result<RequestPermit<'_>> {
        match GaugeGuard::below(&self.common, self.common_limit) {
            None => self.take_shared(tenant()),
            guard => Ok(RequestPermit {
                _common: guard,
                shared: None,
            }),
        }
    }

    /// Takes a permit from the share of `tenant`, or returns `OVERLOADED`.
    pub(crate) fn take_shared(&self, tenant: Tenant) -> Result<RequestPermit<'static>> {
        let capacity = self.shared.capacity();
        match self.shared.of(tenant).try_take(1).map(Box::new) {
            None if self.shared.held() < capacity => Err(share_exhausted(self.kind)),
            None => {
                let (limit, kind) = (self.common_limit + capacity, self.kind);
                let detail = format!("the server has reached its limit of {limit} {kind}");
                Err(ServiceError::new(Code::Overloaded, detail))
            }
            shared => Ok(RequestPermit {
                _common: None,
                shared,
            }),
        }
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.common.load(Relaxed) + self.shared.held()
    }
}

impl RequestPermit<'_> {
    /// Moves the permit to the share of `tenant`, for a request whose body names its namespace.
    ///
    /// # Errors
    /// `OVERLOADED` if that share is used up. The request must then end.
    #[inline]
    pub fn transfer(&mut self, tenant: impl FnOnce() -> Tenant) -> Result<()> {
        match self
            .shared
            .as_mut()
            .is_none_or(|shared| shared.transfer(tenant()))
        {
            true => Ok(()),
            false => Err(share_exhausted("requests")),
        }
    }
}

fn share_exhausted(kind: &str) -> ServiceError {
    let detail = format!(
        "the namespace has used up its share of this node's {kind}; retry later, and check \
         `ringwood status` for unavailable data"
    );
    ServiceError::new(Code::Overloaded, detail)
}
