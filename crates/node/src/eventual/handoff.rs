//! Hinted handoff: delivers stored hints to their replicas, and receives hints for this replica.
//!
//! A hint is a write that a replica missed and that another node stored for it. The holder reads a
//! page of its hint queue with [`HintedHandoff::next_page`]. The replica stores the page with
//! [`HintedHandoff::receive`], and the holder deletes the delivered hints in
//! [`HintedHandoff::acknowledge`]. Either side may stop at any time, because storing a hint twice
//! has no effect. An empty page reports that hints were dropped, so that the replica fetches the
//! missing writes through anti-entropy. That page has the epoch 0. With any other epoch, it is an
//! operator's request for a repair and a *scrub*, which compares the data that the replicas
//! actually store.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `handoff-node-1` (14, 15): hints go to the current replicas. If their target is not a replica
//!   any more, they are queued for every current replica.
//! - `handoff-node-2`: a replica rejects a hint permanently only if its topology is at least as new
//!   as the holder's and its store is intact and accepts writes.
//!
//! # Format
//! ```text
//! HintDelivery          epoch varint | partition u16 | PeerRequest …: count u32, bytes …
//! HintDeliveryResponse  flag, [one result per processed hint: count u32, flags] | watermark
//! ```

mod former_replica;
mod submit;

use std::collections::BTreeMap;

use ringwood_env::UnixMillis;
use ringwood_protocol::handoff::{HandoffResult, HintQueue};
use ringwood_protocol::quorum::Failure;
use ringwood_types::{Epoch, NodeId, PartitionId};
use ringwood_wire::{Kind, RpcRequest, encoded_fields};

use crate::error::NodeError;
use crate::eventual::replica::PeerReply;
use crate::identity::watermark::DurableWatermark;
use crate::node::Node;
use crate::storage::hint_store::{Hint, HintBacklog};

pub use former_replica::{HandoverProgress, HandoverSpan};
pub(super) use submit::{Submitted, is_refusal_final, submit_runs};

/// A request that delivers hints to their replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintDelivery {
    /// The topology epoch that the holder has applied, or 0 in a report of dropped hints.
    pub epoch: Epoch,
    /// The partition of the hints' keys.
    pub partition: PartitionId,
    /// The hints as encoded [`PeerRequest`](crate::PeerRequest)s, oldest first. An empty list requests
    /// a repair.
    pub hints: Vec<Box<[u8]>>,
}

/// A replica's response to a [`HintDelivery`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintDeliveryResponse {
    /// The results for a prefix of the hints: `true` if the hint is durable, `false` if it is
    /// rejected permanently. `None` if the replica cannot accept hints at the moment.
    pub taken: Option<Vec<bool>>,
    /// The replica's durability watermark: the sequence number up to which its disk is synced.
    pub mark: DurableWatermark,
}

encoded_fields!(HintDelivery {
    epoch,
    partition,
    hints
});
encoded_fields!(HintDeliveryResponse { taken, mark });

impl HintDelivery {
    /// Returns whether this is an operator's request for a scrub. Dropped hints need only a repair,
    /// because the replica's seen-clock (the ids of the writes that it has seen) shows which writes
    /// are missing.
    pub(crate) fn requests_scrub(&self) -> bool {
        self.hints.is_empty() && self.epoch != Epoch::default()
    }
}

impl HintDeliveryResponse {
    /// Returns whether the replica is missing writes that only anti-entropy can supply, because the
    /// holder dropped hints or the replica rejected some. `None` if it accepted no hints.
    #[must_use]
    pub fn needs_repair(&self, delivery: &HintDelivery) -> Option<bool> {
        let taken = self.taken.as_ref()?;
        Some(delivery.hints.is_empty() || taken.contains(&false))
    }
}

impl RpcRequest for HintDelivery {
    type Answer = HintDeliveryResponse;
    const KIND: Kind = Kind::HandOver;
    const ANSWER: Kind = Kind::HandedOver;
}

/// A page of a hint queue whose delivery is in progress.
#[derive(Clone, Debug)]
pub struct HintPage {
    queue: HintQueue,
    hints: Vec<Hint>,
    /// The number of dropped hints that the replica has not been informed of.
    dropped: u64,
    epoch: Epoch,
}

impl HintPage {
    /// Returns the replica to deliver the page to.
    #[must_use]
    pub const fn target(&self) -> NodeId {
        self.queue.target
    }

    /// Returns the request that delivers the page.
    #[must_use]
    pub fn request(&self) -> HintDelivery {
        HintDelivery {
            epoch: match self.hints.is_empty() {
                true => Epoch::default(),
                false => self.epoch,
            },
            partition: self.queue.partition,
            hints: self.hints.iter().map(|hint| hint.request.clone()).collect(),
        }
    }
}

/// Delivers and receives hints. See [`Node::hints`].
#[derive(Clone, Copy, Debug)]
pub struct HintedHandoff<'a> {
    node: &'a Node,
}

impl Node {
    /// Returns the interface for hinted handoff.
    #[must_use]
    pub fn hints(&self) -> HintedHandoff<'_> {
        HintedHandoff { node: self }
    }
}

