//! [`Span`]: one bounded step of tombstone GC in a partition.
//!
//! A *pass* over a whole partition would occupy the disk for too long, so it is divided into spans
//! of about `SPAN_LEN` bytes. Each span continues after the last key of the previous one:
//!
//! 1. Read the records from a snapshot. If an earlier pass has left a *mark*
//!    (`garbage_forecast::mark`), read only those that have changed or expired since that mark.
//! 2. Collect the keys with *dead* versions, which are tombstones and expired versions.
//! 3. In small batches, purge the dead versions that all replicas have seen. Optionally drop the
//!    values of the other expired versions.
//! 4. Report each record that stays to the pass, so that a later pass reads it again when needed.
//!
//! While the engine's iterator skips unchanged records, it regularly returns a *pause* instead of a
//! record. Pauses count towards the size of the span, so a span without changes is bounded too.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::{Error, Iter, ReadOptions, SeqNo, Snapshot};
use ringwood_types::{NamespaceId, Object, PartitionId};

use super::retention::Kept;
use super::{StableClocks, decode, expired};
use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::storage::export::partition_range;
use crate::storage::garbage_forecast::{Amount, Lifetime, Pass, Remaining, first_garbage_at};
use crate::storage::partition_store::PartitionStore;
use crate::storage::stored_key::{PREFIX_LEN, StoredKey};
use crate::storage::stream_session::PartitionKey;

/// Maximum keys purged in one log record. Writers to the partition wait for that record.
const KEYS_PER_RECORD: usize = 256;
/// The same for the bytes of those keys, which a key index doubles.
const RECORD_LEN: usize = 32 << 10;
/// Bytes scanned in one call, so that other work gets its turn at the disk.
const SPAN_LEN: u64 = 1 << 20;
/// The bytes of unchanged records that one pause of an iterator stands for.
const PAUSE_LEN: u64 = 64 << 10;
/// The bytes that such a pause counts as. Unchanged records are not decoded, which makes them cheap.
const PAUSE_COST: u64 = PAUSE_LEN / 4;

pub(super) struct Span<'a> {
    store: &'a PartitionStore,
    partition: PartitionId,
    stable: &'a StableClocks,
    /// The namespaces that keep their deletes, and the entry of the one that is being read.
    all_kept: &'a [Kept],
    kept: Option<&'a Kept>,
    now: UnixMillis,
    found: Candidates,
    pub(super) pass: Pass,
    /// The bytes that the span has read, including a share of the unchanged records that it has passed.
    pub(super) read_len: u64,
    pub(super) removed: Amount,
}

/// The kind of dead versions in a record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Garbage {
    Tombstones,
    /// At least one expired version still has its value.
    Values,
}

/// The keys that a scan has found and not yet processed.
#[derive(Default)]
struct Candidates {
    dead: Vec<(StoredKey, Remaining)>,
    /// The keys among `dead` that have expired values.
    expired: Vec<(Arc<Namespace>, StoredKey)>,
    keys_len: usize,
}

impl<'a> Span<'a> {
    pub(super) fn new(
        store: &'a PartitionStore,
        (partition, pass): (PartitionId, Pass),
        (stable, all_kept): (&'a StableClocks, &'a [Kept]),
        now: UnixMillis,
    ) -> Self {
        Self {
            store,
            partition,
            stable,
            all_kept,
            kept: None,
            now,
            found: Candidates::default(),
            pass,
            read_len: 0,
            removed: Amount::default(),
        }
    }

    /// Purges the records after `after`. Returns the last key, unless the span has reached the end.
    pub(super) fn scan(
        &mut self,
        namespaces: &[Arc<Namespace>],
        after: Option<&PartitionKey>,
    ) -> Result<Option<PartitionKey>, NodeError> {
        let snapshot = self.store.db.snapshot();
        let first = after.map_or(NamespaceId::new(0), |after| after.namespace);
        for namespace in namespaces.iter().filter(|one| one.id() >= first) {
            let kept = (self.all_kept.iter()).find(|one| one.namespace == namespace.id());
            if kept.or(self.kept).is_some() && !self.found.dead.is_empty() {
                self.remove_candidates()?;
            }
            self.kept = kept;
            let mut iter = self.records(namespace.id(), after, &snapshot)?;
            iter.seek_to_first()?;
            while iter.valid() {
                self.visit(namespace, &iter)?;
                if self.read_len >= SPAN_LEN {
                    self.remove_candidates()?;
                    return Ok(Some(PartitionKey {
                        namespace: namespace.id(),
                        key: Bytes::copy_from_slice(&iter.key()[PREFIX_LEN..]),
                    }));
                }
                iter.next()?;
            }
        }
        self.remove_candidates().map(|()| None)
    }

