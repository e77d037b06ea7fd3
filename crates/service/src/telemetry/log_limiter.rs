//! What may happen with every request is told once a second: a log must not fill a disk because a quorum is missing.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

/// A line of the log that is wanted once a second at most.
#[derive(Debug)]
pub struct Seldom {
    began: Instant,
    /// The second after `began` in which it was said last, from 1; 0: never.
    said_in: AtomicU64,
    /// How often it was not said since.
    unsaid: AtomicU64,
}

impl Seldom {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            said_in: AtomicU64::new(0),
            unsaid: AtomicU64::new(0),
        }
    }

    /// Whether to say it now, and then how often it was not said since the last time.
    pub fn say(&self, now: Instant) -> Option<u64> {
        let second = 1 + now.saturating_duration_since(self.began).as_secs();
        // Of many in the same second one gets its place.
        let is_new = self.said_in.fetch_max(second, Relaxed) < second;
        if is_new {
            return Some(self.unsaid.swap(0, Relaxed));
        }
        self.unsaid.fetch_add(1, Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn it_is_said_once_a_second_and_what_was_not_said_is_counted() {
        let seldom = Seldom::new();
        let at = |ms| seldom.say(seldom.began + Duration::from_millis(ms));
        let said = [0, 1, 999, 1000, 1001, 5000, 4999].map(at);
        assert_eq!(said, [Some(0), None, None, Some(2), None, Some(1), None]);
    }
}
