//! The source side of anti-entropy: a partition's status, and ordered scans of its stored versions.
//!
//! A source sends its clocks with each page of a partition (`docs/internals/causality.md`, rules 8 and 9).
//! The destination relies on those clocks, so the source syncs them before it reads the page. The
//! messages are in `anti_entropy::streaming`, and the destination side is in `import`.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `page-1` (9): every version covered by the clock that accompanies a page is durable, and was
//!   visible here before the page was read.

mod changes;
mod consumers;

pub(crate) use changes::{ScanKind, Step};
pub(crate) use consumers::{ChangeMark, ChangeRange, MarkRefusal, PAUSE_LEN};

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use ringwood_lsm::{Batch, Durability, Iter, ReadOptions, Snapshot, Ticket};
use ringwood_types::{Hlc, NamespaceId, PartitionId};

use super::partition_store::PartitionStore;
use super::seen_clock::KnownClocks;
use super::stored_key::{PREFIX_LEN, StoredKey};
use super::stream_session::PartitionKey;
use super::versioning::{PartitionGuard, ReplicaState};
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;

/// A system key that is never written. Deleting it changes nothing.
const NEVER_SET: &[u8] = b"never set";

/// A range of engine keys.
type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A snapshot of a replica's state and clocks for one partition.
#[derive(Debug)]
pub(crate) struct PartitionStatus {
    pub(crate) replica: ReplicaState,
    pub(crate) known: KnownClocks,
    /// Every version that the replica assigns later has a higher timestamp.
    pub(crate) hybrid: Hlc,
    /// Whether the seen-clock covers restored rows that are not visible yet.
    pub(crate) has_staged_dots: bool,
}

impl PartitionStatus {
    fn now(guard: &mut PartitionGuard<'_>, partition: PartitionId) -> Self {
        Self {
            replica: guard.replica_state(partition),
            known: guard.seen(partition).known().clone(),
            hybrid: guard.time(),
            has_staged_dots: guard
                .seen(partition)
                .load()
                .is_some_and(|load| load.is_origin),
        }
    }
}

impl PartitionStore {
    /// Returns the latest version timestamp that this node has assigned or observed.
    pub(crate) fn latest_time(&self) -> Hlc {
        self.allocator.time(0)
    }

    /// Returns this node's replica state for a partition.
    pub(crate) fn replica_state(&self, partition: PartitionId) -> ReplicaState {
        self.allocator.lock(&[partition]).replica_state(partition)
    }

    /// Records that these partitions gain other replicas.
    ///
    /// On return, all earlier sole-replica writes are visible. That is required before replicated
    /// writes are compared with stored data, because sole-replica writes are not tracked as in
    /// flight (`seen-2`).
    pub(crate) fn mark_shared(&self, partitions: &[PartitionId]) -> Result<(), NodeError> {
        Ok(self.allocator.lock(partitions).mark_shared(&self.db)?)
    }

    /// Returns the current status of a partition, which may not be durable yet.
    pub(crate) fn status(&self, partition: PartitionId) -> PartitionStatus {
        PartitionStatus::now(&mut self.allocator.lock(&[partition]), partition)
    }

    /// Returns the status of a partition and queues a sync. When the ticket completes, the status
    /// and all versions that it covers are visible and durable.
    pub(crate) fn sync_status(
        &self,
        partition: PartitionId,
    ) -> Result<(PartitionStatus, Ticket), NodeError> {
        let mut guard = self.allocator.lock(&[partition]);
        let told = PartitionStatus::now(&mut guard, partition);
        guard.persist_time();
        let mut batch = self.barrier()?;
        if !is_planted(Plant::SaidUnwritten) {
            told.known.write(&self.system, partition, &mut batch)?;
        }
        // INVARIANT page-1: this record follows every write queued so far.
        let ticket = guard.submit(&self.db, &mut batch, Durability::Synced)?;
        Ok((told, ticket))
    }

    /// Waits until every write that holds a partition lock, or has held one, is visible and durable.
    pub(crate) fn await_writes(&self) -> Result<(), NodeError> {
        for partition in self.ring().partitions().iter() {
            drop(self.allocator.lock(&[partition]));
        }
        let ticket = self.db.submit(&self.barrier()?, Durability::Synced)?;
        self.db.wait_for(ticket)?;
        Ok(())
    }

    /// Returns a batch that changes nothing. Once it is synced, all earlier writes are visible.
    pub(super) fn barrier(&self) -> Result<Batch, NodeError> {
        let mut batch = Batch::new();
        // The engine accepts a batch with a delete even on a full disk, so a full node can still be
        // a source.
        batch.delete(self.system.id(), NEVER_SET)?;
        Ok(batch)
    }

    /// Estimates the bytes of a partition in SSTables after the key `after`. Blocks on disk I/O.
    pub(crate) fn size_after(
        &self,
        namespaces: &[Arc<Namespace>],
        partition: PartitionId,
        after: Option<&PartitionKey>,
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

    /// Visits the records of a partition in `snapshot`, starting after `after`, until `visit`
    /// breaks. Includes tombstones and expired versions. `namespaces` must be sorted by id.
    pub(crate) fn walk<E: From<NodeError>>(
        &self,
        namespaces: &[Arc<Namespace>],
        partition: PartitionId,
        after: Option<&PartitionKey>,
        snapshot: &Snapshot,
        visit: impl FnMut(&Arc<Namespace>, &Iter) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let options = scan_options(snapshot);
        let mut open = |bounds: KeyBounds<'_>| self.data.range(bounds, &options);
        Self::walk_with(namespaces, partition, after, &mut open, visit)
    }

    /// Like [`Self::walk`], with the iterator that `open` returns for each namespace.
    fn walk_with<E: From<NodeError>>(
        namespaces: &[Arc<Namespace>],
        partition: PartitionId,
        after: Option<&PartitionKey>,
        open: &mut dyn FnMut(KeyBounds<'_>) -> ringwood_lsm::Result<Iter>,
        mut visit: impl FnMut(&Arc<Namespace>, &Iter) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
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
            let mut iter = open(range).map_err(NodeError::from)?;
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

/// Returns the options of a background scan, which also sees expired versions.
pub(super) fn scan_options(snapshot: &Snapshot) -> ReadOptions<'_> {
    ReadOptions {
        snapshot: Some(snapshot),
        fill_cache: false,
        show_expired: true,
        ..ReadOptions::default()
    }
}

/// Returns the start and the exclusive end of a partition's engine keys in one namespace.
pub(crate) fn partition_range(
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
