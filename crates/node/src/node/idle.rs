//! Detects that a node has become idle.
//!
//! An idle node flushes its memtables. This frees their memory and leaves no log to replay at the
//! next start.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// A node is idle after this long without a write.
pub(super) const IDLE_AFTER: Duration = Duration::from_secs(30);

/// Tracks the time since the write count last changed.
#[derive(Debug, Default)]
pub(super) struct IdleTracker {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    writes: u64,
    since: Option<Duration>,
    is_reported: bool,
}

impl IdleTracker {
    /// Returns `true` once per idle period. `writes` is the total number of writes so far, and
    /// `now` is monotonic time.
    pub(super) fn became_idle(&self, writes: u64, now: Duration) -> bool {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.writes != writes || state.since.is_none() {
            *state = State {
                writes,
                since: Some(now),
                is_reported: false,
            };
        }
        let idle_for = now.saturating_sub(state.since.unwrap_or(now));
        idle_for >= IDLE_AFTER && !std::mem::replace(&mut state.is_reported, idle_for >= IDLE_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_is_reported_once_after_the_last_write() {
        let tracker = IdleTracker::default();
        let became_idle = |writes, second| tracker.became_idle(writes, Duration::from_secs(second));
        assert!(
            !became_idle(0, 100),
            "the idle time starts at the first observation"
        );
        assert!(!became_idle(0, 129));
        assert!(became_idle(0, 130));
        assert!(!became_idle(0, 131), "once");
        assert!(!became_idle(5, 132));
        assert!(!became_idle(6, 160), "a write restarts the idle time");
        assert!(!became_idle(6, 189));
        assert!(became_idle(6, 190));
        assert!(!became_idle(6, 1000));
    }
}
