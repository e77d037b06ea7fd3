//! The store's clock, which never goes back and ignores large forward jumps of the system clock.
//!
//! Expiry is permanent, so if the system clock goes back, the store's time stands still until it
//! catches up. A forward jump is more dangerous, because a single reading could expire all data.
//! The wall clock is therefore followed only up to `leap_max` beyond the monotonic time elapsed
//! since the last trusted reading. After a larger jump, the store's time advances with the
//! monotonic clock until the wall clock is back in range or is confirmed, or the store is reopened.
//!
//! The first reading after an open is trusted, because a machine may have been off for years. The
//! exception is a reading more than `leap_max` behind the recorded time: some machines learn the
//! time only after booting. The first reading that is not so far behind is trusted instead.
//!
//! # Invariants
//! - store-clock-1: no reading is less than an earlier one.
//! - store-clock-2: a reading is at most the first trusted (or last confirmed) reading, plus twice the
//!   time elapsed since, plus `leap_max`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};

use crate::cursor::ReadTier;
use crate::error::Result;
use crate::util::locks::lock;

/// A clock whose wall time never falls below an earlier reading or a recorded time.
#[derive(Debug)]
pub(crate) struct ForwardClock {
    inner: Arc<dyn Clock>,
    high: AtomicU64,
    leap_max_ms: u64,
    /// Wall readings up to this value are accepted without reading the monotonic clock, since
    /// elapsed time can only raise the limit.
    followed_until: AtomicU64,
    /// The last trusted reading.
    trusted: Mutex<Option<Reading>>,
    /// The lead of the wall clock while it is ignored, or 0 while it is followed.
    held_back_ms: AtomicU64,
}

/// Simultaneous readings of both clocks.
#[derive(Clone, Copy, Debug)]
struct Reading {
    wall: UnixMillis,
    monotonic: Duration,
}

impl ForwardClock {
    pub(crate) fn new(inner: Arc<dyn Clock>, high: UnixMillis, leap_max: Duration) -> Self {
        Self {
            inner,
            high: AtomicU64::new(high),
            leap_max_ms: millis(leap_max),
            followed_until: AtomicU64::new(0),
            trusted: Mutex::default(),
            held_back_ms: AtomicU64::new(0),
        }
    }

    /// Raises the clock to a time recorded before a restart.
    pub(crate) fn raise(&self, seen: UnixMillis) {
        self.high.fetch_max(seen, Ordering::Relaxed);
    }

    /// The latest time that was returned or recorded.
    pub(crate) fn high(&self) -> UnixMillis {
        self.high.load(Ordering::Relaxed)
    }

    /// The lead of the wall clock in milliseconds while it is ignored, or 0.
    pub(crate) fn held_back_ms(&self) -> u64 {
        self.wall();
        self.held_back_ms.load(Ordering::Relaxed)
    }

    /// The store's time, and the lesser of that time and the system clock.
    pub(crate) fn both(&self) -> (UnixMillis, UnixMillis) {
        let now = self.wall();
        (now, now.min(self.inner.wall()))
    }

    /// Milliseconds by which the system clock is behind the store's time.
    pub(crate) fn behind_ms(&self) -> u64 {
        let (now, machine) = self.both();
        now - machine
    }

    /// Trusts a wall clock reading, however far it has jumped.
    pub(crate) fn confirm(&self, wall: UnixMillis) {
        self.trust(&mut lock(&self.trusted), wall, self.inner.monotonic());
        if self.held_back_ms.swap(0, Ordering::Relaxed) > 0 {
            tracing::info!("the system clock was confirmed; the store follows it again");
        }
    }

