//! Arithmetic on deadlines, and randomized backoff.

use std::time::Duration;

use ringwood_api::error::{Code, Outcome};
use tokio::time::Instant;

use crate::error::{Error, Result};

/// Stands in for longer durations such as [`Duration::MAX`], which would overflow an instant.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// Returns the time `wait` after `start`, without overflow.
pub(crate) fn after(start: Instant, wait: Duration) -> Instant {
    start + wait.min(FOREVER)
}

/// Returns the pause after `failures` earlier failures. It is chosen at random from the upper half
/// of a bound that starts at `first` and doubles up to `most`.
pub(crate) fn backoff(first: Duration, most: Duration, failures: u32) -> Duration {
    let bound = first.saturating_mul(1 << failures.min(20)).min(most);
    bound.mul_f64(0.5 + fastrand::f64() / 2.0)
}

/// Converts to whole seconds. It rounds up, so that nothing expires earlier than requested.
pub(crate) fn whole_seconds(time: Duration) -> u64 {
    let has_fraction = time.subsec_nanos() > 0;
    time.as_secs().saturating_add(has_fraction.into())
}

/// Paces an optimistic operation that starts again when another client has written first.
pub(crate) struct Contention {
    deadline: Instant,
    conflicts: u32,
}

impl Contention {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            deadline: after(Instant::now(), timeout),
            conflicts: 0,
        }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline - Instant::now()
    }

    /// Waits before the next attempt, or fails with `CONTENDED` if too little time is left.
    pub(crate) async fn pause(&mut self) -> Result<()> {
        let (first, most) = (Duration::from_millis(2), Duration::from_millis(200));
        let pause = backoff(first, most, self.conflicts);
        self.conflicts += 1;
        if self.time_left() < 2 * pause {
            let detail = format!(
                "other clients changed the keys during each of {} attempts",
                self.conflicts
            );
            return Err(Error::new(Code::Contended, &detail).with_outcome(Outcome::NotApplied));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}
