//! Reads a strong namespace from the stores of stopped nodes, without changing them.
//!
//! Each shard is read from the copy with the most recent log, as an election among the copies would
//! choose it. The entries that its state lacks are applied in memory, and its prepared transactions are
//! resolved by the decisions in the other shards.
//!
//! If the copies include a majority of each shard's last voters, the result has every acknowledged
//! write and no partial transaction. An uncommitted decision is then safe to apply, because its
//! prepare entries were committed before it was appended.

mod elements;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_lsm::{Iter, ReadOptions};
use ringwood_protocol::topology::Generation;
use ringwood_types::NamespaceId;

use crate::format::{
    DecisionRow, Effect, Effects, PreparedRow, Progress, Table, decode_record, piece_key,
};
use crate::log::{Command, CopyRecord, Store, decode, revision, seek, unreadable};
use crate::model::{Error, Item, Record, Revision, ShardId};

pub use elements::Elements;
use elements::ShardElements;

/// The keys of one namespace, in ascending order.
#[derive(Debug)]
pub struct Salvage {
    /// The remaining keys of each shard, by the first of them.
    shards: BTreeMap<Bytes, (Record, ShardKeys)>,
    elements: Arc<Elements>,
    generation: Generation,
}

impl Salvage {
    /// Opens the best copy of each shard of `namespace` in `stores`. A shard without a copy has no
    /// keys. This and [`next_item`](Self::next_item) block on disk I/O.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn open(stores: &[&Store], namespace: NamespaceId) -> Result<Self, Error> {
        let mut copies = Vec::new();
        for &store in stores {
            let is_wanted = |one: &CopyRecord| {
                one.is_complete && !one.is_lost() && one.group.namespace == namespace
            };
            copies.extend((store.copies()?.into_iter().filter(is_wanted)).map(|one| (store, one)));
        }
        copies.sort_by_key(|(_, copy)| (copy.generation, copy.last.term, copy.last.index));
        // A later copy of a shard replaces an earlier one.
        let best: BTreeMap<_, _> = copies.iter().map(|one| (one.1.group.shard, one)).collect();
        let mut salvage = Self {
            shards: BTreeMap::new(),
            elements: Arc::default(),
            generation: copies
                .last()
                .map_or(Generation::FIRST, |(_, copy)| copy.generation),
        };
        let (mut shards, mut committed) = (Vec::new(), Vec::new());
        for (shard, (store, copy)) in best {
            let replay = Replay::of(store, copy)?;
            for row in replay.decisions.values() {
                committed.extend(decode::<DecisionRow>("decision", row)?.0.prepares);
            }
            shards.push((ShardId::new(shard), replay));
        }
        let mut elements = Elements::default();
        for (shard, replay) in shards {
            let replay = replay.resolve(|index| committed.contains(&(shard, index)))?;
            elements.0.insert(shard, replay.elements);
            salvage.insert(replay.keys)?;
        }
        salvage.elements = Arc::new(elements);
        Ok(salvage)
    }

    /// Returns the rows of the collections among the keys.
    #[must_use]
    pub fn elements(&self) -> Arc<Elements> {
        Arc::clone(&self.elements)
    }

    /// Returns the highest generation of the copies.
    #[must_use]
    pub const fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the next key, or `None` after the last one.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn next_item(&mut self) -> Result<Option<Item>, Error> {
        let Some((key, (record, rest))) = self.shards.pop_first() else {
            return Ok(None);
        };
        self.insert(rest)?;
        Ok(Some(Item { key, record }))
    }

    fn insert(&mut self, mut keys: ShardKeys) -> Result<(), Error> {
        if let Some((key, record)) = keys.next()? {
            self.shards.insert(key, (record, keys));
        }
        Ok(())
    }
}

/// The state of one copy after its whole log.
struct Replay {
    keys: ShardKeys,
    elements: ShardElements,
    /// The rows of the prepared, the decisions and the staged table.
    prepared: BTreeMap<Bytes, Bytes>,
    decisions: BTreeMap<Bytes, Bytes>,
    staged: BTreeMap<Bytes, Bytes>,
}

