//! Reads a request body into memory, subject to a size limit, a minimum rate and a memory budget.
//!
//! Memory is reserved as bytes arrive, not for the announced length, so a client cannot occupy the
//! budget without sending data. While memory is scarce, a body that has begun to arrive reserves
//! all of its rest instead (`growth-1`). A large value is read piece by piece instead (see [`BodyStream`]).

mod digests;
mod stream;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::Version;
use hyper::body::{Body, Frame, Incoming};
use tokio::time::{Instant, timeout_at};

use self::digests::Digests;
use crate::http::limits::Limits;
use crate::http::request::headers::KnownHeaders;
use crate::http::response::problem::{Problem, Result};
use crate::http::transport::hangup;
use ringwood_api::error::Code;
use ringwood_service::admission::{Budget, Reservation, Tenant};

pub(crate) use stream::BodyStream;

/// A body up to this size needs no reservation. The connection limit bounds their total.
const SMALL: usize = 16 << 10;
/// A larger body reserves memory in steps of this size.
const PIECE: usize = 64 << 10;
/// The memory that a waiting body holds outside the budget: the window of an HTTP/2 stream.
const UNREAD_LEN: usize = 128 << 10;
/// This many bodies may wait for memory, however small the budget is.
const WAITERS_MIN: usize = 128;
/// The longest wait for one step of memory.
const WAIT: Duration = Duration::from_secs(2);
/// The stricter rate for a body that holds memory while other requests wait for it.
const CONTENDED_RATE: u32 = 64 << 10;
const CONTENDED_SLACK: Duration = Duration::from_secs(2);
/// The check interval for a body that holds memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits on discarding the body of a rejected request.
const DISCARD_LEN: u64 = 32 << 20;
const DISCARD_TIME: Duration = Duration::from_secs(5);

/// Returns the owner of a body's memory, given the first bytes of the body.
type FindTenant<'a> = &'a (dyn Fn(&[u8]) -> Tenant + Sync);
type Next = Option<std::result::Result<Frame<Bytes>, hyper::Error>>;

/// A request body that has not been read yet.
pub(crate) struct RequestBody {
    incoming: Incoming,
    /// Whether the request uses HTTP/2.
    is_multiplexed: bool,
    expects_continue: bool,
    given_up: bool,
    /// Whether the body starts with the length prefix of a gRPC message.
    is_grpc: bool,
    /// Set only if the request has or announces a digest.
    digests: Option<Box<Digests>>,
}

/// A body, or a part of one, with its memory reservation.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) bytes: Bytes,
    /// Whether reading may have involved waiting.
    pub(crate) was_awaited: bool,
    reservation: Option<Reservation>,
}

