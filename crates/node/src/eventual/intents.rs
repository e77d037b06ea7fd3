//! Starts the background work for ownerless writes, and reports the limits that they put on other
//! work.
//!
//! A sloppy write is *ownerless* if none of its replicas is available. Other nodes then hold it as
//! an *intent*, and deliver it to a replica later with its original timestamp.
//! [`ringwood_protocol::intents`] describes the protocol.
//!
//! A late intent must not bring back a deleted key. If a put at time 10 is still held somewhere,
//! the tombstone of a delete at time 20 has to stay. Each data node therefore *promises* a time up
//! to which it holds no intent and will accept none. The lowest promise is the *intent floor*, and
//! no tombstone above the floor is purged.
//!
//! [`Intents::next_task`] starts the deliveries of this node's intents. On one node, it also polls
//! all data nodes for their promises, in order to raise the floor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_control::topology::Topology;
use ringwood_env::UnixMillis;
use ringwood_protocol::Time;
use ringwood_protocol::intents::delivery::PageResult;
use ringwood_protocol::intents::floor::{Collector, counted_nodes};
use ringwood_protocol::quorum::Health;
use ringwood_protocol::view::View;
use ringwood_types::{Epoch, Hlc, PartitionId};

use super::coordinator::IntentTask;
use crate::node::Node;
use crate::storage::catalog::DEFAULT_NAMESPACE;
use crate::storage::hint_store::Marks;

/// How long an early tombstone GC waits for the intent floor.
const FLOOR_PATIENCE: Duration = Duration::from_secs(30);

/// The intents that a node holds, and their effect on tombstone GC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IntentBacklog {
    /// The number of intents. The writes of a batch to one partition are one intent.
    pub count: u64,
    /// The total size of the intents in bytes.
    pub len: u64,
    /// A lower bound on the time at which the oldest intent was written.
    pub since: Option<UnixMillis>,
    /// The intent floor. Last-write-wins tombstones with a later timestamp are not purged.
    pub floor: Hlc,
    /// How long tombstone GC has been waiting for the floor to rise.
    pub gc_delay: Duration,
}

/// Runs and reports the background work of ownerless writes. See [`Node::intents`].
#[derive(Clone, Copy, Debug)]
pub struct Intents<'a> {
    node: &'a Node,
}

impl Node {
    /// Returns the interface for ownerless writes.
    #[must_use]
    pub fn intents(&self) -> Intents<'_> {
        Intents { node: self }
    }
}

