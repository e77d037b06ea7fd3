//! Detects slow clients: tracks the activity of a connection and decides when to close it.
//!
//! A connection is closed if a request head takes too long, if it is idle for too long, or if the
//! client reads responses too slowly. The minimum read rate applies to the connection as a whole
//! and to each large response, so that one flowing HTTP/2 stream cannot keep stalled streams alive.
//!
//! Closing an HTTP/2 connection would also end the requests that share it with a stalled stream. A
//! connection with streamed responses therefore gets a short grace period, in which the stalled
//! ones reset themselves (see `response_body::stream`).

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

use hyper::Version;
use ringwood_service::admission::Reservation;
use tokio::time::Instant;

use crate::http::limits::Limits;
use crate::http::transport::frames::FrameTracker;
use crate::http::transport::response_budget::ResponseBudget;

/// The first bytes of every HTTP/2 connection.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// How far a client may fall behind while other requests wait for response memory.
const CONTENDED_SLACK: Duration = Duration::from_secs(3);
/// The check interval for a connection with unsent responses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long stalled HTTP/2 streams have to reset themselves before their connection is closed.
const RESET_GRACE: Duration = Duration::from_secs(2);
/// The milliseconds without a request after which a connection may give up its buffers.
const REST_AFTER_MS: u64 = 100;
/// The estimated memory of an idle HTTP/2 connection.
const HTTP2_BUFFERS_LEN: usize = 64 << 10;
/// The idle timeout of an HTTP/2 connection whose buffers have no reservation.
const UNRESERVED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The recent activity of a connection. Times are milliseconds since its start plus one; 0 means
/// unset.
#[derive(Debug)]
pub(crate) struct ConnectionMonitor {
    start: Instant,
    pub(super) responses: Arc<ResponseBudget>,
    bytes_per_second: u64,
    in_flight: AtomicU32,
    /// Whether this is HTTP/2, where heads can arrive while other requests are in flight.
    multiplexed: AtomicBool,
    /// The number of preface bytes matched so far. A value beyond its length means HTTP/1.
    preface: AtomicUsize,
    /// The frame boundaries after the preface.
    frames: Mutex<FrameTracker>,
    http2_buffers: OnceLock<Reservation>,
    has_cancellations: AtomicBool,
    /// Whether an HTTP/1 connection is in the middle of a flush or of its shutdown.
    pub(super) is_flushing: AtomicBool,
    /// When the unfinished request head began. On HTTP/2, any frame other than `DATA` counts.
    head_since: AtomicU64,
    /// Whether the current poll has read bytes of an HTTP/1 head that is still incomplete.
    has_untimed_head: AtomicBool,
    idle_since: AtomicU64,
    write_blocked_since: AtomicU64,
    /// The requests that wait until the socket accepts writes again.
    waiters: Mutex<Vec<Waker>>,
    /// The unsent bytes of all responses. The next field counts those without a reservation.
    unsent: AtomicUsize,
    unsent_small: AtomicUsize,
    /// The first of the consecutive checks that found unsent bytes. Setting it during checks saves
    /// a clock read per request.
    unsent_since: AtomicU64,
    /// The response bytes sent since then.
    sent: AtomicU64,
    /// For each large response, the time at which it would be fully sent at the minimum rate.
    due: Mutex<Vec<Option<u64>>>,
    /// The number of streamed responses.
    streams: AtomicU32,
    /// When the grace period for stalled streams began.
    overdue_since: AtomicU64,
}

/// The result of checking a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Check again after this time.
    Continue(Duration),
    /// The connection is idle: shut it down gracefully.
    CloseIdle,
    /// The client is too slow: close the connection immediately.
    Abort,
}

