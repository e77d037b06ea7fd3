//! Keeps a node that starts as the only voter of the metadata group from harming a cluster that has
//! moved on without it.
//!
//! A sole voter commits without asking any other node. If its disk was restored from an image and
//! no peer responds to the rollback check, it registers its own boot and starts a second history.
//! It cannot wait for its peers indefinitely, because they cannot restart or be removed without it.
//!
//! Every committed entry is on the disk of a sole voter. The node therefore records where its log
//! ended before it acted alone, and isolates each peer that did not respond. If such a peer later
//! shows a commit beyond that point, or a write that the disk lacked (`baseline`), the histories have
//! diverged. A member that the log does not list proves the same. The node then stops for good,
//! because it may hold writes and namespaces whose ids the cluster has assigned differently.
//!
//! # Invariants
//! - `sole-voter-1`: a node that starts as the sole voter exchanges Raft messages and data with a
//!   peer, and serves its proposals, only after that peer has reported an epoch that the
//!   node's log covered before it first acted without the peer.
//! - `sole-voter-2`: a directory whose history has diverged never rejoins its cluster.
//!
//! # Format
//! Keyspace `system`, key `sole voter`: cluster id u128 | has diverged bool | count u32,
//! (node u64 | index varint | epoch varint) …
//!
//! Key `sole voter baselines`: count u32, `DiskBaseline` …

mod baseline;

use std::sync::Arc;
use std::time::Duration;

use ringwood_control::topology::{NodeState, Topology};
use ringwood_lsm::{Batch, Durability, Keyspace};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{Body, Index, Message};
use ringwood_types::{ClusterId, Epoch, NodeId};
use ringwood_wire::{Encoded, encoded_fields};

use self::baseline::DiskBaseline;
use super::context::Context;
use super::interface::StopReason;
use crate::anti_entropy::streaming::StatusResponse;
use crate::error::OpenError;
use crate::identity::boot_ids::BootIds;
use crate::metadata::Metadata;