impl Intents<'_> {
    /// Returns the next task that is due. May wait for the disk.
    ///
    /// A cluster member calls this every 100 ms, and after a task has ended, until it returns
    /// `None`. It drives each task like any other coordinator. Ownerless writes stay disabled in a
    /// cluster that runs no tasks.
    #[must_use]
    pub fn next_task(self, now: Time) -> Option<IntentTask> {
        let view = self.node.shared.intent_view()?;
        if let Err(error) = self.node.shared.hints.intents.move_marks() {
            tracing::debug!(%error, "cannot move the intent marks");
        }
        self.watch_floor();
        (self.next_poll(now, &view)).or_else(|| self.next_delivery(now, &view))
    }

    /// Returns whether this node has an intent floor, without which it holds no intents.
    #[must_use]
    pub fn is_enabled(self) -> bool {
        self.node.shared.hints.intents.marks().floor > Hlc::ZERO
    }

    /// Returns the number, size and age of this node's intents, and the delay of tombstone GC.
    #[must_use]
    pub fn backlog(self) -> IntentBacklog {
        let shared = &self.node.shared;
        let totals = shared.hints.intents.totals();
        let awaited = shared.intents.schedule().awaited;
        let waited = |(_, since)| shared.clock.monotonic().saturating_sub(since);
        IntentBacklog {
            count: totals.count,
            len: totals.len,
            since: totals.oldest.map(Hlc::millis),
            floor: shared.hints.intents.marks().floor,
            gc_delay: awaited.map(waited).unwrap_or_default(),
        }
    }

    /// Sets the topology that ownerless writes use until the node has a view.
    pub(crate) fn set_stored_topology(self, topology: Option<&Topology>) {
        let shared = &self.node.shared;
        let stored = &shared.intents.stored_view;
        if stored.load().as_deref().map(View::epoch) != topology.map(Topology::epoch) {
            stored.store(topology.map(View::new).map(Arc::new));
            let committed = topology.and_then(|one| one.namespaces().named(DEFAULT_NAMESPACE));
            let own = self.node.namespace(DEFAULT_NAMESPACE).ok();
            let is_same =
                (committed.zip(own)).is_some_and(|(committed, own)| committed.id == own.id());
            (shared.intents.has_stored_default).store(is_same, Ordering::Relaxed);
        }
    }

    /// Returns whether every intent that was accepted before `epoch` has been delivered, except
    /// those that [await a removal](ringwood_protocol::intents::await_removal).
    pub(crate) fn are_delivered_since(self, epoch: Epoch) -> bool {
        !self.is_enabled() || self.node.shared.intents.schedule().drained >= epoch
    }

    /// Holds back partitions that are `due` for tombstone GC until the floor has passed their
    /// present tombstones, and returns the partitions for which it has.
    ///
    /// A floor that has stopped holds nothing back. Expired values and most multi-value tombstones
    /// do not depend on it.
    pub(crate) fn purgeable(self, due: Vec<PartitionId>) -> Vec<PartitionId> {
        if !self.is_enabled() {
            return due;
        }
        let shared = &self.node.shared;
        let floor = shared.hints.intents.marks().floor;
        let has_stopped = self.backlog().gc_delay >= FLOOR_PATIENCE;
        let garbage = &mut shared.intents.schedule().garbage;
        for partition in due {
            (garbage.entry(partition)).or_insert_with(|| shared.store.latest_time());
        }
        let passed = garbage.extract_if(.., |_, latest| has_stopped || *latest <= floor);
        passed.map(|(partition, _)| partition).collect()
    }

    /// Measures how long the floor takes to reach this node's latest timestamp.
    fn watch_floor(self) {
        let shared = &self.node.shared;
        let Marks { fence, floor } = shared.hints.intents.marks();
        let latest = shared.store.latest_time();
        let awaited = &mut shared.intents.schedule().awaited;
        if awaited.is_none_or(|(time, _)| time <= floor) {
            let is_behind = fence > Hlc::ZERO && floor < latest;
            *awaited = is_behind.then(|| (latest, shared.clock.monotonic()));
        }
    }

    /// Asks the next nodes for their promises, if this node is the collector: the first healthy
    /// data node. A node with a withdrawn fence asks too, until it knows the fences of all nodes.
    fn next_poll(self, now: Time, view: &View) -> Option<IntentTask> {
        let shared = &self.node.shared;
        let is_healthy = |id| shared.placement().health(id) == Health::Healthy;
        let first = counted_nodes(view).find(|node| node.state.is_active() && is_healthy(node.id));
        let has_withdrawn = shared.hints.intents.has_withdrawn_fence();
        if first.map(|node| node.id) != Some(shared.identity.node) && !has_withdrawn {
            shared.intents.schedule().collector = Collector::default();
            return None;
        }
        let counted: Vec<_> = counted_nodes(view).map(|node| node.id).collect();
        if has_withdrawn {
            let highest = shared.intents.schedule().collector.highest_fence(&counted);
            if let Some(highest) = highest
                && let Err(error) = shared.hints.intents.replace_withdrawn_fence(highest)
            {
                tracing::debug!(%error, "cannot store the intent fence");
            }
        }
        let wall = shared.store.peer_time().correct_if_behind(self.node.now());
        let (request, nodes) = (shared.intents.schedule().collector).poll(now, wall, &counted)?;
        Some(IntentTask::collect(self.node.clone(), request, nodes, now))
    }

    /// Reads the next page of a queue whose intents a healthy replica can apply.
    fn next_delivery(self, now: Time, view: &View) -> Option<IntentTask> {
        let (shared, placement) = (&self.node.shared, self.node.placement());
        let is_healthy = |id| placement.health(id) == Health::Healthy;
        let mut ready = shared.queues_to_deliver(view);
        ready.retain(|&queue| {
            let minters = view.replicas(queue.partition).minters();
            minters.as_slice().iter().copied().any(is_healthy)
                && (view.senior(queue.partition).is_some_and(is_healthy)
                    || !shared.needs_senior(queue))
        });
        let (queue, pass) = shared.intents.schedule().deliveries.start(now, &ready)?;
        let page = shared.hints.intents.read_page(queue, pass.after);
        let page = page.inspect_err(|error| {
            tracing::warn!(partition = %queue.partition, %error, "cannot read intents; their delivery will be retried");
        });
        let (Ok(page), Some(targets)) = (page, shared.intent_targets(queue.partition)) else {
            (shared.intents.schedule().deliveries).finish(queue, PageResult::Failed, None);
            return None;
        };
        let node = self.node.clone();
        Some(IntentTask::deliver(node, (queue, targets), pass, page, now))
    }
}
