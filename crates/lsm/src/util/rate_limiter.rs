//! Paces background work: the I/O rate limit that flushes, compactions and checkpoint copies share,
//! and the pauses with which they leave the cores to requests.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_env::Clock;

use crate::util::locks::lock;

/// Unused allowance accumulates for at most this long.
const BURST: Duration = Duration::from_millis(100);
/// The longest single sleep, which bounds the delay of a cancellation.
const NAP_MAX: Duration = Duration::from_millis(50);
/// The lowest share of an ingestion, in percent. Unlike a compaction, it has a caller that waits for it.
const INGESTION_SHARE_MIN: u8 = 50;

/// A job that gives way pauses for this multiple of the time for which it had to wait for a core. It
/// then keeps about an eighth of a core that other threads need entirely.
const PAUSE_PER_WAIT: u32 = 6;
/// The pauses of a flush total at most this fraction of the time since the previous flush began, so
/// that it ends before the next memtable is full.
const FLUSH_PAUSES_ONE_IN: u32 = 3;

/// The priority of background I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoPriority {
    /// Writers wait for flushes, so a flush queues only behind other flushes. Compactions absorb
    /// its cost.
    Flush,
    Compaction,
}

/// A token bucket, represented as the time at which all taken bytes are paid for.
///
/// A caller learns its delay immediately and sleeps without the lock. No caller can starve, and the
/// rate holds for any number of threads.
pub(crate) struct RateLimiter {
    clock: Arc<dyn Clock>,
    sleep: Box<dyn Fn(Duration) + Send + Sync>,
    state: Mutex<State>,
    /// The percentage of its time for which a compaction may run.
    share: AtomicU8,
    /// Whether writes are being slowed, which suspends `share`.
    is_behind: AtomicBool,
    /// Whether jobs pause when they compete for a core.
    gives_way: AtomicBool,
    /// The time at which the latest flush began.
    flushed_at: Mutex<Duration>,
}

/// The state of one job for [`RateLimiter::give_way`].
#[derive(Debug)]
pub(crate) struct Pauses {
    /// The thread's total wait for a core at the previous call, if the job was giving way then.
    waited: Option<Duration>,
    /// The time for which the job may still pause.
    left: Duration,
}

#[derive(Debug)]
struct State {
    /// `None`: no limit.
    bytes_per_second: Option<u64>,
    /// The time at which all taken bytes are paid for.
    paid_at: Duration,
    /// The same for flushes alone.
    flushes_paid_at: Duration,
}

impl RateLimiter {
    /// Creates a limiter. `sleep` must advance `clock`.
    pub(crate) fn new(
        bytes_per_second: Option<u64>,
        clock: Arc<dyn Clock>,
        sleep: impl Fn(Duration) + Send + Sync + 'static,
    ) -> Self {
        Self {
            clock,
            sleep: Box::new(sleep),
            state: Mutex::new(State::new(bytes_per_second)),
            share: AtomicU8::new(100),
            is_behind: AtomicBool::new(false),
            gives_way: AtomicBool::new(false),
            flushed_at: Mutex::default(),
        }
    }

    /// Changes the rate and forgives the outstanding debt, which could be days at a rate that was
    /// far too low.
    pub(crate) fn set_rate(&self, bytes_per_second: Option<u64>) {
        let mut state = self.state();
        if state.bytes_per_second != bytes_per_second {
            *state = State::new(bytes_per_second);
        }
    }

    /// Takes `bytes` and sleeps until they are paid for, the rate changes, or `cancelled` is set.
    pub(crate) fn take(&self, bytes: u64, io_priority: IoPriority, cancelled: &AtomicBool) {
        if bytes == 0 {
            return;
        }
        let (mut wait, rate) = {
            let mut state = self.state();
            let wait = state.reserve(bytes, io_priority, self.clock.as_ref());
            (wait, state.bytes_per_second)
        };
        let is_held = || self.state().bytes_per_second == rate;
        while !wait.is_zero() && !cancelled.load(Ordering::Relaxed) && is_held() {
            let nap = wait.min(NAP_MAX);
            (self.sleep)(nap);
            wait -= nap;
        }
    }

    pub(crate) fn set_share(&self, percent: u8) {
        self.share.store(percent.clamp(10, 100), Ordering::Relaxed);
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }

    pub(crate) fn set_gives_way(&self, gives_way: bool) {
        self.gives_way.store(gives_way, Ordering::Relaxed);
    }

