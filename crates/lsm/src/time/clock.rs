//! The store's clock, which never goes back and ignores large forward jumps of the system clock.
//!
//! Expiry is permanent, so if the system clock goes back, the store's time stands still until it
//! catches up. A forward jump is more dangerous, because a single reading could expire all data.
//! The wall clock is therefore followed only up to `leap_max` beyond the monotonic time elapsed
//! since the last trusted reading. After a larger jump, the store's time advances with the
//! monotonic clock until the wall clock is back in range or is confirmed, or the store is reopened.
//!
//! Some machines learn the time only after booting, so readings more than `leap_max` behind the
//! recorded time are skipped after an open. The first other reading is trusted by default, because
//! a machine may have been off for years.
//!
//! A clock that *needs confirmation* does not trust that reading if it is more than `leap_max`
//! ahead of the recorded time. It then keeps two times. The *confirmed* time continues from the
//! recorded one with the monotonic clock. Only it is stored, and only it removes older data. The
//! *presumed* time follows the wall clock, and hides expired values from reads. If the wall clock
//! is corrected, the presumed time falls back, and those values are visible again.
//!
//! # Invariants
//! - store-clock-1: no reading is less than an earlier one.
//! - store-clock-2: a reading is at most the first trusted (or last confirmed) reading, plus twice the
//!   time elapsed since, plus `leap_max`.
//! - store-clock-3: a presumed time is never stored, and removes nothing that an earlier run wrote.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};

use crate::cursor::ReadTier;
use crate::error::Result;
use crate::util::locks::lock;

/// The value of [`ForwardClock::reference`] while no other clock is ahead.
const NO_REFERENCE: i64 = i64::MIN;

/// A handle to the clock of a store. It does not keep the store open.
///
/// See [`ExpiryFilter::needs_confirmed_time`](crate::ExpiryFilter::needs_confirmed_time) for the
/// case in which the store's time is unconfirmed.
#[derive(Clone, Debug)]
pub struct StoreClock(pub(crate) Arc<ForwardClock>);

impl StoreClock {
    /// Returns the latest time up to `now` that is confirmed. This reads no clock, so `now` should
    /// be a result of [`Db::now`](crate::Db::now).
    #[must_use]
    #[inline]
    pub fn confirmed(&self, now: UnixMillis) -> UnixMillis {
        // A `now` from before a correction of the wall clock is still unconfirmed afterwards.
        match self.0.has_presumed.load(Ordering::Acquire) {
            true => now.min(self.0.high()),
            false => now,
        }
    }

    /// Returns how far [`Db::now`](crate::Db::now) is ahead of the confirmed time. That is usually zero.
    #[must_use]
    pub fn unconfirmed(&self) -> Duration {
        Duration::from_millis(self.0.unconfirmed_ms())
    }

    /// Makes reads treat values as expired by another clock, which shows `time` now and advances with
    /// the monotonic clock. `None` ends that. The other clock deletes nothing, and is never stored.
    pub fn hide_by(&self, time: Option<UnixMillis>) {
        let clock = &*self.0;
        let before = clock.reference_time();
        if let Some(time) = time {
            let offset = time.wrapping_sub(millis(clock.monotonic())).cast_signed();
            clock.reference.store(offset, Ordering::Relaxed);
        } else if before > 0 {
            // The values stay hidden until the store has recorded their expiry itself.
            (clock.presumed).fetch_max(before.min(clock.wall()), Ordering::Relaxed);
            clock.reference.store(NO_REFERENCE, Ordering::Relaxed);
        }
    }
}

