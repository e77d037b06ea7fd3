//! Forgets tombstones, and what has expired, when every replica has seen them (CAUSALITY rules 7, 15 and 16); and
//! whole partitions, when this node is no replica any more (rule 13).
//!
//! # Invariants
//! - `purge-1` (10, 11): nothing is forgotten that a replica may lack, as of the epoch in which it is forgotten; and
//!   the purged clock has it in the record that forgets it.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, Iter, ReadOptions};
use ringwood_types::{Clock, Epoch, Hlc, Object, PartitionId, RecordHead, Version};

use super::export::partition_range;
use super::increment_ids::counted_range;
use super::partition_store::PartitionStore;
use super::stored_key::{PREFIX_LEN, StoredKey};
use super::stream_session::KeyAt;
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::namespace::Namespace;

/// Keys that are forgotten in one record: whoever writes to the partition waits so long.
const KEYS_AT_ONCE: usize = 256;
/// A span ends at so many bytes: others wait for the disk too.
const SPAN_LEN: u64 = 1 << 20;

/// What may be forgotten of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stable {
    /// The epoch of the partition whose replicas have said so.
    pub epoch: Epoch,
    /// What all of them have seen.
    pub seen: Clock,
    /// Up to this time they have seen every version.
    pub horizon: Hlc,
    /// What they had seen before all that is stable by now was minted: deletes of counters wait for that.
    pub settled: Clock,
}

/// What came of looking through a span of a partition for what may be forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Keys that were forgotten.
    pub keys: u64,
    /// Bytes that were read.
    pub len: u64,
    /// Behind what it goes on. `None`: it is over.
    pub up_to: Option<KeyAt>,
}

impl PartitionStore {
    /// Forgets what `stable` allows, in a span behind `after`. Waits for the disk.
    pub(crate) fn purge(
        &self,
        partition: PartitionId,
        namespaces: &[Arc<Namespace>],
        stable: &Stable,
        after: Option<&KeyAt>,
        now: UnixMillis,
    ) -> Result<Purged, NodeError> {
        let snapshot = self.db.snapshot();
        let (mut dead, mut purged) = (Vec::new(), Purged::default());
        let visit = |namespace: &Arc<Namespace>, iter: &Iter| -> Result<_, NodeError> {
            let goes = match Object::is_stored(iter.value()) {
                true => {
                    let stored = Bytes::from_owner(iter.pin_value());
                    let object = decode(partition, &stored)?;
                    object.siblings().iter().any(|one| one.is_dead(now))
                }
                false => self
                    .is_dead(partition, iter.value(), iter.deadline(), now)?
                    .is_some(),
            };
            let key = &iter.key()[PREFIX_LEN..];
            if goes {
                dead.push(StoredKey::new(namespace.id(), partition, key));
            }
            if dead.len() == KEYS_AT_ONCE {
                purged.keys +=
                    self.purge_keys(partition, std::mem::take(&mut dead), stable, now)?;
            }
            purged.len += (iter.key().len() + iter.value().len()) as u64;
            if purged.len < SPAN_LEN {
                return Ok(ControlFlow::Continue(()));
            }
            // In another epoch nothing more would be forgotten.
            purged.up_to = (self.stint(partition).epoch == stable.epoch).then(|| KeyAt {
                namespace: namespace.id(),
                key: Bytes::copy_from_slice(key),
            });
            Ok(ControlFlow::Break(()))
        };
        self.walk(namespaces, partition, after, &snapshot, visit)?;
        purged.keys += self.purge_keys(partition, dead, stable, now)?;
        Ok(purged)
    }

