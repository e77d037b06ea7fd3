//! Keys where concurrent writes all stay, as replicas mint, store, compare and purge them. Such a key is one record
//! with every version that nothing has replaced (CAUSALITY rules 1, 2, 4, 6, 9 and 18).
//!
//! # Invariants
//! - `siblings-1` (8): a key is changed by one write at a time: whoever comes next waits until it sees the one before,
//!   and makes its own of that. So no version is lost between two.
//!
//! # Format
//! Keyspace `system`, for an hour each:
//! ```text
//! "counted/" partition u16 big-endian | id u128 → the version that counts it, as the record of a tombstone
//! ```

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Durability, MAX_VALUE_LEN, ReadOptions, ReadTier, Ticket};
use ringwood_protocol::causality::{Answer, Clocks, Conflict, Session, Way, mint::NotMinted};
use ringwood_protocol::coordinator::REPLICAS_MAX;
use ringwood_types::{
    Epoch, Incarnation, Kind, Object, PartitionId, Record, RecordHead, Sibling, Version, counter,
};

use super::increment_ids::{REMEMBERED_MS, counted_key};
use super::lww::{Arrival, Arrived, NotTaken, check_epoch};
use super::partition_store::PartitionStore;
use super::purge::Stable;
use super::seen_clock::Seen;
use super::stored_key::StoredKey;
use crate::coverage::sometimes;
use crate::error::NodeError;
use crate::injected_bugs::{Plant, is_planted};
use crate::namespace::Namespace;

/// No write makes a key with several versions longer than this: as many replicas as there may be, that do so at the same
/// time, end with what one record holds.
pub(crate) const LEN_MAX: usize = MAX_VALUE_LEN / (REPLICAS_MAX + 2);

/// A version that has no name yet: whoever mints it gives it one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// All of it but its version. Its past is what its client has read; one that counts says how much more.
    pub sibling: Sibling,
    /// It replaces whatever its minter holds.
    pub takes_held: bool,
    /// Names what is counted: as long as its minter remembers this, it counts once (CAUSALITY rule 21).
    pub id: Option<u128>,
    /// Nobody else may mint it: no other remembers its id.
    pub actor: Option<Incarnation>,
}

/// What becomes of a draft.
pub(crate) enum Drafted {
    /// It has this version, with all that is held of the key, once the ticket completes.
    Minted(Ticket, Version, Object),
    /// It was counted before, as this version; and this is held of the key now.
    Known(Version, Object),
    /// As [`Arrived::Behind`].
    Behind(Ticket),
}

