//! The part of a streamed response that has not been produced yet.
//!
//! A stream is a chain of [`ResponseBody`] values: each has its bytes and a future for the next one.
//! Every part is charged to the response budget and is subject to the minimum read rate, like a
//! complete response.
//!
//! # Invariants
//! - `answers-3`: a stream holds at most one part. The next one is produced only after the transport
//!   has sent the previous one.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::ResponseBody;
use crate::http::transport::timeouts::ConnectionMonitor;

/// The future that produces the next part of a stream.
pub(crate) type NextPart = Pin<Box<dyn Future<Output = ResponseBody> + Send>>;

/// The rest of a stream.
pub(super) struct Rest {
    next: NextPart,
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
        let next = Box::pin(async move {
            // INVARIANT answers-3. The channel closes when the transport drops the bytes.
            let _ = is_sent.await;
            next.await
        });
        let monitor = None;
        let bytes = Bytes::from_owner(Part { bytes, _sent });
        (bytes, Self { next, monitor })
    }

    /// Keeps the connection from being closed as idle.
    pub(super) fn track(&mut self, monitor: &Arc<ConnectionMonitor>) {
        monitor.stream_continues();
        self.monitor = Some(Arc::clone(monitor));
    }

    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<ResponseBody> {
        let mut next = ready!(self.next.as_mut().poll(context));
        if let Some(monitor) = &self.monitor {
            next.track(monitor);
        }
        Poll::Ready(next)
    }
}

impl Drop for Rest {
    fn drop(&mut self) {
        if let Some(monitor) = &self.monitor {
            monitor.request_ends();
        }
    }
}

impl fmt::Debug for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rest").finish_non_exhaustive()
    }
}