impl HintedHandoff<'_> {
    /// Returns the number, size and age of the hints that this node stores for others.
    #[must_use]
    pub fn backlog(self) -> HintBacklog {
        self.node.shared.hints.backlog()
    }

    /// Returns the backlog of each node for which this node stores hints or has dropped some.
    #[must_use]
    pub fn backlog_by_target(self) -> BTreeMap<NodeId, HintBacklog> {
        self.node.shared.hints.backlog_by_target()
    }

    /// Reads the next page of a hint queue. Waits for the disk.
    ///
    /// # Errors
    /// The final result of this delivery attempt, if there is nothing to send.
    pub fn next_page(self, now: UnixMillis, queue: HintQueue) -> Result<HintPage, HandoffResult> {
        let view = self.node.view().ok_or(HandoffResult::NotNow)?;
        // A removed region delivers no more writes.
        let region = view.region_of(self.node.identity().node);
        view.regions().get(region).ok_or(HandoffResult::NotNow)?;
        let (hints, dropped) = self
            .node
            .shared
            .hints
            .read_oldest(queue)
            .map_err(postpone)?;
        if hints.is_empty() && dropped == 0 {
            return Err(HandoffResult::All);
        }
        let page = HintPage {
            queue,
            hints,
            dropped,
            epoch: view.epoch(),
        };
        let replicas = view.replicas(queue.partition);
        match replicas.contains(queue.target) {
            true => Ok(page),
            false => Err(self.requeue(now, &page, replicas.nodes())),
        }
    }

    /// Moves a page whose target is no longer a replica to the queues of all current replicas.
    ///
    /// INVARIANT handoff-node-1: this node cannot tell which of those replicas lack the writes.
    fn requeue(self, now: UnixMillis, page: &HintPage, replicas: &[NodeId]) -> HandoffResult {
        let hints = &self.node.shared.hints;
        let HintQueue { partition, .. } = page.queue;
        for &target in replicas {
            let queue = HintQueue { target, partition };
            if page.hints.is_empty() {
                hints.record_dropped(queue);
            }
            for hint in &page.hints {
                if let Err(error) = hints.append(queue, &hint.request, now, || false) {
                    return postpone(error);
                }
            }
        }
        let response = HintDeliveryResponse {
            taken: Some(vec![true; page.hints.len()]),
            mark: DurableWatermark::default(),
        };
        self.acknowledge(page, response)
    }

    /// Deletes the hints of a page that the replica has stored or rejected permanently.
    pub fn acknowledge(self, page: &HintPage, response: HintDeliveryResponse) -> HandoffResult {
        let shared = &self.node.shared;
        let HintPage { queue, dropped, .. } = *page;
        shared.disk_marks.record(response.mark);
        let Some(results) = response.taken else {
            return HandoffResult::NotNow;
        };
        let removed = match page.hints.is_empty() {
            true => shared.hints.acknowledge_dropped(queue, dropped),
            false => {
                let done = page.hints.len().min(results.len());
                let rejected = results[..done].iter().filter(|&&stored| !stored).count();
                shared
                    .hints
                    .remove(queue, &page.hints[..done], rejected as u64)
            }
        };
        match removed {
            Ok(0) if !page.hints.is_empty() => HandoffResult::NotNow,
            Ok(len) => HandoffResult::Some(len),
            Err(error) => postpone(error),
        }
    }

    /// Stores, in order, the hints that another node delivers to this one. Waits for the disk.
    pub fn receive(self, now: UnixMillis, delivery: &HintDelivery) -> HintDeliveryResponse {
        let (me, partition) = (self.node.identity().node, delivery.partition);
        let view = self.node.view().filter(|view| {
            // INVARIANT handoff-node-2: with an older topology than the holder's, this node could
            // reject a valid hint, for example of a new namespace. The holder would then delete it.
            view.epoch() >= delivery.epoch
                && partition.index() < view.ring().partitions().get() as usize
                && view.replicas(partition).contains(me)
        });
        let Some(view) = view else {
            return HintDeliveryResponse::default();
        };
        let epoch = view.replicas(partition).epoch();
        // Submit all hints before waiting for the first, so that they share a group commit.
        // Hints get this node's own epoch, so they are not fenced. Their holder may not know the
        // partition's epoch, and no quorum counts their delivery.
        let submitted = submit_runs(self.node, now, &[(epoch, &delivery.hints[..])]);
        let db = self.node.engine();
        let results = submitted.into_iter().flatten().map(|(ticket, reply)| {
            let written = ticket.map_or(Ok(()), |ticket| db.wait_for(ticket).map(drop));
            match reply.after_write(written) {
                PeerReply::Stored(_) => Some(true),
                // INVARIANT handoff-node-2: the holder deletes a rejected hint, so a temporary refusal
                // must not count as a rejection.
                PeerReply::Failed(Failure::Refused) if is_refusal_final(self.node) => Some(false),
                _ => None,
            }
        });
        HintDeliveryResponse {
            taken: Some(results.map_while(|result| result).collect()),
            mark: self.node.replica().watermark(),
        }
    }
}

/// Logs a local error and leaves the hints for a later attempt.
fn postpone(error: impl Into<NodeError>) -> HandoffResult {
    let error = error.into();
    tracing::warn!(%error, "hinted handoff failed and will be retried");
    HandoffResult::NotNow
}
