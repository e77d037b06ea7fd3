//! [`LaneUse`]: the time that each lane has spent in its turns.
//!
//! A lane runs on one thread at a time, so a single lane can limit a node whose other cores are idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::telemetry::{Page, seconds};

/// The busy time of one lane, in nanoseconds. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LaneUse(Arc<AtomicU64>);

impl LaneUse {
    pub(super) fn add(&self, turn: Duration) {
        self.0
            .fetch_add(u64::try_from(turn.as_nanos()).unwrap_or_default(), Relaxed);
    }

    /// Writes the metric for the lanes of each kind.
    pub(super) fn render(kinds: &[(&str, Vec<&Self>)], page: &mut Page) {
        page.family("ringwood_lane_busy_seconds_total", "counter",
"Time that each lane has spent working. A lane is saturated at one second per second. A node starts its lanes on first use.");
        for (kind, lanes) in kinds {
            for (number, lane) in lanes.iter().enumerate() {
                page.sample(
                    "",
                    &format!("kind=\"{kind}\",lane=\"{number}\""),
                    seconds(lane.0.load(Relaxed) / 1000),
                );
            }
        }
    }
}
