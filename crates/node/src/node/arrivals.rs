//! The in-memory record of the shipments and scrubs that arrive from other nodes.
//!
//! The handlers of those requests fill it, and the anti-entropy scheduler reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_types::{NodeId, PartitionId};

use crate::storage::PartitionKey;

/// The shared handle to [`Arrived`].
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<Arrived>);

/// The recent shipments and repair requests of other regions, and the scrubs of other replicas.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    /// For each sender, the monotonic time of its last shipment and the age of the oldest write in
    /// that shipment.
    pub(crate) ages: BTreeMap<NodeId, (Duration, Duration)>,
    /// The partitions for which another region has requested a repair.
    pub(crate) gaps: BTreeSet<PartitionId>,
    /// The spans of shared scrubs that this node has answered, oldest first.
    pub(crate) compared: Vec<ComparedSpan>,
}

/// A span that this node has read for the shared scrub of another replica.
#[derive(Clone, Debug)]
pub(crate) struct ComparedSpan {
    pub(crate) partition: PartitionId,
    /// The key before the span, or `None` for the start of the partition.
    pub(crate) after: Option<PartitionKey>,
    /// The last key, or `None` for the end of the partition.
    pub(crate) up_to: Option<PartitionKey>,
    /// The number of bytes that this node has read.
    pub(crate) len: u64,
    /// Whether both replicas store the same versions.
    pub(crate) is_same: bool,
}

impl Arrivals {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Arrived> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
