//! [`Writes`]: the net changes of one request before they are logged (its *draft*), and their
//! conversion into the row changes of a log entry (its *effects*).
//!
//! The index of expiry times, the keys of leases and the deletion of a collection's elements are all
//! derived from the state of each key before and after the draft. No operation maintains them itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::Encoded;

use super::Environment;
use super::deadlines::{Indexed, move_deadline};
use crate::format::{
    Effect, Effects, LeaseCheckpoint, LeaseRow, Table, lease_key, lease_member_key, mark_moved,
};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{
    Collection, CollectionId, DeleteCause, Kind, LeaseId, Record, Revision, Usage, limits,
};
use crate::shard::deletions::Deleted;

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// Set if the shard is cleared before the other changes. No write of a key that this deletes
    /// follows the revision.
    pub(super) cleared: Option<Revision>,
    /// The boxes keep a node of the map small, so that a draft with one key allocates little.
    pub(super) keys: BTreeMap<Bytes, Box<KeyChange>>,
    /// The rows of the elements table. The heads of their collections are among `keys`.
    pub(super) elements: BTreeMap<Bytes, Option<Bytes>>,
    pub(super) leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    /// The checkpoints of restored leases.
    pub(super) checkpoints: Vec<(LeaseId, LeaseCheckpoint)>,
}

#[derive(Debug)]
pub(super) struct KeyChange {
    pub(super) before: Option<Footprint>,
    pub(super) after: Result<Record, DeleteCause>,
}

/// The parts of a record that other rows and the usage depend on.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Footprint {
    pub(in crate::shard) revision: Revision,
    pub(super) value_len: usize,
    pub(super) lease: Option<LeaseId>,
    deadline: Option<Indexed>,
    collection: Option<Collection>,
    pub(super) kind: Kind,
}

impl From<&Record> for Footprint {
    fn from(record: &Record) -> Self {
        Self {
            revision: record.revision,
            value_len: record.value.len(),
            lease: record.lease,
            deadline: Indexed::of(record),
            collection: record.collection,
            kind: record.kind(),
        }
    }
}

impl Footprint {
    /// Returns the approximate size of the record as a past version, in bytes.
    pub(super) fn past_len(&self) -> usize {
        let string = self.collection.filter(|_| self.kind == Kind::CHUNKED);
        let chunks_len = string.and_then(|string| usize::try_from(string.elements_len).ok());
        64 + self.value_len + chunks_len.unwrap_or(0)
    }

    /// Returns an upper bound on the bytes that a flush keeps. It keeps no elements above `len_max` bytes.
    pub(super) fn flushed_len(&self, len_max: usize) -> usize {
        let elements_len = (self.collection).and_then(|one| usize::try_from(one.elements_len).ok());
        self.value_len + elements_len.filter(|&len| len <= len_max).unwrap_or(0)
    }

    pub(super) fn reversible_id(&self) -> Option<CollectionId> {
        Some(self.collection?.id).filter(|id| id.is_reversible())
    }
}

impl KeyChange {
    /// Returns an upper bound on the size of the effects of this change of `key`, in bytes.
    pub(super) fn size(&self, key: &[u8]) -> usize {
        let after = self.after.as_ref().ok();
        let index_rows = |state: Footprint| {
            state.deadline.map_or(0, |one| one.row_times().count())
                + usize::from(state.lease.is_some())
        };
        let states = self.before.into_iter().chain(after.map(Into::into));
        let rows = 1 + states.map(index_rows).sum::<usize>();
        let content_type = after.and_then(|record| record.content_type.as_ref());
        let value_len = after.map_or(0, |record| record.value.len());
        let checksum_len = after.and_then(|record| record.collection).map_or(0, |_| 8);
        let mark_len = self.moved_collection().map_or(0, |_| 28);
        rows * (key.len() + 20)
            + value_len
            + content_type.map_or(0, String::len)
            + mark_len
            + 90
            + checksum_len
    }

    /// Returns the collection that takes the place of another value, while the key itself stays.
    fn moved_collection(&self) -> Option<CollectionId> {
        let after = self.after.as_ref().ok()?;
        let (id, replaced) = (after.collection?.id, self.before?.collection);
        let is_moved = after.created != Revision::NONE && replaced.is_none_or(|one| one.id != id);
        is_moved.then_some(id)
    }
}

