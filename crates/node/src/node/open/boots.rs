//! The history of a data directory's boots, which shows that a moment of the past was undone.
//!
//! A node that starts from an older copy of its directory assigns revisions and version ids again. A cursor of the
//! change feed from the lost history soon looks valid, and would skip changes. Peers detect one stale disk, but
//! nothing on a standalone node does, or in a cluster whose directories were all set back.
//!
//! Each boot therefore draws an id, and records where the previous boot has ended on this disk. A [`BootPoint`]
//! names a boot and a change that was durable in it. A copy from before that point lacks the boot, or ends it
//! earlier, however many writes follow. A restart, a crash and a move of the whole directory keep every point.
//!
//! A [`DataOrigin`] covers the losses that an operator has accepted, which leave the disks as they are.
//!
//! # Format
//! ```text
//! register "boots"  list of (boot id | last change on this disk), oldest first; the last boot has no end yet
//! BootRequest       BootPoint: node | disk id | boot id | change
//! BootReport        flag
//! ```

use ringwood_protocol::quorum::RegionId;
use ringwood_types::{ClusterId, NodeId};
use ringwood_wire::{Encoded, Kind, RpcRequest, encoded_fields};

use super::super::Node;
use super::super::registers::LAST_OFFLINE_LOSS;
use crate::error::NodeError;

const REGISTER: &str = "boots";
/// The register whose writes advance the sequence number of a node that stores only a part of the data.
const TICK_REGISTER: &str = "boot tick";
/// The number of boots that a directory remembers. A point of an earlier boot counts as undone.
const BOOTS_MAX: usize = 1024;

/// A moment in the history of one data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootPoint {
    /// The node of the directory.
    pub node: NodeId,
    /// The id under which peers track the disk, or 0 on a standalone node.
    disk: u64,
    boot: u64,
    /// The last change that was durable.
    change: u64,
}

encoded_fields!(BootPoint {
    node,
    disk,
    boot,
    change
});

impl RpcRequest for BootPoint {
    /// The result of [`Node::has_undone`].
    type Answer = bool;
    const KIND: Kind = Kind::BootRequest;
    const ANSWER: Kind = Kind::BootReport;
}

/// Identifies the data of a cluster between two events that can lose acknowledged writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataOrigin {
    /// `None` on a standalone node. A recovery gives the cluster a new id.
    cluster: Option<ClusterId>,
    /// The count of accepted losses, or on a standalone node the id of its last offline repair.
    losses: u64,
    /// The removal of a region loses its unshipped writes.
    regions: Vec<RegionId>,
}

encoded_fields!(DataOrigin {
    cluster,
    losses,
    regions
});

impl DataOrigin {
    /// Returns whether every write that was acknowledged under `earlier` is known to have survived.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        let has_lost = match self.cluster {
            // This node's view may be older than that of the node that has recorded `earlier`.
            Some(_) => self.losses > earlier.losses,
            None => self.losses != earlier.losses,
        };
        self.cluster == earlier.cluster
            && !has_lost
            && earlier.regions.iter().all(|one| self.regions.contains(one))
    }

    /// Returns whether a recovery has replaced the cluster of `earlier` with this one.
    #[must_use]
    pub fn is_recovery_of(&self, earlier: &Self) -> bool {
        earlier.cluster.is_some() && self.cluster != earlier.cluster
    }
}

/// The boots that a running node knows.
#[derive(Debug)]
pub(in super::super) struct Boots {
    /// The ids with their last changes. The present boot is last.
    ends: Vec<(u64, u64)>,
    /// A hash of the id of the last offline repair, or 0.
    last_repair: u64,
}

impl Node {
    /// Durably records the start of a boot. Call it once, before the node serves. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a read. A failed write is only logged, because a node must start on a full disk.
    pub fn record_boot(&self) -> Result<(), NodeError> {
        let stored = self.local_register(REGISTER)?;
        let ends = stored.and_then(|bytes| Vec::<(u64, u64)>::decode(&bytes).ok());
        let mut ends = ends.unwrap_or_default();
        if let Some((_, end)) = ends.last_mut() {
            *end = self.engine().open_report().last_change.get();
        }
        ends.push((self.shared.random.next_u64(), u64::MAX));
        ends.drain(..ends.len().saturating_sub(BOOTS_MAX));
        if let Err(error) = self.set_local_register(REGISTER, &ends.to_vec()) {
            tracing::warn!(%error, "cannot record this start; the next one resets the change feed");
        }
        let repair = self.local_register(LAST_OFFLINE_LOSS)?;
        let last_repair = repair.map_or(0, |id| xxhash_rust::xxh3::xxh3_64(&id));
        let is_first = self.shared.boots.set(Boots { ends, last_repair }).is_ok();
        debug_assert!(is_first, "a node records one boot");
        Ok(())
    }

    /// Returns the present moment of this directory, or `None` before [`Self::record_boot`].
    #[must_use]
    pub fn boot_point(&self) -> Option<BootPoint> {
        let &(boot, _) = self.shared.boots.get()?.ends.last()?;
        let change = self.engine().synced().get();
        Some(BootPoint {
            node: self.identity().node,
            disk: self.shared.disk_marks.own(change).disk,
            boot,
            change,
        })
    }

    /// Returns whether writes can pass this node by, so that its [`BootPoint`] does not advance with them.
    #[must_use]
    pub fn misses_some_writes(&self) -> bool {
        let partitions = self.identity().ring.partitions().get() as usize;
        let view = self.view();
        view.is_some_and(|view| view.partitions_of(self.identity().node).count() < partitions)
    }

    /// Makes the next [`BootPoint`] later than every copy that exists of this directory. Blocks on disk I/O.
    ///
    /// # Errors
    /// The errors of a synced write.
    pub fn advance_boot_point(&self) -> Result<(), NodeError> {
        self.set_local_register(TICK_REGISTER, b"")
    }

    /// Returns whether this directory was set back to before `point`, and no peer has noticed that.
    #[must_use]
    pub fn has_undone(&self, point: &BootPoint) -> bool {
        // A disk that the cluster has found stale gets a new id, and its data from the other replicas.
        let is_rebuilt = point.disk != 0 && point.disk != self.shared.disk_marks.own(0).disk;
        let has_point = |&(boot, end): &(u64, u64)| boot == point.boot && point.change <= end;
        let boots = self.shared.boots.get();
        !is_rebuilt && boots.is_some_and(|boots| !boots.ends.iter().rev().any(has_point))
    }

    /// Returns the present origin of the data.
    ///
    /// # Errors
    /// [`NodeError::NoView`] if this member has not received the topology yet.
    pub fn data_origin(&self) -> Result<DataOrigin, NodeError> {
        if self.is_standalone() {
            return Ok(DataOrigin {
                cluster: None,
                losses: self.shared.boots.get().map_or(0, |boots| boots.last_repair),
                regions: Vec::new(),
            });
        }
        let view = self.view().ok_or(NodeError::NoView)?;
        let (cluster, losses) = view.data_history();
        Ok(DataOrigin {
            cluster: Some(cluster),
            losses,
            regions: view.regions().with_replicas().map(|one| one.id).collect(),
        })
    }
}
