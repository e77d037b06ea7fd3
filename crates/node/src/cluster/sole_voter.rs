//! Keeps a node that starts as the only voter of the metadata group from harming a cluster that has
//! moved on without it.
//!
//! A sole voter commits without asking any other node. If its disk was restored from an image and
//! no peer responds to the rollback check, it registers its own boot and starts a second history.
//! It cannot wait for its peers indefinitely, because they cannot restart or be removed without it.
//!
//! Every committed entry is on the disk of a sole voter. The node therefore records where its log
//! ended before it acted alone, and isolates each peer that did not respond. If such a peer later
//! shows a commit beyond that point, the histories have diverged. The node then stops for good,
//! because it may hold writes and namespaces whose ids the cluster has assigned differently.
//!
//! # Invariants
//! - `sole-voter-1`: a node that starts as the sole voter exchanges Raft messages with a peer, and
//!   serves its proposals and data requests, only after that peer has reported an epoch that the
//!   node's log covered before it first acted without the peer.
//! - `sole-voter-2`: a directory whose history has diverged never rejoins its cluster.
//!
//! # Format
//! Keyspace `system`, key `sole voter`: cluster id u128 | has diverged bool | count u32,
//! (node u64 | index varint | epoch varint) …

use std::sync::Arc;
use std::time::Duration;

use ringwood_lsm::{Batch, Durability, Keyspace};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{Body, Index, Message};
use ringwood_protocol::topology::{NodeState, Topology};
use ringwood_types::{ClusterId, Epoch, NodeId};
use ringwood_wire::{Encoded, encoded_fields};

use super::context::Context;
use super::interface::StopReason;
use crate::error::OpenError;
use crate::metadata::Metadata;

const KEY: &[u8] = b"sole voter";
/// The time between two status requests to an isolated peer.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The precautions of a node that has started as the sole voter.
#[derive(Debug)]
pub(super) struct SoleVoter {
    /// The end of the log when this boot began.
    at_boot: LogEnd,
    /// The peers that the log listed when this boot began.
    peers: Vec<NodeId>,
    /// Whether this boot may commit entries, because `record` lists all silent peers.
    is_acting: bool,
    record: Record,
    next_poll: Time,
}

/// The last index of the metadata log, and the epoch that results from the whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogEnd {
    index: Index,
    epoch: Epoch,
}

/// The durable state. `ringwood recover` invalidates it by changing the cluster id.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    cluster: ClusterId,
    has_diverged: bool,
    /// The isolated peers, each with the end of the log before the node first acted without it.
    isolated: Vec<(NodeId, LogEnd)>,
}

encoded_fields!(LogEnd { index, epoch });
encoded_fields!(Record {
    cluster,
    has_diverged,
    isolated
});

impl SoleVoter {
    /// Returns `None` unless the node is the sole voter or has a record of isolated peers.
    pub(super) fn open(
        system: &Keyspace,
        metadata: &Metadata,
        me: NodeId,
        is_copied: bool,
    ) -> Result<Option<Self>, OpenError> {
        let stored = Record::load(system)?;
        if stored.is_none() && !metadata.is_sole_voter() {
            return Ok(None);
        }
        let Some(topology) = Metadata::replay(system.clone())? else {
            return Ok(None);
        };
        let (cluster, index) = (topology.cluster(), metadata.status().last);
        let stored = stored.filter(|record| record.cluster == cluster);
        let nodes = topology.nodes();
        let peers = nodes.filter(|node| node.id != me && node.state != NodeState::Removed);
        Ok(Some(Self {
            at_boot: LogEnd {
                index,
                epoch: topology.epoch(),
            },
            peers: peers.map(|node| node.id).collect(),
            // The log of a new cluster has only its first snapshot. The other founders cannot
            // respond before this node has admitted them.
            is_acting: index == Index::new(1) && !is_copied,
            record: stored.unwrap_or(Record {
                cluster,
                has_diverged: false,
                isolated: Vec::new(),
            }),
            next_poll: Time::ZERO,
        }))
    }

    /// Returns whether this boot may commit entries.
    pub(super) const fn is_acting(&self) -> bool {
        self.is_acting
    }

    /// Returns whether the node may have committed entries that an unreachable cluster lacks.
    pub(super) const fn has_acted_alone(&self) -> bool {
        self.is_acting || !self.record.isolated.is_empty()
    }

    pub(super) const fn has_diverged(&self) -> bool {
        self.record.has_diverged
    }

    /// Durably isolates the peers that have not responded. Returns whether the node may act.
    pub(super) fn isolate(&mut self, cx: &Context, has_responded: impl Fn(NodeId) -> bool) -> bool {
        if !self.is_acting {
            let mut record = self.record.clone();
            let silent = (self.peers.iter().copied())
                .filter(|&peer| !has_responded(peer) && self.isolated_at(peer).is_none());
            (record.isolated).extend(silent.map(|peer| (peer, self.at_boot)));
            self.is_acting = self.store(cx, record);
        }
        self.is_acting
    }

