//! The cuts that the tasks of one backup share, so that several nodes copy one strong namespace.
//!
//! The job's leader takes one cut of each namespace with several shards, and stores it in the ledger.
//! Each shard belongs to one partition of the backup, and the pinned shards of a partition are its
//! [`Share`]. A cut names its shards, so a later split changes nothing: the retired parent still serves
//! its snapshot.
//!
//! If a snapshot is lost, the leader takes a new cut, and the namespace's partitions are uploaded again.
//! The target then holds part indexes of both cuts. Each records the [`ShareId`] that it was read from,
//! and the manifest lists only those that match the final cuts (`backup-4`).

use std::collections::{BTreeMap, BTreeSet};

use ringwood_strong::model::{Revision, ShardId};
use ringwood_types::PartitionId;
use ringwood_wire::{Encoded, Reader, Writer};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The snapshot of one shard in a cut. It is stored as `[shard, revision]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin(u16, u64);

impl Pin {
    pub(crate) const fn new(shard: ShardId, revision: Revision) -> Self {
        Self(shard.get(), revision.get())
    }

    pub(crate) const fn shard(self) -> ShardId {
        ShardId::new(self.0)
    }

    pub(crate) const fn revision(self) -> Revision {
        Revision::new(self.1)
    }
}

/// The shared cuts of a backup, by namespace id. The task that uploads any other strong namespace takes
/// its own cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cuts(pub(crate) BTreeMap<u32, Vec<Pin>>);

impl Cuts {
    /// Returns whether no cut is shared.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ids of all shares.
    pub(crate) fn share_ids(&self, partitions: u32) -> ShareIds {
        let shares = self.shares(partitions).into_iter();
        ShareIds(
            shares
                .map(|(partition, share)| (partition, share.id()))
                .collect(),
        )
    }

    /// Divides the shards among the `partitions` of the backup.
    pub(crate) fn shares(&self, partitions: u32) -> BTreeMap<PartitionId, Share> {
        let mut shares = BTreeMap::<_, Share>::new();
        for (&namespace, pins) in &self.0 {
            // Without an entry, this partition would upload the whole namespace. Shard 0 may have split.
            let first = partition_of(namespace, ShardId::default(), partitions);
            shares
                .entry(first)
                .or_default()
                .0
                .insert(namespace, Vec::new());
            for &pin in pins {
                let share = shares.entry(partition_of(namespace, pin.shard(), partitions));
                share.or_default().0.entry(namespace).or_default().push(pin);
            }
        }
        shares
    }
}

/// The pinned shards that one partition of a backup holds, by namespace id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Share(BTreeMap<u32, Vec<Pin>>);

impl Share {
    /// The share of a partition that no shared cut concerns.
    pub const EMPTY: &Self = &Self(BTreeMap::new());

    /// Returns the hash of the share.
    #[must_use]
    pub fn id(&self) -> ShareId {
        if self.0.is_empty() {
            return ShareId::default();
        }
        let json = serde_json::to_vec(&self.0).expect("numbers always serialize");
        ShareId(xxh3_64(&json).max(1))
    }

    /// Returns the shards to upload, or `None` if the share does not concern the namespace.
    pub(crate) fn pins(&self, namespace: u32) -> Option<&[Pin]> {
        self.0.get(&namespace).map(Vec::as_slice)
    }
}

/// Identifies a [`Share`]. The default is the id of the empty share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShareId(u64);

impl ShareId {
    /// Returns whether this is the id of the empty share.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

impl Encoded for ShareId {
    fn write(&self, to: &mut Writer) {
        to.u64(self.0);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u64().map(Self)
    }
}

/// The id of each partition's share.
#[derive(Debug)]
pub(crate) struct ShareIds(BTreeMap<PartitionId, ShareId>);

impl ShareIds {
    pub(crate) fn of(&self, partition: PartitionId) -> ShareId {
        self.0.get(&partition).copied().unwrap_or_default()
    }

    /// Returns the partitions whose shares are not empty.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.0.keys().copied()
    }

    /// Returns the partitions that have another share in `other`.
    pub(crate) fn differences(&self, other: &Self) -> BTreeSet<PartitionId> {
        let all = self.partitions().chain(other.partitions());
        all.filter(|&one| self.of(one) != other.of(one)).collect()
    }
}

/// Returns the partition of a backup that holds a shard. It does not change while the shard exists, so
/// backups stay incremental. Without a shared cut, the partition of shard 0 holds the whole namespace.
pub(crate) fn partition_of(namespace: u32, shard: ShardId, partitions: u32) -> PartitionId {
    let number = namespace.wrapping_add(shard.get().into()) % partitions.max(1);
    PartitionId::new(u16::try_from(number).unwrap_or_default())
}
