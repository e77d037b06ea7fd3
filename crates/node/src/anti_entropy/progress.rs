//! The figures that a node reports about its streams, repairs, scrubs and hints. They are shown to
//! operators and influence no decision.
//!
//! # Format
//! ```text
//! InboundStream  partition u16 | bytes varint | bytes per second varint | bytes left flag, [varint]
//! StreamTotals   partitions varint | their bytes varint | bytes per second varint
//! RepairBacklog  hints varint | their bytes varint | dropped varint | keys disputed varint
//!                | age in seconds of the oldest hint, repair and scrub: flag, [varint] each
//! ```

use ringwood_types::PartitionId;
use ringwood_wire::encoded_fields;

/// The progress of the stream that fills one joining or rebuilding replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboundStream {
    /// The partition that is being streamed.
    pub partition: PartitionId,
    /// Bytes received since the stream began or the node started.
    pub len: u64,
    /// The average rate of the stream, in bytes per second.
    pub rate: u64,
    /// An estimate of the remaining bytes, if there is one.
    pub left: Option<u64>,
}

/// The totals of a node's inbound streams since it was last idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamTotals {
    /// The number of partitions that have been streamed completely.
    pub partitions: u64,
    /// The size of those partitions, in bytes.
    pub len: u64,
    /// The recent rate of all inbound streams together, in bytes per second.
    pub rate: u64,
}

/// The anti-entropy work that is outstanding on one node, or on several nodes together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairBacklog {
    /// The number of hints that await delivery.
    pub hints: u64,
    /// The size of those hints, in bytes.
    pub hint_len: u64,
    /// The number of dropped hints whose target replicas have not been notified yet.
    pub hints_dropped: u64,
    /// The number of keys on which replicas differ in a way that a scrub cannot resolve. A key
    /// counts once for each node that found it.
    pub keys_disputed: u64,
    /// The age of the oldest hint, in seconds. `None` if there are no hints.
    pub hint_age: Option<u64>,
    /// The longest time, in seconds, for which a partition has not been repaired. `None` if a
    /// partition has not been repaired since its node started.
    pub repair_age: Option<u64>,
    /// The longest time, in seconds, for which a partition has not been scrubbed. `None` if a
    /// partition has not been scrubbed since its node started.
    pub scrub_age: Option<u64>,
}

impl RepairBacklog {
    /// Combines the backlogs of two nodes.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let older = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
        Self {
            hints: self.hints.saturating_add(other.hints),
            hint_len: self.hint_len.saturating_add(other.hint_len),
            hints_dropped: self.hints_dropped.saturating_add(other.hints_dropped),
            keys_disputed: self.keys_disputed.saturating_add(other.keys_disputed),
            hint_age: self.hint_age.max(other.hint_age),
            repair_age: older(self.repair_age, other.repair_age),
            scrub_age: older(self.scrub_age, other.scrub_age),
        }
    }
}

encoded_fields!(StreamTotals {
    partitions,
    len,
    rate
});
encoded_fields!(RepairBacklog {
    hints,
    hint_len,
    hints_dropped,
    keys_disputed,
    hint_age,
    repair_age,
    scrub_age
});
encoded_fields!(InboundStream {
    partition,
    len,
    rate,
    left
});