    /// Returns the records that have changed or expired since the mark, or all if that is in doubt.
    fn records(
        &self,
        namespace: NamespaceId,
        after: Option<&PartitionKey>,
        snapshot: &Snapshot,
    ) -> Result<Iter, Error> {
        let options = read_at(Some(snapshot));
        let (first, end) = partition_range(namespace, self.partition);
        let after = after.filter(|after| after.namespace == namespace);
        let after = after.map(|after| StoredKey::new(namespace, self.partition, &after.key));
        let start = match &after {
            Some(after) => Bound::Excluded(after.as_ref()),
            None => Bound::Included(&first[..]),
        };
        let range = (start, Bound::Excluded(&end[..]));
        let data = &self.store.data;
        let changes = self.pass.since(namespace).map(|(position, expires_from)| {
            data.changes_or_expiries(position, expires_from..=self.now, range, &options)
        });
        match changes {
            None | Some(Err(Error::ChangesGone { .. })) => data.range(range, &options),
            Some(changes) => Ok(changes?.keys.with_pauses(PAUSE_LEN)),
        }
    }

    fn visit(&mut self, namespace: &Arc<Namespace>, iter: &Iter) -> Result<(), NodeError> {
        let len = iter.key().len() + iter.value().len();
        self.read_len += if iter.is_pause() {
            PAUSE_COST
        } else {
            len as u64
        };
        let Some(seq) = iter.seq() else {
            return Ok(()); // a pause or a purged key
        };
        let (garbage, lifetime, record) = self.inspect(iter, seq)?;
        let is_recount = self.pass.base().is_none();
        (self.store.garbage).on_scan(self.partition, (len, lifetime), is_recount, self.now);
        let has_values = garbage == Some(Garbage::Values);
        if !has_values && (garbage.is_none() || self.stable().seen.is_empty()) {
            self.leave(record, len);
            return Ok(());
        }
        let key = &iter.key()[PREFIX_LEN..];
        let stored_key = || StoredKey::new(namespace.id(), self.partition, key);
        let found = &mut self.found;
        found.dead.push((stored_key(), record));
        (found.expired).extend(has_values.then(|| (Arc::clone(namespace), stored_key())));
        found.keys_len += key.len();
        if found.dead.len() == KEYS_PER_RECORD || found.keys_len >= RECORD_LEN {
            self.remove_candidates()?;
        }
        Ok(())
    }

    /// Returns the kind of dead versions in the record at `iter`, when all of it is dead, and what the
    /// mark needs if it stays.
    fn inspect(
        &self,
        iter: &Iter,
        seq: SeqNo,
    ) -> Result<(Option<Garbage>, Lifetime, Remaining), NodeError> {
        let (partition, now, deadline) = (self.partition, self.now, iter.deadline());
        let kind = |has_values| match has_values {
            true => Garbage::Values,
            false => Garbage::Tombstones,
        };
        let remaining = |dead_from| Remaining {
            seq,
            deadline,
            dead_from,
        };
        if !Object::is_stored(iter.value()) {
            let is_dead = (self.store.is_dead(partition, iter.value(), deadline, now)?).is_some();
            return Ok((
                is_dead.then(|| kind(deadline.is_some())),
                Lifetime::of_record(is_dead, deadline),
                remaining((is_dead && deadline.is_none_or(|time| time > now)).then_some(0)),
            ));
        }
        let object = decode(partition, &Bytes::from_owner(iter.pin_value()))?;
        self.store.garbage.on_object(partition, &object);
        let siblings = object.siblings();
        let has_dead = siblings.iter().any(|one| one.is_dead(now));
        let has_values = siblings.iter().any(|one| expired::has_expired(one, now));
        let dead_from = first_garbage_at(&object);
        Ok((
            has_dead.then(|| kind(has_values)),
            Lifetime::of_object(&object),
            remaining(dead_from.filter(|_| siblings.len() > 1 || dead_from != deadline)),
        ))
    }

    fn remove_candidates(&mut self) -> Result<(), NodeError> {
        let (store, partition, now) = (self.store, self.partition, self.now);
        let found = std::mem::take(&mut self.found);
        let keys = found.dead.iter().map(|(key, _)| key.clone()).collect();
        let purged = store.purge_keys(partition, keys, self.stable(), now)?;
        self.removed.add(purged);
        self.removed.len += store.drop_expired_values(partition, &found.expired, now)?;
        for (key, record) in found.dead {
            // A record that has changed since the snapshot is above the new mark anyway.
            let stored = store.get_stored(&key, &read_at(None))?;
            if let Some(stored) = stored.filter(|stored| stored.seq == record.seq) {
                self.leave(record, key.as_ref().len() + stored.value.len());
            }
        }
        Ok(())
    }

    /// Returns the clocks by which the current namespace is purged.
    fn stable(&self) -> &StableClocks {
        self.kept.map_or(self.stable, |kept| &kept.stable)
    }

    /// Reports a record of `len` bytes that stays.
    fn leave(&mut self, mut record: Remaining, len: usize) {
        let is_past = |time: &UnixMillis| *time <= self.now;
        let is_dead = record.dead_from.iter().chain(&record.deadline).any(is_past);
        if let Some(kept) = self.kept.filter(|_| is_dead) {
            // Otherwise each pass would read all changes of the window again.
            record.dead_from = Some(kept.until);
            record.deadline = record.deadline.filter(|time| !is_past(time));
            (self.store.garbage).on_kept(self.partition, (record.seq, len), kept.is_held);
        }
        self.pass.leave(record, self.now);
    }
}

fn read_at(snapshot: Option<&Snapshot>) -> ReadOptions<'_> {
    ReadOptions {
        snapshot,
        fill_cache: false,
        show_expired: true,
        ..ReadOptions::default()
    }
}