    /// The slow path: checks a wall reading against the monotonic clock, and returns the time to
    /// use.
    #[cold]
    fn check_reading(&self, wall: UnixMillis) -> UnixMillis {
        let mut trusted = lock(&self.trusted);
        let monotonic = self.inner.monotonic();
        let high = self.high();
        let Some(last) = *trusted else {
            if wall.saturating_add(self.leap_max_ms) < high {
                return high;
            }
            self.trust(&mut trusted, wall.max(high), monotonic);
            return wall;
        };
        let passed = millis(monotonic.saturating_sub(last.monotonic));
        let expected = last.wall.saturating_add(passed);
        if wall > expected.saturating_add(self.leap_max_ms) {
            self.hold(wall, expected);
            return expected;
        }
        if self.held_back_ms.swap(0, Ordering::Relaxed) > 0 {
            tracing::info!("the system clock is back in range; the store follows it again");
        }
        // Credit a step only up to the elapsed time, so that many small steps cannot bypass the
        // limit.
        let credit = expected.saturating_add(passed);
        self.trust(&mut trusted, wall.clamp(expected, credit), monotonic);
        wall
    }

    fn trust(&self, trusted: &mut Option<Reading>, wall: UnixMillis, monotonic: Duration) {
        *trusted = Some(Reading { wall, monotonic });
        let until = wall.saturating_add(self.leap_max_ms);
        self.followed_until.store(until, Ordering::Relaxed);
    }

    /// INVARIANT store-clock-2.
    fn hold(&self, wall: UnixMillis, expected: UnixMillis) {
        // Send every reading through the slow path, to notice when the clock is corrected.
        self.followed_until.store(0, Ordering::Relaxed);
        let ahead_ms = wall - expected;
        if self.held_back_ms.swap(ahead_ms, Ordering::Relaxed) == 0 {
            tracing::error!(
                ahead_ms,
                limit_ms = self.leap_max_ms,
                "the system clock jumped forward; the store ignores the jump, so no keys expire \
                 because of it. Correct the clock, or restart if the new time is correct"
            );
        }
    }
}

