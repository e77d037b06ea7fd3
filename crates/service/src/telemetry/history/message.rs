//! The peer messages that carry a node's history.
//!
//! # Format
//! All numbers are varints. An optional number has a byte before it that is 1 if it is present.
//!
//! ```text
//! HistoryRequest  slots before the current one
//! HistoryReport   the node's time in Unix milliseconds | list of Sample
//! Sample          slot | elapsed milliseconds | Counters | Gauges
//! Counters        reads | writes | 22 latency buckets | Redis commands | failed | rejected
//!                 | cache hits | cache misses | optional CPU microseconds
//! Gauges          disk used | optional disk writable | optional resident memory | engine memory
//!                 | hints | age of the oldest hint in milliseconds | optional shard lag
//! ```

use ringwood_env::UnixMillis;
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::sample::{Counters, Gauges, RequestCounts, Sample};
use crate::telemetry::histogram::LatencyCounts;

/// Asks for the samples of the current slot and of the `slots` before it.
#[derive(Clone, Copy, Debug)]
pub struct HistoryRequest {
    pub(crate) slots: u64,
}

/// The recent samples of one node, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryReport {
    /// The time on the node's clock, from which the receiver learns the skew of the slots.
    pub(crate) now: UnixMillis,
    pub(crate) samples: Vec<Sample>,
}

impl RpcRequest for HistoryRequest {
    type Answer = HistoryReport;
    const KIND: Kind = Kind::HistoryRequest;
    const ANSWER: Kind = Kind::HistoryReport;
}

encoded_fields!(HistoryRequest { slots });
encoded_fields!(HistoryReport { now, samples });
encoded_fields!(Sample {
    slot,
    elapsed_ms,
    counters,
    gauges
});
encoded_fields!(Counters {
    requests,
    cache_hits,
    cache_misses,
    cpu_us
});
encoded_fields!(RequestCounts {
    reads,
    writes,
    latency,
    redis_commands,
    failed,
    rejected
});
encoded_fields!(Gauges {
    disk_used,
    disk_writable,
    memory_resident,
    memory_engine,
    hints,
    hint_age_ms,
    shard_lag
});

impl Encoded for LatencyCounts {
    fn write(&self, to: &mut Writer) {
        self.0.iter().for_each(|count| count.write(to));
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let mut counts = Self::default();
        for count in &mut counts.0 {
            *count = u64::read(from)?;
        }
        Some(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of other releases rely on these bytes.
    #[test]
    fn report_has_the_documented_format_and_no_prefix_of_it_decodes() {
        let head = [9, 1, 0, 0, 0, 4, 5, 6, 7];
        let tail = [8, 9, 10, 11, 12, 1, 13, 14, 1, 15, 0, 16, 17, 18, 1, 19];
        let bytes = [&head[..], &[3; 22], &tail].concat();
        let report = HistoryReport::decode(&bytes).unwrap();
        let Sample {
            counters, gauges, ..
        } = &report.samples[0];
        assert_eq!((counters.requests.writes, counters.cpu_us), (7, Some(13)));
        assert_eq!((gauges.disk_used, gauges.hint_age_ms), (14, 18));
        assert_eq!(report.to_vec(), bytes);
        assert!((0..bytes.len()).all(|cut| HistoryReport::decode(&bytes[..cut]).is_err()));
    }
}
