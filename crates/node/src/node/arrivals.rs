//! The in-memory record of the shipments that arrive from other regions.
//!
//! The `shipping` module fills it, and the anti-entropy scheduler reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_types::{NodeId, PartitionId};

/// The shared handle to [`Arrived`].
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Mutex<Arrived>);

/// The recent shipments and repair requests of other regions.
#[derive(Debug, Default)]
pub(crate) struct Arrived {
    /// For each sender, the monotonic time of its last shipment and the age of the oldest write in
    /// that shipment.
    pub(crate) ages: BTreeMap<NodeId, (Duration, Duration)>,
    /// The partitions for which another region has requested a repair.
    pub(crate) gaps: BTreeSet<PartitionId>,
}

impl Arrivals {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Arrived> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