impl Clock for ForwardClock {
    fn wall(&self) -> UnixMillis {
        let wall = self.inner.wall();
        let now = if wall <= self.followed_until.load(Ordering::Relaxed) {
            wall
        } else {
            self.check_reading(wall)
        };
        let high = self.high.load(Ordering::Relaxed);
        // This writes to shared memory at most once per millisecond.
        if now > high {
            self.high.fetch_max(now, Ordering::Relaxed).max(now)
        } else {
            high
        }
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The source against which readers check expiry times.
pub(crate) trait Deadlines: Send + Sync {
    /// The current time. Deadlines up to and including it are due.
    fn now(&self) -> UnixMillis;

    /// Whether `deadline`, which is not after [`now`](Self::now), has passed permanently. If this
    /// returns `false`, it will return `true` shortly.
    ///
    /// # Errors
    /// [`Error::WouldBlock`](crate::Error::WouldBlock) if the answer requires disk I/O and `tier`
    /// is memory; [`Error::Io`](crate::Error::Io) or [`Error::Failed`](crate::Error::Failed) if the
    /// time cannot be persisted.
    fn has_passed(&self, deadline: UnixMillis, tier: ReadTier) -> Result<bool>;
}

/// Treats no value as expired, for reads that include expired values.
pub(crate) struct NeverExpires;

impl Deadlines for NeverExpires {
    fn now(&self) -> UnixMillis {
        UnixMillis::MIN
    }

    fn has_passed(&self, _: UnixMillis, _: ReadTier) -> Result<bool> {
        Ok(false)
    }
}

/// Test clocks are not set back, so they need no persisted bound.
#[cfg(test)]
impl<C: Clock> Deadlines for C {
    fn now(&self) -> UnixMillis {
        self.wall()
    }

    fn has_passed(&self, _: UnixMillis, _: ReadTier) -> Result<bool> {
        Ok(true)
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringwood_env::ManualClock;

    const NOW: u64 = 1_700_000_000_000;
    const HOUR: Duration = Duration::from_secs(3600);
    const HOUR_MS: u64 = 3_600_000;
    const TEN_YEARS_MS: u64 = 10 * 365 * 24 * HOUR_MS;

    fn clocks(high: UnixMillis) -> (Arc<ManualClock>, ForwardClock) {
        let inner = Arc::new(ManualClock::new(NOW));
        let clock = ForwardClock::new(Arc::clone(&inner) as Arc<dyn Clock>, high, HOUR);
        (inner, clock)
    }

    #[test]
    fn store_clock_2_large_forward_jump_is_ignored_until_the_clock_is_corrected() {
        let (inner, clock) = clocks(0);
        assert_eq!(clock.wall(), NOW);
        inner.set_wall(NOW + TEN_YEARS_MS);
        assert_eq!(clock.wall(), NOW);
        assert_eq!(clock.held_back_ms(), TEN_YEARS_MS);
        inner.advance(Duration::from_secs(90));
        assert_eq!(clock.wall(), NOW + 90_000, "monotonic time goes on");
        inner.set_wall(NOW + 91_000);
        assert_eq!((clock.wall(), clock.held_back_ms()), (NOW + 91_000, 0));
        inner.set_wall(NOW + TEN_YEARS_MS);
        assert_eq!(clock.wall(), NOW + 91_000, "nor the next one");
    }

    #[test]
    fn a_step_within_the_limit_is_followed_at_any_time() {
        let (inner, clock) = clocks(0);
        clock.wall();
        inner.advance(1000 * HOUR); // the clock is not read during this time
        let hours = 1000 * HOUR_MS;
        assert_eq!(clock.wall(), NOW + hours);
        inner.set_wall(NOW + hours + HOUR_MS);
        assert_eq!(clock.wall(), NOW + hours + HOUR_MS);
        inner.set_wall(NOW + hours + HOUR_MS + 1);
        assert_eq!(clock.wall(), NOW + hours + HOUR_MS, "steps add up");
        assert_eq!(clock.held_back_ms(), HOUR_MS + 1);
    }

    #[test]
    fn clock_that_is_set_back_and_then_corrected_is_not_a_forward_jump() {
        for held_before in [false, true] {
            let (inner, clock) = clocks(0);
            clock.wall();
            if held_before {
                inner.set_wall(NOW + TEN_YEARS_MS);
                clock.wall();
            }
            inner.set_wall(NOW - TEN_YEARS_MS);
            assert_eq!(clock.wall(), NOW, "store-clock-1");
            inner.advance(5 * HOUR);
            assert_eq!(clock.wall(), NOW);
            assert_eq!(clock.behind_ms(), TEN_YEARS_MS - 5 * HOUR_MS);
            inner.set_wall(NOW + 5 * HOUR_MS);
            assert_eq!(clock.wall(), NOW + 5 * HOUR_MS);
            assert_eq!(clock.held_back_ms(), 0);
        }
    }

    #[test]
    fn clock_far_behind_at_startup_may_jump_forward_once() {
        let high = NOW + 2 * HOUR_MS;
        let (inner, clock) = clocks(high);
        assert_eq!((clock.wall(), clock.behind_ms()), (high, 2 * HOUR_MS));
        inner.set_wall(NOW + TEN_YEARS_MS);
        assert_eq!(clock.wall(), NOW + TEN_YEARS_MS);
        inner.set_wall(NOW + 2 * TEN_YEARS_MS);
        assert_eq!(clock.wall(), NOW + TEN_YEARS_MS);
    }

    #[test]
    fn clock_slightly_behind_at_startup_may_not_jump_forward() {
        let (inner, clock) = clocks(NOW + 1000);
        assert_eq!(clock.wall(), NOW + 1000);
        inner.set_wall(NOW + TEN_YEARS_MS);
        assert_eq!(clock.wall(), NOW + 1000);
    }

    proptest! {
        #[test]
        fn store_clock_1_and_2_hold_whatever_the_wall_clock_does(
            steps: Vec<(u16, Option<u64>)>, high in 0..2 * NOW,
        ) {
            let (inner, clock) = clocks(high);
            let mut last = clock.wall();
            // The first trusted reading, plus twice the time that has passed since.
            let mut bound: Option<u64> = None;
            for (passed, wall) in steps {
                inner.advance(Duration::from_millis(passed.into()));
                if let Some(wall) = wall {
                    inner.set_wall(wall % (4 * NOW));
                }
                let now = clock.wall();
                prop_assert!(now >= last);
                if lock(&clock.trusted).is_some() {
                    let ahead = bound.map_or(now, |bound| bound + 2 * u64::from(passed));
                    prop_assert!(now <= ahead + HOUR_MS);
                    bound = Some(ahead);
                }
                last = now;
            }
        }
    }
}
