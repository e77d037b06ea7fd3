//! Serves one HTTP/1.1 or HTTP/2 connection and closes it if the client is too slow.
//!
//! [`serve`] takes any stream and any application, so it does not depend on how connections are
//! accepted or spread over threads.
//!
//! A connection has a single timer that periodically checks its recent activity. No timer is reset
//! for each request, so a timeout is accurate only to within [`Limits::head_timeout`]. The timer
//! also polls the request in flight, which then checks its own deadline. A fast request therefore
//! needs no timer either.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::http::limits::Limits;
use crate::http::transport::executor::EagerExecutor;
use crate::http::transport::hangup;
use crate::http::transport::repoll::Repoller;
use crate::http::transport::response_body::ResponseBody;
use crate::http::transport::response_budget::ResponseBudget;
use crate::http::transport::socket::{Socket, SocketHandle};
use crate::http::transport::timeouts::{ConnectionMonitor, Verdict, check_interval};
use crate::http::transport::when_woken::when_woken;

pub use ringwood_service::Stage;

/// A `hyper` service that produces the responses of a connection.
pub trait Application:
    Service<
        Request<Incoming>,
        Response = Response<ResponseBody>,
        Error = Infallible,
        Future: Future<Output = Result<Response<ResponseBody>, Infallible>>
                    + Send
                    + Unpin
                    + 'static,
    > + Clone
    + Send
    + 'static
{
}

impl<S> Application for S where
    S: Service<
            Request<Incoming>,
            Response = Response<ResponseBody>,
            Error = Infallible,
            Future: Future<Output = Result<Response<ResponseBody>, Infallible>>
                        + Send
                        + Unpin
                        + 'static,
        > + Clone
        + Send
        + 'static
{
}

/// Limits on the input that is read and discarded after a final error response (lingering close).
/// Closing with unread input would reset the connection, and the client could lose the response.
const LINGER_LEN: usize = 1 << 20;
const LINGER_TIME: Duration = Duration::from_secs(1);

/// The HTTP/2 limit on concurrent streams. A gRPC channel has one connection, which its watches
/// share with all its other calls.
const STREAMS: u32 = 128;
/// The HTTP/2 flow control window for the unread body of one request.
const STREAM_WINDOW: u32 = 128 << 10;
/// The window of the connection covers those of all streams. Otherwise the unread bytes of uploads
/// that wait for memory would block all other requests, including those that hold the memory.
/// [`Limits::requests`] bounds the waiting bodies of all connections, and [`Socket`] the suspended ones.
const CONNECTION_WINDOW: u32 = STREAMS * STREAM_WINDOW;
/// The limit on cancelled requests that `hyper` has read and not yet dropped. It exceeds the number
/// that fit in one read, and [`Socket`] lets `hyper` drop them before the next read.
const CANCELLED_STREAMS: usize = 4096;

/// Serves requests from `stream` with `application` until either side closes the connection.
/// `responses` is the response memory that all connections share.
pub async fn serve<T>(
    stream: T,
    application: impl Application,
    limits: &Limits,
    responses: &Arc<ResponseBudget>,
    mut stage: watch::Receiver<Stage>,
) where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let monitor = Arc::new(ConnectionMonitor::new(limits, responses));
    let (socket, handle) = Socket::new(stream, &monitor);
    let service = MonitoredService {
        application,
        monitor,
    };
    if let End::Refused =
        hangup::scope(serve_requests(socket, &handle, service, limits, &mut stage)).await
        && let Some(stream) = handle.into_stream()
    {
        linger(stream).await;
    }
}

/// How a connection ended.
enum End {
    /// No further I/O is needed.
    Done,
    /// A protocol error was reported to the client, which may still be sending.
    Refused,
}

