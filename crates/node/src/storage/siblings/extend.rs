//! The origin replica's write path for a change of a key's expiry time
//! (`docs/internals/causality.md`, rule 28).
//!
//! Writing the value again would bring it back if a delete ran at the same time. The origin instead
//! mints an *extension* of each live version that it holds. An extension has a new dot, but takes the
//! place of its *base* in the order of writes, so every write that replaces the base replaces it too.
//!
//! A last-write-wins record is handled as an object with one sibling.
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `extend-1` (10): a replica extends only a live version that it holds. It therefore mints no
//!   extension after it has seen a write that replaces the base, which tombstone GC relies on.

use std::num::NonZeroU64;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, Error, ReadTier, Ticket};
use ringwood_types::{Dot, Epoch, Extension, Kind, Object, PartitionId, Record, Sibling, Version};

use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;
use crate::storage::garbage_forecast::Lifetime;
use crate::storage::partition_store::PartitionStore;
use crate::storage::replica_write::{EncodeStore, Rejection, check_epoch};
use crate::storage::stored_key::StoredKey;

/// A change of a key's expiry time, before the origin replica has assigned its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewExpiry {
    /// The live versions that the coordinator has read. The origin must have seen them, or it could
    /// extend only a value that they have replaced.
    pub read: Vec<Dot>,
    /// The new expiry time.
    pub deadline: Option<UnixMillis>,
}

/// The result of applying a [`NewExpiry`].
pub(crate) enum ExtendOutcome {
    /// The write is queued. It has this last version, and leaves this record.
    Minted(Ticket, Version, Bytes),
    /// The key has no live value. Nothing was changed.
    Missing,
    /// The result depends on an in-flight write. Retry when its ticket completes, with any outcome.
    RetryAfter(Ticket),
}

impl PartitionStore {
    /// Extends the live versions of a key, and queues the result in one synced log record.
    pub(crate) fn extend(
        &self,
        namespace: &Namespace,
        (partition, user_key): (PartitionId, &[u8]),
        (expiry, encode): (&NewExpiry, EncodeStore<'_, Bytes>),
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<ExtendOutcome, Rejection> {
        let keeps_siblings = namespace.policy().conflicts.keeps_siblings();
        let key = StoredKey::new(namespace.id(), partition, user_key);
        let mut guard = self.allocator.lock(&[partition]);
        // INVARIANT serve-1: a coordinator in another epoch may write to the wrong set of replicas.
        check_epoch(epoch, guard.replica_state(partition))?;
        namespace.check_alive()?;
        // INVARIANT fence-1: checked under the partition lock, which a confirmation of the term also takes.
        namespace.check_latest_term()?;
        self.check_lag()?;
        if let Some(ticket) = guard.seen(partition).later_write(key.as_ref(), None) {
            return Ok(ExtendOutcome::RetryAfter(ticket));
        }
        let is_alone = guard.is_alone();
        if is_alone && !keeps_siblings {
            self.await_untracked_writes(tier)?;
        }
        let mut object = self.object(&key, partition, tier)?;
        let known = guard.seen(partition).known().clone();
        let has_seen = |&dot: &Dot| known.clocks().seen().covers(dot) || object.get(dot).is_some();
        if !(is_alone || expiry.read.iter().all(has_seen)) {
            return Err(Rejection::Stale);
        }
        // Other replicas may purge a value once a majority has reached its expiry time.
        let expired_by = self.majority.for_reads(self.db.now());
        // INVARIANT extend-1: an extension of a deleted or expired version could bring its value
        // back.
        let is_live = |one: &&Sibling| one.kind == Kind::Live && !one.is_dead(expired_by);
        let mut live = Vec::from_iter(object.siblings().iter().filter(is_live).cloned());
        live.sort_unstable_by_key(|one| one.version);
        let mut minted = Vec::with_capacity(live.len());
        for mut one in live {
            let next = guard.sibling(partition, object.latest().map(|last| last.version), now);
            object.retain(|other| other.dot() != one.dot());
            one.version = extension_of(one.version, next, keeps_siblings);
            one.deadline = expiry.deadline;
            minted.push(one.version);
            object.insert(one);
        }
        let Some(&last) = minted.last() else {
            return Ok(ExtendOutcome::Missing);
        };
        let mut batch = Batch::new();
        let record = self.put_extended(&key, partition, (&object, keeps_siblings), &mut batch)?;
        let known = known.with(minted.iter().map(|version| version.dot));
        known.write(&self.system, partition, &mut batch)?;
        guard.declare_key(partition, user_key);
        let ticket = self.submit_minted(&mut guard, (partition, last), &mut batch, || {
            encode(&record)
        })?;
        namespace.count_bytes(key.as_ref().len() + record.len());
        (guard.seen(partition)).track(key.as_ref(), last, false, &ticket);
        Ok(ExtendOutcome::Minted(ticket, last, record))
    }

    /// Waits until the earlier writes of a sole replica are visible, because they are not tracked in
    /// flight. The caller holds the partition's lock.
    fn await_untracked_writes(&self, tier: ReadTier) -> Result<(), Rejection> {
        if tier == ReadTier::Memory {
            return Err(Error::WouldBlock.into());
        }
        self.db.write(&self.barrier()?, Durability::Buffered)?;
        Ok(())
    }

    /// Adds the key's new state to `batch`, and returns its record.
    fn put_extended(
        &self,
        key: &StoredKey,
        partition: PartitionId,
        (object, keeps_siblings): (&Object, bool),
        batch: &mut Batch,
    ) -> Result<Bytes, Rejection> {
        if keeps_siblings {
            self.put_object(key, object, batch)?;
            return Ok(object.to_vec().into());
        }
        let only = &object.siblings()[0];
        let record = Record::of(only);
        self.put_record(batch, key, &[&record], only.deadline)?;
        let lifetime = Lifetime::of_record(false, only.deadline);
        self.forecast(partition, key.as_ref().len() + record.len(), lifetime);
        Ok(record.into())
    }
}

/// Returns the version that extends `held`. `next` is the version that a put would get.
///
/// The rank follows the clock, so that an old extension with an unknown outcome loses to recent ones.
/// A sibling takes the new timestamp, because replicas acknowledge the latest sibling of an object.
fn extension_of(held: Version, next: Version, keeps_siblings: bool) -> Version {
    if is_planted(Plant::ExtensionRewritesValue) {
        return next;
    }
    let rank = match is_planted(Plant::ExtensionsUnranked) {
        true => NonZeroU64::MIN,
        false => NonZeroU64::MIN.saturating_add(held.rank().max(next.time.to_bits())),
    };
    let base = held.base();
    Version {
        time: if keeps_siblings { next.time } else { held.time },
        dot: next.dot,
        extension: Some(Extension { base, rank }),
    }
}
