//! Reads and writes keys of namespaces in the engine.
//!
//! # Invariants
//! - `store-1` (10): a delete leaves nothing only where no other node can hold anything older: where this one
//!   is the only replica, current or pending.

use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringwood_env::{Counter, UnixMillis};
use ringwood_lsm::{
    Batch, Db, Durability, Found, Iter, Keyspace, ReadOptions, ReadTier, Snapshot, Ticket,
};
use ringwood_protocol::topology::Gone;
use ringwood_types::{Dot, Epoch, Hlc, NamespaceId, PartitionId, Record, Ring, Version};

use crate::error::{NodeError, Outcome};
use crate::namespace::{Namespace, State};

use super::clock_skew::Lead;
use super::entry::Entry;
use super::stored_key::{StoredKey, namespace_range};
use super::versioning::{Mint, Stint};

/// Smaller memtables are not written out at rest: each would leave a small table.
const WORTH_WRITING_LEN: usize = 4 << 20;
/// Memtables are written out so often at most for the sake of room: deletes go on coming.
const MAKE_ROOM_EVERY: Duration = Duration::from_secs(10);

/// In the system keyspace: the last epoch of the whole that was entered, u64 little-endian.
const ENTERED: &[u8] = b"entered";

/// A write to one key, checked and ready to be given a version.
#[derive(Debug)]
pub(crate) struct Write<'a> {
    pub(crate) partition: PartitionId,
    pub(crate) key: &'a [u8],
    pub(crate) change: Change<'a>,
    /// The time of what its client has read of the key.
    pub(crate) context: Hlc,
}

impl Write<'_> {
    /// When what it writes expires.
    pub(crate) fn deadline(&self) -> Option<UnixMillis> {
        match self.change {
            Change::Put { deadline, .. } => deadline,
            Change::Delete => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Change<'a> {
    Put {
        value: &'a [u8],
        content_type: &'a str,
        deadline: Option<UnixMillis>,
    },
    Delete,
}

/// What a delete leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deletes {
    /// Nothing: no other replica, current or pending, can hold anything older.
    Forget,
    /// A tombstone, for those that may.
    LeaveTombstone,
}

/// What a write became.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Written {
    Put {
        version: Version,
        deadline: Option<UnixMillis>,
    },
    Deleted {
        version: Version,
    },
}

/// Reads and writes keys of namespaces.
#[derive(Debug)]
pub(crate) struct PartitionStore {
    pub(super) db: Db,
    pub(super) system: Keyspace,
    pub(super) data: Keyspace,
    ring: Ring,
    pub(super) mint: Mint,
    /// Writes that lost as they arrived.
    pub(crate) discarded: Counter,
    /// Held by whoever takes stock: it reads a whole partition.
    pub(super) stocktaking: Mutex<()>,
    /// When memtables were last written out for the sake of room, on the monotonic clock.
    made_room: Mutex<Option<Duration>>,
}

impl PartitionStore {
    pub(crate) fn new(db: Db, system: Keyspace, data: Keyspace, ring: Ring, mint: Mint) -> Self {
        Self {
            db,
            system,
            data,
            ring,
            mint,
            discarded: Counter::default(),
            stocktaking: Mutex::new(()),
            made_room: Mutex::new(None),
        }
    }

    pub(crate) fn db(&self) -> &Db {
        &self.db
    }

    pub(crate) fn system(&self) -> &Keyspace {
        &self.system
    }

    /// See [`Mint::logged`].
    pub(crate) fn logged(&self, partition: PartitionId) -> Dot {
        self.mint.logged(partition)
    }

    /// See [`Mint::enter`].
    pub(crate) fn enter(&self, partition: PartitionId, stint: Stint) -> Result<(), NodeError> {
        Ok(self.mint.enter(&self.db, partition, stint)?)
    }

    /// These incarnations of a partition are gone, and no others. Durable on return.
    pub(crate) fn retire(&self, partition: PartitionId, gone: &[Gone]) -> Result<(), NodeError> {
        Ok(self.mint.retire(&self.db, partition, gone)?)
    }