impl Received {
    /// Reserves `len` further bytes, up to the whole budget. Returns `false` if they are not available.
    ///
    /// INVARIANT growth-1: only a body without a reservation waits. Others could wait for each other.
    pub(crate) async fn reserve(&mut self, budget: &Budget, len: usize, until: Instant) -> bool {
        match self.reservation.as_ref().map(Reservation::len) {
            Some(held) => budget.try_grow_to(&mut self.reservation, held + len),
            None => budget.grow(&mut self.reservation, len, until).await,
        }
    }
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, version: Version, headers: &KnownHeaders<'_>) -> Self {
        Self {
            incoming,
            is_multiplexed: version == Version::HTTP_2,
            expects_continue: headers.expect.is_some(),
            given_up: false,
            is_grpc: false,
            digests: headers.with_digests.map(|all| Box::new(Digests::of(all))),
        }
    }

    /// Wraps the body of a gRPC call.
    pub(crate) fn of_grpc(incoming: Incoming) -> Self {
        Self {
            is_grpc: true,
            ..Self::new(incoming, Version::HTTP_2, &KnownHeaders::default())
        }
    }

    /// Returns the unread body, for a stream whose messages may pause for any time.
    pub(crate) fn into_incoming(self) -> Incoming {
        self.incoming
    }

    /// Reads the whole body, which may have at most `limit` bytes.
    ///
    /// # Errors
    /// `too_large` beyond the limit, 400 if the body is truncated or does not match its digest, 408 if
    /// it is too slow, or 503 if the memory for bodies is used up.
    pub(crate) async fn read(
        &mut self,
        limit: usize,
        too_large: Code,
        limits: &Limits,
        budget: &Budget,
        tenant: FindTenant<'_>,
    ) -> Result<Received> {
        let refuse = |len: u64| {
            Problem::new(
                too_large,
                format!("the request body has at least {len} bytes; the limit is {limit}"),
            )
        };
        if let Some(len) = self.announced_len().filter(|&len| len > limit as u64) {
            return Err(refuse(len));
        }
        let received = self.read_beyond(limit, limits, budget, tenant).await?;
        match received.bytes.len() {
            len if len > limit => Err(refuse(len as u64)),
            _ => Ok(received),
        }
    }

    /// Returns the length of the unread body, if the request states it.
    pub(crate) fn announced_len(&self) -> Option<u64> {
        self.incoming.size_hint().exact()
    }

    /// Reads until the body ends, or until more than `limit` bytes have arrived.
    ///
    /// # Errors
    /// Those of [`RequestBody::read`], except for the size.
    pub(crate) async fn read_beyond(
        &mut self,
        limit: usize,
        limits: &Limits,
        budget: &Budget,
        tenant: FindTenant<'_>,
    ) -> Result<Received> {
        let max_len = self.announced_len().and_then(|len| len.try_into().ok());
        let max_len = max_len.unwrap_or(limit).min(limit);
        let is_contended = || budget.waiting() > 0;
        let mut reservation = None;
        let mut pace = None;
        let mut first = Bytes::new();
        let mut rest: Option<BytesMut> = None;
        let mut received = 0;
        while received <= limit
            && let Some(data) = (self.frame(&mut pace, limits, received, &is_contended)).await?
        {
            received += data.len();
            if received > SMALL {
                let begun = Instant::now();
                let start = rest.as_deref().unwrap_or(&first);
                let prefixed = grpc_len(start).filter(|&len| self.is_grpc && len >= received);
                let max_len = prefixed.map_or(max_len, |len| len.min(max_len));
                let budget = budget.of(tenant(if start.is_empty() { &data } else { start }));
                cover(&mut reservation, received, max_len, limits, &budget).await?;
                if let Some(pace) = &mut pace {
                    pace.waited(begun.elapsed());
                }
            }
            match &mut rest {
                Some(rest) => rest.extend_from_slice(&data),
                None if first.is_empty() => first = data,
                None => {
                    let room = max_len.min(2 * received).max(received);
                    let mut joined = BytesMut::with_capacity(room);
                    joined.extend_from_slice(&std::mem::take(&mut first));
                    joined.extend_from_slice(&data);
                    rest = Some(joined);
                }
            }
            // An HTTP/1 body that has reached its `Content-Length` needs no further poll.
            if !self.is_multiplexed && self.incoming.is_end_stream() {
                break;
            }
        }
        if let Some(reservation) = &mut reservation {
            reservation.shrink_to(received);
        }
        Ok(Received {
            bytes: rest.map_or(first, BytesMut::freeze),
            was_awaited: reservation.is_some() || pace.is_some(),
            reservation,
        })
    }

    /// Drains the body of a rejected request in the background, up to a size and time limit.
    /// Closing with unread input would reset the connection, and the client could lose the error
    /// response. On HTTP/2, late data for a closed stream counts as a protocol error, and `hyper`
    /// closes a connection after 1,024 of them.
    pub(crate) fn discard(mut self) {
        if !self.incoming.is_end_stream() {
            hangup::note_unread_body();
        }
        // A client that waits for `100 Continue` sends nothing, and reading would make it start.
        if self.expects_continue || self.given_up || self.incoming.is_end_stream() {
            return;
        }
        tokio::spawn(async move {
            let until = Instant::now() + DISCARD_TIME;
            let mut left = DISCARD_LEN;
            while let Ok(Some(Ok(frame))) = timeout_at(until, self.incoming.frame()).await {
                let len = frame.data_ref().map_or(0, Bytes::len) as u64;
                match left.checked_sub(len) {
                    Some(rest) => left = rest,
                    None => return,
                }
            }
        });
    }

    /// Waits for the next frame. A body that `holds` memory is checked more often.
    async fn awaited(
        &mut self,
        pace: &Pace,
        holds: bool,
        is_contended: &impl Fn() -> bool,
    ) -> Result<Next, TooSlow> {
        loop {
            match timeout_at(pace.next_check(holds), self.incoming.frame()).await {
                Ok(next) => return Ok(next),
                Err(_) if pace.is_over(holds && is_contended()) => return Err(TooSlow),
                Err(_) => {}
            }
        }
    }

    /// Returns the next data. Buffered data is taken without reading the clock; the rate is
    /// measured from the first wait.
    async fn frame(
        &mut self,
        pace: &mut Option<Pace>,
        limits: &Limits,
        received: usize,
        is_contended: &impl Fn() -> bool,
    ) -> Result<Option<Bytes>> {
        // The first poll sends `100 Continue`.
        self.expects_continue = false;
        loop {
            let come =
                poll_fn(|context| Poll::Ready(Pin::new(&mut self.incoming).poll_frame(context)));
            let next = match come.await {
                Poll::Ready(next) => Ok(next),
                Poll::Pending => {
                    let pace = pace.get_or_insert_with(|| Pace::new(limits));
                    self.awaited(pace, received > SMALL, is_contended).await
                }
            };
            let frame = match next {
                Err(TooSlow) => {
                    self.given_up = true;
                    return Err(Problem::new(
                        Code::BodyTimeout,
                        format!(
                            "the request body arrived too slowly: timed out after {received} bytes"
                        ),
                    ));
                }
                // An HTTP/2 stream that was reset without an error also yields `None`, so require
                // the end-of-stream flag.
                Ok(None) if !self.is_multiplexed || self.incoming.is_end_stream() => {
                    return self.verify(&[], true).map(|()| None);
                }
                Ok(None | Some(Err(_))) => {
                    return Err(Problem::new(
                        Code::BodyIncomplete,
                        format!("the body ended after {received} bytes, before its announced end"),
                    ));
                }
                Ok(Some(Ok(frame))) => frame,
            };
            if let Some(trailers) = frame.trailers_ref() {
                self.digests.get_or_insert_default().add(trailers)?;
            } else if let Ok(data) = frame.into_data()
                && !data.is_empty()
            {
                if let Some(pace) = pace {
                    pace.record(data.len());
                }
                self.verify(&data, false)?;
                return Ok(Some(data));
            }
        }
    }

    /// Passes `data` to the digests of the request. A reader may stop after the last byte of a body
    /// with a known length, so that byte ends the body too.
    #[inline]
    fn verify(&mut self, data: &[u8], has_ended: bool) -> Result<()> {
        match &mut self.digests {
            Some(digests) => digests.update(data, has_ended || self.incoming.is_end_stream()),
            None => Ok(()),
        }
    }
}

