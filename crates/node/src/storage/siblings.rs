//! The replica's write path for multi-value namespaces: siblings, counters and sets.
//!
//! Concurrent writes to such a key are all kept. The key is stored as one record with every version
//! that has not been superseded, so each change is a read-modify-write. This module assigns
//! versions, stores replicated records, and provides the per-key steps of anti-entropy and
//! tombstone GC (`docs/internals/causality.md`, rules 1, 2, 4, 6, 9, 18 and 25).
//!
//! An *intent* is a write that other nodes held while no replica was available. Only the
//! partition's *senior* replica, the one with the oldest incarnation, applies it. The key then
//! keeps a *receipt*, so that a second delivery has no effect. All intents up to the *floor*, a
//! timestamp, have been delivered (`hint_store::intents`).
//!
//! # Invariants
//! The numbers in parentheses refer to `docs/internals/invariants.md`.
//!
//! - `siblings-1` (8): only one write to a key is in flight at a time. The next write waits until
//!   the previous one is visible and builds on it, so no version is lost.

mod draft;
mod extend;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, MAX_VALUE_LEN, ReadOptions, ReadTier, Ticket};
use ringwood_protocol::causality::{
    Answer, CausalState, Conflict, Delivery, Session, receipts::Receipts,
};
use ringwood_protocol::quorum::REPLICAS_MAX;
use ringwood_types::{
    Epoch, Hlc, Kind, Object, PartitionId, Record, RecordHead, Sibling, Version, counter,
};

use super::garbage_forecast::Lifetime;
use super::hint_store::IntentStore;
use super::increment_ids::{RETENTION_MS, increment_id_key};
use super::large::is_manifest;
use super::partition_store::PartitionStore;
use super::purge::StableClocks;
use super::replica_write::{EncodeStore, Rejection, ReplicatedVersion, StoreOutcome, check_epoch};
use super::seen_clock::SeenClock;
use super::stored_key::{StoredKey, split};
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::namespace::Namespace;

pub(crate) use draft::RECEIPTS_MAX;
pub use draft::{CounterDraft, CounterRead, Draft};
pub(crate) use extend::ExtendOutcome;
pub use extend::NewExpiry;

/// Maximum total size in bytes of a key's values after a write. If all replicas accept concurrent
/// writes up to this size, the merged siblings still fit in one record.
pub(crate) const LEN_MAX: usize = MAX_VALUE_LEN / (REPLICAS_MAX + 2);

/// The result of assigning a version to a [`Draft`].
pub(crate) enum DraftOutcome {
    /// The write is queued with this version. The object is the key's state once the ticket
    /// completes.
    Minted(Ticket, Version, Object),
    /// The increment or the intent was already applied, no later than this version. The object is the
    /// key's current state.
    Duplicate(Version, Object),
    /// The draft is an intent at or below the intent floor. Nothing was changed.
    Obsolete,
    /// See [`StoreOutcome::RetryAfter`].
    RetryAfter(Ticket),
}

