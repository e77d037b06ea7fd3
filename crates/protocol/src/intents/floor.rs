//! Computes the intent floor: the time up to which every intent has been delivered.
//!
//! One node, the *collector*, polls all data nodes. Each request carries a *fence*. The node records
//! the fence durably and from then on accepts no intent at or below it. Its [`Promise`] is the fence,
//! or less if it holds an earlier intent. The floor is the lowest promise, and later requests pass it
//! on. A promise stays true for ever, so the collector can change at any time.
//!
//! The fence follows the latest timestamp in the cluster, so an idle cluster writes nothing to disk.
//! The number of messages does not depend on the number of partitions.
//!
//! # Activation
//! A node accepts no intent while its floor is zero. From its first request on, a replica limits
//! tombstone GC to its floor. Before that, GC may have advanced to the node's latest timestamp, so
//! the first floor is the latest timestamp of any node.
//!
//! # Withdrawn promises
//! `reset-clock` lowers a fence that a wrong clock has raised, and so withdraws the node's promise.
//! Another node may still have a floor that rests on it. Such a node's own fence is at least as high.
//! The reset node therefore polls all nodes itself, and accepts intents again only above the
//! [highest fence](Collector::highest_fence).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `floor-1` (1): the floor does not pass an intent on any node that counts. Every data node
//!   counts until it is removed. A permanently failed node counts too, because it may only be cut
//!   off, and may still acknowledge writes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use ringwood_control::topology::{NodeRole, NodeState};
use ringwood_types::{Epoch, Hlc, NodeId};

use crate::time::Time;
use crate::view::{View, ViewNode};

/// How far the fence stays behind the wall clock, in milliseconds. An intent has this long, less
/// the clock skew, to reach its holders.
pub const FENCE_LAG_MS: u64 = 2_000;
/// The minimum time between two requests to one node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two batches of requests.
const BATCH_INTERVAL: Duration = Duration::from_millis(90);
/// The maximum number of requests in a batch. It limits the collector to about 50 requests a second.
const BATCH_MAX: usize = 5;

/// The collector's request for a [`Promise`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PromiseRequest {
    /// The node must accept no more intents at or below this time.
    pub fence: Hlc,
    /// The intent floor.
    pub floor: Hlc,
    /// Every node that counts has held no intents at some time after it applied this epoch.
    pub drained: Epoch,
}

/// A node's response to a [`PromiseRequest`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The epoch of the node's topology.
    pub epoch: Epoch,
    /// The node holds no intent at or below this time, and will never accept one.
    pub clear: Hlc,
    /// The node's durable fence.
    pub fence: Hlc,
    /// The node's durable intent floor.
    pub floor: Hlc,
    /// The latest timestamp that the node has assigned or observed.
    pub latest: Hlc,
    /// Whether the node holds no intents, except those that [await a removal](super::await_removal).
    pub is_empty: bool,
}

/// Returns the nodes whose promises determine the floor (`floor-1`).
pub fn counted_nodes(view: &View) -> impl Iterator<Item = &ViewNode> {
    let nodes = view.nodes().iter();
    nodes.filter(|node| node.role == NodeRole::Data && node.state != NodeState::Removing)
}

/// The state of the node that collects promises.
#[derive(Clone, Debug, Default)]
pub struct Collector {
    nodes: BTreeMap<NodeId, Polled>,
    /// The floor in the latest request.
    floor: Hlc,
    next_batch: Time,
}

#[derive(Clone, Copy, Debug, Default)]
struct Polled {
    promise: Option<Promise>,
    /// The earliest time for the next request.
    due: Time,
    /// The number of requests since the node's last response.
    unanswered: u8,
}

impl Collector {
    /// Returns the next request and the nodes to send it to, or `None` if no request is due.
    ///
    /// `counted` lists the [`counted_nodes`] in id order, and `wall_ms` is the wall-clock time.
    pub fn poll(
        &mut self,
        now: Time,
        wall_ms: u64,
        counted: &[NodeId],
    ) -> Option<(PromiseRequest, Vec<NodeId>)> {
        if now < self.next_batch {
            return None;
        }
        self.next_batch = now.after(BATCH_INTERVAL);
        (self.nodes).retain(|node, _| counted.binary_search(node).is_ok());
        for &node in counted {
            self.nodes.entry(node).or_default();
        }
        let request = self.request(wall_ms);
        self.floor = request.floor;
        // A node accepts no intents before it has a floor, so the first floor is sent at once.
        let lacks_floor =
            |promise: Promise| promise.floor == Hlc::ZERO && request.floor > Hlc::ZERO;
        let mut due: Vec<_> = (self.nodes.iter_mut())
            .filter(|(_, node)| node.due <= now || node.promise.is_some_and(lacks_floor))
            .collect();
        due.sort_by_key(|(_, node)| node.due);
        let batch = due.into_iter().take(BATCH_MAX).map(|(&id, node)| {
            node.due = now.after(POLL_INTERVAL);
            node.unanswered = node.unanswered.saturating_add(1);
            id
        });
        let batch: Vec<_> = batch.collect();
        (!batch.is_empty()).then_some((request, batch))
    }