impl ConnectionMonitor {
    pub(crate) fn new(limits: &Limits, responses: &Arc<ResponseBudget>) -> Self {
        Self {
            start: Instant::now(),
            responses: Arc::clone(responses),
            bytes_per_second: u64::from(limits.answer_rate.max(1)),
            in_flight: AtomicU32::new(0),
            multiplexed: AtomicBool::new(false),
            preface: AtomicUsize::new(0),
            frames: Mutex::default(),
            http2_buffers: OnceLock::new(),
            has_cancellations: AtomicBool::new(false),
            is_flushing: AtomicBool::new(false),
            head_since: AtomicU64::new(0),
            has_untimed_head: AtomicBool::new(false),
            idle_since: AtomicU64::new(1),
            write_blocked_since: AtomicU64::new(0),
            waiters: Mutex::default(),
            unsent: AtomicUsize::new(0),
            unsent_small: AtomicUsize::new(0),
            unsent_since: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            due: Mutex::default(),
            streams: AtomicU32::new(0),
            overdue_since: AtomicU64::new(0),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    /// Records bytes received from the client.
    pub(crate) fn read(&self, bytes: &[u8]) {
        let preface = self.preface.load(Relaxed);
        let bytes = match preface < PREFACE.len() {
            true => self.read_preface(preface, bytes),
            false => bytes,
        };
        if self.is_multiplexed() {
            self.read_frames(bytes);
        } else if self.in_flight.load(Relaxed) == 0 {
            self.has_untimed_head.store(true, Relaxed);
        }
    }

    /// Starts the time limit of an HTTP/1 head that a poll has left incomplete. Call it after every
    /// poll of the connection. A head that arrives in one piece then needs no clock read.
    #[inline]
    pub(super) fn time_head(&self) {
        if self.has_untimed_head.load(Relaxed) {
            self.has_untimed_head.store(false, Relaxed);
            if !self.is_multiplexed() {
                self.head_begins();
            }
        }
    }

    /// Starts the time limit of a request head, unless a head or a request is in progress.
    pub(super) fn head_begins(&self) {
        if self.in_flight.load(Relaxed) == 0 && self.head_since.load(Relaxed) == 0 {
            self.head_since.store(self.now(), Relaxed);
        }
    }

    /// Returns the end of the last request, if it was a while ago and nothing remains to be sent.
    pub(super) fn resting_since(&self) -> Option<u64> {
        let since = self.idle_since.load(Relaxed);
        let is_resting = self.in_flight.load(Relaxed) == 0
            && self.unsent.load(Relaxed) == 0
            && self.write_blocked_since.load(Relaxed) == 0
            && !self.is_flushing.load(Relaxed)
            && self.now() >= since + REST_AFTER_MS;
        is_resting.then_some(since)
    }

    /// Matches input against the HTTP/2 preface and returns the remaining bytes.
    fn read_preface<'a>(&self, before: usize, bytes: &'a [u8]) -> &'a [u8] {
        let rest = &PREFACE[before..];
        let len = rest.len().min(bytes.len());
        let after = match rest[..len] == bytes[..len] {
            true => before + len,
            false => PREFACE.len() + 1,
        };
        self.preface.store(after, Relaxed);
        if after == PREFACE.len() {
            self.reserve_http2_buffers();
            self.multiplexed.store(true, Relaxed);
            self.head_since.store(0, Relaxed);
        }
        &bytes[len..]
    }

    fn read_frames(&self, bytes: &[u8]) {
        let mut frames = lock(&self.frames);
        let progress = frames.pass(bytes);
        if frames.take_cancellation() {
            self.has_cancellations.store(true, Relaxed);
        }
        if progress.was_complete {
            self.head_since.store(0, Relaxed);
        }
        if progress.rest && self.head_since.load(Relaxed) == 0 {
            self.head_since.store(self.now(), Relaxed);
        }
    }

    /// Returns whether the current poll of the connection has read the cancellation of a stream.
    pub(crate) fn has_cancellations(&self) -> bool {
        self.has_cancellations.load(Relaxed)
    }

    /// Marks the start of a poll. The previous one has dropped the cancelled streams.
    pub(crate) fn forget_cancellations(&self) {
        self.has_cancellations.store(false, Relaxed);
    }

    pub(crate) fn is_multiplexed(&self) -> bool {
        self.multiplexed.load(Relaxed)
    }

