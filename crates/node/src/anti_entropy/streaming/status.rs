//! The status RPC, with which a node reports the durable state of its replicas.
//!
//! Repair, moves, tombstone GC, incarnation GC and the rollback check all use it. Each response also carries
//! the node's time and its *durability watermark*, the sequence number up to which its disk is synced. A
//! *clock* below is a set of version ids (*dots*).
//!
//! # Format
//! ```text
//! StatusRequest     count u32, partition u16 … | disk varint
//! StatusResponse    count u32, ReplicaStatus … | hint-free epoch varint | time u64 | DurableWatermark
//!                   | flag, [change varint] | epoch varint | count u32, node u64 … | [1, if it must deliver intents]
//! DurableWatermark  disk varint | change varint
//! ReplicaStatus     partition u16 | incarnation u64 | applied epoch varint | epoch varint | seen clock
//!                   | taken clock | purged clock | hybrid time u64
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use ringwood_control::topology::{Attestation, NodeState};
use ringwood_protocol::view::View;
use ringwood_types::{DotSet, Epoch, Hlc, NodeId, PartitionId};
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_fields};

use super::Streaming;
use crate::error::NodeError;
use crate::identity::watermark::DurableWatermark;
use crate::injected_bugs::{Plant, is_planted};

/// A request for the status of a node's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusRequest {
    /// The partitions to report.
    pub partitions: Vec<PartitionId>,
    /// The id of a disk whose watermark the responder is to report, or 0 for none.
    pub disk: u64,
}

/// The response to a [`StatusRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusResponse {
    /// The status of each requested partition that the responder replicates, in request order.
    pub statuses: Vec<ReplicaStatus>,
    /// The responder holds no hint of an incarnation that was retired by this epoch
    /// (`docs/internals/causality.md`, rule 14). It has also handed over the partitions that it had
    /// left by then.
    pub hint_free_epoch: Epoch,
    /// The responder's own time, not adjusted to any peer.
    pub time: Hlc,
    /// The watermark of the responder's disk.
    pub watermark: DurableWatermark,
    /// The highest watermark that the responder has received from the requested disk: 0 if it has
    /// received none, and `None` if it may have lost that knowledge.
    pub peer_watermark: Option<u64>,
    /// The epoch of the responder's committed topology, and the active members in it.
    pub active_members: (Epoch, Vec<NodeId>),
    /// Whether the responder is leaving and still holds intents.
    pub must_deliver_intents: bool,
}

/// The durable state of one replica: the epoch that it has applied, and the dots that it has seen
/// and purged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The replica's incarnation, and the topology epoch that its node has applied.
    pub attestation: Attestation,
    /// The partition's epoch, as the replica has applied it.
    pub epoch: Epoch,
    /// The seen-clock. It includes every dot that the replica has assigned itself.
    pub seen: DotSet,
    /// Further dots that the replica may store, from streaming sessions that it has begun.
    pub taken: DotSet,
    /// The dots that the replica has purged.
    pub purged: DotSet,
    /// Every version that the replica assigns in the future has a later timestamp than this.
    /// An *intent*, a write that another node holds for later delivery, keeps its own timestamp. This
    /// is therefore at most the intent floor, up to which all intents have been delivered (rule 24).
    pub hybrid: Hlc,
}

encoded_fields!(StatusRequest { partitions, disk });
encoded_fields!(ReplicaStatus {
    partition,
    attestation,
    epoch,
    seen,
    taken,
    purged,
    hybrid
});

impl Encoded for StatusResponse {
    fn write(&self, to: &mut Writer) {
        self.statuses.write(to);
        self.hint_free_epoch.write(to);
        self.time.write(to);
        self.watermark.write(to);
        self.peer_watermark.write(to);
        self.active_members.write(to);
        // The flag is omitted unless it is set.
        if self.must_deliver_intents {
            true.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            statuses: Encoded::read(from)?,
            hint_free_epoch: Encoded::read(from)?,
            time: Encoded::read(from)?,
            watermark: Encoded::read(from)?,
            peer_watermark: Encoded::read(from)?,
            active_members: Encoded::read(from)?,
            must_deliver_intents: !from.is_empty() && bool::read(from).filter(|&is_set| is_set)?,
        })
    }
}

impl RpcRequest for StatusRequest {
    type Answer = StatusResponse;
    const KIND: Kind = Kind::StatusRequest;
    const ANSWER: Kind = Kind::StatusResponse;
}

