//! The I/O of one connection, within the limits on memory and time.
//!
//! An idle connection may stay open for ever. Once a request has begun, or replies are waiting, the
//! client must keep up a minimum rate. Only those slow paths use a timer.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut};
use ringwood_redis::resp::{ErrorReply, Output, RequestParser};
use ringwood_service::Stage;
use ringwood_service::admission::Reservation;
use ringwood_strong::model::limits::LARGE_PROGRAM_LEN_MAX;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::input::{Announced, FREE_LEN, Input};
use crate::http::app::App;
use crate::http::transport::response_budget::SMALL_LEN_MAX;

/// The room that a request has for its key and options, beside a value of the maximum size.
const REQUEST_OVERHEAD: usize = 128 << 10;
/// The limits on the input that is read and discarded before a connection closes.
const LINGER_LEN: u64 = 512 << 20;
const LINGER_TIME: Duration = Duration::from_secs(5);

const INCOMPLETE: ErrorReply = ErrorReply::constant(
    "ERR Protocol error: the rest of the request did not arrive in time, so it was not applied",
);
const NO_MEMORY: ErrorReply = ErrorReply::constant(
    "OOM the memory for requests is used up, so the request was not applied; connect again later",
);
const NOT_AUTHENTICATED: ErrorReply =
    ErrorReply::constant("NOAUTH the connection did not authenticate in time");
const BACKLOG_FULL: ErrorReply = ErrorReply::constant(
    "ERR too many commands arrived during a blocking command; none of them was applied",
);

/// The reason why a connection ends.
#[derive(Debug)]
pub(super) enum End {
    /// The client has disconnected.
    Disconnected,
    /// The client has sent `QUIT`, or the server is stopping.
    Finished,
    /// The client has broken the protocol or a limit, and gets this error.
    Refused(ErrorReply),
    /// The client does not read its replies.
    Stalled,
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> Self {
        Self::Disconnected
    }
}

/// A stream with its buffers.
pub(super) struct Transport<'a, T> {
    stream: T,
    pub(super) input: Input<'a>,
    pub(super) output: Output,
    /// The memory of the replies in `output`, unless they are small.
    pub(super) reserved: Option<Reservation>,
    /// The client has closed its side. It may still read replies.
    has_ended: bool,
    /// The time by which more of an incomplete request must arrive.
    request_due: Option<Instant>,
    /// The memory of a transaction's queue, of watched keys and of a blocked command.
    retained: Option<Reservation>,
    app: &'a App,
    /// The task is woken at every change of the stage, and at every tick.
    stage: watch::Receiver<Stage>,
    ticks: &'a AtomicU32,
}

impl<'a, T: AsyncRead + AsyncWrite + Unpin> Transport<'a, T> {
    pub(super) fn new(
        stream: T,
        app: &'a App,
        stage: watch::Receiver<Stage>,
        ticks: &'a AtomicU32,
    ) -> Self {
        Self {
            stream,
            input: Input::new(&app.bodies, ordinary_len_max(app)),
            output: Output::default(),
            reserved: None,
            has_ended: false,
            request_due: None,
            retained: None,
            app,
            stage,
            ticks,
        }
    }

    /// Records that the parser has taken a request, so the next one has its own time limit.
    pub(super) fn note_request(&mut self) {
        self.request_due = None;
        self.input.note_request();
    }

    /// Appends more bytes to the input buffer. `login_due` limits the wait of a client that has not
    /// authenticated.
    pub(super) async fn fill(
        &mut self,
        login_due: Option<Instant>,
        parser: &RequestParser,
    ) -> Result<(), End> {
        if self.input.buffer.is_empty() {
            self.request_due = None;
            if login_due.is_none() {
                self.input.make_room();
                return self.read().await.map(drop);
            }
        }
        Box::pin(self.fill_in_time(login_due, parser)).await
    }