    /// Records a write, and whether the socket was full.
    pub(crate) fn wrote(&self, pending: bool) {
        let blocked = self.write_blocked_since.load(Relaxed) != 0;
        if pending && !blocked {
            self.write_blocked_since.store(self.now(), Relaxed);
        } else if !pending && blocked {
            self.write_blocked_since.store(0, Relaxed);
            lock(&self.waiters).drain(..).for_each(Waker::wake);
        }
    }

    /// Returns whether a request must wait because the socket is full. Without this backpressure, a
    /// client that pipelines requests and never reads would make the server buffer all responses.
    pub(crate) fn must_wait(&self, waker: &Waker) -> bool {
        if self.write_blocked_since.load(Relaxed) == 0 {
            return false;
        }
        let mut waiters = lock(&self.waiters);
        // Check again under the lock: the socket may have drained and woken the waiters in between.
        if self.write_blocked_since.load(Relaxed) == 0 {
            return false;
        }
        if !waiters.iter().any(|held| held.will_wake(waker)) {
            waiters.push(waker.clone());
        }
        true
    }

    pub(crate) fn request_begins(&self, version: Version) {
        self.in_flight.fetch_add(1, Relaxed);
        match version {
            // Keep `head_since`: the head of another stream may already have begun.
            Version::HTTP_2 => self.multiplexed.store(true, Relaxed),
            _ => {
                self.has_untimed_head.store(false, Relaxed);
                self.head_since.store(0, Relaxed);
            }
        }
    }

    /// Counts the rest of a streamed response as a request in flight, until
    /// [`stream_ends`](Self::stream_ends).
    pub(crate) fn stream_continues(&self) {
        self.in_flight.fetch_add(1, Relaxed);
        self.streams.fetch_add(1, Relaxed);
    }

    pub(crate) fn stream_ends(&self) {
        self.streams.fetch_sub(1, Relaxed);
        self.request_ends();
    }

    /// Returns whether the connection will be closed unless its stalled streams are reset.
    pub(crate) fn is_overdue(&self) -> bool {
        self.overdue_since.load(Relaxed) != 0
    }

    /// Measures the read rate afresh, so that other responses do not pay for a reset stream.
    pub(crate) fn stream_was_reset(&self) {
        self.unsent_since.store(0, Relaxed);
    }

    pub(crate) fn request_ends(&self) {
        self.idle_since.store(self.now(), Relaxed);
        self.in_flight.fetch_sub(1, Relaxed);
    }

    /// Records a response that was passed to the transport. Returns its slot if it is large.
    pub(crate) fn response_queued(&self, len: usize, is_large: bool) -> Option<usize> {
        self.unsent.fetch_add(len, Relaxed);
        if !is_large {
            let before = self.unsent_small.fetch_add(len, Relaxed);
            self.responses.charge(before, before + len);
            return None;
        }
        let due = self.now() + self.time_for(len as u64);
        let mut slots = lock(&self.due);
        let slot = slots.iter().position(Option::is_none);
        let slot = slot.unwrap_or_else(|| {
            slots.push(None);
            slots.len() - 1
        });
        slots[slot] = Some(due);
        Some(slot)
    }

    /// Records that response bytes were sent.
    pub(crate) fn bytes_sent(&self, len: usize) {
        self.sent.fetch_add(len as u64, Relaxed);
    }

    /// Records that the transport dropped a response.
    pub(crate) fn response_dropped(&self, len: usize, slot: Option<usize>) {
        match slot {
            Some(slot) => lock(&self.due)[slot] = None,
            None => {
                let before = self.unsent_small.fetch_sub(len, Relaxed);
                self.responses.charge(before, before - len);
            }
        }
        if self.unsent.fetch_sub(len, Relaxed) == len {
            self.unsent_since.store(0, Relaxed);
        }
    }

    /// Returns the milliseconds that `bytes` take at the minimum rate.
    fn time_for(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(1000) / self.bytes_per_second
    }

