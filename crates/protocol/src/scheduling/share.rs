//! The share of heavy work: the controller's one output, and the limits that follow from it.

use core::time::Duration;

use ringwood_wire::{Encoded, Reader, Writer};

/// The room that heavy work gets, in steps from 1 to 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share(u8);

impl Share {
    /// The share while short requests are on time.
    pub const FULL: Self = Self(64);
    /// The share with which a burst of work starts.
    pub(super) const START: Self = Self(2);

    /// Returns the share as a fraction of [`Self::FULL`].
    #[must_use]
    pub fn ratio(self) -> f64 {
        f64::from(self.0) / f64::from(Self::FULL.0)
    }

    /// Returns the size of one page or batch of a background job: 64 KiB to 1 MiB.
    #[must_use]
    pub fn slice_len(self) -> u32 {
        u32::from(self.0.min(16)) * (64 << 10)
    }

    /// Returns the percentage of its time for which a compaction may run: 20 to 100.
    ///
    /// The minimum must be low. If compactions delay requests even then, the controller raises its
    /// target, which lets them run at full speed again.
    #[must_use]
    pub fn compaction_percent(self) -> u8 {
        15 + 5 * self.0.min(17)
    }

    pub(super) fn short_window(self) -> u32 {
        8 + 8 * u32::from(self.0)
    }

    /// Returns the number of bulk requests, and of background slices, that may run at once.
    pub(super) fn slices(self) -> u32 {
        match self {
            Self::FULL => 32,
            _ => u32::from(self.0).div_ceil(16),
        }
    }

    /// Returns how long a place stays empty after a slice. Pauses reduce the load below one slice
    /// at a time.
    pub(super) fn pause_after(self, took: Duration) -> Duration {
        match self.is_near_minimum() {
            true => took / (2 * u32::from(self.0)),
            false => Duration::ZERO,
        }
    }

    pub(super) const fn is_near_minimum(self) -> bool {
        self.0 <= 2
    }

    /// Returns the share after a round without late requests.
    pub(super) fn raised(self) -> Self {
        Self(self.0 + 1 + self.0 / 8).min(Self::FULL)
    }

    pub(super) const fn halved(self) -> Self {
        Self(self.0.div_ceil(2))
    }

    /// Halves the share, and divides it by the factor by which `took` exceeds `target`. Each of the
    /// `late` requests divides it by at most four, so that a rare slow request has little effect.
    pub(super) fn cut(self, target: Duration, took: Duration, late: u32) -> Self {
        let least = (self.0 >> (2 * late.min(3))).max(1);
        let steps = u128::from(self.0) * target.as_micros() / (2 * took.as_micros()).max(1);
        Self(u8::try_from(steps).unwrap_or(u8::MAX).clamp(least, self.0))
    }
}

impl Default for Share {
    fn default() -> Self {
        Self::FULL
    }
}

impl Encoded for Share {
    fn write(&self, to: &mut Writer) {
        to.u8(self.0);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let steps = from.u8()?;
        (1..=Self::FULL.0).contains(&steps).then_some(Self(steps))
    }
}
