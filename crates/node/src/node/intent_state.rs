//! The in-memory state of ownerless writes (`docs/internals/causality.md`, rule 24).
//!
//! A restarted node has no view until the metadata group has registered its boot, and the voters may
//! be the nodes that are down. Ownerless writes therefore fall back to the *stored view*: the
//! topology on this node's disk. That is safe, because holding or coordinating an intent serves no
//! data and assigns no dots, and replicas reject requests from earlier epochs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use ringwood_protocol::intents::delivery::Deliveries;
use ringwood_protocol::intents::floor::Collector;
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_protocol::topology::View;
use ringwood_types::{Epoch, Hlc, PartitionId};

use super::NodeInner;
use crate::namespace::Namespace;
use crate::request::Consistency;

/// The state of ownerless writes that a restart discards.
#[derive(Debug, Default)]
pub(crate) struct IntentState {
    /// Used only while the node has no view.
    pub(crate) stored_view: ArcSwapOption<View>,
    schedule: Mutex<Schedule>,
}

/// The progress of the background work.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    pub(crate) deliveries: Deliveries,
    /// Empty unless this node collects the promises.
    pub(crate) collector: Collector,
    /// Every data node has held no intents at some time after it applied this epoch.
    pub(crate) drained: Epoch,
    /// A timestamp that the floor has not reached, and the monotonic time since when it has not.
    pub(crate) awaited: Option<(Hlc, Duration)>,
    /// The partitions that are due for tombstone GC, each with the floor that it waits for.
    pub(crate) garbage: BTreeMap<PartitionId, Hlc>,
}

impl IntentState {
    pub(crate) fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeInner {
    /// Returns the view, or the stored view if the node has none yet.
    pub(crate) fn intent_view(&self) -> Option<Arc<View>> {
        let stored = || self.intents.stored_view.load_full();
        self.view.load_full().or_else(stored)
    }

    /// Returns the replicas for a last-write-wins write on a node that has no view. Only a sloppy
    /// write may use the stored view.
    pub(crate) fn stored_targets(
        &self,
        (namespace, partition): (&Namespace, PartitionId),
        consistency: Consistency,
    ) -> Option<ReplicaTargets> {
        let is_sloppy = consistency.sloppy.unwrap_or(namespace.policy().sloppy);
        self.intent_targets(partition).filter(|_| is_sloppy)
    }

    /// Returns the replicas of a partition in [`NodeInner::intent_view`], with their health.
    pub(crate) fn intent_targets(&self, partition: PartitionId) -> Option<ReplicaTargets> {
        let replicas = self
            .placement()
            .replicas_in(&*self.intent_view()?, partition);
        let health = |node| self.placement().health(node);
        Some(ReplicaTargets::new(replicas, health))
    }
}