    /// Begins the pauses of a flush or a compaction.
    pub(crate) fn pauses(&self, io_priority: IoPriority) -> Pauses {
        let left = match io_priority {
            IoPriority::Compaction => Duration::MAX,
            IoPriority::Flush => {
                let now = self.clock.monotonic();
                let previous = std::mem::replace(&mut *lock(&self.flushed_at), now);
                now.saturating_sub(previous) / FLUSH_PAUSES_ONE_IN
            }
        };
        Pauses { waited: None, left }
    }

    /// Pauses a job that has had to wait for a core since the previous call, unless it has already
    /// `paused` for long enough.
    ///
    /// The kernel gives a busy thread half of a contended core. If requests need more than the other
    /// half, they queue for as long as the job runs. A lower priority would prevent that too, but
    /// an unprivileged thread cannot raise its priority again when the engine falls behind.
    pub(crate) fn give_way(&self, pauses: &mut Pauses, paused: Duration) {
        let is_on =
            self.gives_way.load(Ordering::Relaxed) && !self.is_behind.load(Ordering::Relaxed);
        let waited = is_on.then(|| self.clock.thread_wait());
        if let (Some(before), Some(now)) = (std::mem::replace(&mut pauses.waited, waited), waited) {
            let wanted = (now.saturating_sub(before) * PAUSE_PER_WAIT).min(NAP_MAX);
            let pause = wanted.saturating_sub(paused).min(pauses.left);
            pauses.left -= pause;
            (self.sleep)(pause);
        }
    }

    /// Returns the time at which a compaction starts a slice of work, or `None` if it needs no pauses.
    pub(crate) fn begin_slice(&self) -> Option<Duration> {
        let is_limited =
            self.share.load(Ordering::Relaxed) < 100 && !self.is_behind.load(Ordering::Relaxed);
        is_limited.then(|| self.clock.monotonic())
    }

    /// Sleeps so that the slice which `began` at that time amounts to the compaction's share. Returns
    /// the length of the pause.
    pub(crate) fn end_slice(&self, began: Duration) -> Duration {
        self.pause(began, self.share.load(Ordering::Relaxed))
    }

    /// Like [`Self::end_slice`], for an ingestion.
    pub(crate) fn end_ingestion_slice(&self, began: Duration) {
        let share = self.share.load(Ordering::Relaxed);
        self.pause(began, share.max(INGESTION_SHARE_MIN));
    }

    fn pause(&self, began: Duration, share: u8) -> Duration {
        let percent = u32::from(share);
        let worked = self.clock.monotonic().saturating_sub(began);
        let pause = (worked * (100 - percent) / percent).min(NAP_MAX);
        (self.sleep)(pause);
        pause
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // Ignore poisoning: the state is consistent after every statement.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn new(bytes_per_second: Option<u64>) -> Self {
        Self {
            bytes_per_second,
            paid_at: Duration::ZERO,
            flushes_paid_at: Duration::ZERO,
        }
    }

    /// Takes `bytes` and returns the delay before they may be written.
    fn reserve(&mut self, bytes: u64, io_priority: IoPriority, clock: &dyn Clock) -> Duration {
        let Some(rate) = self.bytes_per_second else {
            return Duration::ZERO;
        };
        let now = clock.monotonic();
        let floor = now.saturating_sub(BURST);
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.paid_at = self.paid_at.max(floor).saturating_add(cost);
        let free_at = match io_priority {
            IoPriority::Compaction => self.paid_at,
            IoPriority::Flush => {
                self.flushes_paid_at = self.flushes_paid_at.max(floor).saturating_add(cost);
                self.flushes_paid_at
            }
        };
        free_at.saturating_sub(now)
    }
}