    async fn fill_in_time(
        &mut self,
        login_due: Option<Instant>,
        parser: &RequestParser,
    ) -> Result<(), End> {
        let limits = &self.app.limits;
        let fresh = Instant::now() + limits.body_timeout;
        if !self.input.make_room() {
            let request = Announced {
                len: parser.announced_len(&self.input.buffer),
                arguments: parser.announced_arguments(),
            };
            let has_grown = match self.input.is_oversized(request.len) {
                true => {
                    self.input
                        .grow_oversized(request, request_len_max(self.app), fresh)
                        .await
                }
                false => self.input.grow(request.arguments, fresh).await,
            };
            if !has_grown {
                return Err(End::Refused(NO_MEMORY));
            }
            // The wait for memory is not the client's fault.
            let waited = Instant::now() + limits.body_timeout - fresh;
            self.request_due = self.request_due.map(|due| due + waited);
        }
        let request_due =
            (!self.input.buffer.is_empty()).then(|| self.request_due.unwrap_or(fresh));
        let (due, error) = match (request_due, login_due) {
            (Some(due), Some(login_due)) if due < login_due => (due, INCOMPLETE),
            (_, Some(login_due)) => (login_due, NOT_AUTHENTICATED),
            (due, None) => (due.unwrap_or(fresh), INCOMPLETE),
        };
        let read = timeout_at(due, self.read()).await;
        let len = read.map_err(|_| End::Refused(error))??;
        let extend = |due| extended(due, len, limits.body_rate, limits.body_timeout);
        self.request_due = request_due.map(extend);
        Ok(())
    }

    /// Waits for at least one byte. The buffer must have room.
    async fn read(&mut self) -> Result<usize, End> {
        let idle_since = self.ticks.load(Relaxed);
        let len = poll_fn(|context| {
            self.check_stage()?;
            if self.ticks.load(Relaxed).wrapping_sub(idle_since) > 1 {
                self.input.shrink();
                // All replies are sent before a read.
                self.output = Output::default();
            }
            match self.input.take_backlog() {
                0 if self.has_ended => Poll::Ready(Ok(0)),
                0 => poll_read(&mut self.stream, context, &mut self.input.room()),
                len => Poll::Ready(Ok(len)),
            }
        });
        match len.await? {
            0 => Err(End::Disconnected),
            len => {
                self.input.note_read();
                Ok(len)
            }
        }
    }

