//! Remembers when writes to the log were slow, so that a caller can explain its own delays.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::util::locks::lock;

/// A write that takes this long, with its sync, is slow.
const SLOW: Duration = Duration::from_millis(10);
/// The number of slow writes that are remembered.
const KEPT: usize = 1024;

/// The recent slow writes, on the store's monotonic clock. Only one write runs at a time.
#[derive(Debug, Default)]
pub(crate) struct SlowWrites {
    /// The start of the running write in microseconds, or 0.
    running_since: AtomicU64,
    /// Newest first.
    finished: Mutex<VecDeque<Range<Duration>>>,
}

impl SlowWrites {
    #[inline]
    pub(crate) fn begin(&self, now: Duration) {
        let micros = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        self.running_since.store(micros, Relaxed);
    }

    #[inline]
    pub(crate) fn end(&self, began: Duration, took: Duration) {
        if took >= SLOW {
            let mut finished = lock(&self.finished);
            finished.truncate(KEPT - 1);
            finished.push_front(began..began + took);
        }
        self.running_since.store(0, Relaxed);
    }

    /// Implements [`Db::slow_syncs`](crate::Db::slow_syncs).
    pub(crate) fn ages(&self, now: Duration, within: Duration) -> Vec<Range<Duration>> {
        let began = Duration::from_micros(self.running_since.load(Relaxed));
        let running = (!began.is_zero() && now.saturating_sub(began) >= SLOW).then_some(began..now);
        let finished = lock(&self.finished);
        (running.iter().chain(finished.iter()))
            .map(|write| now.saturating_sub(write.end)..now.saturating_sub(write.start))
            .take_while(|ages| ages.start <= within)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_writes_are_listed_including_the_running_one() {
        let (writes, ms) = (SlowWrites::default(), Duration::from_millis);
        for (began, took) in [(100, 50), (200, 9), (300, 10)] {
            writes.begin(ms(began));
            writes.end(ms(began), ms(took));
        }
        writes.begin(ms(395));
        assert_eq!(
            writes.ages(ms(400), ms(400)),
            [ms(90)..ms(100), ms(250)..ms(300)]
        );
        assert_eq!(
            writes.ages(ms(500), ms(200)),
            [ms(0)..ms(105), ms(190)..ms(200)]
        );
    }
}
