//! Limits a log message to one per second, so that an error on every request cannot fill the disk.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

/// The rate limiter of one log message.
#[derive(Debug)]
pub struct LogLimiter {
    started: Instant,
    /// The second in which the message was last logged, counted from 1. Zero means never.
    logged_in: AtomicU64,
    /// The number of messages suppressed since then.
    suppressed: AtomicU64,
}

impl LogLimiter {
    /// Creates a limiter that allows the first message at once.
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            logged_in: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
        }
    }

    /// If the message may be logged at `now`, returns the number of messages suppressed since the
    /// last one.
    pub fn allow(&self, now: Instant) -> Option<u64> {
        let second = 1 + now.saturating_duration_since(self.started).as_secs();
        // Exactly one caller per second raises the value.
        let is_new = self.logged_in.fetch_max(second, Relaxed) < second;
        if is_new {
            return Some(self.suppressed.swap(0, Relaxed));
        }
        self.suppressed.fetch_add(1, Relaxed);
        None
    }
}

impl Default for LogLimiter {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn allows_one_message_per_second_and_counts_the_rest() {
        let limiter = LogLimiter::new();
        let at = |ms| limiter.allow(limiter.started + Duration::from_millis(ms));
        let allowed = [0, 1, 999, 1000, 1001, 5000, 4999].map(at);
        assert_eq!(allowed, [Some(0), None, None, Some(2), None, Some(1), None]);
    }
}
