//! [`Lag`]: the time by which the copy is behind the source.
//!
//! The replication stream has no timestamps. The import therefore samples the source's offset. Once it has
//! applied the stream up to a sample, the copy has every write from before the time of that sample.

use std::time::{Duration, Instant};

use super::guard::Sample;

pub(super) struct Lag {
    /// The copy has every write from before this time. It is unknown until a resumed import reaches a sample.
    complete_at: Option<Instant>,
    /// The sample that the import has yet to reach. Under load, it would never reach the latest one.
    goal: Option<Sample>,
}

impl Lag {
    pub(super) const fn new(complete_at: Option<Instant>) -> Self {
        Self {
            complete_at,
            goal: None,
        }
    }

    /// Returns the lag after the stream is applied up to `offset`. `latest` is the source's latest sample.
    pub(super) fn measure(&mut self, offset: u64, latest: Option<Sample>) -> Option<Duration> {
        self.goal = self.goal.or(latest);
        if let Some(reached) = self.goal.take_if(|goal| goal.offset <= offset) {
            self.complete_at = Some(reached.at);
        }
        self.complete_at.map(|at| at.elapsed())
    }
}
