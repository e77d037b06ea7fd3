//! The time by which data expires: bounds on which a majority of the members' clocks agree.
//!
//! Expiry cannot be undone, and one wrong clock can cause it in two ways. A fast clock deletes data
//! early. A slow clock assigns a deadline that the other clocks have already passed. A node that
//! reaches only one peer cannot tell which of the two clocks is wrong, so no single time is safe
//! for both purposes. [`MajorityTime`] therefore has two, which are equal while a majority agrees.
//!
//! If fewer than a majority of the members have responded since this node started, all that have
//! responded take the place of the majority. Data thus still expires after the loss of a region.
//!
//! A peer's time is known only as an interval, and counts as the point in it that is nearest to the
//! local time. A result within the skew limit of the local time is replaced by the local time, so
//! that short TTLs stay exact.
//!
//! A node without peers has only its own clock. If that is far ahead at a start, the engine does not
//! confirm it, and earlier data is deleted only by the confirmed time (see `probation`).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `majority-1` (19): expired data is deleted only once a majority has reached its deadline. A
//!   member that has sampled none of its peers since it started deletes nothing.
//! - `majority-2` (19): a TTL starts at a time that a majority has not passed.
//! - `majority-3` (19): no read returns a value whose deadline a majority is known to have reached.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use ringwood_env::{Clock, UnixMillis};
use ringwood_lsm::StoreClock;
use ringwood_strong::injected_bugs::{Plant, is_planted};

use super::PeerClockOffset;
use super::probation::Probation;
use crate::injected_bugs as node_bugs;

/// Bounds on the true time, which hold while only a minority of the clocks is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MajorityTime {
    /// Data whose deadline is not later may be deleted. This equals `reached`, except on a node
    /// without peers that has started far ahead of its last write.
    pub confirmed: UnixMillis,
    /// A majority has reached this time, so data whose deadline is not later has expired. It is 0
    /// until a peer has reported its time.
    pub reached: UnixMillis,
    /// A majority has not passed this time, so a new TTL starts here. It is at least `reached`.
    pub latest: UnixMillis,
}

/// Combines the local time with the samples of the peers' clocks.
#[derive(Debug)]
pub(crate) struct MajorityClock {
    clock: Arc<dyn Clock>,
    max_skew: Duration,
    /// Whether the local clock is the only one in the cluster.
    is_alone: AtomicBool,
    /// `None` until a peer has been sampled.
    limits: ArcSwapOption<Limits>,
    /// The latest time that a majority was seen to have reached.
    agreed: AtomicU64,
    /// Set once the engine is open.
    engine: OnceLock<StoreClock>,
    /// Confirms the local time while the node is alone.
    pub(crate) probation: Probation,
}

/// The ranges to which the peers confine each field of [`MajorityTime`]. Within a range, the local
/// clock completes the majority.
#[derive(Debug, PartialEq, Eq)]
struct Limits {
    reached: PeerClockOffset,
    latest: PeerClockOffset,
}

impl MajorityClock {
    /// Creates a clock that confirms no time until [`set`](Self::set) is called.
    pub(crate) fn new(clock: Arc<dyn Clock>, max_skew: Duration) -> Self {
        Self {
            clock,
            max_skew,
            is_alone: AtomicBool::new(false),
            limits: ArcSwapOption::empty(),
            agreed: AtomicU64::new(0),
            engine: OnceLock::new(),
            probation: Probation::default(),
        }
    }

    /// Connects the clock of the engine, which knows how much of the local time is confirmed.
    pub(crate) fn connect(&self, engine: StoreClock) {
        self.engine.get_or_init(|| engine);
    }