impl PartitionStore {
    /// Assigns a version to a draft and queues the updated key. Always synced, for the same reason
    /// as the minting of a last-write-wins version. `len_max` is the result of [`Draft::len_max`].
    pub(crate) fn mint_sibling(
        &self,
        namespace: &Namespace,
        (partition, key): (PartitionId, &[u8]),
        (draft, len_max, encode): (&Draft, usize, EncodeStore<'_, Object>),
        (epoch, intents, is_senior): (Epoch, &IntentStore, bool),
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<DraftOutcome, Rejection> {
        let mut guard = self.allocator.lock(&[partition]);
        // INVARIANT serve-1: checked under the partition lock, which an epoch change also takes.
        check_epoch(epoch, guard.replica_state(partition))?;
        namespace.check_alive()?;
        // INVARIANT fence-1: checked under the partition lock. An intent may have been acknowledged.
        if draft.intent.is_none() {
            namespace.check_latest_term()?;
        }
        if is_manifest(Some(&draft.sibling.content_type)) {
            self.check_upload_open(
                &mut guard,
                (namespace, partition),
                &draft.sibling.value,
                tier,
            )?;
        }
        // ORDER: the floor is read under the partition lock, which a purge also takes. With an
        // older floor, an intent whose receipt has just been purged would be applied again.
        let floor = intents.marks().floor;
        if draft.intent.is_some_and(|intent| intent.time <= floor) {
            return Ok(DraftOutcome::Obsolete);
        }
        let key = StoredKey::new(namespace.id(), partition, key);
        let seen = guard.seen(partition);
        if draft.actor.is_some_and(|actor| actor != seen.incarnation())
            && !is_planted(Plant::AnyActorCounts)
        {
            return Err(Rejection::Stale);
        }
        // INVARIANT siblings-1: the read below would miss a write in flight, and this write would
        // then drop its siblings.
        if let Some(ticket) = seen.later_write(key.as_ref(), None) {
            return Ok(DraftOutcome::RetryAfter(ticket));
        }
        let known = seen.known().clone();
        let held = self.object(&key, partition, tier)?;
        if !is_senior && !draft.has_known_receipts(&held, known.clocks()) {
            sometimes!(ReceiptUnknown);
            return Err(Rejection::WrongRole);
        }
        let id = draft.id.map(|id| increment_id_key(partition, id));
        if let Some(id) = &id
            && let Some(counted) = self.system.get_with(id, &read_options(tier))?
            && counted.deadline > Some(self.majority.for_deletion(now))
        {
            sometimes!(CountedBefore);
            let version = decode_increment_version(&counted.value)?;
            return Ok(DraftOutcome::Duplicate(version, held));
        }
        let latest = held.latest().map(|latest| latest.version);
        if let Some(latest) = latest
            && draft.was_delivered(&held, floor)?
        {
            sometimes!(ReceiptFound);
            return Ok(DraftOutcome::Duplicate(latest, held));
        }
        // ORDER: check the lag of other regions after the checks for duplicates. A repeated
        // increment was applied, so it must not be reported as refused. An intent skips the check,
        // because it has already been acknowledged.
        if draft.intent.is_none() {
            self.check_lag()?;
        }
        let first = guard.sibling(partition, latest, now);
        let (clocks, time) = (known.clocks(), self.majority.time(now));
        let window = draft.window(&held, time);
        let sibling = draft.build((first, window), &held, clocks, floor, len_max)?;
        let (mut version, mut object) = (first, clocks.minted(&held, sibling));
        let mut batch = Batch::new();
        if let Some((increment, window)) = draft.restart(time) {
            version = guard.sibling(partition, Some(first), now);
            let sum = increment.build((version, window), &object, clocks, floor, len_max)?;
            object = clocks.minted(&object, sum);
        } else if draft.sibling.kind == Kind::Tombstone {
            batch = batch.allow_on_full_disk();
        }
        let known = known.with([first.dot, version.dot]);
        match guard.is_alone() && !guards_intent(&object, now, floor) {
            // INVARIANT store-1: no other node can hold an older version, so purge at once.
            true => {
                let now = self.majority.for_deletion(now);
                let (rest, _) = known.clocks().purge(&object, now, known.clocks().seen());
                self.put_object(&key, &rest, &mut batch)?;
            }
            false => self.put_object(&key, &object, &mut batch)?,
        }
        namespace.count_bytes(key.as_ref().len() + draft.sibling.value.len());
        known.write(&self.system, partition, &mut batch)?;
        if let Some(id) = &id {
            // Keep the id for the full period by both the engine's clock and the peers' clocks.
            let own = self.db.now();
            let from = self.majority.time(own).latest.max(own);
            let until = Some(from.saturating_add(RETENTION_MS));
            batch.put_parts(self.system.id(), id, &[&Record::tombstone(version)], until)?;
        }
        let ticket = self.submit_minted(&mut guard, (partition, version), &mut batch, || {
            encode(&object)
        })?;
        let seen = guard.seen(partition);
        if first != version {
            seen.track(key.as_ref(), first, false, &ticket);
        }
        seen.track(key.as_ref(), version, false, &ticket);
        Ok(DraftOutcome::Minted(ticket, version, object))
    }

    /// Merges the siblings sent by an origin replica or by read repair into the stored key. Always
    /// synced, for the same reason as [`PartitionStore::store`].
    pub(crate) fn store_object(
        &self,
        namespace: &Namespace,
        arrival: ReplicatedVersion<'_>,
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<StoreOutcome, Rejection> {
        let partition = arrival.partition;
        let incoming = arrival.object(partition)?;
        let mut guard = self.allocator.lock(&[partition]);
        self.admit_version(&mut guard, namespace, &arrival, epoch, now, tier)?;
        let hybrid = guard.time();
        let key = StoredKey::new(namespace.id(), partition, arrival.key);
        let seen = guard.seen(partition);
        // INVARIANT siblings-1: wait for a write in flight, whose siblings the merge would
        // otherwise drop.
        if let Some(ticket) = seen.later_write(key.as_ref(), None) {
            return Ok(StoreOutcome::RetryAfter(ticket));
        }
        let held = self.object(&key, partition, tier)?;
        let known = seen.known().clone();
        let stored = known
            .clocks()
            .store(&held, &incoming, Conflict::Siblings, Delivery::Message);
        // The latest sibling is the new one, because its origin gave it a timestamp above all
        // others.
        let answer = stored.answer(&held, arrival.version, hybrid);
        let answer: Answer = answer.ok_or(Rejection::Closed)?;
        // All dots of a settled incarnation count as seen, including those that no replica
        // received. Do not acknowledge such a version as stored, unless it has been superseded or
        // purged here.
        let is_obsolete = |one| {
            held.siblings().iter().any(|later| later.replaces(one))
                || is_equivalent_to_purged(one, &held, known.clocks(), now)
        };
        if answer != Answer::Held
            && known.clocks().is_settled(arrival.version.dot.incarnation)
            && !incoming.latest().is_some_and(is_obsolete)
        {
            return Err(Rejection::Closed);
        }
        let mut batch = Batch::new();
        let is_delete = |one: &Sibling| one.kind == Kind::Tombstone;
        if stored.dots.is_empty() || incoming.siblings().iter().all(is_delete) {
            batch = batch.allow_on_full_disk();
        }
        if let Some(object) = &stored.object {
            self.put_object(&key, object, &mut batch)?;
            namespace.count_bytes(key.as_ref().len() + arrival.record.len());
        }
        let known = known.with(stored.dots.iter().copied());
        known.write(&self.system, partition, &mut batch)?;
        let ticket = guard.submit(&self.db, &mut batch, Durability::Synced)?;
        let seen = guard.seen(partition);
        for dot in stored.dots {
            let version = incoming.get(dot).expect("it came with it").version;
            seen.track(key.as_ref(), version, true, &ticket);
        }
        Ok(StoreOutcome::Stored(ticket, answer))
    }

    /// Adds the anti-entropy change for one key to `batch`, or returns `None` if the key is
    /// unchanged.
    ///
    /// Returns the versions to track as in flight. There is at least one, so that the next write to
    /// the key waits.
    pub(super) fn receive_object(
        &self,
        key: &StoredKey,
        seen: &SeenClock,
        session: &Session,
        arrival: Option<ReplicatedVersion<'_>>,
        partition: PartitionId,
        batch: &mut Batch,
    ) -> Result<Option<Vec<Version>>, NodeError> {
        invariant!(
            seen.later_write(key.as_ref(), None).is_none(),
            "siblings-1: a merge starts only when its key has no write in flight"
        );
        let held = self.object(key, partition, ReadTier::Disk)?;
        let received = arrival.map(|arrival| arrival.object(partition));
        let received = received.transpose()?.unwrap_or_default();
        let clocks = seen.known().clocks();
        let stored = clocks.receive(session, &held, &received, Conflict::Siblings);
        let Some(object) = stored.object else {
            return Ok(None);
        };
        self.put_object(key, &object, batch)?;
        let of = |from: &Object| from.siblings().iter().map(|one| one.version).collect();
        let mut written: Vec<Version> = of(&received);
        written.retain(|version| stored.dots.contains(&version.dot));
        Ok(Some(match written.is_empty() {
            true => of(&held),
            false => written,
        }))
    }

    /// Purges the siblings of a key that `stable` allows. Returns one of the purged versions, or
    /// `None` if nothing was purged.
    pub(super) fn purge_object(
        &self,
        key: &StoredKey,
        clocks: &CausalState,
        stable: &StableClocks,
        held: &Object,
        now: UnixMillis,
        batch: &mut Batch,
    ) -> Result<Option<Version>, NodeError> {
        if guards_intent(held, now, stable.horizon) {
            return Ok(None);
        }
        // The tombstone of a counter has a value, which lists the increments that it removes.
        let is_counter = |one: &Sibling| one.kind != Kind::Live && !one.value.is_empty();
        // An extension is a version that changes the expiry time (rule 28), and a counter has none.
        // Any other expired sibling stays until all replicas have the extensions from before its
        // expiry.
        let expired_by = match held.siblings().iter().any(is_counter) {
            true => now,
            false => (self
                .majority
                .for_deletion(stable.expired_by.min(self.db.now())))
            .min(now),
        };
        let (rest, purged) = clocks.purge(held, expired_by, &stable.settled);
        let Some(purged) = purged.first().and_then(|&dot| held.get(dot)) else {
            return Ok(None);
        };
        self.put_object(key, &rest, batch)?;
        Ok(Some(purged.version))
    }

    /// Returns all stored siblings of a key.
    pub(super) fn object(
        &self,
        key: &StoredKey,
        partition: PartitionId,
        tier: ReadTier,
    ) -> Result<Object, NodeError> {
        match self.data.get_with(key.as_ref(), &read_options(tier))? {
            None => Ok(Object::new()),
            Some(found) => Object::decode(&Bytes::from_owner(found.value), found.deadline)
                .map_err(|cause| NodeError::DamagedRecord { partition, cause }),
        }
    }

    pub(super) fn put_object(
        &self,
        key: &StoredKey,
        object: &Object,
        batch: &mut Batch,
    ) -> Result<(), NodeError> {
        if object.is_empty() {
            return Ok(self.delete_record(batch, key)?);
        }
        let record = object.to_vec();
        // A compaction on a sole replica drops expired records. Only tombstone GC may drop receipts,
        // because it waits for the intent floor (rule 25).
        let receipts = || object.siblings().iter().collect::<Receipts>();
        let deadline = object.deadline().filter(|_| receipts().listed().is_empty());
        self.put_record(batch, key, &[&record], deadline)?;
        if let Some((_, partition, _)) = split(key.as_ref()) {
            let len = key.as_ref().len() + record.len();
            self.forecast(partition, len, Lifetime::of_object(object));
            self.garbage.on_object(partition, object);
        }
        Ok(())
    }
}

/// Returns whether the key is in the state that storing and then purging `dead` would leave. Read
/// repair sends such siblings from replicas that have not purged them yet.
fn is_equivalent_to_purged(
    dead: &Sibling,
    held: &Object,
    clocks: &CausalState,
    now: UnixMillis,
) -> bool {
    clocks.may_purge(dead, now, clocks.purged())
        && !held.siblings().iter().any(|one| dead.replaces(one))
        && !counter::is_needed(held, dead)
}

fn read_options(tier: ReadTier) -> ReadOptions<'static> {
    ReadOptions {
        tier,
        show_expired: true,
        ..ReadOptions::default()
    }
}

fn decode_increment_version(stored: &[u8]) -> Result<Version, Rejection> {
    match RecordHead::decode(stored) {
        Ok(head) => Ok(head.version),
        Err(_) => Err(Rejection::Malformed),
    }
}

/// Returns whether a dead sibling has the receipt of an intent that is later than `horizon`. That
/// intent may still arrive, so the sibling must not be purged (rule 25).
fn guards_intent(object: &Object, now: UnixMillis, horizon: Hlc) -> bool {
    let dead = object.siblings().iter().filter(|one| one.is_dead(now));
    dead.collect::<Receipts>().latest() > horizon
}
