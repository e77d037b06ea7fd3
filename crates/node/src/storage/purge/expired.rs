//! Drops the values of expired versions that tombstone GC may not purge yet.
//!
//! A purge needs every replica, so one node that is down would keep all expired values on disk. Only
//! their versions have to stay (`docs/internals/causality.md`, rule 16). Each replica therefore replaces
//! such a value by a tombstone with the same dot, timestamp and causal history. No clock changes, and
//! nothing is sent to the other replicas.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, ReadTier};
use ringwood_types::{Kind, Object, PartitionId, Record, Sibling};

use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::storage::partition_store::PartitionStore;
use crate::storage::stored_key::{PREFIX_LEN, StoredKey};

impl PartitionStore {
    /// Drops the values of `keys` that have expired at `now`, and returns their size in bytes. A
    /// majority must have reached `now` (`majority-1`). Blocks on disk I/O.
    pub(super) fn drop_expired_values(
        &self,
        partition: PartitionId,
        keys: &[(Arc<Namespace>, StoredKey)],
        now: UnixMillis,
    ) -> Result<u64, NodeError> {
        let mut guard = self.allocator.lock(&[partition]);
        let replica = guard.replica_state(partition);
        // Sole replicas, cleanups and table loads change keys without tracking them as in flight.
        if guard.is_alone()
            || guard.is_removed(partition)
            || guard.seen(partition).load().is_some()
            || !replica.is_in_sync
            || replica.is_quarantined
        {
            return Ok(0);
        }
        let seen = guard.seen(partition);
        let mut batch = Batch::new().allow_on_full_disk();
        let mut changed = Vec::new();
        let mut dropped_len = 0;
        for (namespace, key) in keys {
            // INVARIANT seen-2, siblings-1: the tombstone must not overwrite a write in flight.
            if namespace.check_alive().is_err() || seen.later_write(key.as_ref(), None).is_some() {
                continue;
            }
            let user_key = &key.as_ref()[PREFIX_LEN..];
            let Some(found) = self.record(namespace.id(), partition, user_key, ReadTier::Disk)?
            else {
                continue;
            };
            let stored = Bytes::from_owner(found.value);
            let held = Object::decode(&stored, found.deadline)
                .map_err(|cause| NodeError::DamagedRecord { partition, cause })?;
            let expired = || held.siblings().iter().filter(|one| has_expired(one, now));
            let Some(first) = expired().next() else {
                continue;
            };
            if Object::is_stored(&stored) {
                let mut rest = held.clone();
                for one in expired() {
                    let mut tombstone = one.to_tombstone();
                    // The tombstone of a sibling keeps the expiry time (rule 28).
                    tombstone.deadline = one.deadline;
                    rest.insert(tombstone);
                }
                self.put_object(key, &rest, &mut batch)?;
            } else {
                self.put_record(&mut batch, key, &[&Record::tombstone(first.version)], None)?;
            }
            let len = expired().map(|one| one.value.len()).sum();
            namespace.bytes.record_shrink(len);
            dropped_len += len as u64;
            changed.push((key, first.version));
        }
        if !changed.is_empty() {
            let ticket = guard.submit(&self.db, &mut batch, Durability::Buffered)?;
            let seen = guard.seen(partition);
            for (key, version) in changed {
                seen.track(key.as_ref(), version, false, &ticket);
            }
            drop(guard);
            self.db.wait_for(ticket)?;
        }
        Ok(dropped_len)
    }
}

/// Returns whether `sibling` has an expired value. The sum of a counter is as small as a tombstone, and
/// stays because it replaces its predecessors.
pub(super) fn has_expired(sibling: &Sibling, now: UnixMillis) -> bool {
    sibling.kind == Kind::Live && sibling.deadline.is_some_and(|deadline| deadline <= now)
}