    /// Returns whether the local clock is the only one in the cluster.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(Ordering::Acquire)
    }

    /// Takes the number of the other members, and one sample of each that has responded.
    pub(crate) fn set(&self, peers: usize, samples: impl IntoIterator<Item = PeerClockOffset>) {
        if peers == 0 {
            return self.is_alone.store(true, Ordering::Release);
        }
        let samples = samples.into_iter().map(|one| (one.earliest, one.latest));
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) = samples.unzip();
        // A first peer that joins does not stop expiry. Its clock counts once it has responded.
        if earliest.is_empty() {
            return;
        }
        earliest.sort_unstable();
        latest.sort_unstable();
        // This many peers form a majority with this node. One more forms a majority without it.
        let needed = peers.div_ceil(2).min(earliest.len());
        let spare = earliest.len() - needed;
        let limits = Limits {
            reached: PeerClockOffset {
                earliest: spare.checked_sub(1).map_or(i64::MIN, |at| earliest[at]),
                latest: latest[spare],
            },
            latest: PeerClockOffset {
                earliest: earliest[needed - 1],
                latest: latest.get(needed).copied().unwrap_or(i64::MAX),
            },
        };
        // A store visits the state of every thread, and most calls bring no new sample.
        if self.limits.load().as_deref() != Some(&limits) {
            self.limits.store(Some(Arc::new(limits)));
        }
        self.is_alone.store(false, Ordering::Release);
    }

    /// Records the time that a majority has reached. Call this before the samples change.
    pub(crate) fn confirm(&self, own: UnixMillis) {
        // A node that is about to join is alone too, and no peer has checked its clock.
        if !self.is_alone() {
            (self.agreed).fetch_max(self.time(own).reached, Ordering::Relaxed);
        }
    }

    /// Returns the bounds at the local time `own`.
    #[inline]
    pub(crate) fn time(&self, own: UnixMillis) -> MajorityTime {
        self.known(own).unwrap_or(MajorityTime {
            confirmed: 0,
            reached: 0,
            latest: own,
        })
    }

    /// INVARIANT majority-1: returns the latest time up to `own` that a majority has reached.
    pub(crate) fn for_deletion(&self, own: UnixMillis) -> UnixMillis {
        self.time(own).confirmed.min(own)
    }

    /// INVARIANT majority-3: returns the time that a majority has reached, even if it is after `own`.
    ///
    /// Returns `own` while no peer has been sampled. Hiding a value destroys nothing, and a restart
    /// must not reveal all expired values. Neither must a peer whose clock falls back, so an agreed
    /// time holds unless a majority contradicts it.
    #[inline]
    pub(crate) fn for_reads(&self, own: UnixMillis) -> UnixMillis {
        self.known(own).map_or(own, |time| {
            if node_bugs::is_planted(node_bugs::Plant::SlowClockServesExpired) {
                return time.reached.min(own);
            }
            let agreed = self.agreed.load(Ordering::Relaxed).min(time.latest);
            time.reached.max(agreed)
        })
    }

    #[inline]
    fn known(&self, own: UnixMillis) -> Option<MajorityTime> {
        if self.is_alone() || is_planted(Plant::ExpiryByOwnClock) {
            let engine = self.engine.get().filter(|_| self.is_alone());
            return Some(MajorityTime {
                confirmed: engine.map_or(own, |engine| engine.confirmed(own)),
                reached: own,
                latest: own,
            });
        }
        let limits = self.limits.load();
        let limits = limits.as_deref()?;
        let elapsed = u64::try_from(self.clock.monotonic().as_millis()).ok()?;
        let confine = |range: PeerClockOffset| {
            let time = own.max(elapsed.saturating_add_signed(range.earliest));
            let time = time.min(elapsed.saturating_add_signed(range.latest));
            match Duration::from_millis(time.abs_diff(own)) <= self.max_skew {
                true => own,
                false => time,
            }
        };
        let reached = confine(limits.reached);
        Some(MajorityTime {
            confirmed: reached,
            reached,
            latest: confine(limits.latest),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringwood_env::ManualClock;

    use super::*;

    fn clock(max_skew_ms: u64, peers: usize, times: &[u64]) -> MajorityClock {
        let max_skew = Duration::from_millis(max_skew_ms);
        let clock = MajorityClock::new(Arc::new(ManualClock::new(0)), max_skew);
        let sample = |time: &u64| PeerClockOffset {
            earliest: time.cast_signed(),
            latest: time.cast_signed(),
        };
        clock.set(peers, times.iter().map(sample));
        clock
    }

    #[test]
    fn majority_1_member_without_a_sample_hides_values_but_deletes_none() {
        let member = clock(0, 2, &[]);
        assert_eq!((member.for_reads(7), member.for_deletion(7)), (7, 0));
        let founder = clock(0, 0, &[]);
        founder.set(1, []);
        assert_eq!(founder.for_deletion(7), 7);
    }

    #[test]
    fn expired_values_stay_hidden_unless_a_majority_falls_back() {
        let clock = clock(0, 2, &[9000]);
        clock.confirm(9000);
        let (earliest, latest) = (1000, 1000);
        let slow = PeerClockOffset { earliest, latest };
        clock.set(2, [slow]);
        assert_eq!(clock.for_reads(9100), 9000);
        clock.set(2, [slow, slow]);
        assert_eq!(clock.for_reads(9100), 1000);
    }

    #[test]
    fn majority_3_slow_member_hides_by_the_time_of_its_peers() {
        let slow = clock(500, 2, &[9000, 9000]);
        assert_eq!(
            (slow.for_reads(1000), slow.for_deletion(1000)),
            (9000, 1000)
        );
    }

    #[test]
    fn local_time_is_used_within_the_skew_limit() {
        let clock = clock(500, 2, &[9000]);
        let times = [8499, 8500, 9500, 9501].map(|own| clock.time(own));
        assert_eq!(times.map(|one| one.reached), [8499, 8500, 9500, 9000]);
        assert_eq!(times.map(|one| one.latest), [9000, 8500, 9500, 9501]);
    }

    proptest! {
        #[test]
        fn majority_1_2_bounds_are_the_tightest_that_a_majority_supports(
            mut times in prop::collection::vec(0..20u64, 2..8),
            silent in 0..5usize,
        ) {
            let members = times.len() + silent;
            let time = clock(0, members - 1, &times[1..]).time(times[0]);
            let majority = (members / 2 + 1).min(times.len());
            times.sort_unstable();
            prop_assert_eq!(time.reached, times[times.len() - majority]);
            prop_assert_eq!(time.latest, times[majority - 1]);
        }
    }
}