    /// INVARIANT sole-voter-1: returns whether `peer` may take part in this node's history.
    pub(super) fn admits(&self, cx: &Context, peer: NodeId) -> bool {
        // A removed node learns of its removal from the refusal of a proposal.
        let is_removed = |state| state == NodeState::Removed;
        match cx.member(peer) {
            Some(member) => is_removed(member.state) || self.isolated_at(peer).is_none(),
            // The applied topology lags behind the log after a start.
            None => self.peers.contains(&peer) && self.isolated_at(peer).is_none(),
        }
    }

    /// Tells the data path which peers this node [admits](Self::admits).
    pub(super) fn publish(&self, cx: &Context) {
        let topology = cx.metadata.topology().into_iter();
        let nodes = topology.flat_map(Topology::nodes).map(|node| node.id);
        let admitted = nodes.filter(|&node| self.admits(cx, node)).collect();
        (cx.node.shared.admitted_peers).store(Some(Arc::new(admitted)));
    }

    /// Returns the isolated peers to which a status request is due.
    pub(super) fn take_due(&mut self, cx: &Context, now: Time) -> Vec<NodeId> {
        if !self.is_acting || self.record.isolated.is_empty() || now < self.next_poll {
            return Vec::new();
        }
        self.next_poll = now.after(POLL_INTERVAL);
        let reachable = cx.addresses().into_iter().map(|(peer, _)| peer);
        reachable
            .filter(|&peer| self.isolated_at(peer).is_some())
            .collect()
    }

    /// Returns whether a peer that has applied `epoch` has committed entries that this node lacks.
    pub(super) fn is_behind_epoch(&self, peer: NodeId, epoch: Epoch) -> bool {
        self.limit(peer).is_some_and(|end| epoch > end.epoch)
    }

    /// Returns whether a Raft message comes from a leader that this node's history cannot have.
    pub(super) fn is_behind_leader(&self, cx: &Context, from: NodeId, message: &Message) -> bool {
        let commit = match &message.body {
            Body::Append { commit, .. } => *commit,
            Body::Snapshot { snapshot, .. } => snapshot.index,
            _ => return false,
        };
        let status = cx.metadata.status();
        let is_stranger = cx.member(from).is_none() && !self.peers.contains(&from);
        // No candidate wins a term without the vote of the sole voter.
        is_stranger
            || message.term > status.term
            || commit > self.limit(from).map_or(status.last, |end| end.index)
    }

    /// Ends the isolation of a peer whose epoch is not [ahead](Self::is_behind_epoch).
    pub(super) fn confirm(&mut self, cx: &Context, peer: NodeId) {
        if self.isolated_at(peer).is_some() {
            let mut record = self.record.clone();
            record.isolated.retain(|(node, _)| *node != peer);
            self.store(cx, record);
        }
    }

    /// Ends all precautions, because the node is not the sole voter. Returns whether that is durable.
    pub(super) fn release(&mut self, cx: &Context) -> bool {
        let mut record = self.record.clone();
        record.isolated.clear();
        self.store(cx, record)
    }

    /// INVARIANT sole-voter-2: records that the histories have diverged, and stops the node. If the
    /// write fails, the next boot finds the same evidence again.
    pub(super) fn stop_diverged(&mut self, cx: &mut Context) {
        let mut record = self.record.clone();
        record.has_diverged = true;
        self.store(cx, record);
        cx.outbox.stop(StopReason::Diverged);
    }

    fn isolated_at(&self, peer: NodeId) -> Option<LogEnd> {
        let mut isolated = self.record.isolated.iter();
        isolated.find_map(|&(node, end)| (node == peer).then_some(end))
    }

    /// Returns the end of the entries that `peer` can have received, unless it receives new ones.
    fn limit(&self, peer: NodeId) -> Option<LogEnd> {
        (self.isolated_at(peer)).or((!self.is_acting).then_some(self.at_boot))
    }

    /// Replaces the record, and returns whether that succeeded.
    ///
    /// ORDER: an isolation ends on the disk first. Otherwise the next boot would take the entries
    /// that the peer has received from this node for another history.
    fn store(&mut self, cx: &Context, record: Record) -> bool {
        if record == self.record {
            return true;
        }
        if let Err(error) = record.write_to(cx) {
            tracing::debug!(%error, "cannot record the sole voter's isolated peers; retrying");
            return false;
        }
        self.record = record;
        true
    }
}

impl Record {
    fn load(system: &Keyspace) -> Result<Option<Self>, OpenError> {
        let damaged = |_| OpenError::DamagedSystemRecord {
            record: KEY.escape_ascii().to_string(),
        };
        let stored = system.get(KEY)?;
        let record = stored.map(|stored| Self::decode(&stored).map_err(damaged));
        record.transpose()
    }

    fn write_to(&self, cx: &Context) -> ringwood_lsm::Result<()> {
        let store = &cx.node.shared.store;
        let mut batch = Batch::new().allow_on_full_disk();
        match self.has_diverged || !self.isolated.is_empty() {
            true => batch.put(store.system().id(), KEY, &self.to_vec())?,
            false => batch.delete(store.system().id(), KEY)?,
        }
        store.db().write(&batch, Durability::Synced).map(drop)
    }
}
