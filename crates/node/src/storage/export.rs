//! Whole partitions, as their replicas read them to others, a page at a time (CAUSALITY rules 8 and 9).
//!
//! # Invariants
//! - `page-1` (9): whatever the clock covers that comes with a page was visible here before the page was read,
//!   and is durable.
//!
//! *Not here*: who may ask, what travels; what is made of it there (`compare`).

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use ringwood_lsm::{Batch, Durability, Iter, ReadOptions, Snapshot, Ticket};
use ringwood_types::{Hlc, NamespaceId, PartitionId};

use super::partition_store::PartitionStore;
use super::seen_clock::Known;
use super::stored_key::{PREFIX_LEN, StoredKey};
use super::stream_session::KeyAt;
use super::versioning::{Minting, Stint};
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;

/// A key of the system keyspace, for batches that are to change nothing.
const NEVER_SET: &[u8] = b"never set";

/// What a replica says of itself, before a page of it is read.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) stint: Stint,
    pub(crate) known: Known,
    /// Whatever it mints later is later than this time.
    pub(crate) hybrid: Hlc,
}

impl Told {
    fn now(minting: &mut Minting<'_>, partition: PartitionId) -> Self {
        Self {
            stint: minting.stint(partition),
            known: minting.seen(partition).known().clone(),
            hybrid: minting.time(),
        }
    }
}

impl PartitionStore {
    /// The latest time of versions that this node knows of.
    pub(crate) fn latest_time(&self) -> Hlc {
        self.mint.time(0)
    }

    /// What this node is to a partition.
    pub(crate) fn stint(&self, partition: PartitionId) -> Stint {
        self.mint.lock(&[partition]).stint(partition)
    }

    /// Other nodes become replicas of these partitions too. Nothing of theirs is compared with what is there before
    /// everything that was written alone is visible: such writes are not noted as under way (`seen-2`).
    pub(crate) fn share(&self, partitions: &[PartitionId]) -> Result<(), NodeError> {
        Ok(self.mint.lock(partitions).share(&self.db)?)
    }

    /// What this node is to a partition, and knows of it by now.
    pub(crate) fn told(&self, partition: PartitionId) -> Told {
        Told::now(&mut self.mint.lock(&[partition]), partition)
    }

    /// As [`PartitionStore::told`]. When the ticket completes all of it is visible, and durable.
    pub(crate) fn say(&self, partition: PartitionId) -> Result<(Told, Ticket), NodeError> {
        let mut minting = self.mint.lock(&[partition]);
        let told = Told::now(&mut minting, partition);
        minting.promise();
        let mut batch = Batch::new();
        // With a delete it is taken on a full disk too: what is there can be read to others.
        batch.delete(self.system.id(), NEVER_SET)?;
        if !is_planted(Plant::SaidUnwritten) {
            told.known.write(&self.system, partition, &mut batch)?;
        }
        // INVARIANT page-1: it goes behind everything that was queued by now.
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        Ok((told, ticket))
    }

    /// Bytes that tables have of a partition behind `after`, roughly. Waits for the disk.
    pub(crate) fn len_behind(
        &self,
        namespaces: &[Arc<Namespace>],
        partition: PartitionId,
        after: Option<&KeyAt>,
    ) -> Result<u64, NodeError> {
        let mut len = 0;
        for id in namespaces.iter().map(|one| one.id()) {
            let key: &[u8] = match after {
                Some(after) if after.namespace > id => continue,
                Some(after) if after.namespace == id => &after.key,
                _ => &[],
            };
            let (start, (_, end)) = (
                StoredKey::new(id, partition, key),
                partition_range(id, partition),
            );
            len += self.data.approximate_len(start.as_ref(), &end)?;
        }
        Ok(len)
    }

    /// Goes through what `snapshot` has of a partition behind `after`, tombstones and what has expired too,
    /// until `visit` has enough. `namespaces` are sorted.
    pub(crate) fn walk<E: From<NodeError>>(
        &self,
        namespaces: &[Arc<Namespace>],
        partition: PartitionId,
        after: Option<&KeyAt>,
        snapshot: &Snapshot,
        mut visit: impl FnMut(&Arc<Namespace>, &Iter) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let options = ReadOptions {
            snapshot: Some(snapshot),
            fill_cache: false,
            show_expired: true,
            ..ReadOptions::default()
        };
        let behind = after.map_or(NamespaceId::new(0), |after| after.namespace);
        for namespace in namespaces.iter().filter(|one| one.id() >= behind) {
            let id = namespace.id();
            let (first, end) = partition_range(id, partition);
            let after = after.filter(|after| after.namespace == id);
            let after = after.map(|after| StoredKey::new(id, partition, &after.key));
            let start = match &after {
                Some(after) => Bound::Excluded(after.as_ref()),
                None => Bound::Included(&first[..]),
            };
            let range = (start, Bound::Excluded(&end[..]));
            let mut iter = self.data.range(range, &options).map_err(NodeError::from)?;
            iter.seek_to_first().map_err(NodeError::from)?;
            while iter.valid() {
                if visit(namespace, &iter)?.is_break() {
                    return Ok(());
                }
                iter.next().map_err(NodeError::from)?;
            }
        }
        Ok(())
    }
}

/// Where the keys of a partition lie in a namespace; the end is excluded.
pub(super) fn partition_range(
    namespace: NamespaceId,
    partition: PartitionId,
) -> ([u8; PREFIX_LEN], [u8; PREFIX_LEN]) {
    let prefix = u64::from(namespace.get()) << 16 | u64::from(partition.get());
    let key = |prefix: u64| {
        let [_, _, key @ ..] = prefix.to_be_bytes();
        key
    };
    (key(prefix), key(prefix + 1)) // never overflows: ids end at NamespaceId::MAX
}