/// The body fell behind its minimum rate.
struct TooSlow;

/// Returns the size of the gRPC message that begins with `start`, including its prefix.
fn grpc_len(start: &[u8]) -> Option<usize> {
    let [_, len @ ..] = *start.first_chunk::<5>()?;
    (u32::from_be_bytes(len) as usize).checked_add(5)
}

/// Grows the reservation of a body, in steps, to cover the bytes received.
async fn cover(
    reservation: &mut Option<Reservation>,
    received: usize,
    max_len: usize,
    limits: &Limits,
    budget: &Budget,
) -> Result<()> {
    let held = reservation.as_ref().map_or(0, Reservation::len);
    if received <= SMALL.max(held) {
        return Ok(());
    }
    // A waiting body keeps its unread bytes outside the budget, and not every request has a permit.
    let waiters_max = (budget.capacity() / UNREAD_LEN).max(WAITERS_MIN);
    if budget.waiting() >= waiters_max.min(limits.requests)
        && held < max_len
        && !budget.only_others_wait()
    {
        return Err(memory_exhausted());
    }
    let by = (received - held).max(PIECE.min(max_len.saturating_sub(held)));
    let until = Instant::now() + limits.request_timeout.min(WAIT);
    match budget.cover(reservation, held + by, max_len, until).await {
        true => Ok(()),
        false => Err(memory_exhausted()),
    }
}

pub(crate) fn memory_exhausted() -> Box<Problem> {
    Problem::new(Code::Overloaded, "the memory for request bodies is used up")
}

/// The deadline for the next bytes of a body. A body may fall behind the minimum rate by a fixed
/// allowance, and being ahead earns no more than that. The second deadline applies while other
/// requests wait for memory.
struct Pace {
    normal: Deadline,
    contended: Deadline,
}

struct Deadline {
    at: Instant,
    /// The most time that a body can earn by being ahead.
    slack: Duration,
    bytes_per_second: f64,
}

impl Pace {
    fn new(limits: &Limits) -> Self {
        Self {
            normal: Deadline::new(limits.body_timeout, limits.body_rate),
            contended: Deadline::new(CONTENDED_SLACK, CONTENDED_RATE),
        }
    }

    /// Returns the pace of a streamed value, whose producer may pause. Being ahead earns it as much
    /// time as an idle connection has.
    fn of_stream(limits: &Limits) -> Self {
        let mut pace = Self::new(limits);
        pace.normal.slack = limits.idle_timeout.max(limits.body_timeout);
        pace
    }

