//! So many bytes a second: a bucket that may be overdrawn once.

use core::time::Duration;

use crate::time::Time;

const SECOND: u64 = 1_000_000;

/// Bytes that may be taken, and how fast there are more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    per_second: u64,
    /// When everything taken by now was allowed: in the past, no more than a second, while there is something
    /// left to take.
    paid: Time,
}

impl Rate {
    pub(crate) const fn new(now: Time, per_second: u64) -> Self {
        Self {
            per_second,
            paid: now,
        }
    }

    /// From now on it is that many. What was taken by then stays as dear as it was.
    pub(crate) const fn set(&mut self, per_second: u64) {
        self.per_second = per_second;
    }

    /// Takes bytes. Gives when the next may be taken.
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
    fn no_more_is_taken_than_a_second_ahead() {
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