impl Replay {
    fn of(store: &Store, copy: &CopyRecord) -> Result<Self, Error> {
        let rows = |table| {
            let (start, end) = (copy.slot.key(table, &[]), copy.slot.end_of(table));
            let options = ReadOptions {
                fill_cache: false,
                ..ReadOptions::default()
            };
            seek(&store.state, &start, &end, &options)
        };
        let mut replay = Self {
            keys: ShardKeys {
                stored: rows(Table::Keys)?,
                changed: BTreeMap::new(),
                is_cleared: false,
            },
            elements: ShardElements {
                state: store.state.clone(),
                slot: copy.slot,
                heads: BTreeSet::new(),
                changed: BTreeMap::new(),
            },
            prepared: read_all(rows(Table::Prepared)?)?,
            decisions: read_all(rows(Table::Decisions)?)?,
            staged: read_all(rows(Table::Staged)?)?,
        };
        // INVARIANT log-3
        let lost = store.surviving_entries(copy, store.present_through(copy), usize::MAX)?;
        for entry in lost.into_iter().chain(store.unapplied(copy)?) {
            if let Some(effects) = Command::effects_of(&entry)? {
                replay.apply(decode("log entry", effects)?, revision(entry.index));
            }
        }
        // INVARIANT staging-1
        let progress = replay.staged.remove(&Bytes::new());
        let progress = progress
            .map(|row| decode("staged write", &row))
            .transpose()?;
        if let Some(Progress::Committed { next, count }) = progress {
            for (key, piece) in replay.staged.split_off(&piece_key(next)) {
                if key < piece_key(count) {
                    replay.apply(decode("staged write", &piece)?, revision(copy.last.index));
                }
            }
        }
        Ok(replay)
    }

    fn apply(&mut self, effects: Effects, revision: Revision) {
        for effect in effects.changes {
            match effect {
                Effect::Put { key, record } => {
                    if record.collection.is_some() {
                        self.elements.heads.insert(key.clone());
                    }
                    (self.keys.changed).insert(key, Some(record.written_at(revision)));
                }
                Effect::Delete { key, .. } => drop(self.keys.changed.insert(key, None)),
                Effect::Truncate {
                    table: Table::Keys, ..
                } => {
                    self.keys.changed.clear();
                    self.keys.is_cleared = true;
                }
                Effect::Truncate { .. } | Effect::DropElements { .. } | Effect::Undo { .. } => {}
                Effect::Row {
                    table: Table::Elements,
                    key,
                    value,
                } => drop(self.elements.changed.insert(key, value)),
                Effect::Row { table, key, value } => {
                    let rows = match table {
                        Table::Prepared => &mut self.prepared,
                        Table::Decisions => &mut self.decisions,
                        Table::Staged => &mut self.staged,
                        _ => continue,
                    };
                    match value {
                        Some(value) => rows.insert(key, value),
                        None => rows.remove(&key),
                    };
                }
            }
        }
    }

    /// Applies the prepared transactions whose prepare entries are committed, and aborts the others.
    fn resolve(mut self, is_committed: impl Fn(Revision) -> bool) -> Result<Self, Error> {
        for (key, row) in std::mem::take(&mut self.prepared) {
            if let Some(index) = PreparedRow::index_of_key(&key).filter(|&at| is_committed(at)) {
                let prepared: PreparedRow = decode("prepared transaction", &row)?;
                self.apply(prepared.effects, index);
            }
        }
        Ok(self)
    }
}

/// The stored keys of one shard, merged with the changes that its state lacks.
#[derive(Debug)]
struct ShardKeys {
    stored: Iter,
    /// Whether an entry has deleted all stored keys.
    is_cleared: bool,
    /// `None` deletes the key.
    changed: BTreeMap<Bytes, Option<Record>>,
}

impl ShardKeys {
    fn next(&mut self) -> Result<Option<(Bytes, Record)>, Error> {
        loop {
            let stored = (self.stored.valid() && !self.is_cleared).then(|| row_key(&self.stored));
            let is_first = |key: &Bytes| stored.as_ref().is_none_or(|stored| key <= stored);
            let Some(change) = self.changed.first_entry().filter(|one| is_first(one.key())) else {
                return stored.map(|key| Ok((key, self.take_stored()?))).transpose();
            };
            let (key, record) = change.remove_entry();
            if stored.as_ref() == Some(&key) {
                self.stored.next().map_err(unreadable)?;
            }
            if let Some(record) = record {
                return Ok(Some((key, record)));
            }
        }
    }

    fn take_stored(&mut self) -> Result<Record, Error> {
        let record = decode_record(self.stored.value(), Bytes::copy_from_slice);
        self.stored.next().map_err(unreadable)?;
        record.ok_or_else(|| unreadable("the record of a key is malformed"))
    }
}

fn row_key(rows: &Iter) -> Bytes {
    Bytes::copy_from_slice(&rows.key()[Table::PREFIX_LEN..])
}