    fn record(&mut self, len: usize) {
        let now = Instant::now();
        self.normal.record(len, now);
        self.contended.record(len, now);
    }

    /// Extends the deadlines by time that the server spent waiting for memory.
    fn waited(&mut self, time: Duration) {
        self.normal.at += time;
        self.contended.at += time;
    }

    /// Returns the time of the next check, which is sooner if the body `holds` memory.
    fn next_check(&self, holds: bool) -> Instant {
        match holds {
            true => self.normal.at.min(Instant::now() + CHECK_INTERVAL),
            false => self.normal.at,
        }
    }

    fn is_over(&self, contended: bool) -> bool {
        let now = Instant::now();
        now >= self.normal.at || contended && now >= self.contended.at
    }
}

impl Deadline {
    fn new(slack: Duration, bytes_per_second: u32) -> Self {
        Self {
            at: Instant::now() + slack,
            slack,
            bytes_per_second: f64::from(bytes_per_second.max(1)),
        }
    }

    #[allow(clippy::cast_precision_loss)] // a few bytes more or less in 2^53
    fn record(&mut self, len: usize, now: Instant) {
        let earned = Duration::from_secs_f64(len as f64 / self.bytes_per_second);
        self.at = (self.at + earned).min(now + self.slack);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            body_timeout: Duration::from_secs(10),
            body_rate: 1000,
            ..Limits::default()
        }
    }

    async fn wait(ms: u64) {
        tokio::time::advance(Duration::from_millis(ms)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn request_limit_bounds_the_bodies_that_wait_for_memory() {
        let limits = Limits {
            requests: 1,
            ..limits()
        };
        let (budget, began) = (Budget::new(PIECE), Instant::now());
        let _all = budget.try_take(PIECE);
        let has_waited = async || {
            let covered = cover(&mut None, PIECE, PIECE, &limits, &budget).await;
            assert!(covered.is_err());
            began.elapsed() >= WAIT
        };
        assert_eq!(tokio::join!(has_waited(), has_waited()), (true, false));
    }

    #[tokio::test(start_paused = true)]
    async fn fast_start_earns_no_extra_time() {
        let mut pace = Pace::new(&limits());
        pace.record(1 << 20);
        wait(9_900).await;
        assert!(!pace.is_over(false));
        wait(200).await;
        assert!(
            pace.is_over(false),
            "a megabyte is worth no quarter of an hour"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn minimum_body_rate_is_enforced_and_rises_while_others_wait() {
        let mut pace = Pace::new(&limits());
        for _ in 0..100 {
            wait(500).await;
            pace.record(500);
        }
        assert!(!pace.is_over(false));
        assert!(pace.is_over(true));
        for _ in 0..30 {
            wait(500).await;
            pace.record(200);
        }
        assert!(!pace.is_over(false), "behind, but by less than ten seconds");
        wait(1500).await;
        assert!(pace.is_over(false));
    }

    #[tokio::test(start_paused = true)]
    async fn stream_may_pause_for_the_idle_timeout_unless_others_wait() {
        let mut pace = Pace::of_stream(&limits());
        pace.record(1 << 20);
        wait(299_000).await;
        assert!(!pace.is_over(false) && pace.is_over(true));
        wait(2000).await;
        assert!(pace.is_over(false));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_memory_does_not_count_towards_the_body_timeout() {
        let mut pace = Pace::new(&limits());
        wait(9000).await;
        pace.waited(Duration::from_secs(9));
        wait(9000).await;
        assert!(!pace.is_over(false));
    }

    #[tokio::test(start_paused = true)]
    async fn reservation_follows_received_bytes_not_the_announced_length() {
        let (limits, budget) = (limits(), Budget::new(1 << 20));
        let mut reservation = None;
        cover(&mut reservation, SMALL, 1 << 20, &limits, &budget)
            .await
            .unwrap();
        assert_eq!(budget.held(), 0);
        cover(&mut reservation, SMALL + 1, 1 << 20, &limits, &budget)
            .await
            .unwrap();
        assert_eq!(budget.held(), PIECE);
        cover(&mut reservation, PIECE + 1, PIECE + 10, &limits, &budget)
            .await
            .unwrap();
        assert_eq!(budget.held(), PIECE + 10);
        let _others = budget.try_take(budget.held().abs_diff(1 << 20));
        let full = cover(&mut reservation, 3 * PIECE, 1 << 20, &limits, &budget).await;
        assert_eq!(full.unwrap_err().code(), Code::Overloaded);
    }
}