    /// Has the log know that an epoch of the whole was entered here, and with it all that lies before: what the
    /// metadata group had committed by then among it. So no start finds an earlier topology than was answered for.
    pub(crate) fn remember_epoch(&self, epoch: Epoch) -> Result<(), NodeError> {
        let mut batch = Batch::new().essential();
        batch.put(self.system.id(), ENTERED, &epoch.get().to_le_bytes())?;
        self.db.write(&batch, Durability::Synced)?;
        Ok(())
    }

    pub(crate) fn hybrid_time(&self, now: UnixMillis) -> Hlc {
        self.mint.time(now)
    }

    pub(crate) fn own_time(&self) -> Hlc {
        self.mint.own_time(self.db.now())
    }

    pub(crate) fn lead(&self) -> &Lead {
        &self.mint.lead
    }

    pub(crate) fn ring(&self) -> &Ring {
        &self.ring
    }

    pub(crate) fn partition(&self, namespace: &Namespace, key: &[u8]) -> PartitionId {
        self.ring.partition(key, namespace.policy().routing)
    }

    pub(crate) fn get(
        &self,
        namespace: &Namespace,
        key: &[u8],
        tier: ReadTier,
    ) -> Result<Option<Entry>, NodeError> {
        let partition = self.partition(namespace, key);
        let stored_key = StoredKey::new(namespace.id(), partition, key);
        let options = ReadOptions {
            tier,
            ..ReadOptions::default()
        };
        let found = self.data.get_with(stored_key.as_ref(), &options)?;
        match found {
            Some(found) => decode(namespace.id(), partition, found),
            None => Ok(None),
        }
    }

    /// As [`PartitionStore::get`] for many keys, from the disk where needed.
    pub(crate) fn multi_get(
        &self,
        namespace: &Namespace,
        keys: &[&[u8]],
    ) -> Vec<Result<Option<Entry>, NodeError>> {
        let partition = |key: &&[u8]| self.partition(namespace, key);
        let partitions: Vec<PartitionId> = keys.iter().map(partition).collect();
        let stored: Vec<StoredKey> = keys
            .iter()
            .zip(&partitions)
            .map(|(key, &partition)| StoredKey::new(namespace.id(), partition, key))
            .collect();
        let stored: Vec<&[u8]> = stored.iter().map(AsRef::as_ref).collect();
        let found = self.data.multi_get(&stored, &ReadOptions::default());
        found
            .into_iter()
            .zip(partitions)
            .map(|(found, partition)| match found? {
                Some(found) => decode(namespace.id(), partition, found),
                None => Ok(None),
            })
            .collect()
    }