impl Writes {
    /// Adds the changes to `effects`, and returns the keys that they delete. With `is_for_etcd`, a key that
    /// the draft has created and deleted again has a delete event.
    pub(super) fn finish(
        self,
        environment: &Environment,
        is_for_etcd: bool,
        effects: &mut Effects,
    ) -> Deleted {
        let mut deleted = Deleted::default();
        deleted.all_through = self.cleared;
        if self.cleared.is_some() {
            clear(effects, environment.ttl_start);
        }
        (effects.changes).reserve_exact(self.keys.len() + self.elements.len());
        // A renamed collection leaves one key and stays in another.
        let (mut left, mut kept) = (Vec::new(), BTreeSet::new());
        let mut moved = Vec::new();
        for (key, change) in self.keys {
            moved.extend(change.moved_collection());
            let KeyChange { before, mut after } = *change;
            update_indexes(effects, environment, &key, before, after.as_mut().ok());
            let stored = before.and_then(|before| before.collection);
            left.extend(stored.filter(|one| one.elements_len > 0).map(|one| one.id));
            match (after, before) {
                (Ok(record), _) => {
                    kept.extend(record.collection.map(|one| one.id));
                    effects.changes.push(Effect::Put { key, record });
                }
                (Err(cause), Some(before)) => {
                    deleted.push(&key, before.revision);
                    deleted.expired += u64::from(cause == DeleteCause::Expired);
                    effects.changes.push(Effect::Delete { key, cause });
                }
                (Err(cause), None) => {
                    deleted.push(&key, environment.last.next());
                    (effects.changes).extend(is_for_etcd.then_some(Effect::Delete { key, cause }));
                }
            }
        }
        for id in moved {
            mark_moved(effects, id);
        }
        left.retain(|id| !kept.contains(id) && !is_planted(Plant::ElementsSurviveHead));
        (effects.changes).extend(left.into_iter().map(|id| Effect::DropElements { id }));
        for (key, value) in self.elements {
            if CollectionId::of_row_key(&key).is_some_and(|(id, _)| kept.contains(&id)) {
                let table = Table::Elements;
                effects.changes.push(Effect::Row { table, key, value });
            }
        }
        for (lease, row) in self.leases {
            match row {
                Some(row) => effects.put_row(Table::Leases, lease_key(lease), row.to_vec().into()),
                None => effects.delete_row(Table::Leases, lease_key(lease)),
            }
        }
        // ORDER: the leader's timers ignore a checkpoint that precedes the row of its lease.
        for (lease, row) in self.checkpoints {
            effects.put_row(
                Table::LeaseCheckpoints,
                lease_key(lease),
                row.to_vec().into(),
            );
        }
        deleted
    }
}

/// Sorts the changes of keys by their positions in `order`. The changes of other rows come first.
#[cold]
pub(super) fn order_events(effects: &mut Effects, order: &[Bytes]) {
    let positions = BTreeMap::from_iter(order.iter().map(|key| &key[..]).zip(0_usize..));
    effects
        .changes
        .sort_by_cached_key(|effect| match effect.row() {
            Some((Table::Keys, key)) => positions.get(&key[..]).copied(),
            _ => None,
        });
}

pub(in crate::shard) fn usage_change(
    key: &[u8],
    before: Option<Footprint>,
    after: Option<Footprint>,
) -> Usage {
    let bytes = |state: Option<Footprint>| {
        let len = state.map_or(0, |state| {
            let elements_len = state.collection.map_or(0, |one| one.elements_len);
            elements_len.saturating_add((key.len() + state.value_len) as u64)
        });
        i64::try_from(len).unwrap_or(i64::MAX)
    };
    Usage {
        keys: i64::from(after.is_some()) - i64::from(before.is_some()),
        bytes: bytes(after) - bytes(before),
    }
}

/// Deletes all keys with their elements and index rows.
///
/// The deadline index also has the rows of idempotency records, which must stay. The rows that are
/// due soon are therefore left to the sweep. The margin allows for the clocks of earlier leaders.
fn clear(effects: &mut Effects, now: UnixMillis) {
    let soon = now.saturating_add(2 * limits::IDEMPOTENCY_WINDOW.as_secs() * 1000);
    let truncations = [
        (Table::Keys, Bytes::new()),
        (Table::Elements, Bytes::new()),
        (Table::LeaseKeys, Bytes::new()),
        (
            Table::Deadlines,
            Bytes::copy_from_slice(&soon.to_be_bytes()),
        ),
    ];
    (effects.changes).extend(truncations.map(|(table, from)| Effect::Truncate { table, from }));
}

/// Moves `key` within the deadline index and between leases.
fn update_indexes(
    effects: &mut Effects,
    environment: &Environment,
    key: &Bytes,
    before: Option<Footprint>,
    after: Option<&mut Record>,
) {
    let (old, new) = (
        before.and_then(|one| one.lease),
        after.as_ref().and_then(|one| one.lease),
    );
    move_deadline(
        effects,
        key,
        before.and_then(|one| one.deadline),
        after,
        environment.ttl_start,
    );
    if let Some(lease) = old.filter(|_| old != new) {
        effects.delete_row(Table::LeaseKeys, lease_member_key(lease, key));
    }
    if let Some(lease) = new.filter(|_| old != new) {
        effects.put_row(Table::LeaseKeys, lease_member_key(lease, key), Bytes::new());
    }
}
