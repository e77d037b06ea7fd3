//! The status RPC, with which a node reports the durable state of its replicas.
//!
//! Repair, moves, tombstone GC, incarnation GC and the rollback check all use it. Each response
//! also carries the node's time and its durability watermark.
//!
//! # Format
//! ```text
//! StatusRequest     count u32, partition u16 … | disk varint
//! StatusResponse    count u32, ReplicaStatus … | hint-free epoch varint | time u64 | DurableWatermark
//!                   | flag, [change varint] | epoch varint | count u32, node u64 …
//! DurableWatermark  disk varint | change varint
//! ReplicaStatus     partition u16 | incarnation u64 | applied epoch varint | epoch varint | seen clock
//!                   | taken clock | purged clock | hybrid time u64
//! ```

use ringwood_protocol::topology::Witness;
use ringwood_types::{Clock, Epoch, Hlc, NodeId, PartitionId};
use ringwood_wire::{Kind, Question, encoded_fields};

use super::Streaming;
use crate::error::NodeError;
use crate::identity::watermark::DiskMark;

/// A request for the status of a node's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: StatusRequest
pub struct AskWords {
    /// The partitions to report.
    pub partitions: Vec<PartitionId>,
    /// The id of a disk whose watermark the responder is to report, or 0 for none.
    pub disk: u64,
}

/// The response to a [`StatusRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: StatusResponse
pub struct Words {
    /// The status of each requested partition that the responder replicates, in request order.
    // rename: statuses
    pub words: Vec<Word>,
    /// The responder holds no hint of an incarnation that was retired by this epoch
    /// (`models/CAUSALITY.md`, rule 14).
    // rename: hint_free_epoch
    pub clear: Epoch,
    /// The responder's own time, not adjusted to any peer.
    pub time: Hlc,
    /// The watermark of the responder's disk.
    // rename: watermark
    pub mark: DiskMark,
    /// The highest watermark that the responder has received from the requested disk: 0 if it has
    /// received none, and `None` if it may have lost that knowledge.
    // rename: peer_watermark
    pub told: Option<u64>,
    /// The epoch of the responder's topology, and the active members in it.
    // rename: active_members
    pub living: (Epoch, Vec<NodeId>),
}

/// The durable state of one replica: the epoch that it has applied, and the dots that it has seen
/// and purged.
#[derive(Clone, Debug, PartialEq, Eq)]
// rename: ReplicaStatus
pub struct Word {
    /// The partition.
    pub partition: PartitionId,
    /// The replica's incarnation, and the topology epoch that its node has applied.
    // rename: attestation
    pub witness: Witness,
    /// The partition's epoch, as the replica has applied it.
    pub epoch: Epoch,
    /// The seen-clock. It includes every dot that the replica has assigned itself.
    pub seen: Clock,
    /// Further dots that the replica may store, from streaming sessions that it has begun.
    pub taken: Clock,
    /// The dots that the replica has purged.
    pub purged: Clock,
    /// Every version that the replica assigns in the future has a later timestamp than this.
    pub hybrid: Hlc,
}

encoded_fields!(AskWords { partitions, disk });
encoded_fields!(Words {
    words,
    clear,
    time,
    mark,
    told,
    living
});
encoded_fields!(Word {
    partition,
    witness,
    epoch,
    seen,
    taken,
    purged,
    hybrid
});

impl Question for AskWords {
    type Answer = Words;
    const KIND: Kind = Kind::Word;
    const ANSWER: Kind = Kind::WordSaid;
}

impl Streaming<'_> {
    /// Returns the status of this node's replicas of some partitions. Waits for one disk sync.
    ///
    /// # Errors
    /// Fails if the store cannot be read or synced.
    pub fn status(&self, request: &AskWords) -> Result<Words, NodeError> {
        let (store, catalog) = (self.store, self.catalog);
        let mut statuses = Vec::new();
        let view = self.node.shared.view.load_full();
        // A node without a view does not serve, so it reports replicas only to a rollback check.
        if view.is_none() && request.disk == 0 {
            return Ok(self.status_response(request, statuses, Epoch::default()));
        }
        let applied = view.as_ref().map_or(Epoch::default(), |view| view.epoch());
        let namespaces = catalog.by_id();
        let mut last = None;
        for &partition in &request.partitions {
            if partition.index() >= store.ring().partitions().get() as usize {
                continue;
            }
            store.take_stock(partition, &namespaces)?;
            let (local, ticket) = store.say(partition)?;
            last = Some(ticket);
            let Some(incarnation) = local.stint.incarnation else {
                continue;
            };
            let clocks = local.known.clocks();
            statuses.push(Word {
                partition,
                witness: Witness {
                    incarnation,
                    applied,
                },
                epoch: local.stint.epoch,
                seen: clocks.seen().clone(),
                taken: local.known.taken().clone(),
                purged: clocks.purged().clone(),
                hybrid: local.hybrid,
            });
        }
        // Writes become durable in order, so waiting for the last ticket covers all of them.
        if let Some(ticket) = last {
            store.db().wait_for(ticket)?;
        }
        // ORDER: the view was read before the hints are counted. No hint of an incarnation that was
        // retired in that view can arrive afterwards.
        let clear = match self.node.shared.hints.waiting().count {
            0 => applied,
            _ => Epoch::default(),
        };
        Ok(self.status_response(request, statuses, clear))
    }

    fn status_response(&self, request: &AskWords, statuses: Vec<Word>, clear: Epoch) -> Words {
        let living = self.node.view().map_or_else(Default::default, |view| {
            let living = view.nodes().iter().filter(|node| node.state.lives());
            (view.epoch(), living.map(|node| node.id).collect())
        });
        Words {
            words: statuses,
            clear,
            time: Hlc::at(self.node.engine().now()),
            mark: self.node.replica().watermark(),
            told: self.node.shared.disk_marks.heard(request.disk),
            living,
        }
    }
}