    /// Records a promise. `epoch` is the epoch of this node's topology.
    ///
    /// A promise from a later epoch is ignored, because that topology may have a new node that this
    /// collector does not ask.
    pub fn record(&mut self, from: NodeId, promise: Promise, epoch: Epoch) {
        if let Some(node) = self.nodes.get_mut(&from).filter(|_| promise.epoch <= epoch) {
            node.promise = Some(promise);
            node.unanswered = 0;
        }
    }

    /// Returns the highest fence of the `counted` nodes, which no floor exceeds. Returns `None` unless
    /// each of them has responded to one of its last two requests. The last one may be in flight.
    #[must_use]
    pub fn highest_fence(&self, counted: &[NodeId]) -> Option<Hlc> {
        counted.iter().try_fold(Hlc::ZERO, |highest, node| {
            let polled = self.nodes.get(node).filter(|one| one.unanswered <= 1)?;
            Some(highest.max(polled.promise?.fence))
        })
    }

    fn request(&self, wall_ms: u64) -> PromiseRequest {
        let promises = || self.nodes.values().map(|node| node.promise);
        let highest = |field: fn(Promise) -> Hlc| {
            let all = promises().flatten().map(field);
            all.max().unwrap_or_default()
        };
        let known = highest(|one| one.floor).max(self.floor);
        let latest = highest(|one| one.latest);
        // INVARIANT floor-1: a node that has not responded has promised nothing.
        let clear = promises().map(|one| one.unwrap_or_default().clear).min();
        let floor = match clear.unwrap_or_default() {
            clear if known == Hlc::ZERO && clear > Hlc::ZERO => latest.max(clear),
            clear => known.max(clear),
        };
        let lagging = Hlc::at(wall_ms.saturating_sub(FENCE_LAG_MS));
        // The fence is never zero, because zero means that a node has had no request.
        let fence = latest.min(lagging).max(Hlc::from_bits(1));
        let drained =
            promises().map(|one| one.filter(|one| one.is_empty).unwrap_or_default().epoch);
        PromiseRequest {
            fence: fence.max(floor).max(highest(|one| one.fence)),
            floor,
            drained: drained.min().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: Epoch = Epoch::new(7);
    const WALL: u64 = 100_000;

    fn at(seconds: u64) -> Time {
        Time::ZERO.after(Duration::from_secs(seconds))
    }

    fn promise(clear: u64, floor: u64, latest: u64) -> Promise {
        Promise {
            epoch: EPOCH,
            clear: Hlc::at(clear),
            fence: Hlc::at(clear),
            floor: Hlc::at(floor),
            latest: Hlc::at(latest),
            is_empty: true,
        }
    }

    /// Returns the request that follows the given responses of the nodes 0, 1 and so on.
    fn request_after(responses: &[Option<Promise>]) -> PromiseRequest {
        let nodes: Vec<_> = (0..responses.len() as u64).map(NodeId::new).collect();
        let mut collector = Collector::default();
        collector.poll(at(0), WALL, &nodes);
        for (&node, response) in nodes.iter().zip(responses) {
            response.inspect(|&promise| collector.record(node, promise, EPOCH));
        }
        collector.poll(at(1), WALL, &nodes).unwrap().0
    }

    #[test]
    fn floor_1_floor_is_the_lowest_promise() {
        let (ahead, behind) = (promise(50, 10, 60), promise(30, 10, 20));
        let request = request_after(&[Some(ahead), Some(behind)]);
        assert_eq!((request.floor, request.fence), (Hlc::at(30), Hlc::at(60)));
        assert_eq!(request.drained, EPOCH);
        let later = Promise {
            epoch: Epoch::new(8),
            ..behind
        };
        for unusable in [None, Some(later)] {
            let request = request_after(&[Some(ahead), unusable]);
            assert_eq!(
                (request.floor, request.drained),
                (Hlc::at(10), Epoch::new(0))
            );
        }
    }

    #[test]
    fn first_floor_covers_every_earlier_timestamp() {
        let (busy, idle) = (promise(1, 0, WALL), promise(1, 0, 0));
        assert_eq!(request_after(&[Some(busy), None]).floor, Hlc::ZERO);
        let request = request_after(&[Some(busy), Some(idle)]);
        assert_eq!(
            (request.floor, request.fence),
            (Hlc::at(WALL), Hlc::at(WALL))
        );
    }

    #[test]
    fn fence_stays_behind_the_wall_clock() {
        let request = request_after(&[Some(promise(5, 5, WALL))]);
        assert_eq!(request.fence, Hlc::at(WALL - FENCE_LAG_MS));
    }

    #[test]
    fn large_cluster_is_polled_in_small_batches_without_starving_a_node() {
        let nodes: Vec<_> = (0..300).map(NodeId::new).collect();
        let mut collector = Collector::default();
        let mut asked = Vec::new();
        for tick in 0..60 {
            let now = Time::ZERO.after(Duration::from_millis(100 * tick));
            asked.extend(collector.poll(now, WALL, &nodes).unwrap().1);
            assert_eq!(collector.poll(now, WALL, &nodes), None);
        }
        assert_eq!(asked, nodes);
    }
}
