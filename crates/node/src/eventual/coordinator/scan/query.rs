//! The parameters and the result of one page of a quorum scan.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::quorum::Level;
use ringwood_types::{NamespaceId, NodeId, PartitionId, Ring, Routing};

use super::cover::CoverageGap;
use crate::eventual::coordinator::KeyState;
use crate::eventual::replica::ReplicaRecord;

/// The parameters of one page of a quorum scan.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    /// This node, which is the preferred source for the partitions that it holds.
    pub me: NodeId,
    /// The namespace.
    pub namespace: NamespaceId,
    /// The hash ring that maps keys to partitions.
    pub ring: Ring,
    /// The part of a key that determines its partition.
    pub routing: Routing,
    /// The number of replicas to read for each partition.
    pub level: Level,
    /// The inclusive lower bound.
    pub lower: Bytes,
    /// The exclusive upper bound, or `None` for no bound.
    pub upper: Option<Bytes>,
    /// Whether to return keys in descending order.
    pub reverse: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// The maximum number of keys to return, at least 1.
    pub limit: usize,
    /// The page ends once it reaches this many bytes. The last value may exceed the limit.
    pub len_max: usize,
    /// Values that have expired at this time are omitted.
    pub now: UnixMillis,
    /// The time by which the scan must reply.
    pub deadline: Time,
}

/// The result of a quorum scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeOutcome {
    /// The keys that have a value. There may be none even if the range is not exhausted.
    Page {
        /// The keys with their records, in scan order.
        keys: Vec<(Bytes, ReplicaRecord)>,
        /// The last key that was examined, or `None` if the range is exhausted.
        up_to: Option<Bytes>,
    },
    /// A partition could not be read at the requested level.
    Refused(CoverageGap),
}

impl RangeQuery {
    pub(crate) fn partition(&self, key: &[u8]) -> PartitionId {
        self.ring.partition(key, self.routing)
    }

    /// Returns whether `key` comes before `other` in scan order.
    pub(super) fn precedes(&self, key: &[u8], other: &[u8]) -> bool {
        match self.reverse {
            true => key > other,
            false => key < other,
        }
    }

    /// Returns the record to list for a key in this state, or `None` if the key has no value.
    pub(super) fn listed(&self, state: &KeyState) -> Option<ReplicaRecord> {
        state.has_value(self.now).then(|| state.stored())?
    }

    /// Returns the time at which half of the remaining time has passed.
    pub(super) fn halfway(&self, now: Time) -> Time {
        now.after(self.deadline.since(now) / 2)
    }
}
