//! The stream that `hyper` reads and writes. It reports its I/O to the connection's monitor, and
//! combines the small writes of HTTP/2.
//!
//! The HTTP/2 library writes and flushes each `DATA` frame of 256 bytes or more on its own. A gRPC
//! response would take two system calls, one for its message and one for its trailers. Small writes
//! are therefore collected, and the connection sends them with [`SocketHandle::poll_send`] each time
//! `hyper` has run out of work. An HTTP/1 connection writes directly, and takes no lock.
//!
//! The library also reads all available input before it starts a request, and closes the connection
//! if too many of these requests are already cancelled. After a pause of the server, the input can
//! hold any number of calls that have timed out. A read that contains a cancellation is therefore the
//! last one of its poll.
//!
//! On HTTP/1, `hyper` doubles its read buffer whenever a read fills it, and never shrinks it. The
//! socket therefore fills that buffer only after it has reserved the memory for the largest one.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use ringwood_service::admission::Reservation;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::hangup::ReadAhead;
use super::timeouts::{ConnectionMonitor, PREFACE};

/// The size from which a write is not worth copying.
const DIRECT_WRITE_LEN: usize = 4 << 10;
/// The most bytes that a connection collects.
const COLLECTED_LEN_MAX: usize = 16 << 10;
/// The most bytes that an HTTP/2 connection reads while it cannot write. Its requests are suspended
/// then, before authentication and admission, so no limit of the node would cover their bodies.
const BACKLOG_LEN_MAX: usize = 256 << 10;
/// The largest read that leaves the HTTP/1 read buffer at its initial size.
const SMALL_READ_LEN: usize = (8 << 10) - 1;
/// The memory of an HTTP/1 read buffer at its largest.
const LARGE_BUFFER_LEN: usize = 256 << 10;

/// The side of a stream that `hyper` owns.
pub(super) struct Socket<T> {
    /// The stream, until the first write of HTTP/2 or the drop moves it to `handle`.
    own: Option<T>,
    ahead: ReadAhead,
    handle: SocketHandle<T>,
    /// The bytes that were read since the requests were suspended.
    backlog_len: usize,
    large_buffer: Option<Reservation>,
}

/// The side of a stream that the connection keeps.
pub(super) struct SocketHandle<T> {
    shared: Arc<Mutex<Shared<T>>>,
    monitor: Arc<ConnectionMonitor>,
}

struct Shared<T> {
    stream: Option<T>,
    /// Bytes that `hyper` has written and the stream has not accepted yet.
    collected: Vec<u8>,
}

impl<T> Socket<T> {
    pub(super) fn new(stream: T, monitor: &Arc<ConnectionMonitor>) -> (Self, SocketHandle<T>) {
        let shared = Arc::new(Mutex::new(Shared {
            stream: None,
            collected: Vec::new(),
        }));
        let handle = || SocketHandle {
            shared: Arc::clone(&shared),
            monitor: Arc::clone(monitor),
        };
        let socket = Self {
            own: Some(stream),
            ahead: ReadAhead::default(),
            handle: handle(),
            backlog_len: 0,
            large_buffer: None,
        };
        (socket, handle())
    }

    /// Releases the reservation of the read buffer that `hyper` has given up with `unparsed` in it.
    pub(super) fn park(&mut self, unparsed: &[u8]) {
        self.ahead.put_back(unparsed);
        self.large_buffer = None;
    }

    /// Returns the stream of an HTTP/1 connection.
    #[inline]
    fn direct(&mut self) -> Option<&mut T> {
        let is_direct = !self.handle.monitor.is_multiplexed();
        self.own.as_mut().filter(|_| is_direct)
    }

    /// Moves the stream to the shared state, and returns that state with the monitor.
    fn share(&mut self) -> (MutexGuard<'_, Shared<T>>, &ConnectionMonitor) {
        let mut shared = self.handle.lock();
        if let Some(stream) = self.own.take() {
            shared.stream = Some(stream);
        }
        (shared, &self.handle.monitor)
    }
}

impl<T: AsyncRead + Unpin> Socket<T> {
    /// Waits for input while `hyper` does not have the socket. Returns whether the input starts an
    /// HTTP/2 connection, which only a connection that `is_new` can do.
    pub(super) fn poll_input(
        &mut self,
        context: &mut Context<'_>,
        is_new: bool,
    ) -> Poll<io::Result<bool>> {
        let stream = self
            .own
            .as_mut()
            .expect("only HTTP/2 shares an open stream");
        loop {
            ready!(self.ahead.poll_fill(stream, context))?;
            let input = self.ahead.bytes();
            if !is_new || input.len() >= PREFACE.len() || !PREFACE.starts_with(input) {
                return Poll::Ready(Ok(is_new && input.starts_with(PREFACE)));
            }
            self.handle.monitor.head_begins();
        }
    }
}