impl fmt::Debug for RateLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimiter")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use ringwood_env::clock::ManualClock;

    use super::*;

    static NEVER: AtomicBool = AtomicBool::new(false);

    /// Returns a limiter with a manual clock, which advances when the limiter sleeps.
    fn limiter(rate: Option<u64>) -> (Arc<ManualClock>, RateLimiter) {
        let clock = Arc::<ManualClock>::default();
        clock.advance(Duration::from_secs(60));
        let sleeper = Arc::clone(&clock);
        let sleep = move |time| sleeper.advance(time);
        let limiter = RateLimiter::new(rate, Arc::clone(&clock) as Arc<dyn Clock>, sleep);
        (clock, limiter)
    }

    fn seconds_for(clock: &ManualClock, work: impl FnOnce()) -> f64 {
        let before = clock.monotonic();
        work();
        (clock.monotonic() - before).as_secs_f64()
    }

    #[test]
    fn compaction_pauses_for_its_share_unless_the_engine_is_behind() {
        let clock = Arc::<ManualClock>::default();
        let sleeper = Arc::clone(&clock);
        let limiter = RateLimiter::new(None, clock.clone(), move |nap| sleeper.advance(nap));
        assert_eq!(limiter.begin_slice(), None);
        limiter.set_share(25);
        let began = limiter.begin_slice().unwrap();
        clock.advance(Duration::from_millis(2));
        limiter.end_slice(began);
        assert_eq!(clock.monotonic(), began + Duration::from_millis(8));
        limiter.set_behind(true);
        assert_eq!(limiter.begin_slice(), None);
    }

    /// A clock whose thread has waited for one more millisecond at each call.
    #[derive(Debug, Default)]
    struct Contended(ManualClock, std::sync::atomic::AtomicU64);

    impl Clock for Contended {
        fn wall(&self) -> u64 {
            self.0.wall()
        }

        fn monotonic(&self) -> Duration {
            self.0.monotonic()
        }

        fn thread_wait(&self) -> Duration {
            Duration::from_millis(self.1.fetch_add(1, Ordering::Relaxed))
        }
    }

    #[test]
    fn job_that_waits_for_a_core_gives_way_unless_that_would_delay_writes() {
        let clock = Arc::<Contended>::default();
        let sleeper = Arc::clone(&clock);
        let limiter = RateLimiter::new(None, clock.clone(), move |nap| sleeper.0.advance(nap));
        let paused_ms = |io_priority, already_ms| {
            let before = clock.monotonic();
            let mut pauses = limiter.pauses(io_priority);
            for _ in 0..=10 {
                limiter.give_way(&mut pauses, Duration::from_millis(already_ms));
            }
            (clock.monotonic() - before).as_millis()
        };
        assert_eq!(paused_ms(IoPriority::Compaction, 0), 0);
        limiter.set_gives_way(true);
        assert_eq!(paused_ms(IoPriority::Compaction, 0), 60);
        assert_eq!(paused_ms(IoPriority::Compaction, 3), 30);
        assert_eq!(paused_ms(IoPriority::Flush, 0), 30);
        assert_eq!(paused_ms(IoPriority::Flush, 0), 10);
        limiter.set_behind(true);
        assert_eq!(paused_ms(IoPriority::Compaction, 0), 0);
    }

    #[test]
    fn ingestion_keeps_at_least_half_of_its_time() {
        let (clock, limiter) = limiter(None);
        for (share, total_ms) in [(20, 8), (50, 8), (80, 5)] {
            limiter.set_share(share);
            let began = limiter.begin_slice().unwrap();
            clock.advance(Duration::from_millis(4));
            limiter.end_ingestion_slice(began);
            assert_eq!(clock.monotonic(), began + Duration::from_millis(total_ms));
        }
    }

    #[test]
    fn rate_is_enforced_except_for_one_burst() {
        let (clock, limiter) = limiter(Some(1_000_000));
        let seconds = seconds_for(&clock, || {
            for _ in 0..100 {
                limiter.take(100_000, IoPriority::Compaction, &NEVER);
            }
        });
        assert!(
            (9.85..=10.0).contains(&seconds),
            "{seconds} s for 10 MB at 1 MB/s"
        );
        clock.advance(Duration::from_secs(60));
        let seconds = seconds_for(&clock, || {
            limiter.take(1_100_000, IoPriority::Compaction, &NEVER)
        });
        assert!(
            (0.99..=1.01).contains(&seconds),
            "idle time is saved for {seconds} s"
        );
    }

    #[test]
    fn flush_does_not_wait_for_compactions_but_delays_them() {
        let (clock, limiter) = limiter(Some(1_000_000));
        let cancelled = AtomicBool::new(true); // takes a second's worth without waiting for it
        limiter.take(1_000_000, IoPriority::Compaction, &cancelled);
        let flush = seconds_for(&clock, || limiter.take(300_000, IoPriority::Flush, &NEVER));
        assert!((0.19..=0.21).contains(&flush), "{flush}");
        let compaction = seconds_for(&clock, || limiter.take(1, IoPriority::Compaction, &NEVER));
        assert!((0.99..=1.01).contains(&compaction), "{compaction}");
        let flush = seconds_for(&clock, || {
            limiter.take(1_000_000, IoPriority::Flush, &NEVER)
        });
        assert!(
            (0.89..=1.01).contains(&flush),
            "a flush keeps to the rate too: {flush}"
        );
    }

    #[test]
    fn unlimited_and_cancelled_requests_do_not_wait() {
        let (clock, limiter) = limiter(None);
        limiter.take(u64::MAX, IoPriority::Flush, &NEVER);
        limiter.set_rate(Some(1));
        limiter.take(u64::MAX, IoPriority::Flush, &AtomicBool::new(true));
        assert_eq!(clock.monotonic(), Duration::from_secs(60));
    }
}