    /// Sends all replies.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        let sent = match poll_fn(|context| Poll::Ready(self.poll_send(context))).await {
            Poll::Ready(sent) => sent,
            Poll::Pending => Box::pin(self.flush_slowly()).await,
        };
        self.reserved = None;
        sent
    }

    /// Sends replies that the socket did not take at once, and fills the backlog meanwhile.
    async fn flush_slowly(&mut self) -> Result<(), End> {
        let (limits, memory) = (
            &self.app.limits,
            self.app.responses.large.of(self.input.tenant),
        );
        let due = Instant::now() + limits.write_timeout;
        let reserved = self.reserved.as_ref().map_or(0, Reservation::len);
        let unreserved = self.output.remaining().saturating_sub(reserved);
        // Replies can exceed their reservation. They exist, so they are sent
        // in any case, and their place in the queue for memory holds back further replies.
        let mut hold_memory = pin!(async {
            let _reservation = match unreserved {
                ..=SMALL_LEN_MAX => None,
                _ => memory.take(unreserved, due).await,
            };
            std::future::pending::<()>().await;
        });
        let mut timer = pin!(sleep_until(due));
        poll_fn(|context| {
            let before = self.output.remaining();
            if let Poll::Ready(sent) = self.poll_send(context) {
                return Poll::Ready(sent);
            }
            let progress = before - self.output.remaining() + self.read_ahead(context)?.len;
            if progress > 0 {
                let due = timer.deadline();
                let due = extended(due, progress, limits.answer_rate, limits.write_timeout);
                timer.as_mut().reset(due);
            }
            let _ = hold_memory.as_mut().poll(context);
            ready!(timer.as_mut().poll(context));
            Poll::Ready(Err(End::Stalled))
        })
        .await
    }

    /// Waits for `event`, unless the client disconnects or the server stops. If both have happened,
    /// the disconnection counts.
    pub(super) async fn unless_closed<F: Future>(&mut self, event: F) -> Result<F::Output, End> {
        let mut event = pin!(event);
        poll_fn(|context| {
            self.check_stage()?;
            // A full backlog would hide the end of the stream.
            if self.read_ahead(context)?.is_full {
                return Poll::Ready(Err(End::Refused(BACKLOG_FULL)));
            }
            match self.has_ended {
                true => Poll::Ready(Err(End::Disconnected)),
                false => event.as_mut().poll(context).map(Ok),
            }
        })
        .await
    }

    /// Like [`unless_closed`](Self::unless_closed), for an `event` that has a deadline. Neither a
    /// stopping server nor a full backlog ends it.
    pub(super) async fn unless_disconnected<F: Future>(
        &mut self,
        event: F,
    ) -> Result<F::Output, End> {
        let mut event = pin!(event);
        poll_fn(|context| {
            self.read_ahead(context)?;
            match self.has_ended {
                true => Poll::Ready(Err(End::Disconnected)),
                false => event.as_mut().poll(context).map(Ok),
            }
        })
        .await
    }

    /// Charges the `len` bytes that the connection keeps between requests to the budget.
    pub(super) async fn retain(&mut self, len: usize) -> Result<(), End> {
        let needed = len.saturating_sub(FREE_LEN);
        let held = self.retained.as_ref().map_or(0, Reservation::len);
        if needed == 0 {
            self.retained = None;
        } else if needed > held {
            self.input.release_oversized();
            // Only their clients release this memory, so transactions can block each other. The
            // short wait ends one of them before the requests behind it time out.
            let until = Instant::now() + self.app.limits.body_timeout / 8;
            let memory = self.app.bodies.of(self.input.tenant);
            let grow = memory.grow(&mut self.retained, needed - held, until);
            if !Box::pin(grow).await {
                return Err(End::Refused(NO_MEMORY));
            }
        }
        Ok(())
    }

    /// Sends the remaining replies, and closes the connection so that the client can read them.
    pub(super) async fn close(mut self) {
        if self.flush().await.is_err() {
            return;
        }
        drop((self.input, self.retained));
        let mut stream = self.stream;
        let linger = async {
            // With TLS, this sends a message, which a full socket delays.
            stream.shutdown().await?;
            // Closing with unread input would reset the connection, and a client that is still
            // writing an oversized request would never read its error.
            tokio::io::copy(&mut stream.take(LINGER_LEN), &mut tokio::io::sink()).await
        };
        let _ = timeout(LINGER_TIME, linger).await;
    }

    /// Closes the connection of a stopping server. An idle client has no reply to lose.
    pub(super) async fn finish(mut self) {
        let read = poll_fn(|context| Poll::Ready(self.read_ahead(context))).await;
        if self.output.has_remaining() || read.is_ok_and(|read| read.len > 0) {
            self.close().await;
        }
    }

    fn check_stage(&self) -> Result<(), End> {
        match self.stage.has_changed() {
            Ok(false) => Ok(()),
            _ => Err(End::Finished),
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        while self.output.has_remaining() {
            let first = self.output.chunk();
            // A vectored write costs more, both here and in the kernel.
            let sent = if first.len() == self.output.remaining() {
                let sent = ready!(Pin::new(&mut self.stream).poll_write(context, first))?;
                self.output.advance(sent);
                sent
            } else {
                ready!(pin!(self.stream.write_buf(&mut self.output)).poll(context))?
            };
            self.app.service.redis().count_output(sent);
            if sent == 0 {
                return Poll::Ready(Err(End::Disconnected));
            }
        }
        Pin::new(&mut self.stream)
            .poll_flush(context)
            .map_err(End::from)
    }

    /// Moves the bytes that have arrived to the backlog.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> Result<ReadAhead, End> {
        let mut read = ReadAhead::default();
        while !self.has_ended {
            let Some(room) = self.input.backlog_room() else {
                read.is_full = true;
                break;
            };
            match poll_read(&mut self.stream, context, room)? {
                Poll::Ready(0) => self.has_ended = true,
                Poll::Ready(len) => read.len += len,
                Poll::Pending => break,
            }
        }
        Ok(read)
    }
}

/// Returns the size of the largest request, and of the commands of the largest transaction, in bytes.
pub(super) fn request_len_max(app: &App) -> usize {
    ordinary_len_max(app).max(app.bodies.capacity().min(LARGE_PROGRAM_LEN_MAX) / 4 * 3)
}

/// Returns the size of the largest request that is not oversized, in bytes.
fn ordinary_len_max(app: &App) -> usize {
    (app.limits.batch_len).max(app.limits.value_len.saturating_add(REQUEST_OVERHEAD))
}

/// The result of filling the backlog.
#[derive(Default)]
struct ReadAhead {
    len: usize,
    is_full: bool,
}

fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
    buffer: &mut impl BufMut,
) -> Poll<Result<usize, End>> {
    pin!(stream.read_buf(buffer))
        .poll(context)
        .map_err(End::from)
}

/// Moves `due` by the time that `len` bytes take at `rate` bytes per second, but to no later than
/// `allowance` from now.
fn extended(due: Instant, len: usize, rate: u32, allowance: Duration) -> Instant {
    let earned = Duration::from_secs(len as u64) / rate.max(1);
    (due + earned.min(allowance)).min(Instant::now() + allowance)
}
