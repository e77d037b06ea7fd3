//! Hybrid logical clocks (Kulkarni et al., 2014): timestamps that follow the wall clock, never
//! decrease, and order a cause before its effect.
//!
//! # Invariants
//! - `hlc-1`: the timestamps of one [`HybridClock`] strictly increase, whatever the wall clock
//!   does.
//! - `hlc-2`: a timestamp issued after a remote timestamp was observed is later than the remote
//!   one.
//!
//! # Format
//! ```text
//! milliseconds since the Unix epoch (48 bits) | logical (16 bits)      one u64, compared as a number
//! ```

use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};

const LOGICAL_BITS: u32 = 16;
const MILLIS_MAX: u64 = (1 << 48) - 1;

/// A hybrid logical timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hlc(u64);

impl Hlc {
    /// A timestamp that is earlier than every issued one.
    pub const ZERO: Self = Self(0);

    /// Returns the first timestamp of a millisecond. Saturates in the year 10889.
    #[must_use]
    pub const fn at(millis: u64) -> Self {
        let millis = if millis > MILLIS_MAX {
            MILLIS_MAX
        } else {
            millis
        };
        Self(millis << LOGICAL_BITS)
    }

    /// Creates a timestamp from its 64-bit representation.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the 64-bit representation.
    #[must_use]
    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// Returns the wall-clock part, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Adds `steps` to the logical part, which carries over into the milliseconds.
    #[must_use]
    pub const fn later(self, steps: u64) -> Self {
        Self(self.0.saturating_add(steps))
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A remote timestamp is so far ahead that adopting it would drag the whole cluster's time forward.
/// The local clock was not changed. One of the two nodes has a wrong wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the timestamp is {ahead_ms} ms ahead of the local clock; the limit is {limit_ms} ms")]
pub struct SkewTooLarge {
    /// How far the timestamp was ahead, in milliseconds.
    pub ahead_ms: u64,
    /// The skew limit, in milliseconds.
    pub limit_ms: u64,
}

/// Issues hybrid timestamps. The caller supplies the wall-clock time.
#[derive(Debug)]
pub struct HybridClock {
    last: AtomicU64,
    skew_max_ms: u64,
}

impl HybridClock {
    /// Creates a clock whose timestamps are all later than `high_mark`, the bound on those that an
    /// earlier process may have issued.
    #[must_use]
    pub const fn starting_after(high_mark: Hlc, skew_max_ms: u64) -> Self {
        Self {
            last: AtomicU64::new(high_mark.0),
            skew_max_ms,
        }
    }

    /// Issues the next timestamp.
    pub fn tick(&self, wall_ms: u64) -> Hlc {
        self.ticks(wall_ms, 1)
    }

    /// Issues `count` consecutive timestamps (at least one) and returns the last.
    pub fn ticks(&self, wall_ms: u64, count: u64) -> Hlc {
        let floor = Hlc::at(wall_ms);
        let last_of = |last: u64| Hlc(last).later(1).max(floor).later(count - 1);
        let last = self
            .last
            .try_update(Ordering::AcqRel, Ordering::Acquire, |last| {
                Some(last_of(last).0)
            })
            .expect("the step always gives a value");
        last_of(last)
    }

    /// Returns the latest timestamp that was issued or observed.
    #[must_use]
    pub fn last(&self) -> Hlc {
        Hlc(self.last.load(Ordering::Acquire))
    }

    /// Advances the clock to a timestamp received from another node.
    ///
    /// # Errors
    /// [`SkewTooLarge`]; the clock is unchanged.
    pub fn observe(&self, remote: Hlc, wall_ms: u64) -> Result<(), SkewTooLarge> {
        let ahead_ms = remote.millis().saturating_sub(wall_ms);
        if ahead_ms > self.skew_max_ms {
            return Err(SkewTooLarge {
                ahead_ms,
                limit_ms: self.skew_max_ms,
            });
        }
        self.last.fetch_max(remote.0, Ordering::AcqRel);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::vec::Vec;

    #[test]
    fn follows_the_wall_clock_but_never_goes_back() {
        let clock = HybridClock::starting_after(Hlc::ZERO, 1000);
        let first = clock.tick(5000);
        assert_eq!(first, Hlc::at(5000));
        let back = clock.tick(5000 - 3600);
        assert!(back > first && back.millis() == 5000);
        assert_eq!(clock.tick(5001), Hlc::at(5001));
    }

    #[test]
    fn a_full_logical_part_carries_into_the_milliseconds() {
        let clock = HybridClock::starting_after(Hlc::from_bits(Hlc::at(8).to_bits() - 1), 0);
        assert_eq!(clock.tick(1), Hlc::at(8));
    }

    #[test]
    fn consecutive_timestamps_are_reserved_together() {
        let clock = HybridClock::starting_after(Hlc::ZERO, 0);
        let last = clock.ticks(7, 5);
        assert_eq!(last.to_bits(), Hlc::at(7).to_bits() + 4);
        assert_eq!(clock.tick(7).to_bits(), last.to_bits() + 1);
        assert_eq!(clock.ticks(7, 3).to_bits(), last.to_bits() + 4);
    }

    #[test]
    fn a_remote_time_too_far_ahead_is_refused_and_forgotten() {
        let clock = HybridClock::starting_after(Hlc::ZERO, 500);
        let skew = clock.observe(Hlc::at(1501), 1000).unwrap_err();
        assert_eq!((skew.ahead_ms, skew.limit_ms), (501, 500));
        assert_eq!(clock.tick(1000), Hlc::at(1000));
        clock.observe(Hlc::at(1500), 1000).unwrap();
        assert!(clock.tick(1000) > Hlc::at(1500));
    }

    #[test]
    fn hlc_1_threads_never_get_the_same_time() {
        let clock = HybridClock::starting_after(Hlc::ZERO, 0);
        let mut all: Vec<Hlc> = std::thread::scope(|scope| {
            let runs: Vec<_> = (0..4)
                .map(|_| scope.spawn(|| (0..1000).map(|_| clock.tick(7)).collect::<Vec<_>>()))
                .collect();
            let times = runs.into_iter().flat_map(|run| {
                let times = run.join().unwrap();
                assert!(times.is_sorted());
                times
            });
            times.collect()
        });
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 4000);
    }

    proptest! {
        #[test]
        fn hlc_1_and_2_hold_for_any_wall_clock(mark: u64, walls: Vec<(u64, Option<u64>)>) {
            let mark = Hlc::from_bits(mark >> 1);
            let clock = HybridClock::starting_after(mark, 60_000);
            let mut last = mark;
            for (wall, remote) in walls {
                let remote = remote.map(|bits| Hlc::from_bits(bits >> 1));
                if let Some(remote) = remote.filter(|&remote| clock.observe(remote, wall >> 17).is_ok()) {
                    last = last.max(remote);
                }
                let time = clock.tick(wall >> 17);
                prop_assert!(time > last);
                last = time;
            }
        }
    }
}
