//! The limit on requests in flight, and write backpressure.
//!
//! A request beyond the limit is rejected immediately instead of being queued. A write is delayed
//! while flushes and compactions are behind, so that the engine does not reach a write stall.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_node::Node;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::deadline::Deadline;
use super::gauge_guard::GaugeGuard;
use super::limits::Limits;
use crate::error::{Result, ServiceError};
use crate::waits::WaitKind;

/// The engine refuses all writes while 32 groups wait for its log. A chunk fills one group, and the
/// small writes behind it start another, so this limit keeps uploads from filling that queue.
const CHUNK_WRITES_MAX: usize = 12;
/// How long a chunk counts against that limit. A slower one probably waits for another node, and must
/// not block the uploads that do not need that node.
const CHUNK_SLOT_TIME: Duration = Duration::from_secs(2);
/// A stalled engine asks for this delay again and again.
const STALL_DELAY: Duration = Duration::from_millis(100);

/// Decides whether and when a request may proceed.
pub(crate) struct Admission {
    pub(crate) limits: Limits,
    in_flight: AtomicUsize,
    keep_alives: AtomicUsize,
    /// Limits the chunks that all uploads are writing.
    chunk_writes: Semaphore,
    /// The number of writes of uploads that have met a write stall.
    pub(crate) upload_stalls: AtomicUsize,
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
            keep_alives: AtomicUsize::new(0),
            upload_stalls: AtomicUsize::new(0),
            chunk_writes: Semaphore::new(CHUNK_WRITES_MAX),
        }
    }

    /// Takes a permit, or returns `OVERLOADED` if the in-flight limit is reached.
    pub(crate) fn admit(&self) -> Result<RequestPermit<'_>> {
        self.count(&self.in_flight, "requests")
    }

    /// Like [`Self::admit`], with a separate count.
    pub(crate) fn admit_keep_alive(&self) -> Result<RequestPermit<'_>> {
        self.count(&self.keep_alives, "keep-alives")
    }

    fn count<'a>(&self, gauge: &'a AtomicUsize, kind: &str) -> Result<RequestPermit<'a>> {
        let limit = self.limits.requests;
        match GaugeGuard::below(gauge, limit) {
            Some(guard) => Ok(RequestPermit { _guard: guard }),
            None => {
                let detail =
                    format!("the server has reached its limit of {limit} {kind} in flight");
                Err(ServiceError::new(Code::Overloaded, detail))
            }
        }
    }

    #[inline]
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Relaxed)
    }

    /// Runs the write of a chunk when a slot is free.
    pub(crate) async fn write_chunk<T>(&self, write: impl Future<Output = T>) -> T {
        let slot = self.chunk_writes.acquire().await;
        let mut write = pin!(write);
        if let Ok(result) = timeout(CHUNK_SLOT_TIME, &mut write).await {
            return result;
        }
        drop(slot);
        write.await
    }

    /// Delays a write for as long as the engine asks, but for no longer than the request timeout.
    ///
    /// The deadline restarts after a delay, so that backpressure slows writes without failing them.
    /// A standalone node has no other replica, so it also waits out a stall for half of the timeout.
    pub(crate) async fn throttle_write(node: &Node, deadline: &mut Deadline) {
        if let Some(delay) = node.write_delay() {
            // Without the box, the future of every write would contain a timer.
            Box::pin(async move {
                let until = deadline.expires_at() - deadline.timeout() / 2;
                let _timer = deadline.tag().time(WaitKind::Backpressure);
                tokio::time::sleep(delay.min(deadline.timeout())).await;
                while node.is_standalone()
                    && node.write_delay() >= Some(STALL_DELAY)
                    && !node.engine().is_disk_full()
                    && Instant::now() + STALL_DELAY < until
                {
                    tokio::time::sleep(STALL_DELAY).await;
                }
                *deadline = deadline.restarted();
            })
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stuck_chunks_delay_other_uploads_only_briefly() {
        let admission = Arc::new(Admission::new(Limits::default()));
        for _ in 0..CHUNK_WRITES_MAX {
            let admission = Arc::clone(&admission);
            tokio::spawn(async move { admission.write_chunk(pending::<()>()).await });
        }
        tokio::time::sleep(CHUNK_SLOT_TIME / 4).await;
        for is_written in [false, true] {
            let write = timeout(CHUNK_SLOT_TIME / 2, admission.write_chunk(async {}));
            assert_eq!(write.await.is_ok(), is_written);
        }
    }
}