fn read_all(mut rows: Iter) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    let mut all = BTreeMap::new();
    while rows.valid() {
        all.insert(row_key(&rows), Bytes::copy_from_slice(rows.value()));
        rows.next().map_err(unreadable)?;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use ringwood_lsm::{Batch, Db, Durability, KeyspaceOptions, Options};
    use ringwood_protocol::raft::{Index, Members, Payload, Term};
    use ringwood_protocol::topology::GroupId;
    use ringwood_types::{Epoch, Incarnation, NodeId};
    use ringwood_wire::{Encoded, Writer};

    use super::*;
    use crate::commit::{AttemptId, Decision, LockSet};
    use crate::format::record_header;
    use crate::log::{Applied, Entry, Member, Position, entry_key};
    use crate::model::DeleteCause;

    const NAMESPACE: NamespaceId = NamespaceId::new(2);

    fn put(key: &'static str, value: &'static str) -> Effects {
        let record = Record {
            value: value.into(),
            ..Record::default()
        };
        let key = key.into();
        Effects {
            changes: vec![Effect::Put { key, record }],
            ..Effects::default()
        }
    }

    /// Stores a copy with the keys `stored`, and an unapplied log of `term` from index 1.
    fn store_copy(store: &Store, shard: u16, stored: &[&str], term: u64, log: &[Effects]) {
        let (slot, mut batch) = (store.allocate(), Batch::new());
        for key in stored {
            let row = [
                record_header(&Record::default(), &mut Writer::new()),
                b"stored",
            ]
            .concat();
            let key = slot.key(Table::Keys, key.as_bytes());
            batch.put(store.state.id(), &key, &row).unwrap();
        }
        let mut last = Position::default();
        for effects in log {
            let data = Command::encode_effects(effects, true, &mut Writer::new());
            let entry = Entry {
                index: last.index.next(),
                term: Term::new(term),
                payload: Payload::Data(data),
            };
            last = Position::of(&entry);
            let key = entry_key(slot, entry.index);
            batch.put(store.log.id(), &key, &entry.to_vec()).unwrap();
        }
        let member = Member {
            node: NodeId::new(1),
            disk: Incarnation::new(1),
            joined: Index::ZERO,
        };
        let record = CopyRecord {
            slot,
            group: GroupId {
                namespace: NAMESPACE,
                shard,
            },
            generation: Generation::FIRST,
            member,
            is_complete: true,
            may_lose_entries: false,
            term: last.term,
            vote: None,
            floor: Position::default(),
            applied: Applied {
                position: Position::default(),
                members: Members::of_voters([member]),
                epoch: Epoch::default(),
                changed: Index::ZERO,
            },
            last,
            unflushed: None,
        };
        store.put_record(&mut batch, &record);
        store.db.write(&batch, Durability::Buffered).unwrap();
    }

    #[test]
    fn best_logs_are_replayed_and_only_decided_transactions_are_applied() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(Options::new(directory.path())).unwrap();
        let keyspace = |name| {
            db.create_keyspace(name, KeyspaceOptions::default())
                .unwrap()
        };
        let store = Store::open(db.clone(), keyspace("state"), keyspace("log")).unwrap();
        let attempt = |sequence| AttemptId {
            started: 0,
            home: ShardId::new(0),
            tenure: Revision::NONE,
            sequence,
            retry: 0,
        };
        let prepare = |index, effects| {
            let row = PreparedRow {
                attempt: attempt(index),
                locks: LockSet::default(),
                effects,
            };
            let (key, mut entry) = (PreparedRow::key(Revision::new(index)), Effects::default());
            entry.put_row(Table::Prepared, key, row.to_vec().into());
            entry
        };
        let decision = DecisionRow(Decision {
            attempt: attempt(1),
            prepares: vec![(ShardId::new(1), Revision::new(1))],
        });
        let mut decide = put("c", "decided");
        decide.put_row(
            Table::Decisions,
            DecisionRow::key(attempt(1)),
            decision.to_vec().into(),
        );
        let (key, cause) = ("e".into(), DeleteCause::Requested);
        decide.changes.push(Effect::Delete { key, cause });
        let prepares = [
            prepare(1, put("b", "decided")),
            prepare(2, put("d", "aborted")),
        ];
        store_copy(&store, 0, &["a", "c", "e"], 2, &[decide]);
        store_copy(
            &store,
            0,
            &["a"],
            1,
            &[put("a", "deposed"), put("z", "deposed")],
        );
        store_copy(&store, 1, &["d"], 1, &prepares);

        let mut salvage = Salvage::open(&[&store], NAMESPACE).unwrap();
        let items = std::iter::from_fn(|| salvage.next_item().unwrap());
        let found: Vec<_> = items.map(|item| [item.key, item.record.value]).collect();
        let expected = [
            ["a", "stored"],
            ["b", "decided"],
            ["c", "decided"],
            ["d", "stored"],
        ];
        assert_eq!(found, expected);
    }
}
