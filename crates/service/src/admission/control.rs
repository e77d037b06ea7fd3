//! The limit on requests in flight, and write backpressure.
//!
//! A request beyond the limit is rejected immediately instead of being queued. A write is delayed
//! while flushes and compactions are behind, so that the engine does not reach a write stall.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ringwood_api::error::Code;
use ringwood_node::Node;
use tokio::sync::Semaphore;

use super::deadline::Deadline;
use super::gauge_guard::GaugeGuard;
use super::limits::Limits;
use crate::error::{Result, ServiceError};

/// The engine refuses all writes while 32 groups wait for its log. A chunk fills one group, and the
/// small writes behind it start another, so this limit keeps uploads from filling that queue.
const CHUNK_WRITES_MAX: usize = 12;

/// Decides whether and when a request may proceed.
pub(crate) struct Admission {
    pub(crate) limits: Limits,
    in_flight: AtomicUsize,
    /// Limits the chunks that all uploads are writing.
    pub(crate) chunk_writes: Semaphore,
}

/// Counts one request as in flight until it is dropped.
#[must_use]
pub struct RequestPermit<'a> {
    _guard: GaugeGuard<'a>,
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            in_flight: AtomicUsize::new(0),
            chunk_writes: Semaphore::new(CHUNK_WRITES_MAX),
        }
    }

    /// Takes a permit, or returns `OVERLOADED` if the in-flight limit is reached.
    pub(crate) fn admit(&self) -> Result<RequestPermit<'_>> {
        let limit = self.limits.requests;
        match GaugeGuard::below(&self.in_flight, limit) {
            Some(guard) => Ok(RequestPermit { _guard: guard }),
            None => {
                let detail =
                    format!("the server has reached its limit of {limit} requests in flight");
                Err(ServiceError::new(Code::Overloaded, detail))
            }
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Relaxed)
    }

    /// Delays a write for as long as the engine asks, but for no longer than the request timeout.
    ///
    /// The deadline restarts after a delay, so that backpressure slows writes without failing them.
    pub(crate) async fn throttle_write(node: &Node, deadline: &mut Deadline) {
        if let Some(delay) = node.write_delay() {
            tokio::time::sleep(delay.min(deadline.timeout())).await;
            *deadline = deadline.restarted();
        }
    }
}