impl Streaming<'_> {
    /// Returns the status of this node's replicas of some partitions. Waits for one disk sync.
    ///
    /// # Errors
    /// Fails if the store cannot be read or synced.
    pub fn status(&self, request: &StatusRequest) -> Result<StatusResponse, NodeError> {
        let (store, catalog) = (self.store, self.catalog);
        let mut statuses = Vec::new();
        let view = self.node.shared.view.load_full();
        // A node without a view does not serve, so it reports replicas only to a rollback check.
        if view.is_none() && request.disk == 0 {
            return Ok(self.status_response(request, statuses, Epoch::default()));
        }
        let applied = view.as_ref().map_or(Epoch::default(), |view| view.epoch());
        let namespaces = catalog.by_id();
        let intents = &self.node.shared.hints.intents;
        // ORDER: the floor is read before the clocks, so they cover every intent up to the floor. With
        // a later floor, a peer could purge a tombstone before it has received an older intent of that
        // key.
        let floor = intents.marks().floor;
        let mut last = None;
        for &partition in &request.partitions {
            if partition.index() >= store.ring().partitions().get() as usize {
                continue;
            }
            store.reconcile_clock(partition, &namespaces)?;
            let (local, ticket) = store.sync_status(partition)?;
            last = Some(ticket);
            let Some(incarnation) = local.replica.incarnation else {
                continue;
            };
            // Peers rely on a reported clock, and a quarantined replica is about to reset its own. A
            // rollback check only looks for evidence of lost writes.
            if local.replica.is_quarantined && request.disk == 0 {
                continue;
            }
            let clocks = local.known.clocks();
            let may_mint_intents =
                intents.marks().fence > Hlc::ZERO && !is_planted(Plant::IntentFloorNotReported);
            statuses.push(ReplicaStatus {
                partition,
                attestation: Attestation {
                    incarnation,
                    applied,
                },
                epoch: local.replica.epoch,
                seen: clocks.seen().clone(),
                taken: local.known.maybe_stored().clone(),
                purged: clocks.purged().clone(),
                hybrid: match may_mint_intents {
                    true => local.hybrid.min(floor),
                    false => local.hybrid,
                },
            });
        }
        // Writes become durable in order, so waiting for the last ticket covers all of them.
        if let Some(ticket) = last {
            store.db().wait_for(ticket)?;
        }
        // ORDER: the view was read before the hints are counted. No hint of an incarnation that was
        // retired in that view can arrive afterwards, so a count of zero is final for those
        // incarnations.
        // A leaving node accepts no intents, and must deliver those that it has.
        let me = view
            .as_ref()
            .and_then(|view| view.node(self.node.identity().node));
        let is_leaving = me.is_some_and(|me| me.state == NodeState::Leaving);
        let must_deliver = is_leaving && intents.totals().oldest.is_some();
        // Intents must not delay incarnation GC, because their delivery may wait for it (rule 25).
        let counts_as_hints = is_planted(Plant::IntentsReportedAsHints);
        let must_ship = |view: &Arc<View>| self.node.shared.holds_retired_region_hints(view);
        let is_withheld = (must_deliver && counts_as_hints) || view.as_ref().is_some_and(must_ship);
        // INVARIANT handover-2: the versions of an unfinished handover count as hints.
        let handed_over = Epoch::new(self.node.shared.handed_over_epoch.load(Acquire));
        let hint_free_epoch = match self.node.shared.hints.backlog().count {
            0 if !is_withheld => applied.min(handed_over),
            _ => Epoch::default(),
        };
        Ok(StatusResponse {
            must_deliver_intents: must_deliver && !counts_as_hints,
            ..self.status_response(request, statuses, hint_free_epoch)
        })
    }

    fn status_response(
        &self,
        request: &StatusRequest,
        statuses: Vec<ReplicaStatus>,
        hint_free_epoch: Epoch,
    ) -> StatusResponse {
        let active_members = self.node.shared.active_members.load();
        StatusResponse {
            statuses,
            hint_free_epoch,
            time: Hlc::at(self.node.engine().now()),
            watermark: self.node.replica().watermark(),
            peer_watermark: self.node.shared.disk_marks.highest(request.disk),
            active_members: (active_members.0, active_members.1.clone()),
            must_deliver_intents: false,
        }
    }
}