const KEY: &[u8] = b"sole voter";
const BASELINES_KEY: &[u8] = b"sole voter baselines";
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
    /// The state of the disk at each epoch at which peers were isolated.
    baselines: Vec<DiskBaseline>,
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
        let stored = load::<Record>(system, KEY)?;
        if stored.is_none() && !metadata.is_sole_voter() {
            return Ok(None);
        }
        let Some(topology) = Metadata::replay(system.clone())? else {
            return Ok(None);
        };
        let (cluster, index) = (topology.cluster(), metadata.status().last);
        let stored = stored.filter(|record| record.cluster == cluster);
        let baselines = load(system, BASELINES_KEY)?.filter(|_| stored.is_some());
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
            baselines: baselines.unwrap_or_default(),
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
    pub(super) fn isolate(
        &mut self,
        cx: &Context,
        boot_ids: &BootIds,
        has_responded: impl Fn(NodeId) -> bool,
    ) -> bool {
        if !self.is_acting {
            let mut record = self.record.clone();
            let silent = (self.peers.iter().copied())
                .filter(|&peer| !has_responded(peer) && self.isolated_at(peer).is_none());
            (record.isolated).extend(silent.map(|peer| (peer, self.at_boot)));
            let epoch = self.at_boot.epoch;
            if self.baselines.iter().all(|one| one.epoch != epoch) {
                self.baselines.push(DiskBaseline::take(cx, boot_ids, epoch));
            }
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

    /// Returns the isolated and the unknown peers to which a status request is due.
    pub(super) fn take_due(&mut self, cx: &Context, now: Time) -> Vec<NodeId> {
        if !self.is_acting || now < self.next_poll {
            return Vec::new();
        }
        self.next_poll = now.after(POLL_INTERVAL);
        let reachable = cx.addresses().into_iter().map(|(peer, _)| peer);
        reachable
            .filter(|&peer| self.isolated_at(peer).is_some() || self.is_unknown(cx, peer))
            .collect()
    }

    /// Returns the id that this disk had when `peer` was isolated.
    pub(super) fn disk_known_to(&self, peer: NodeId) -> Option<u64> {
        self.baseline_for(peer).map(|baseline| baseline.disk)
    }

    /// Returns whether an isolated peer has yet to report its watermark for the id `disk`.
    pub(super) fn awaits_watermark_of(&self, disk: u64) -> bool {
        self.record
            .isolated
            .iter()
            .any(|&(peer, _)| self.disk_known_to(peer) == Some(disk))
    }

    /// Returns whether a peer knows committed entries or acknowledged writes that this node lacks.
    pub(super) fn is_behind_peer(
        &self,
        cx: &Context,
        peer: NodeId,
        response: &StatusResponse,
    ) -> bool {
        let (epoch, members) = &response.active_members;
        // Until the log is applied, a removed node looks like an unknown one.
        let is_applied = cx
            .metadata
            .topology()
            .is_some_and(|one| one.epoch() >= self.at_boot.epoch);
        self.limit(peer).is_some_and(|end| *epoch > end.epoch)
            || (is_applied && self.is_unknown(cx, peer) && members.contains(&peer))
            || self
                .baseline_for(peer)
                .is_some_and(|one| one.is_behind(cx, peer, response))
    }

    /// Returns whether a Raft message comes from a leader that this node's history cannot have.
    pub(super) fn is_behind_leader(&self, cx: &Context, from: NodeId, message: &Message) -> bool {
        let commit = match &message.body {
            Body::Append { commit, .. } => *commit,
            Body::Snapshot { snapshot, .. } => snapshot.index,
            _ => return false,
        };
        let status = cx.metadata.status();
        // No candidate wins a term without the vote of the sole voter.
        self.is_unknown(cx, from)
            || message.term > status.term
            || commit > self.limit(from).map_or(status.last, |end| end.index)
    }

    /// Ends the isolation of a peer that is not [ahead](Self::is_behind_peer).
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

    fn is_unknown(&self, cx: &Context, peer: NodeId) -> bool {
        cx.member(peer).is_none() && !self.peers.contains(&peer)
    }

    fn baseline_for(&self, peer: NodeId) -> Option<&DiskBaseline> {
        let end = self.isolated_at(peer)?;
        self.baselines.iter().find(|one| one.epoch == end.epoch)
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
        if let Err(error) = record.write_to(cx, &self.baselines) {
            tracing::debug!(%error, "cannot record the sole voter's isolated peers; retrying");
            return false;
        }
        self.record = record;
        true
    }
}

impl Record {
    /// Stores the record together with those of `baselines` that it refers to.
    fn write_to(&self, cx: &Context, baselines: &[DiskBaseline]) -> ringwood_lsm::Result<()> {
        let store = &cx.node.shared.store;
        let system = store.system().id();
        let mut batch = Batch::new().allow_on_full_disk();
        if self.has_diverged || !self.isolated.is_empty() {
            let is_needed =
                |one: &&DiskBaseline| self.isolated.iter().any(|(_, end)| end.epoch == one.epoch);
            let needed = Vec::from_iter(baselines.iter().filter(is_needed).cloned());
            batch.put(system, KEY, &self.to_vec())?;
            batch.put(system, BASELINES_KEY, &Encoded::to_vec(&needed))?;
        } else {
            batch.delete(system, KEY)?;
            batch.delete(system, BASELINES_KEY)?;
        }
        store.db().write(&batch, Durability::Synced).map(drop)
    }
}

fn load<T: Encoded>(system: &Keyspace, key: &[u8]) -> Result<Option<T>, OpenError> {
    let damaged = |_| OpenError::DamagedSystemRecord {
        record: key.escape_ascii().to_string(),
    };
    let stored = system.get(key)?;
    stored
        .map(|stored| T::decode(&stored).map_err(damaged))
        .transpose()
}
