//! The [`Clock`] interface for wall-clock and monotonic time.
//!
//! Read the clock once per request or batch and pass the time on as an argument. That keeps the
//! logic deterministic.

use std::fmt::Debug;
use std::sync::LazyLock;
use std::time::Duration;

/// Milliseconds since the Unix epoch.
pub type UnixMillis = u64;

/// A source of time.
pub trait Clock: Debug + Send + Sync + 'static {
    /// Returns the wall-clock time, which can jump in either direction.
    fn wall(&self) -> UnixMillis;

    /// Returns the time since a fixed, arbitrary point. It never goes back, and it includes time
    /// spent in suspend if the system has such a clock.
    fn monotonic(&self) -> Duration;

    /// Returns the total time for which the calling thread was ready to run, but had no core.
    ///
    /// Default: zero, which is also the result on a system that does not report it.
    fn thread_wait(&self) -> Duration {
        Duration::ZERO
    }
}

/// The operating system's clock.
///
/// A debug build with the feature `faulty` adds the milliseconds in the environment variable
/// `FAULTY_CLOCK_OFFSET_MS` to the wall time. Tests use that to run a server on another date.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

static TEST_OFFSET_MS: LazyLock<i64> = LazyLock::new(|| {
    let offset = std::env::var("FAULTY_CLOCK_OFFSET_MS").unwrap_or_default();
    offset.parse().unwrap_or(0)
});

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods)] // the one place that reads the wall clock
    fn wall(&self) -> UnixMillis {
        let since_epoch = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        let millis = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        if cfg!(all(feature = "faulty", debug_assertions)) {
            return millis.saturating_add_signed(*TEST_OFFSET_MS);
        }
        millis
    }

    fn monotonic(&self) -> Duration {
        crate::platform::monotonic()
    }

    /// Linux reports the nanoseconds in the second field of this file.
    #[allow(clippy::disallowed_methods)] // the file belongs to the kernel, not to a store
    fn thread_wait(&self) -> Duration {
        let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanos = statistics
            .split(' ')
            .nth(1)
            .and_then(|field| field.parse().ok());
        Duration::from_nanos(nanos.unwrap_or(0))
    }
}

/// A clock that advances only on request, for tests and simulation.
#[cfg(feature = "faulty")]
#[derive(Debug, Default)]
pub struct ManualClock {
    wall: std::sync::atomic::AtomicU64,
    monotonic_nanos: std::sync::atomic::AtomicU64,
}

#[cfg(feature = "faulty")]
impl ManualClock {
    /// Creates a clock with the wall time `wall` and a monotonic time of zero.
    #[must_use]
    pub fn new(wall: UnixMillis) -> Self {
        let clock = Self::default();
        clock.set_wall(wall);
        clock
    }

    /// Sets the wall clock to any time, as an administrator or a time server might. Monotonic time
    /// is unaffected.
    pub fn set_wall(&self, wall: UnixMillis) {
        self.wall.store(wall, std::sync::atomic::Ordering::SeqCst);
    }

    /// Advances both clocks. The wall clock advances by whole milliseconds only.
    ///
    /// # Panics
    /// If `by` exceeds about 584 years.
    pub fn advance(&self, by: Duration) {
        self.advance_monotonic(by);
        let millis = u64::try_from(by.as_millis()).expect("tests stay below 500 million years");
        self.wall
            .fetch_add(millis, std::sync::atomic::Ordering::SeqCst);
    }

    /// Advances only the monotonic clock, as if the wall clock were stopped.
    ///
    /// # Panics
    /// If `by` exceeds about 584 years.
    pub fn advance_monotonic(&self, by: Duration) {
        let nanos = u64::try_from(by.as_nanos()).expect("tests stay below 500 years");
        self.monotonic_nanos
            .fetch_add(nanos, std::sync::atomic::Ordering::SeqCst);
    }
}

#[cfg(feature = "faulty")]
impl Clock for ManualClock {
    fn wall(&self) -> UnixMillis {
        self.wall.load(std::sync::atomic::Ordering::SeqCst)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_nanos(
            self.monotonic_nanos
                .load(std::sync::atomic::Ordering::SeqCst),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_is_past_2020_and_monotonic_time_does_not_go_back() {
        let clock = SystemClock;
        assert!(clock.wall() > 1_577_836_800_000);
        let before = clock.monotonic();
        assert!(clock.monotonic() >= before);
    }

    #[cfg(feature = "faulty")]
    #[test]
    fn manual_clock_moves_only_when_told() {
        let clock = ManualClock::new(1_000);
        assert_eq!((clock.wall(), clock.monotonic()), (1_000, Duration::ZERO));

        clock.advance(Duration::from_millis(250));
        assert_eq!(clock.wall(), 1_250);
        assert_eq!(clock.monotonic(), Duration::from_millis(250));

        clock.set_wall(10);
        clock.advance_monotonic(Duration::from_nanos(1));
        assert_eq!(clock.wall(), 10, "set back, and left there");
        assert_eq!(clock.monotonic(), Duration::from_nanos(250_000_001));
    }
}
