//! [`Protocol`]: chooses HTTP/1 or HTTP/2 for a connection, and parks an idle HTTP/1 connection.
//!
//! `hyper` keeps its buffers for as long as it has a connection. HTTP/1 has no state between two
//! requests, so an idle connection is taken away from `hyper` until its next byte arrives.

use std::mem::replace;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Application, MonitoredService};
use crate::http::limits::Limits;
use crate::http::transport::executor::EagerExecutor;
use crate::http::transport::socket::Socket;

/// The HTTP/2 flow control window for the unread body of one request.
///
/// The window of the connection covers those of all streams. Otherwise the unread bytes of uploads
/// that wait for memory would block all other requests, including those that hold the memory.
/// [`Limits::requests`] bounds the waiting bodies of all connections, and [`Socket`] the suspended ones.
const STREAM_WINDOW: u32 = 128 << 10;
/// The limit on cancelled requests that `hyper` has read and not yet dropped. It exceeds the number
/// that fit in one read, and [`Socket`] lets `hyper` drop them before the next read.
const CANCELLED_STREAMS: usize = 4096;

type Http1<T, S> = http1::Connection<TokioIo<Socket<T>>, MonitoredService<S>>;
type Http2<T, S> = http2::Connection<TokioIo<Socket<T>>, MonitoredService<S>, EagerExecutor>;

/// The protocol state of a connection.
pub(super) enum Protocol<T, S: Application> {
    /// The connection has no buffers, and waits for input.
    Parked {
        socket: Socket<T>,
        service: MonitoredService<S>,
        is_new: bool,
    },
    Http1(Box<Http1<T, S>>),
    Http2(Pin<Box<Http2<T, S>>>),
    Closed,
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static, S: Application> Protocol<T, S> {
    /// Serves requests until the connection ends.
    #[inline]
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        limits: &Limits,
    ) -> Poll<hyper::Result<()>> {
        loop {
            match self {
                Self::Http1(connection) => return Pin::new(&mut **connection).poll(context),
                Self::Http2(connection) => return connection.as_mut().poll(context),
                Self::Closed => return Poll::Ready(Ok(())),
                Self::Parked { socket, is_new, .. } => {
                    match ready!(socket.poll_input(context, *is_new)) {
                        Ok(is_http2) => self.resume(is_http2, limits),
                        Err(_) => *self = Self::Closed,
                    }
                }
            }
        }
    }

    /// Frees the buffers of an HTTP/1 connection. It must be waiting for the head of a request, with
    /// all responses sent.
    pub(super) fn park(&mut self) {
        *self = match replace(self, Self::Closed) {
            Self::Http1(connection) => {
                let parts = connection.into_parts();
                let mut socket = parts.io.into_inner();
                socket.park(&parts.read_buf);
                Self::Parked {
                    socket,
                    service: parts.service,
                    is_new: false,
                }
            }
            other => other,
        };
    }

    /// Closes the connection once the requests in flight have their responses.
    pub(super) fn graceful_shutdown(&mut self, limits: &Limits) {
        if matches!(self, Self::Parked { .. }) {
            // `hyper` shuts the stream down, which sends the last message of TLS.
            self.resume(false, limits);
        }
        match self {
            Self::Http1(connection) => Pin::new(&mut **connection).graceful_shutdown(),
            Self::Http2(connection) => connection.as_mut().graceful_shutdown(),
            Self::Parked { .. } | Self::Closed => {}
        }
    }

    /// Passes a parked connection to `hyper`.
    ///
    /// `pipeline_flush` stays off: it delays a response while any byte of a next request is buffered,
    /// even a stray line break, and it drops the response to malformed input.
    #[cold]
    fn resume(&mut self, is_http2: bool, limits: &Limits) {
        let Self::Parked {
            socket, service, ..
        } = replace(self, Self::Closed)
        else {
            unreachable!("only a parked connection resumes");
        };
        let socket = TokioIo::new(socket);
        *self = match is_http2 {
            false => Self::Http1(Box::new(
                http1::Builder::new()
                    .header_read_timeout(None)
                    .half_close(true)
                    .max_buf_size(limits.head_len)
                    .serve_connection(socket, service),
            )),
            true => Self::Http2(Box::pin(
                http2::Builder::new(EagerExecutor)
                    .timer(TokioTimer::new())
                    .max_concurrent_streams(limits.http2_streams)
                    .max_pending_accept_reset_streams(CANCELLED_STREAMS)
                    .initial_connection_window_size(limits.http2_streams * STREAM_WINDOW)
                    .initial_stream_window_size(STREAM_WINDOW)
                    .max_header_list_size(u32::try_from(limits.head_len).unwrap_or(u32::MAX))
                    .keep_alive_interval(limits.idle_timeout)
                    .keep_alive_timeout(limits.write_timeout)
                    .serve_connection(socket, service),
            )),
        };
    }
}