    /// Returns the earliest time by which the client must have read more, before the allowance.
    fn due(&self) -> u64 {
        let flowing = self.unsent_since.load(Relaxed) + self.time_for(self.sent.load(Relaxed));
        let slots = lock(&self.due);
        slots
            .iter()
            .flatten()
            .fold(flowing, |due, &one| due.min(one))
    }

    /// Begins the grace period for stalled streams, unless it is running. Returns its start.
    fn begin_grace(&self, now: u64) -> u64 {
        if !self.is_overdue() {
            self.overdue_since.store(now, Relaxed);
        }
        self.overdue_since.load(Relaxed)
    }

    /// Tries to reserve the buffers of an HTTP/2 connection. Returns whether they have a reservation.
    fn reserve_http2_buffers(&self) -> bool {
        let budget = &self.responses.http2_buffers;
        self.http2_buffers.get().is_some()
            || budget
                .try_take(HTTP2_BUFFERS_LEN)
                .is_some_and(|one| self.http2_buffers.set(one).is_ok())
    }

    /// Returns the time until the first check of a new connection.
    pub(super) fn first_check(&self, limits: &Limits) -> Duration {
        let budget = &self.responses.http2_buffers;
        match budget.held() + HTTP2_BUFFERS_LEN > budget.capacity() {
            true => check_interval(limits).min(UNRESERVED_IDLE_TIMEOUT),
            false => check_interval(limits),
        }
    }

    /// Decides whether the connection may continue.
    pub(crate) fn verdict(&self, limits: &Limits) -> Verdict {
        let now = self.now();
        let time_left = |since: u64, limit: Duration| {
            limit.checked_sub(Duration::from_millis(now.saturating_sub(since)))
        };
        let blocked = self.write_blocked_since.load(Relaxed);
        let head = self.head_since.load(Relaxed);
        let has_unsent = self.unsent.load(Relaxed) > 0;
        if has_unsent {
            self.idle_since.store(now, Relaxed);
            if self.unsent_since.load(Relaxed) == 0 {
                self.unsent_since.store(now, Relaxed);
                self.sent.store(0, Relaxed);
            }
        }
        let is_unreserved = self.is_multiplexed() && !self.reserve_http2_buffers();
        let mut is_overdue = false;
        let left = if has_unsent {
            let slack = match self.responses.is_contended() {
                true => limits.write_timeout.min(CONTENDED_SLACK),
                false => limits.write_timeout,
            };
            let left = time_left(self.due(), slack);
            is_overdue = left.is_none() && self.is_multiplexed() && self.streams.load(Relaxed) > 0;
            match is_overdue {
                true => time_left(self.begin_grace(now), RESET_GRACE),
                false => left,
            }
        } else if blocked != 0 {
            time_left(blocked, limits.write_timeout)
        } else if self.in_flight.load(Relaxed) > 0 {
            Some(check_interval(limits)) // bodies and requests have deadlines of their own
        } else if head != 0 {
            time_left(head, limits.head_timeout)
        } else {
            let timeout = match is_unreserved {
                true => limits.idle_timeout.min(UNRESERVED_IDLE_TIMEOUT),
                false => limits.idle_timeout,
            };
            match time_left(self.idle_since.load(Relaxed), timeout) {
                None => return Verdict::CloseIdle,
                left => left,
            }
        };
        if !is_overdue {
            self.overdue_since.store(0, Relaxed);
        }
        // On HTTP/2 the head timeout also applies while other streams are active. It is suspended
        // while the socket is full, because the server does not read then either.
        let left = match head != 0 && self.is_multiplexed() && blocked == 0 {
            true => left.and_then(|other| Some(other.min(time_left(head, limits.head_timeout)?))),
            false => left,
        };
        let soon = Duration::from_millis(1);
        let longest = match has_unsent || is_unreserved {
            true => CHECK_INTERVAL.min(check_interval(limits)),
            false => check_interval(limits),
        };
        left.map_or(Verdict::Abort, |left| {
            Verdict::Continue(left.clamp(soon, longest.max(soon)))
        })
    }
}