impl PartitionStore {
    /// Gives a draft its version, and queues the key with it for the log: synced, as [`PartitionStore::mint`].
    pub(crate) fn mint_sibling(
        &self,
        namespace: &Namespace,
        (partition, key): (PartitionId, &[u8]),
        draft: &Draft,
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Drafted, NotTaken> {
        let mut minting = self.mint.lock(&[partition]);
        // INVARIANT serve-1, as there.
        check_epoch(epoch, minting.stint(partition).epoch)?;
        namespace.check_alive()?;
        let key = StoredKey::new(namespace.id(), partition, key);
        let seen = minting.seen(partition);
        if draft.actor.is_some_and(|actor| actor != seen.incarnation())
            && !is_planted(Plant::AnyActorCounts)
        {
            return Err(NotTaken::Void);
        }
        // INVARIANT siblings-1.
        if let Some(ticket) = seen.above(key.as_ref(), None) {
            return Ok(Drafted::Behind(ticket));
        }
        let known = seen.known().clone();
        let held = self.object(&key, partition, tier)?;
        let id = draft.id.map(|id| counted_key(partition, id));
        if let Some(id) = &id
            && let Some(counted) = self.system.get_with(id, &read_options(tier))?
            && counted.deadline > Some(now)
        {
            sometimes!(CountedBefore);
            let version = counted_before(&counted.value)?;
            return Ok(Drafted::Known(version, held));
        }
        let latest = held.latest().map(|latest| latest.version);
        let version = minting.sibling(partition, latest, now);
        let sibling = named(draft, version, &held, known.clocks())?;
        let is_delete = sibling.kind == Kind::Tombstone;
        let object = known.clocks().minted(&held, sibling);
        let mut batch = Batch::new();
        if is_delete {
            batch = batch.essential();
        }
        let known = known.with([version.dot]);
        match minting.is_alone() {
            // INVARIANT store-1: nobody else can hold anything older.
            true => {
                let (rest, _) = known.clocks().purge(&object, now, known.clocks().seen());
                self.put_object(&key, &rest, &mut batch)?;
            }
            false => self.put_object(&key, &object, &mut batch)?,
        }
        namespace.count_bytes(key.as_ref().len() + draft.sibling.value.len());
        known.write(&self.system, partition, &mut batch)?;
        if let Some(id) = &id {
            // For so long by the engine's time, and by that of the other nodes.
            let from = self.lead().not_behind(self.db.now());
            let until = Some(from.saturating_add(REMEMBERED_MS));
            batch.put_parts(self.system.id(), id, &[&Record::tombstone(version)], until)?;
        }
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        let seen = minting.seen(partition);
        seen.queue(key.as_ref(), version, false, &ticket);
        Ok(Drafted::Minted(ticket, version, object))
    }

    /// Stores what another replica holds of a key with the version that it has minted, or what a read has found: synced,
    /// as [`PartitionStore::store`].
    pub(crate) fn store_object(
        &self,
        namespace: &Namespace,
        arrival: Arrival<'_>,
        epoch: Epoch,
        now: UnixMillis,
        tier: ReadTier,
    ) -> Result<Arrived, NotTaken> {
        let partition = arrival.partition;
        let incoming = arrival.object(partition)?;
        let mut minting = self.lock_for(namespace, &arrival, epoch, now, tier)?;
        let hybrid = minting.time();
        let key = StoredKey::new(namespace.id(), partition, arrival.key);
        let seen = minting.seen(partition);
        // INVARIANT siblings-1.
        if let Some(ticket) = seen.above(key.as_ref(), None) {
            return Ok(Arrived::Behind(ticket));
        }
        let held = self.object(&key, partition, tier)?;
        let known = seen.known().clone();
        let stored = known
            .clocks()
            .store(&held, &incoming, Conflict::Siblings, Way::Message);
        // The latest is the one that was minted: its minter's time was past that of all others.
        let answer = stored.answer(&held, arrival.version, hybrid);
        let answer: Answer = answer.ok_or(NotTaken::Closed)?;
        // All of its minter counts as seen, also what nobody has got: that must not be taken for stored.
        // What is replaced here, or purged, is as good as stored.
        let is_over = |one| {
            held.siblings().iter().any(|later| later.replaces(one))
                || is_as_purged(one, &held, known.clocks(), now)
        };
        if answer != Answer::Held
            && known.clocks().is_settled(arrival.version.dot.incarnation)
            && !incoming.latest().is_some_and(is_over)
        {
            return Err(NotTaken::Closed);
        }
        let mut batch = Batch::new();
        let is_delete = |one: &Sibling| one.kind == Kind::Tombstone;
        if stored.dots.is_empty() || incoming.siblings().iter().all(is_delete) {
            batch = batch.essential();
        }
        if let Some(object) = &stored.object {
            self.put_object(&key, object, &mut batch)?;
            namespace.count_bytes(key.as_ref().len() + arrival.record.len());
        }
        let known = known.with(stored.dots.iter().copied());
        known.write(&self.system, partition, &mut batch)?;
        let ticket = minting.submit(&self.db, &mut batch, Durability::Synced)?;
        let seen = minting.seen(partition);
        for dot in stored.dots {
            let version = incoming.get(dot).expect("it came with it").version;
            seen.queue(key.as_ref(), version, true, &ticket);
        }
        Ok(Arrived::Stored(ticket, answer))
    }

    /// What becomes of a key in an exchange, added to `batch`, with the versions that are to be noted: at least one,
    /// so that whoever comes next waits. `None`: nothing.
    pub(super) fn receive_object(
        &self,
        key: &StoredKey,
        seen: &Seen,
        session: &Session,
        arrival: Option<Arrival<'_>>,
        partition: PartitionId,
        batch: &mut Batch,
    ) -> Result<Option<Vec<Version>>, NodeError> {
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

    /// Forgets what `stable` allows of a key. Gives a version that went; `None`: nothing did.
    pub(super) fn purge_object(
        &self,
        key: &StoredKey,
        clocks: &Clocks,
        stable: &Stable,
        held: &Object,
        now: UnixMillis,
        batch: &mut Batch,
    ) -> Result<Option<Version>, NodeError> {
        // What a tombstone takes of a counter, it says in its value.
        let is_counter = |one: &Sibling| one.kind != Kind::Live && !one.value.is_empty();
        let stable = match held.siblings().iter().any(is_counter) {
            true => &stable.settled,
            false => &stable.seen,
        };
        let (rest, purged) = clocks.purge(held, now, stable);
        let Some(purged) = purged.first().and_then(|&dot| held.get(dot)) else {
            return Ok(None);
        };
        self.put_object(key, &rest, batch)?;
        Ok(Some(purged.version))
    }

    /// All that is held of a key.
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

    fn put_object(
        &self,
        key: &StoredKey,
        object: &Object,
        batch: &mut Batch,
    ) -> Result<(), NodeError> {
        if object.is_empty() {
            return Ok(batch.delete(self.data.id(), key.as_ref())?);
        }
        let record = object.to_vec();
        batch.put_parts(self.data.id(), key.as_ref(), &[&record], object.deadline())?;
        Ok(())
    }
}

/// Whether a key is just as if `dead` had been stored and purged. Reads bring such a one from a replica that purges later.
fn is_as_purged(dead: &Sibling, held: &Object, clocks: &Clocks, now: UnixMillis) -> bool {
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

fn counted_before(stored: &[u8]) -> Result<Version, NotTaken> {
    match RecordHead::decode(stored) {
        Ok(head) => Ok(head.version),
        Err(_) => Err(NotTaken::Malformed),
    }
}

/// The version that a draft becomes.
fn named(
    draft: &Draft,
    version: Version,
    held: &Object,
    clocks: &Clocks,
) -> Result<Sibling, NotTaken> {
    let mut sibling = Sibling {
        version,
        ..draft.sibling.clone()
    };
    if sibling.kind == Kind::Counted {
        let by = counter::counted(&draft.sibling).ok_or(NotTaken::Malformed)?;
        let dot = version.dot;
        let value = counter::count(held, dot.incarnation, dot.counter, by);
        sibling.value = value.ok_or(NotTaken::Overflow)?.into();
        return Ok(sibling);
    }
    let context = (!draft.takes_held).then(|| sibling.past.clone());
    let last = version.dot.counter - 1;
    let past = clocks.past(context, held, draft.takes_held, last);
    sibling.past = past.map_err(|not_minted| match not_minted {
        NotMinted::TooManySiblings | NotMinted::ContextTooLong => NotTaken::TooManyVersions,
        _ => NotTaken::Malformed,
    })?;
    if sibling.value.len() > LEN_MAX {
        let (len, limit) = (sibling.value.len(), LEN_MAX);
        return Err(NodeError::ValueTooLarge { len, limit }.into());
    }
    let stays = |one: &&Sibling| !sibling.past.covers(one.dot());
    let beside = held.siblings().iter().filter(stays);
    let beside: usize = beside.map(|one| one.value.len()).sum();
    match beside + sibling.value.len() > LEN_MAX {
        true => Err(NotTaken::TooManyVersions),
        false => Ok(sibling),
    }
}
