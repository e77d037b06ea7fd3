//! The figures of one slot of the history: the work done during the slot, and the state at its end.

use ringwood_api::error::Code;

use crate::telemetry::histogram::LatencyCounts;

/// The load of one node during one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) slot: u64,
    /// The time that `counters` cover. It exceeds the interval if the node was stalled.
    pub(crate) elapsed_ms: u64,
    pub(crate) counters: Counters,
    pub(crate) gauges: Gauges,
}

/// Counts of client requests. A protocol adapter supplies the totals since the start of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// HTTP and gRPC requests that read data.
    pub reads: u64,
    /// HTTP and gRPC requests that may change data.
    pub writes: u64,
    /// The durations of data requests.
    pub latency: LatencyCounts,
    pub(crate) redis_commands: u64,
    pub(crate) failed: u64,
    pub(crate) rejected: u64,
}

/// The figures that only grow: totals in a reading, and their increase in a [`Sample`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) requests: RequestCounts,
    pub(crate) cache_hits: u64,
    pub(crate) cache_misses: u64,
    /// `None` if the operating system does not report it.
    pub(crate) cpu_us: Option<u64>,
}

/// The state of a node at one moment. A figure is `None` if the node cannot measure it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gauges {
    pub(crate) disk_used: u64,
    pub(crate) disk_writable: Option<u64>,
    pub(crate) memory_resident: Option<u64>,
    pub(crate) memory_engine: u64,
    pub(crate) hints: u64,
    pub(crate) hint_age_ms: u64,
    /// The most log entries that a follower lacks, among the shards that the node leads.
    pub(crate) shard_lag: Option<u64>,
}

impl RequestCounts {
    /// Adds `count` errors with `code`. A missing key is an ordinary result, and is not counted.
    pub fn add_errors(&mut self, code: Code, count: u64) {
        match code {
            Code::KeyNotFound => {}
            _ if code.status() >= 500 => self.failed += count,
            _ => self.rejected += count,
        }
    }

    pub(super) fn since(&self, earlier: &Self) -> Self {
        Self {
            reads: self.reads.saturating_sub(earlier.reads),
            writes: self.writes.saturating_sub(earlier.writes),
            latency: self.latency.since(&earlier.latency),
            redis_commands: self.redis_commands.saturating_sub(earlier.redis_commands),
            failed: self.failed.saturating_sub(earlier.failed),
            rejected: self.rejected.saturating_sub(earlier.rejected),
        }
    }
}

impl Counters {
    /// Returns the increase since an earlier reading.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        let cpu_us = self.cpu_us.zip(earlier.cpu_us);
        Self {
            requests: self.requests.since(&earlier.requests),
            cache_hits: self.cache_hits.saturating_sub(earlier.cache_hits),
            cache_misses: self.cache_misses.saturating_sub(earlier.cache_misses),
            cpu_us: cpu_us.map(|(now, then)| now.saturating_sub(then)),
        }
    }
}
