//! Measures the volume and the rate of inbound streams, for display to operators.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_protocol::Time;

use crate::anti_entropy::progress::StreamTotals;

/// The period over which the rate is measured. After this much idle time the totals are reset.
const WINDOW: Duration = Duration::from_secs(5);
/// Streams count as stalled after this time without a chunk.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Meter {
    /// When this node was last idle.
    since: Time,
    /// The arrival time and the size in bytes of each recent chunk.
    chunks: VecDeque<(Time, u64)>,
    totals: StreamTotals,
}

impl Meter {
    pub(super) fn on_chunk(&mut self, now: Time, len: u64) {
        let old = self
            .chunks
            .partition_point(|(at, _)| now.since(*at) > WINDOW);
        self.chunks.drain(..old);
        self.chunks.push_back((now, len));
    }

    pub(super) fn on_finished(&mut self, len: u64) {
        self.totals.partitions += 1;
        self.totals.len += len;
    }

    /// Removes a finished stream from the totals. It has a new source and will be counted again.
    pub(super) fn on_reopened(&mut self, len: u64) {
        self.totals.partitions = self.totals.partitions.saturating_sub(1);
        self.totals.len = self.totals.len.saturating_sub(len);
    }

    /// Resets the totals if no chunk has arrived recently. No partition is moving.
    pub(super) fn on_idle(&mut self, now: Time) {
        if self
            .chunks
            .back()
            .is_none_or(|(at, _)| now.since(*at) > WINDOW)
        {
            *self = Self {
                since: now,
                ..Self::default()
            };
        }
    }

    /// Returns whether streams that have been waiting since `began` count as stalled.
    pub(super) fn is_stalled(&self, now: Time, began: Time) -> bool {
        let latest = self.chunks.back().map_or(began, |&(at, _)| at.max(began));
        now.since(latest) >= PATIENCE
    }

    pub(super) fn read(&self, now: Time) -> StreamTotals {
        let recent = self
            .chunks
            .iter()
            .filter(|(at, _)| now.since(*at) <= WINDOW);
        let rate = rate(
            recent.map(|(_, len)| len).sum(),
            now.since(self.since).min(WINDOW),
        );
        StreamTotals {
            rate,
            ..self.totals
        }
    }
}

/// Returns the rate, in bytes per second, of `len` bytes in `time`.
pub(super) fn rate(len: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(len) * 1000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}
