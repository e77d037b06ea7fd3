//! Admission of the requests that wait for other clients: watches and requests for a lock.
//!
//! These requests can last much longer than the request timeout. If they counted as requests in
//! flight, they could keep out the very writes that they wait for. They therefore have a limit of
//! their own. They also end as soon as the server stops, so that they do not delay its shutdown.

use std::future::Future;

use ringwood_api::error::Code;
use tokio::sync::watch;

use super::permits::{Permits, RequestPermit};
use super::shares::Tenant;
use super::stage::Stage;
use crate::error::{Result, ServiceError};

/// Counts the waiting requests, and ends them at shutdown.
pub(crate) struct Waiters {
    permits: Permits,
    stage: watch::Receiver<Stage>,
}

/// Counts one watch or one request for a lock until it is dropped.
pub type WaiterPermit = RequestPermit<'static>;

impl Waiters {
    pub(crate) fn new(limit: usize, stage: watch::Receiver<Stage>) -> Self {
        Self {
            permits: Permits::all_shared("watches and requests for locks", limit),
            stage,
        }
    }

    /// Takes a permit, or returns `OVERLOADED` if the limit or the share of `tenant` is reached.
    pub(crate) fn admit(&self, tenant: Tenant) -> Result<WaiterPermit> {
        self.permits.take_shared(tenant)
    }

    /// Returns the number of permits.
    pub(crate) fn count(&self) -> usize {
        self.permits.count()
    }

    /// Waits for `work`, or returns `UNAVAILABLE` once the server begins to stop.
    pub(crate) async fn unless_stopping<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut stage = self.stage.clone();
        tokio::select! {
            biased;
            _ = stage.wait_for(|stage| *stage != Stage::Serving) => {
                let detail = "this node is stopping; continue on another node";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            done = work => Ok(done),
        }
    }
}