    /// Gives writes their versions and queues them, all or none, where this node is the only replica. Answers
    /// in their order.
    ///
    /// A delete takes the key from the engine at once and leaves no tombstone of ours: with one
    /// replica the stable clock is its own clock, which covers every dot it minted (CAUSALITY rule 7). Where
    /// there are others, current or pending, it refuses: [`NodeError::HasReplicas`].
    pub(crate) fn submit(
        &self,
        namespace: &Namespace,
        writes: &[Write<'_>],
        durability: Durability,
        now: UnixMillis,
    ) -> Result<(Ticket, Vec<Written>), NodeError> {
        let mut partitions: Vec<PartitionId> = writes.iter().map(|write| write.partition).collect();
        partitions.sort_unstable();
        partitions.dedup();
        let mut minting = self.mint.lock(&partitions);
        // INVARIANT catalog-2: under the locks.
        namespace.check_alive()?;
        // INVARIANT store-1: under the locks too, which whoever enters another epoch takes.
        if !minting.is_alone() {
            return Err(NodeError::HasReplicas);
        }
        let mut batch = Batch::new();
        let mut written = Vec::with_capacity(writes.len());
        for write in writes {
            let version = minting.version(write.partition, now);
            written.push(self.put_write(namespace, write, version, Deletes::Forget, &mut batch)?);
        }
        let ticket = minting.submit(&self.db, &mut batch, durability)?;
        Ok((ticket, written))
    }

    pub(super) fn put_write(
        &self,
        namespace: &Namespace,
        write: &Write<'_>,
        version: Version,
        deletes: Deletes,
        batch: &mut Batch,
    ) -> Result<Written, NodeError> {
        let key = StoredKey::new(namespace.id(), write.partition, write.key);
        match write.change {
            Change::Put {
                value,
                content_type,
                deadline,
            } => {
                let record = Record {
                    version,
                    content_type,
                    value,
                };
                let head = record.head();
                let parts = [&head[..], content_type.as_bytes(), value];
                batch.put_parts(self.data.id(), key.as_ref(), &parts, deadline)?;
                let len: usize = parts.iter().map(|part| part.len()).sum();
                namespace.count_bytes(key.as_ref().len() + len);
                Ok(Written::Put { version, deadline })
            }
            Change::Delete => {
                match deletes {
                    Deletes::Forget => batch.delete(self.data.id(), key.as_ref())?,
                    Deletes::LeaveTombstone => {
                        let tombstone = Record::tombstone(version);
                        batch.put(self.data.id(), key.as_ref(), &tombstone)?;
                    }
                }
                namespace.count_bytes(key.as_ref().len());
                Ok(Written::Deleted { version })
            }
        }
    }

    /// Removes all keys of a namespace together with `batch`, durable on return. New writers are
    /// kept away from when the batch is queued, while no writer is about to queue one.
    pub(crate) fn drop_namespace(
        &self,
        namespace: &Namespace,
        batch: &mut Batch,
    ) -> Result<(), NodeError> {
        let range = namespace_range(namespace.id());
        batch.delete_range(self.data.id(), &range.start, &range.end)?;
        let partitions: Vec<PartitionId> = self.ring.partitions().iter().collect();
        let mut minting = self.mint.lock(&partitions);
        let ticket = minting.submit(&self.db, batch, Durability::Synced)?;
        namespace.life.set(State::Dropped);
        drop(minting);
        ticket.wait().map(drop).map_err(|error| {
            let error = NodeError::from(error);
            // INVARIANT catalog-3.
            if error.outcome() == Outcome::Unknown {
                namespace.life.set(State::InDoubt);
                let name = namespace.name();
                tracing::error!(namespace = name, %error, "whether it is dropped shows at the next start");
            } else {
                namespace.life.set(State::Alive);
            }
            error
        })
    }

    /// Writes memtables out that hold much.
    pub(crate) fn write_out(&self) {
        let keyspaces = self.db.statistics().keyspaces;
        let held: usize = keyspaces.iter().map(|one| one.memtable_bytes).sum();
        if held < WORTH_WRITING_LEN {
            return;
        }
        match self.db.flush() {
            Ok(()) => tracing::debug!(bytes = held, "nothing is written: memtables are in tables"),
            Err(error) => tracing::warn!(%error, "cannot write memtables out"),
        }
    }

    /// Brings the tallies of namespaces up to date.
    pub(crate) fn measure(&self, namespaces: &[Arc<Namespace>]) {
        // ORDER: a flush that ends from here on is seen the next time.
        let flushes = self.db.statistics().flushes;
        for namespace in namespaces {
            let Range { start, end } = namespace_range(namespace.id());
            match self.data.approximate_len(&start, &end) {
                Ok(bytes) => namespace.bytes.measure(bytes, flushes),
                Err(error) => {
                    let name = namespace.name();
                    tracing::warn!(namespace = name, %error, "cannot measure a namespace");
                }
            }
        }
    }

    /// Writes memtables out where that leads to room: for one of these namespaces that is full, or after a namespace or a
    /// partition was dropped. `now` is monotonic.
    pub(crate) fn write_out_for_room(&self, namespaces: &[Arc<Namespace>], now: Duration) {
        // What deletes have made of puts that are in memory shows in tables only.
        let is_held_up = |one: &Arc<Namespace>| {
            let limit = one.policy().bytes_max;
            limit.is_some_and(|limit| one.bytes.is_guessed() && one.bytes.bytes() >= limit)
        };
        let made_room = self.made_room.lock();
        let mut made_room = made_room.unwrap_or_else(PoisonError::into_inner);
        let is_due = made_room.is_none_or(|last| now >= last + MAKE_ROOM_EVERY);
        if is_due && (namespaces.iter().any(is_held_up) || self.data.has_unflushed_range_deletes())
        {
            *made_room = Some(now);
            if let Err(error) = self.db.flush() {
                tracing::warn!(%error, "cannot write memtables out");
            }
        }
    }

    /// Merges the tables of a namespace, and gives whether that was done. Takes as long as writing it anew does.
    pub(crate) fn compact(&self, namespace: &Namespace) -> bool {
        let Range { start, end } = namespace_range(namespace.id());
        let name = namespace.name();
        let merged = self.data.compact_range(&start, &end);
        match &merged {
            Ok(()) => tracing::info!(
                namespace = name,
                "merged, as it was full of replaced values"
            ),
            Err(error) => tracing::warn!(namespace = name, %error, "cannot merge a namespace"),
        }
        merged.is_ok()
    }

    /// An iterator over stored keys of a namespace.
    pub(crate) fn iter(
        &self,
        namespace: NamespaceId,
        snapshot: &Snapshot,
        show_expired: bool,
    ) -> Result<Iter, NodeError> {
        let Range { start, end } = namespace_range(namespace);
        let options = ReadOptions {
            snapshot: Some(snapshot),
            show_expired,
            ..ReadOptions::default()
        };
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        Ok(self.data.range(range, &options)?)
    }

    /// The value of a stored key at the time of `snapshot`.
    pub(crate) fn get_at(
        &self,
        stored_key: &StoredKey,
        snapshot: &Snapshot,
        show_expired: bool,
    ) -> Result<Option<Found>, NodeError> {
        let options = ReadOptions {
            snapshot: Some(snapshot),
            show_expired,
            ..ReadOptions::default()
        };
        Ok(self.data.get_with(stored_key.as_ref(), &options)?)
    }
}

fn decode(
    namespace: NamespaceId,
    partition: PartitionId,
    found: Found,
) -> Result<Option<Entry>, NodeError> {
    Entry::decode((namespace, partition), found.value, found.deadline)
        .map_err(|cause| NodeError::DamagedRecord { partition, cause })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::storage::Stint;
    use crate::{DEFAULT_NAMESPACE, NodeConfig};

    fn delete(node: &Node, partition: PartitionId) -> Result<(), NodeError> {
        let namespace = node.namespace(DEFAULT_NAMESPACE).unwrap();
        let write = Write {
            partition,
            key: b"key",
            change: Change::Delete,
            context: Hlc::ZERO,
        };
        let store = &node.shared.store;
        let (ticket, _) = store.submit(&namespace, &[write], Durability::Synced, node.now())?;
        ticket.wait().unwrap();
        Ok(())
    }

    /// Whoever looked at an earlier view leaves no delete without a tombstone.
    #[test]
    fn nothing_is_written_alone_once_others_are_replicas() {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::open(NodeConfig::new(directory.path())).unwrap();
        let partition = PartitionId::new(3);
        delete(&node, partition).unwrap();
        let enter = |epoch, is_alone| {
            let stint = Stint {
                epoch: Epoch::new(epoch),
                incarnation: Some(node.identity().incarnation),
                is_whole: true,
                is_alone,
            };
            node.shared.store.enter(partition, stint).unwrap();
        };
        enter(2, false);
        assert!(matches!(
            delete(&node, partition),
            Err(NodeError::HasReplicas)
        ));
        delete(&node, PartitionId::new(4)).unwrap();
        enter(3, true);
        delete(&node, partition).unwrap();
    }

    /// Which partitions others hold is only known again once it was told.
    #[test]
    fn a_node_that_had_others_is_not_alone_when_it_is_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Node::open(NodeConfig::new(directory.path())).unwrap();
        let (node, partition) = (open(), PartitionId::new(3));
        node.shared.store.share(&[partition]).unwrap();
        node.close().unwrap();
        assert!(matches!(
            delete(&open(), partition),
            Err(NodeError::HasReplicas)
        ));
    }
}