async fn serve_requests<T>(
    socket: Socket<T>,
    handle: &SocketHandle<T>,
    service: MonitoredService<impl Application>,
    limits: &Limits,
    stage: &mut watch::Receiver<Stage>,
) -> End
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let monitor = Arc::clone(&service.monitor);
    let builder = protocol(limits);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    let mut alarm = pin!(sleep_until(Instant::now() + check_interval(limits)));
    let (mut retired, mut repoller) = (false, Repoller::default());
    loop {
        let exchange = poll_fn(|context| {
            let ended = match monitor.is_multiplexed() {
                true => repoller.poll(context, |context| {
                    monitor.forget_cancellations();
                    connection.as_mut().poll(context)
                }),
                false => connection.as_mut().poll(context),
            };
            match handle.poll_send(context) {
                Poll::Ready(Err(_)) => Poll::Ready(End::Done),
                _ => ended.map(|result| result.map_or(End::Refused, |()| End::Done)),
            }
        });
        let signal = when_woken(async {
            tokio::select! {
                biased;
                changed = stage.changed() => Some(changed),
                () = alarm.as_mut() => None,
            }
        });
        let stage_change = tokio::select! {
            biased;
            end = exchange => return end,
            change = signal => change,
        };
        if let Some(changed) = stage_change {
            if changed.is_err() || *stage.borrow_and_update() == Stage::Closed {
                return End::Done;
            }
            connection.as_mut().graceful_shutdown();
            continue;
        }
        match monitor.verdict(limits) {
            Verdict::Continue(wait) => alarm.as_mut().reset(Instant::now() + wait),
            Verdict::CloseIdle if !retired => {
                retired = true;
                connection.as_mut().graceful_shutdown();
                alarm.as_mut().reset(Instant::now() + LINGER_TIME);
            }
            Verdict::CloseIdle | Verdict::Abort => return End::Done,
        }
    }
}

/// Reads and discards input for a limited time before the connection closes.
async fn linger(mut stream: impl AsyncRead + Unpin) {
    let until = Instant::now() + LINGER_TIME;
    let mut sink = vec![0; 16 << 10];
    let mut left = LINGER_LEN;
    while let Ok(Ok(len @ 1..)) = timeout_at(until, stream.read(&mut sink)).await {
        match left.checked_sub(len) {
            Some(rest) => left = rest,
            None => return,
        }
    }
}

/// Configures `hyper`. `pipeline_flush` stays off: it delays a response while any byte of a next
/// request is buffered, even a stray line break, and it drops the response to malformed input.
fn protocol(limits: &Limits) -> auto::Builder<EagerExecutor> {
    let mut builder = auto::Builder::new(EagerExecutor);
    builder
        .http1()
        .header_read_timeout(None)
        .half_close(true)
        .max_buf_size(limits.head_len);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_stream_window_size(STREAM_WINDOW)
        .max_header_list_size(u32::try_from(limits.head_len).unwrap_or(u32::MAX))
        .keep_alive_interval(limits.idle_timeout)
        .keep_alive_timeout(limits.write_timeout);
    builder
}

/// An application that reports the start and end of each request to the monitor.
struct MonitoredService<S> {
    application: S,
    monitor: Arc<ConnectionMonitor>,
}

impl<S: Application> Service<Request<Incoming>> for MonitoredService<S> {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = InFlight<S::Future>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.monitor.request_begins(request.version());
        InFlight {
            monitor: Arc::clone(&self.monitor),
            answer: self.application.call(request),
        }
    }
}

struct InFlight<F> {
    monitor: Arc<ConnectionMonitor>,
    answer: F,
}

impl<F> Future for InFlight<F>
where
    F: Future<Output = Result<Response<ResponseBody>, Infallible>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.monitor.must_wait(context.waker()) {
            return Poll::Pending;
        }
        let mut answer = std::task::ready!(Pin::new(&mut self.answer).poll(context))?;
        answer.body_mut().track(&self.monitor);
        Poll::Ready(Ok(answer))
    }
}

impl<F> Drop for InFlight<F> {
    fn drop(&mut self) {
        self.monitor.request_ends();
    }
}