impl<T> Drop for Socket<T> {
    fn drop(&mut self) {
        drop(self.share());
    }
}

impl<T> SocketHandle<T> {
    /// Returns the stream after `hyper` has dropped its side.
    pub(super) fn into_stream(self) -> Option<T> {
        self.lock().stream.take()
    }

    /// Frees the buffer for small writes, if it is empty.
    pub(super) fn shrink(&self) {
        self.lock().collected.shrink_to_fit();
    }

    fn lock(&self) -> MutexGuard<'_, Shared<T>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: AsyncWrite + Unpin> SocketHandle<T> {
    /// Sends the collected writes. Call it after every poll of the connection.
    #[inline]
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.monitor.is_multiplexed() {
            return Poll::Ready(Ok(()));
        }
        let mut shared = self.lock();
        if shared.stream.is_none() {
            return Poll::Ready(Ok(()));
        }
        ready!(shared.poll_send(context, &self.monitor))?;
        shared.stream().poll_flush(context)
    }
}

impl<T: Unpin> Shared<T> {
    fn stream(&mut self) -> Pin<&mut T> {
        Pin::new(
            self.stream
                .as_mut()
                .expect("the socket has shared its stream"),
        )
    }
}

impl<T: AsyncWrite + Unpin> Shared<T> {
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        monitor: &ConnectionMonitor,
    ) -> Poll<io::Result<usize>> {
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        if len >= DIRECT_WRITE_LEN || self.collected.len() + len > COLLECTED_LEN_MAX {
            ready!(self.poll_send(context, monitor))?;
        }
        if len >= DIRECT_WRITE_LEN {
            let polled = self.stream().poll_write_vectored(context, slices);
            monitor.wrote(polled.is_pending());
            return polled;
        }
        for slice in slices {
            self.collected.extend_from_slice(slice);
        }
        Poll::Ready(Ok(len))
    }

    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        monitor: &ConnectionMonitor,
    ) -> Poll<io::Result<()>> {
        while let (Some(stream), bytes @ [_, ..]) = (&mut self.stream, &self.collected[..]) {
            let polled = Pin::new(stream).poll_write(context, bytes);
            monitor.wrote(polled.is_pending());
            match ready!(polled)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => drop(self.collected.drain(..sent)),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Socket<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.handle.monitor.has_cancellations() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let monitor = &self.handle.monitor;
        if !(monitor.is_multiplexed() && monitor.must_wait(context.waker())) {
            self.backlog_len = 0;
        } else if self.backlog_len >= BACKLOG_LEN_MAX {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let this = &mut *self;
        let polled = match &mut this.own {
            _ if !this.ahead.is_empty() => {
                this.ahead.take(buffer);
                Poll::Ready(Ok(()))
            }
            Some(stream) if this.large_buffer.is_none() => {
                let polled =
                    Pin::new(&mut stream.take(SMALL_READ_LEN as u64)).poll_read(context, buffer);
                let monitor = &this.handle.monitor;
                if buffer.filled().len() - before == SMALL_READ_LEN && !monitor.is_multiplexed() {
                    this.large_buffer = monitor.responses.read_buffers.try_take(LARGE_BUFFER_LEN);
                }
                polled
            }
            Some(stream) => Pin::new(stream).poll_read(context, buffer),
            None => this.handle.lock().stream().poll_read(context, buffer),
        };
        if buffer.filled().len() > before {
            self.backlog_len += buffer.filled().len() - before;
            self.handle.monitor.read(&buffer.filled()[before..]);
        }
        polled
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Socket<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Some(stream) = self.direct() else {
            return self.poll_write_vectored(context, &[IoSlice::new(bytes)]);
        };
        let polled = Pin::new(stream).poll_write(context, bytes);
        self.handle.monitor.wrote(polled.is_pending());
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(stream) = self.direct() else {
            let (mut shared, monitor) = self.share();
            return shared.poll_write(context, slices, monitor);
        };
        let polled = Pin::new(stream).poll_write_vectored(context, slices);
        self.handle.monitor.wrote(polled.is_pending());
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.own.as_ref().is_none_or(AsyncWrite::is_write_vectored)
    }

    /// On HTTP/2, [`SocketHandle::poll_send`] flushes instead. On HTTP/1, `hyper` calls this after
    /// every poll of the handler, so this is where the socket looks for a hangup.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            own, ahead, handle, ..
        } = &mut *self;
        let Some(stream) = own.as_mut().filter(|_| !handle.monitor.is_multiplexed()) else {
            return Poll::Ready(Ok(()));
        };
        ahead.check(stream, context)?;
        let polled = Pin::new(stream).poll_flush(context);
        handle
            .monitor
            .is_flushing
            .store(polled.is_pending(), Relaxed);
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.handle.monitor.is_flushing.store(true, Relaxed);
        if let Some(stream) = self.direct() {
            return Pin::new(stream).poll_shutdown(context);
        }
        let (mut shared, monitor) = self.share();
        ready!(shared.poll_send(context, monitor))?;
        shared.stream().poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use hyper::Version;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;
    use crate::http::limits::Limits;
    use crate::http::transport::response_budget::ResponseBudget;

    /// Returns an HTTP/2 socket, and a client that can take `capacity` bytes without reading.
    fn connect(
        capacity: usize,
    ) -> (
        Socket<DuplexStream>,
        SocketHandle<DuplexStream>,
        DuplexStream,
    ) {
        let responses = Arc::new(ResponseBudget::new(1 << 20));
        let monitor = Arc::new(ConnectionMonitor::new(&Limits::default(), &responses));
        monitor.request_begins(Version::HTTP_2);
        let (server, client) = duplex(capacity);
        let (socket, handle) = Socket::new(server, &monitor);
        (socket, handle, client)
    }

    #[tokio::test]
    async fn input_is_limited_while_the_client_does_not_read() {
        let mut bytes = vec![0; BACKLOG_LEN_MAX];
        let (mut socket, _handle, mut client) = connect(bytes.len());
        socket.write_all(&bytes).await.unwrap();
        assert!(socket.write_all(&bytes).now_or_never().is_none());
        for is_read in [true, false] {
            client.write_all(&bytes).await.unwrap();
            let read = socket.read_exact(&mut bytes).now_or_never();
            assert_eq!(read.is_some(), is_read);
        }
        client.read_exact(&mut bytes).await.unwrap();
        socket.write_all(&bytes).await.unwrap();
        assert!(socket.read_exact(&mut bytes).now_or_never().is_some());
    }

    #[tokio::test]
    async fn small_writes_are_sent_together() {
        let (mut socket, handle, mut client) = connect(100);
        for part in ["message", "trailers"] {
            socket.write_all(part.as_bytes()).await.unwrap();
            socket.flush().await.unwrap();
        }
        let mut received = [0; 100];
        assert!(client.read(&mut received).now_or_never().is_none());
        poll_fn(|context| handle.poll_send(context)).await.unwrap();
        let len = client.read(&mut received).await.unwrap();
        assert_eq!(&received[..len], b"messagetrailers");
    }

    #[tokio::test]
    async fn slow_client_gets_all_writes_in_order_from_a_bounded_buffer() {
        let (mut socket, handle, mut client) = connect(777);
        let lens = (0..200).map(|n| if n % 50 == 49 { 9000 } else { n * 13 });
        let parts = Vec::from_iter(lens.zip(0..).map(|(len, byte)| vec![byte; len]));
        let write = async {
            for part in &parts {
                socket.write_all(part).await.unwrap();
                assert!(handle.lock().collected.len() <= COLLECTED_LEN_MAX);
            }
            socket.write_all(b"end").await.unwrap();
            socket.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        let ((), read) = tokio::join!(write, client.read_to_end(&mut received));
        read.unwrap();
        assert!(received == [&parts.concat(), &b"end"[..]].concat());
    }

    #[tokio::test]
    async fn http1_reads_stay_small_without_a_reservation_which_parking_returns() {
        let responses = Arc::new(ResponseBudget::new(4 * LARGE_BUFFER_LEN));
        let monitor = Arc::new(ConnectionMonitor::new(&Limits::default(), &responses));
        let ((server, mut client), mut bytes) = (duplex(1 << 20), vec![0; 20_000]);
        client.write_all(&bytes.repeat(4)).await.unwrap();
        let (mut socket, _handle) = Socket::new(server, &monitor);
        let all = responses.read_buffers.try_take(usize::MAX);
        assert_eq!(socket.read(&mut bytes).await.unwrap(), SMALL_READ_LEN);
        drop(all);
        for len in [SMALL_READ_LEN, 20_000] {
            assert_eq!(socket.read(&mut bytes).await.unwrap(), len);
        }
        assert_eq!(responses.read_buffers.held(), LARGE_BUFFER_LEN);
        socket.park(b"GET");
        assert_eq!(responses.read_buffers.held(), 0);
        assert_eq!(socket.read(&mut bytes).await.unwrap(), 3);
    }
}
