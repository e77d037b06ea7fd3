//! An estimate of the peers' wall-clock time, used to detect and correct local clock skew.
//!
//! Replicas reject versions whose timestamp is too far ahead of their own clock. A node with a
//! wrong clock must notice this before it assigns timestamps or reports its time. [`PeerTime`]
//! keeps the median of the peers' clocks as an offset from the local monotonic clock, so a jump of
//! the local wall clock is detected at once, without a new sample.
//!
//! The child module `majority` derives the time by which data expires from the same samples.
//! `probation` confirms the time of a node that has no peers.

pub(super) mod majority;
pub(super) mod probation;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_types::Hlc;

const UNKNOWN: i64 = i64::MAX;

/// Bounds on a peer's wall-clock time minus the local monotonic time, in milliseconds.
///
/// The peer read its clock between request and response, so the offset is known only as an
/// interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerClockOffset {
    pub(crate) earliest: i64,
    pub(crate) latest: i64,
}

/// The median wall-clock time of the peers, advanced by the local monotonic clock.
#[derive(Debug)]
pub(crate) struct PeerTime {
    clock: Arc<dyn Clock>,
    /// Median of the upper bounds in [`PeerClockOffset`].
    latest: AtomicI64,
    /// Median of the lower bounds. Unknown with only one peer, because either of two clocks may be
    /// the wrong one.
    earliest: AtomicI64,
    /// The skew limit in milliseconds: peers accept timestamps that are at most this far ahead.
    max_skew_ms: u64,
}

impl PeerTime {
    pub(super) const fn new(clock: Arc<dyn Clock>, max_skew_ms: u64) -> Self {
        Self {
            clock,
            latest: AtomicI64::new(UNKNOWN),
            earliest: AtomicI64::new(UNKNOWN),
            max_skew_ms,
        }
    }

    /// Recomputes the estimate from one sample per peer.
    pub(crate) fn set<'a>(&self, offset: impl Iterator<Item = &'a PeerClockOffset>) {
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) =
            offset.map(|one| (one.earliest, one.latest)).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        let latest = latest.get(latest.len() / 2).copied();
        let earliest = (earliest.len() > 1).then(|| earliest[(earliest.len() - 1) / 2]);
        self.latest.store(latest.unwrap_or(UNKNOWN), Relaxed);
        self.earliest.store(earliest.unwrap_or(UNKNOWN), Relaxed);
    }

    fn read(&self, peer_time: &AtomicI64) -> Option<UnixMillis> {
        let peer_time = Some(peer_time.load(Relaxed)).filter(|&peer_time| peer_time != UNKNOWN)?;
        let elapsed = u64::try_from(self.clock.monotonic().as_millis()).ok()?;
        Some(elapsed.saturating_add_signed(peer_time))
    }

    /// Returns a lower bound on how far `time` is ahead of the peers.
    pub(crate) fn lead(&self, time: Hlc) -> Duration {
        let peer_time = self.read(&self.latest).unwrap_or(UnixMillis::MAX);
        Duration::from_millis(time.millis().saturating_sub(peer_time))
    }

    /// Returns how far `time` is behind the peers, or zero if their time is unknown.
    pub(crate) fn lag(&self, time: Hlc) -> Duration {
        let peer_time = self
            .read(&self.earliest)
            .or_else(|| self.read(&self.latest));
        Duration::from_millis(peer_time.unwrap_or(0).saturating_sub(time.millis()))
    }

    /// Returns `now`, or the peers' time if a majority shows that `now` is too far ahead.
    #[inline]
    pub(crate) fn correct_if_ahead(&self, now: UnixMillis) -> UnixMillis {
        match self.earliest.load(Relaxed) {
            UNKNOWN => now,
            _ => self.corrected(Hlc::at(now)).millis(),
        }
    }

    /// Returns `now`, or the peers' time if a majority shows that `now` is too far behind.
    pub(crate) fn correct_if_behind(&self, now: UnixMillis) -> UnixMillis {
        let peer_time = self.read(&self.earliest);
        peer_time
            .filter(|peer_time| peer_time.saturating_sub(now) > self.max_skew_ms)
            .unwrap_or(now)
    }

    /// Returns whether `time` differs from the peers' time by more than the skew limit.
    pub(crate) fn is_skewed(&self, time: Hlc) -> bool {
        self.lead(time).max(self.lag(time)).as_millis() > u128::from(self.max_skew_ms)
    }

    /// Returns whether one peer's clock is within the skew limit of `time`.
    pub(crate) fn agrees(&self, offset: PeerClockOffset, time: UnixMillis) -> bool {
        let elapsed = u64::try_from(self.clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let [earliest, latest] =
            [offset.earliest, offset.latest].map(|one| elapsed.saturating_add_signed(one));
        (earliest.saturating_sub(self.max_skew_ms)..=latest.saturating_add(self.max_skew_ms))
            .contains(&time)
    }

    /// Returns whether the peers would reject a version with this timestamp.
    pub(crate) fn is_too_far_ahead(&self, time: Hlc) -> bool {
        self.lead(time).as_millis() > u128::from(self.max_skew_ms)
    }

    /// Returns the time to report to peers: `time`, or their time if `time` is too far ahead.
    pub(super) fn corrected(&self, time: Hlc) -> Hlc {
        let lead = self.lead(time).as_millis();
        match u64::try_from(lead) {
            Ok(lead) if lead > self.max_skew_ms => Hlc::at(time.millis() - lead),
            _ => time,
        }
    }
}