/// A clock whose wall time never falls below an earlier reading or a recorded time. That time is the
/// confirmed one.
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
    /// Whether a first reading that is far ahead needs confirmation.
    needs_confirmation: bool,
    /// The lead of the presumed time while it is unconfirmed, or 0. It changes under `trusted`.
    lead_ms: AtomicU64,
    /// The presumed time. It is not ahead of `high` while `lead_ms` is 0.
    presumed: AtomicU64,
    /// Whether the time was unconfirmed at some point since the open.
    has_presumed: AtomicBool,
    /// The latest wall reading while the time is unconfirmed, or 0. It spares repeated readings the lock.
    checked: AtomicU64,
    /// The time of the clock of [`StoreClock::hide_by`] minus the monotonic time, in milliseconds.
    reference: AtomicI64,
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
            needs_confirmation: false,
            lead_ms: AtomicU64::new(0),
            presumed: AtomicU64::new(0),
            has_presumed: AtomicBool::new(false),
            checked: AtomicU64::new(0),
            reference: AtomicI64::new(NO_REFERENCE),
        }
    }

    /// Sets whether a first reading that is far ahead needs confirmation.
    pub(crate) const fn needing_confirmation(mut self, is_needed: bool) -> Self {
        self.needs_confirmation = is_needed;
        self
    }

    /// The presumed time if there is one, and otherwise the confirmed time.
    #[inline]
    pub(crate) fn present(&self) -> UnixMillis {
        // ORDER: the reading updates the presumed time.
        self.wall().max(self.presumed.load(Ordering::Relaxed))
    }

    /// The lead of the presumed time over the confirmed one, in milliseconds.
    pub(crate) fn unconfirmed_ms(&self) -> u64 {
        let confirmed = self.wall();
        (self.presumed.load(Ordering::Relaxed)).saturating_sub(confirmed)
    }

    /// The time up to which reads treat values as expired.
    #[inline]
    pub(crate) fn read_time(&self) -> UnixMillis {
        self.present().max(self.reference_time())
    }

    /// Whether a `deadline` that a reader has found due has passed only by a time that is not stored.
    pub(crate) fn hides(&self, deadline: UnixMillis) -> bool {
        deadline > self.high()
            || deadline <= self.presumed.load(Ordering::Relaxed)
            || deadline <= self.reference_time()
    }

    #[inline]
    fn reference_time(&self) -> UnixMillis {
        match self.reference.load(Ordering::Relaxed) {
            NO_REFERENCE => 0,
            offset => millis(self.inner.monotonic()).saturating_add_signed(offset),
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

    /// Trusts a time, however far it has jumped. A wall clock that is far beyond it stays unconfirmed.
    pub(crate) fn confirm(&self, wall: UnixMillis) {
        let mut trusted = lock(&self.trusted);
        self.trust(&mut trusted, wall, self.inner.monotonic());
        let lead_ms = self.lead_ms.load(Ordering::Relaxed);
        if lead_ms > 0 {
            // The next reading takes the slow path, which decides whether a lead remains.
            let rest = lead_ms.saturating_sub(wall.saturating_sub(self.high()));
            self.lead_ms.store(rest.max(1), Ordering::Relaxed);
            self.followed_until.store(0, Ordering::Relaxed);
            self.checked.store(0, Ordering::Relaxed);
        }
        if self.held_back_ms.swap(0, Ordering::Relaxed) > 0 {
            tracing::info!("the system clock was confirmed; the store follows it again");
        }
    }

    /// The slow path: checks a wall reading against the monotonic clock, and returns the time to
    /// use.
    #[cold]
    fn check_reading(&self, wall: UnixMillis) -> UnixMillis {
        if wall == self.checked.load(Ordering::Acquire) {
            return self.high();
        }
        let mut trusted = lock(&self.trusted);
        let monotonic = self.inner.monotonic();
        let high = self.high();
        let is_leap = high > 0 && wall > high.saturating_add(self.leap_max_ms);
        let last = match *trusted {
            Some(last) => last,
            None if wall.saturating_add(self.leap_max_ms) < high => return high,
            None if is_leap && self.needs_confirmation => {
                self.begin_to_presume(wall - high);
                *trusted.insert(Reading {
                    wall: high,
                    monotonic,
                })
            }
            None => {
                self.trust(&mut trusted, wall.max(high), monotonic);
                return wall;
            }
        };
        let passed = millis(monotonic.saturating_sub(last.monotonic));
        let expected = last.wall.saturating_add(passed);
        if wall > expected.saturating_add(self.leap_max_ms) {
            match self.lead_ms.load(Ordering::Relaxed) {
                0 => self.hold(wall, expected),
                lead_ms => self.presume(wall, expected, lead_ms),
            }
            return expected;
        }
        if self.lead_ms.swap(0, Ordering::Relaxed) > 0 {
            self.checked.store(0, Ordering::Relaxed);
            self.presumed.fetch_min(wall, Ordering::Relaxed);
            tracing::info!("the store's time is confirmed and follows the system clock");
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

    fn begin_to_presume(&self, lead_ms: u64) {
        self.has_presumed.store(true, Ordering::Release);
        self.lead_ms.store(lead_ms, Ordering::Relaxed);
        tracing::info!(
            lead_ms,
            "the system clock is ahead of the store's last write; keys that have expired \
             meanwhile are hidden, and are deleted only after the time is confirmed"
        );
    }

    /// INVARIANT store-clock-3: moves the presumed time to `wall`, unless that is a further jump.
    fn presume(&self, wall: UnixMillis, confirmed: UnixMillis, lead_ms: u64) {
        let expected = confirmed.saturating_add(lead_ms);
        if wall > expected.saturating_add(self.leap_max_ms) {
            self.hold(wall, expected);
            self.presumed.fetch_max(expected, Ordering::Relaxed);
        } else if wall.saturating_add(self.leap_max_ms) < expected {
            // The clock was corrected, but the machine was really off for a part of the lead.
            self.held_back_ms.store(0, Ordering::Relaxed);
            self.lead_ms.store(wall - confirmed, Ordering::Relaxed);
            self.presumed.store(wall, Ordering::Relaxed);
        } else {
            self.held_back_ms.store(0, Ordering::Relaxed);
            self.presumed.fetch_max(wall, Ordering::Relaxed);
        }
        self.checked.store(wall, Ordering::Release);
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

    /// Returns a clock that needs confirmation, after a start ten years ahead.
    fn started_ahead() -> (Arc<ManualClock>, StoreClock) {
        let (inner, clock) = clocks(NOW);
        inner.set_wall(NOW + TEN_YEARS_MS);
        let clock = StoreClock(Arc::new(clock.needing_confirmation(true)));
        assert_eq!(clock.0.present(), NOW + TEN_YEARS_MS);
        (inner, clock)
    }

    #[test]
    fn store_clock_3_presumed_time_follows_a_correction() {
        let (inner, clock) = started_ahead();
        inner.advance(HOUR);
        let ahead = clock.0.present();
        assert_eq!(ahead, NOW + TEN_YEARS_MS + HOUR_MS);
        assert_eq!((clock.0.wall(), clock.0.held_back_ms()), (NOW + HOUR_MS, 0));
        inner.set_wall(NOW + 6 * HOUR_MS);
        assert_eq!(clock.0.present(), NOW + 6 * HOUR_MS);
        assert_eq!(clock.unconfirmed(), 5 * HOUR);
        inner.set_wall(NOW + HOUR_MS + 1);
        assert_eq!(clock.0.present(), NOW + HOUR_MS + 1);
        assert_eq!(clock.unconfirmed(), Duration::ZERO);
        assert_eq!(clock.confirmed(ahead), NOW + HOUR_MS + 1);
    }

    #[test]
    fn presumed_time_ignores_a_further_jump() {
        let (inner, clock) = started_ahead();
        inner.set_wall(NOW + 2 * TEN_YEARS_MS);
        assert_eq!(clock.0.present(), NOW + TEN_YEARS_MS);
        assert_eq!(clock.0.held_back_ms(), TEN_YEARS_MS);
    }

    #[test]
    fn lead_can_be_confirmed_in_parts() {
        let (_, clock) = started_ahead();
        clock.0.confirm(NOW + TEN_YEARS_MS - 5 * HOUR_MS);
        assert_eq!(clock.unconfirmed(), 5 * HOUR);
        clock.0.confirm(NOW + TEN_YEARS_MS);
        assert_eq!(clock.unconfirmed(), Duration::ZERO);
        assert_eq!(clock.0.wall(), NOW + TEN_YEARS_MS);
    }

    #[test]
    fn other_clock_advances_the_time_of_reads_only() {
        let (inner, clock) = clocks(0);
        let clock = StoreClock(Arc::new(clock));
        clock.hide_by(Some(NOW + HOUR_MS));
        inner.advance(HOUR);
        assert_eq!(clock.0.read_time(), NOW + 2 * HOUR_MS);
        assert_eq!(clock.0.present(), NOW + HOUR_MS);
        clock.hide_by(None);
        assert_eq!(clock.0.read_time(), NOW + HOUR_MS);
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
