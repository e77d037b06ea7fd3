//! A token bucket that limits bytes per second.
//!
//! The bucket holds up to one second of credit. A caller may overdraw it, and must then wait until
//! the debt is repaid.

use core::time::Duration;

use crate::time::Time;

const SECOND: u64 = 1_000_000;

/// A rate limiter for bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    per_second: u64,
    /// The time at which all bytes taken so far are paid for. It is in the past while credit
    /// remains.
    paid: Time,
}

impl Rate {
    pub(crate) const fn new(now: Time, per_second: u64) -> Self {
        Self {
            per_second,
            paid: now,
        }
    }

    /// Changes the rate. Bytes that were already taken stay charged at the old rate.
    pub(crate) const fn set(&mut self, per_second: u64) {
        self.per_second = per_second;
    }

    /// Charges `len` bytes and returns the earliest time for the next call.
    pub(crate) fn take(&mut self, now: Time, len: u64) -> Time {
        let earliest = Time::from_micros(now.micros().saturating_sub(SECOND));
        let micros = u128::from(len) * u128::from(SECOND) / u128::from(self.per_second.max(1));
        let takes = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        self.paid = self.paid.max(earliest).after(takes);
        self.paid.max(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_limited_to_one_second_of_credit() {
        let now = Time::from_micros(10 * SECOND);
        let mut rate = Rate::new(now, 1000);
        assert_eq!(rate.take(now, 500), now.after(Duration::from_millis(500)));
        let later = now.after(Duration::from_secs(60));
        assert_eq!(rate.take(later, 1000), later, "a second was saved");
        assert_eq!(rate.take(later, 10), later.after(Duration::from_millis(10)));
        rate.set(10);
        assert_eq!(
            rate.take(later, 10),
            later.after(Duration::from_millis(1010))
        );
        rate.set(0);
        rate.take(later, u64::MAX);
    }
}
