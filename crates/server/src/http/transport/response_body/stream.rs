//! The part of a streamed response that has not been produced yet.
//!
//! A stream is a chain of [`ResponseBody`] values: each has its bytes and a future for the next one.
//! Every part is charged to the response budget and is subject to the minimum read rate, like a
//! complete response. If an HTTP/2 client falls behind that rate, the stream resets itself, which
//! frees its part and saves the connection.
//!
//! # Invariants
//! - `answers-3`: a stream holds at most one part. The next one is produced only after the transport
//!   has sent the previous one.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

use super::ResponseBody;
use crate::http::transport::timeouts::ConnectionMonitor;

/// How often a stream with an unsent part checks whether its connection is overdue.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The future that produces the next part of a stream.
pub(crate) type NextPart = Pin<Box<dyn Future<Output = ResponseBody> + Send>>;

/// The rest of a stream.
pub(super) struct Rest {
    next: NextPart,
    /// Closes when the transport drops the previous part. `None` after that.
    is_sent: Option<oneshot::Receiver<()>>,
    stall_check: Option<Pin<Box<Sleep>>>,
    /// The connection, on which the stream counts as a request in flight.
    monitor: Option<Arc<ConnectionMonitor>>,
}

/// The bytes of a part. Dropping them lets the stream continue.
struct Part {
    bytes: Bytes,
    _sent: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Rest {
    /// Returns the bytes to send, and the rest that follows them.
    pub(super) fn after(bytes: Bytes, next: NextPart) -> (Bytes, Self) {
        let (_sent, is_sent) = oneshot::channel();
        let rest = Self {
            next,
            is_sent: Some(is_sent),
            stall_check: None,
            monitor: None,
        };
        (Bytes::from_owner(Part { bytes, _sent }), rest)
    }

    /// Keeps the connection from being closed as idle.
    pub(super) fn track(&mut self, monitor: &Arc<ConnectionMonitor>) {
        monitor.stream_continues();
        self.monitor = Some(Arc::clone(monitor));
    }

    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<ResponseBody, h2::Error>> {
        // INVARIANT answers-3
        if let Some(is_sent) = &mut self.is_sent
            && Pin::new(is_sent).poll(context).is_pending()
        {
            ready!(self.poll_stalled(context));
            // gRPC clients report this reason as `RESOURCE_EXHAUSTED`.
            return Poll::Ready(Err(h2::Reason::ENHANCE_YOUR_CALM.into()));
        }
        (self.is_sent, self.stall_check) = (None, None);
        let mut next = ready!(self.next.as_mut().poll(context));
        if let Some(monitor) = &self.monitor {
            next.track(monitor);
        }
        Poll::Ready(Ok(next))
    }

    /// Completes when the stream must be reset to keep its HTTP/2 connection open.
    fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(monitor) = self.monitor.as_ref().filter(|one| one.is_multiplexed()) else {
            return Poll::Pending;
        };
        let new_timer = || Box::pin(sleep(STALL_CHECK_INTERVAL));
        let timer = self.stall_check.get_or_insert_with(new_timer);
        loop {
            ready!(timer.as_mut().poll(context));
            if monitor.is_overdue() {
                monitor.stream_was_reset();
                return Poll::Ready(());
            }
            timer.as_mut().reset(Instant::now() + STALL_CHECK_INTERVAL);
        }
    }
}

impl Drop for Rest {
    fn drop(&mut self) {
        if let Some(monitor) = &self.monitor {
            monitor.stream_ends();
        }
    }
}

impl fmt::Debug for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rest").finish_non_exhaustive()
    }
}