    /// Lets go of all that is held of a partition, where this node is no replica of it. Durable on return. Gives
    /// whether that is so.
    pub(crate) fn let_go(
        &self,
        partition: PartitionId,
        namespaces: &[Arc<Namespace>],
    ) -> Result<bool, NodeError> {
        let mut minting = self.mint.lock(&[partition]);
        if !minting.is_over(partition) {
            return Ok(false);
        }
        let mut is_empty = true;
        // What cannot be read goes too.
        let read = self.walk(namespaces, partition, None, &self.db.snapshot(), |_, _| {
            is_empty = false;
            Ok::<_, NodeError>(ControlFlow::Break(()))
        });
        let known = minting.seen(partition).known();
        if read.is_ok() && is_empty && known.emptied() == *known {
            return Ok(true); // every start asks again
        }
        let mut batch = Batch::new().essential();
        for namespace in namespaces {
            let (start, end) = partition_range(namespace.id(), partition);
            batch.delete_range(self.data.id(), &start, &end)?;
        }
        // A count that only this node had goes with the rest: when it comes again, it is not done yet.
        let (start, end) = counted_range(partition);
        batch.delete_range(self.system.id(), &start, &end)?;
        let seen = minting.seen(partition);
        // Nothing is held, so nothing was seen: whoever joins again needs all of it.
        let known = seen.known().emptied();
        known.write(&self.system, partition, &mut batch)?;
        seen.know(known);
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        drop(minting);
        self.db.finish(ticket)?;
        Ok(true)
    }

    fn purge_keys(
        &self,
        partition: PartitionId,
        keys: Vec<StoredKey>,
        stable: &Stable,
        now: UnixMillis,
    ) -> Result<u64, NodeError> {
        let mut minting = self.mint.lock(&[partition]);
        // INVARIANT purge-1: whoever has joined since may lack anything.
        if minting.stint(partition).epoch != stable.epoch {
            sometimes!(PurgeOutdated);
            return Ok(0);
        }
        let seen = minting.seen(partition);
        let mut batch = Batch::new().essential();
        let options = ReadOptions {
            show_expired: true,
            ..ReadOptions::default()
        };
        let mut changed = Vec::new();
        for key in keys {
            let Some(found) = self.data.get_with(key.as_ref(), &options)? else {
                continue;
            };
            if Object::is_stored(&found.value) {
                // INVARIANT siblings-1.
                if seen.above(key.as_ref(), None).is_none() {
                    let held = decode(partition, &Bytes::from_owner(found.value))?;
                    // INVARIANT ahead-2: who purges later may mint above it, and that would be refused here.
                    if held
                        .latest()
                        .is_some_and(|one| one.version.time > self.mint.own_time(now))
                    {
                        continue;
                    }
                    let clocks = seen.known().clocks();
                    let purged = self.purge_object(&key, clocks, stable, &held, now, &mut batch)?;
                    changed.extend(purged.map(|version| (key, version)));
                }
                continue;
            }
            let Some(version) = self.is_dead(partition, &found.value, found.deadline, now)? else {
                continue;
            };
            let clocks = seen.known().clocks();
            if clocks.may_purge_lww(version, &stable.seen, stable.horizon)
                && seen.above(key.as_ref(), Some(version)).is_none()
            {
                batch.delete(self.data.id(), key.as_ref())?;
            }
        }
        let purged = batch.len() as u64;
        if purged > 0 {
            let known = seen.known().purged(&stable.seen);
            known.write(&self.system, partition, &mut batch)?;
            seen.know(known);
            let ticket = minting.submit(&self.db, &mut batch, Durability::Buffered)?;
            let seen = minting.seen(partition);
            for (key, version) in changed {
                seen.queue(key.as_ref(), version, false, &ticket);
            }
            drop(minting);
            self.db.finish(ticket)?;
        }
        Ok(purged)
    }

    /// The version of a record, if it is a tombstone or has expired.
    fn is_dead(
        &self,
        partition: PartitionId,
        record: &[u8],
        deadline: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Result<Option<Version>, NodeError> {
        let head = RecordHead::decode(record)
            .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
        let has_expired =
            deadline.map_or(Ok(false), |deadline| self.db.has_expired(deadline, now))?;
        Ok((head.is_tombstone() || has_expired).then_some(head.version))
    }
}

fn decode(partition: PartitionId, stored: &Bytes) -> Result<Object, NodeError> {
    Object::decode(stored, None).map_err(|cause| NodeError::DamagedRecord { partition, cause })
}
