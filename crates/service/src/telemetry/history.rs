//! The short history of a node's load, which fills the console's charts when a page opens.
//!
//! A node takes a sample every two seconds and keeps those of the last ten minutes in memory.
//! Samples belong to *slots*: slot `n` ends at `n` intervals after the Unix epoch. All nodes
//! therefore sample at the same moments, and the samples of one slot add up to a point of the cluster.
//!
//! - `sample` defines the figures, and derives them from two readings of the counters.
//! - `message` carries samples from one node to another.
//! - `series` combines the samples of several nodes into named series.
//! - `node_stats` keeps further figures, which are meaningful only for a single node.

mod message;
mod node_stats;
mod sample;
mod series;

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringwood_env::UnixMillis;

pub use message::{HistoryReport, HistoryRequest};
pub(crate) use node_stats::{NodeHistory, Reading};
pub use sample::RequestCounts;
pub(crate) use sample::{Counters, Gauges, Sample};
pub use series::{Window, latest};

/// The length of a slot. It is part of the peer protocol.
pub const INTERVAL_MS: u64 = 2000;
/// The number of slots that a node keeps.
const SLOTS_MAX: u64 = 300;
/// The time that the history covers, in seconds.
pub const HISTORY_SECONDS: u64 = SLOTS_MAX * INTERVAL_MS / 1000;

/// The samples of this node, in the order of their slots.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<Sample>>);

impl History {
    /// Adds a sample, and drops those that are too old. After the clock was set back, it also drops
    /// those that lie in the future.
    pub(crate) fn record(&self, sample: Sample) {
        let mut samples = self.samples();
        let kept = sample.slot.saturating_sub(SLOTS_MAX)..sample.slot;
        samples.retain(|earlier| kept.contains(&earlier.slot));
        samples.push_back(sample);
    }

    /// Returns the samples that `request` asks for.
    pub fn report(&self, request: HistoryRequest, now: UnixMillis) -> HistoryReport {
        let first = (now / INTERVAL_MS).saturating_sub(request.slots);
        let samples = self.samples();
        let wanted = samples.iter().filter(|sample| sample.slot >= first);
        HistoryReport {
            now,
            samples: wanted.cloned().collect(),
        }
    }

    fn samples(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        // A panic cannot leave the samples out of order.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots_after(recorded: impl IntoIterator<Item = u64>, request: u64) -> Vec<u64> {
        let (history, mut now) = (History::default(), 0);
        for slot in recorded {
            history.record(Sample {
                slot,
                ..Sample::default()
            });
            now = slot * INTERVAL_MS;
        }
        let report = history.report(HistoryRequest { slots: request }, now);
        report.samples.iter().map(|sample| sample.slot).collect()
    }

    #[test]
    fn history_is_bounded_and_reports_the_latest_slots() {
        assert_eq!(slots_after(0..=1000, u64::MAX), Vec::from_iter(700..=1000));
        assert_eq!(slots_after(0..=1000, 2), [998, 999, 1000]);
    }

    #[test]
    fn clock_jumps_keep_the_slots_in_order() {
        assert_eq!(slots_after([5, 6, 7, 8, 6], u64::MAX), [5, 6]);
        assert_eq!(slots_after([5, 6, 9000], u64::MAX), [9000]);
    }
}