/// Returns the longest time between two checks. At least one check falls within any request that
/// exceeds its timeout.
pub(crate) fn check_interval(limits: &Limits) -> Duration {
    limits.head_timeout.min(limits.request_timeout)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            head_timeout: Duration::from_millis(20),
            idle_timeout: Duration::from_millis(60),
            write_timeout: Duration::from_millis(20),
            answer_rate: 1000,
            ..Limits::default()
        }
    }

    fn started() -> (ConnectionMonitor, Limits) {
        let limits = limits();
        (
            ConnectionMonitor::new(&limits, &Arc::new(ResponseBudget::new(1 << 20))),
            limits,
        )
    }

    async fn wait(ms: u64) {
        tokio::time::advance(Duration::from_millis(ms)).await;
    }

    fn continues(monitor: &ConnectionMonitor) -> bool {
        matches!(monitor.verdict(&limits()), Verdict::Continue(_))
    }

    #[tokio::test(start_paused = true)]
    async fn slow_head_times_out_sooner_than_an_idle_connection() {
        let (monitor, limits) = started();
        wait(40).await;
        assert!(continues(&monitor), "idle");
        monitor.read(b"GET ");
        monitor.time_head();
        wait(15).await;
        monitor.read(b"/");
        monitor.time_head();
        wait(15).await;
        assert_eq!(
            monitor.verdict(&limits),
            Verdict::Abort,
            "counts from the first byte"
        );
        monitor.request_begins(Version::HTTP_11);
        wait(500).await;
        assert!(continues(&monitor), "requests have their own deadlines");
        monitor.request_ends();
        wait(59).await;
        assert!(continues(&monitor));
        wait(2).await;
        assert_eq!(
            monitor.verdict(&limits),
            Verdict::CloseIdle,
            "idle for too long"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_aborted_if_its_client_stops_reading() {
        let (monitor, limits) = started();
        monitor.wrote(true);
        wait(15).await;
        monitor.wrote(false);
        monitor.wrote(true);
        wait(15).await;
        assert!(continues(&monitor), "it took some");
        wait(15).await;
        assert_eq!(monitor.verdict(&limits), Verdict::Abort);
    }

    #[tokio::test(start_paused = true)]
    async fn head_timeout_applies_to_a_partial_http2_preface_but_not_to_a_complete_one() {
        for (pieces, verdict) in [
            (vec![&PREFACE[..3], &PREFACE[3..]], true),
            (vec![&[PREFACE, PING].concat()[..]], true),
            (vec![&[PREFACE, b"more"].concat()[..]], false),
            (vec![&PREFACE[..23]], false),
            (vec![b"PRI * HTTP/1.1\r\n\r\nSM\r\n\r\n"], false),
        ] {
            let (monitor, _) = started();
            pieces.iter().for_each(|piece| monitor.read(piece));
            monitor.time_head();
            wait(40).await;
            assert_eq!(continues(&monitor), verdict, "{pieces:?}");
        }
    }

    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0nobody's";
    /// These frames lack `END_HEADERS`, so their header block continues.
    const HEADERS: &[u8] = b"\0\0\x01\x01\0\0\0\0\x01\x82";
    const CONTINUATION: &[u8] = b"\0\0\x01\x09\0\0\0\0\x01\x84";

    #[tokio::test(start_paused = true)]
    async fn complete_frames_between_http2_requests_start_no_head_timeout() {
        let (monitor, _) = started();
        monitor.read(PREFACE);
        monitor.request_begins(Version::HTTP_2);
        monitor.request_ends();
        monitor.read(PING);
        wait(40).await;
        assert!(continues(&monitor));
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_http2_header_block_or_frame_aborts_the_connection() {
        for begun in [HEADERS, &HEADERS[..4], &PING[..10]] {
            for at_work in [false, true] {
                let (monitor, limits) = started();
                monitor.read(&[PREFACE, PING].concat());
                if at_work {
                    monitor.request_begins(Version::HTTP_2);
                    monitor.response_queued(1000, true);
                }
                monitor.read(begun);
                wait(15).await;
                assert!(continues(&monitor));
                if begun == HEADERS {
                    monitor.read(CONTINUATION);
                }
                wait(15).await;
                let verdict = monitor.verdict(&limits);
                assert_eq!(verdict, Verdict::Abort, "{begun:?}, at work: {at_work}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_aborted_if_responses_are_read_below_the_minimum_rate() {
        let (monitor, limits) = started();
        let slot = monitor.response_queued(1000, false);
        assert!(continues(&monitor));
        for _ in 0..10 {
            wait(15).await;
            monitor.bytes_sent(15);
        }
        assert!(continues(&monitor), "15 bytes in 15 ms");
        wait(18).await;
        monitor.bytes_sent(1);
        assert!(continues(&monitor), "behind by less than it may");
        wait(10).await;
        monitor.bytes_sent(1);
        assert_eq!(
            monitor.verdict(&limits),
            Verdict::Abort,
            "some bytes are not enough"
        );
        monitor.response_dropped(1000, slot);
        assert!(continues(&monitor), "nothing is owed");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_response_times_out_although_another_makes_progress() {
        let (monitor, limits) = started();
        let stuck = monitor.response_queued(50, true);
        let flowing = monitor.response_queued(10_000, true);
        assert!(continues(&monitor));
        for _ in 0..6 {
            wait(10).await;
            monitor.bytes_sent(100);
            assert!(continues(&monitor));
        }
        wait(15).await;
        monitor.bytes_sent(100);
        assert_eq!(monitor.verdict(&limits), Verdict::Abort);
        monitor.response_dropped(50, stuck);
        assert!(continues(&monitor));
        monitor.response_dropped(10_000, flowing);
    }

    #[tokio::test(start_paused = true)]
    async fn write_timeout_is_shorter_while_others_wait_for_memory() {
        let responses = Arc::new(ResponseBudget::new(100));
        let limits = Limits {
            write_timeout: Duration::from_secs(60),
            ..limits()
        };
        let monitor = ConnectionMonitor::new(&limits, &responses);
        let all = responses.large.try_take(1000);
        let slot = monitor.response_queued(75, true);
        wait(5000).await;
        assert_ne!(monitor.verdict(&limits), Verdict::Abort);
        let waiting = tokio::spawn({
            let responses = Arc::clone(&responses);
            async move {
                responses
                    .large
                    .take(1, Instant::now() + Duration::from_secs(9))
                    .await
            }
        });
        while responses.large.waiting() == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(monitor.verdict(&limits), Verdict::Abort);
        monitor.response_dropped(75, slot);
        drop(all);
        assert!(waiting.await.unwrap().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn responses_wait_while_the_socket_is_blocked() {
        let (monitor, _) = started();
        // The task's own waker: clones of `Waker::noop` compare equal only in optimised builds.
        let waker = &std::future::poll_fn(|cx| std::task::Poll::Ready(cx.waker().clone())).await;
        assert!(!monitor.must_wait(waker));
        monitor.wrote(true);
        assert!(monitor.must_wait(waker) && monitor.must_wait(waker));
        assert_eq!(lock(&monitor.waiters).len(), 1);
        monitor.wrote(false);
        assert!(!monitor.must_wait(waker));
        assert!(lock(&monitor.waiters).is_empty(), "all were woken");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_http2_connections_beyond_their_budget_are_closed() {
        let responses =
            Arc::new(ResponseBudget::new(1 << 20).with_http2_buffers(HTTP2_BUFFERS_LEN));
        let limits = Limits::default();
        let [first, second, busy] = [(); 3].map(|()| {
            let monitor = ConnectionMonitor::new(&limits, &responses);
            monitor.read(PREFACE);
            monitor
        });
        busy.request_begins(Version::HTTP_2);
        tokio::time::sleep(2 * second.first_check(&limits)).await;
        let stays = |one: &ConnectionMonitor| matches!(one.verdict(&limits), Verdict::Continue(_));
        assert!(stays(&first) && stays(&busy));
        assert_eq!(second.verdict(&limits), Verdict::CloseIdle);
        drop(first);
        assert!(stays(&second));
    }
}
