//! The in-memory state of ownerless writes (`docs/internals/causality.md`, rule 24).
//!
//! A write is *ownerless* if none of its replicas is available. Other nodes then hold it as an
//! *intent*, and deliver it later.
//!
//! A restarted node has no view of the topology until the metadata group has registered its boot,
//! and that group's voters may be the nodes that are down. Ownerless writes therefore fall back to
//! the *stored view*: the topology on this node's disk, which may be outdated. That is safe,
//! because holding or coordinating an intent serves no data and assigns no dots (version ids), and
//! replicas reject requests from earlier epochs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ringwood_protocol::intents::await_removal;
use ringwood_protocol::intents::delivery::{Deliveries, IntentQueue};
use ringwood_protocol::intents::floor::Collector;
use ringwood_protocol::quorum::ReplicaTargets;
use ringwood_protocol::view::View;
use ringwood_types::{Epoch, Hlc, NodeId, PartitionId};

use super::NodeInner;
use crate::namespace::Namespace;
use crate::request::Consistency;
use crate::storage::hint_store::IntentId;

/// The state of ownerless writes that a restart discards.
#[derive(Debug, Default)]
pub(crate) struct IntentState {
    /// Used only while the node has no view.
    pub(crate) stored_view: ArcSwapOption<View>,
    /// Whether the catalog has the same namespace `default` as the topology of the stored view.
    pub(crate) has_stored_default: AtomicBool,
    schedule: Mutex<Schedule>,
}

/// The progress of the background work.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    pub(crate) deliveries: Deliveries<Pass>,
    /// Empty unless this node collects the promises.
    pub(crate) collector: Collector,
    /// Every data node has held no intents at some time after it applied this epoch.
    pub(crate) drained: Epoch,
    /// A timestamp that the floor has not reached, and the monotonic time since when it has not.
    pub(crate) awaited: Option<(Hlc, Duration)>,
    /// The number of pages with an intent for which its key had no room.
    pub(crate) blocked_pages: u64,
    /// The partitions that are due for tombstone GC, each with the floor that it waits for.
    pub(crate) garbage: BTreeMap<PartitionId, Hlc>,
}

/// The progress of one pass over a queue of intents.
#[derive(Debug, Default)]
pub(crate) struct Pass {
    /// The last intent that the pass has handled.
    pub(crate) after: Option<IntentId>,
    /// The keys that had no room for an intent.
    pub(crate) full_keys: BTreeSet<Bytes>,
}

impl IntentState {
    pub(crate) fn has_stored_default(&self) -> bool {
        self.has_stored_default.load(Ordering::Relaxed)
    }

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

    /// Returns the queues that may have intents here, except those that [`await_removal`].
    pub(crate) fn queues_to_deliver(&self, view: &View) -> Vec<IntentQueue> {
        let mut queues = self.hints.intents.queues();
        queues.retain(|&queue| !(await_removal(view, queue.partition) && self.needs_senior(queue)));
        queues
    }

    /// Returns whether only the senior replica can apply the intents of a queue. Those of a dropped
    /// namespace are merely deleted.
    pub(crate) fn needs_senior(&self, queue: IntentQueue) -> bool {
        let namespace = self.catalog.find_id(queue.namespace);
        namespace.is_ok_and(|namespace| namespace.policy().conflicts.keeps_siblings())
    }

    /// Returns the senior replica of a partition in [`NodeInner::intent_view`].
    pub(crate) fn senior(&self, partition: PartitionId) -> Option<NodeId> {
        self.intent_view()?.senior(partition)
    }

    /// Returns the replicas for a write on a node that has no view. Only a sloppy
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
