//! Reads a strong namespace from the stores of stopped nodes, without changing them.
//!
//! Each shard is read from the copy with the most recent log, as an election among the copies would
//! choose it. The entries that its state lacks are applied in memory, and its prepared transactions are
//! resolved by the decisions in the other shards. After a split, [`Sources`] chooses between a parent and
//! its children.
//!
//! If the copies include a majority of each shard's last voters, the result has every acknowledged
//! write and no partial transaction. An uncommitted decision is then safe to apply, because its
//! prepare entries were committed before it was appended.

mod elements;
mod leases;
mod rewrite;
mod rows;
mod sources;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::{Generation, Span};
use ringwood_lsm::{Iter, ReadOptions};
use ringwood_types::NamespaceId;

use crate::format::{
    DecisionRow, Deletion, Effect, Effects, PreparedRow, Progress, SplitRows, StagedPiece, Table,
    decode_record, piece_key,
};
use crate::log::{Command, CopyRecord, Store, decode, revision, seek, unreadable};
use crate::model::{Error, Item, KeyRange, Record, Revision, ShardId, Sharding};

pub use elements::Elements;
use elements::ShardElements;
use leases::ShardLeases;
pub(crate) use rewrite::Rewrite;
use rows::{read_all, row_key};
pub use sources::{Evidence, Sources};

/// The keys of one namespace, in ascending order.
#[derive(Debug)]
pub struct Salvage {
    /// The remaining keys of each shard, by the first of them. A child precedes its parent.
    shards: BTreeMap<(Bytes, Reverse<ShardId>), (Record, ShardKeys)>,
    sharding: Option<Sharding>,
    elements: Arc<Elements>,
    generation: Generation,
}

impl Salvage {
    /// Opens the best copy of each shard of `namespace` in `stores`. A shard without a copy has no
    /// keys. This and [`next_item`](Self::next_item) block on disk I/O.
    ///
    /// `sharding` is `None` if the hash seed is lost. A key that a child has deleted may then return from
    /// its parent, if the other child is missing.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn open(
        stores: &[&Store],
        namespace: NamespaceId,
        sharding: Option<Sharding>,
    ) -> Result<Self, Error> {
        let mut copies = Vec::new();
        for &store in stores {
            let is_wanted = |one: &CopyRecord| {
                one.is_complete && !one.is_lost() && one.group.namespace == namespace
            };
            copies.extend((store.copies()?.into_iter().filter(is_wanted)).map(|one| (store, one)));
        }
        copies.sort_by_key(|(_, copy)| (copy.generation, copy.last.term, copy.last.index));
        let mut salvage = Self {
            shards: BTreeMap::new(),
            sharding,
            elements: Arc::default(),
            generation: copies
                .last()
                .map_or(Generation::FIRST, |(_, copy)| copy.generation),
        };
        let (mut shards, mut committed) = (Vec::new(), Vec::new());
        let (mut seen, mut chosen) = (BTreeSet::new(), BTreeSet::new());
        for (store, copy) in copies.iter().rev() {
            if chosen.contains(&copy.group.shard) {
                continue;
            }
            let is_best = seen.insert(copy.group.shard);
            let replay = match Replay::of(store, copy) {
                Err(_) if !is_best => continue,
                replay => replay?,
            };
            // An older copy may have decisions that were never committed.
            for row in replay.decisions.values().filter(|_| is_best) {
                committed.extend(decode::<DecisionRow>("decision", row)?.0.prepares);
            }
            // INVARIANT split-8: a *released* copy is a split parent that has deleted its keys. It must not
            // hide an older copy that still has them. Without the metadata the older copy is not used,
            // because only the metadata shows which of its keys the children have replaced.
            if !replay.evidence.split.is_released() || salvage.sharding.is_none() {
                chosen.insert(copy.group.shard);
                shards.push((ShardId::new(copy.group.shard), replay));
            }
        }
        let evidence = Vec::from_iter(shards.iter().map(|(_, replay)| replay.evidence.clone()));
        let table = salvage.sharding.as_ref().and_then(Sharding::table);
        let sources = Sources::choose(namespace, table, &evidence);
        // The decisions of a superseded parent have been counted, because its children do not get them.
        shards.retain(|(shard, _)| sources.is_read(shard.get()));
        let mut elements = Elements::default();
        for (shard, mut replay) in shards {
            replay.keys.superseded = sources.superseded_spans(shard.get());
            let replay = replay.resolve(|index| committed.contains(&(shard, index)))?;
            elements.0.insert(shard, replay.elements);
            salvage.insert(shard, replay.keys)?;
        }
        salvage.elements = Arc::new(elements);
        Ok(salvage)
    }

    /// Returns the rows of the collections among the keys, and the leases.
    #[must_use]
    pub fn elements(&self) -> Arc<Elements> {
        Arc::clone(&self.elements)
    }

    /// Returns the highest generation of the copies.
    #[must_use]
    pub const fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the next key with its shard, or `None` after the last one.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn next_item(&mut self) -> Result<Option<(ShardId, Item)>, Error> {
        let mut found: Option<(ShardId, Item)> = None;
        // Without the hash seed, a parent repeats the keys of its child.
        while let Some(first) = self.shards.first_entry()
            && found
                .as_ref()
                .is_none_or(|(_, item)| item.key == first.key().0)
        {
            let ((key, Reverse(shard)), (record, rest)) = first.remove_entry();
            self.insert(shard, rest)?;
            found.get_or_insert((shard, Item { key, record }));
        }
        Ok(found)
    }

    fn insert(&mut self, shard: ShardId, mut keys: ShardKeys) -> Result<(), Error> {
        while let Some((key, record)) = keys.next()? {
            let has_key = |span| {
                self.sharding
                    .as_ref()
                    .is_some_and(|all| all.contains(span, &key))
            };
            if !keys.superseded.iter().any(has_key) {
                self.shards.insert((key, Reverse(shard)), (record, keys));
                break;
            }
        }
        Ok(())
    }
}

impl Evidence {
    /// Reads the evidence of a complete copy. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn of(store: &Store, copy: &CopyRecord) -> Result<Self, Error> {
        Ok(Replay::of(store, copy)?.evidence)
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
    evidence: Evidence,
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
                deletions: Vec::new(),
                superseded: Vec::new(),
            },
            elements: ShardElements {
                state: store.state.clone(),
                slot: copy.slot,
                deleted: Vec::new(),
                changed: BTreeMap::new(),
                leases: ShardLeases::new(revision(copy.last.index)),
            },
            prepared: read_all(rows(Table::Prepared)?)?,
            decisions: read_all(rows(Table::Decisions)?)?,
            staged: read_all(rows(Table::Staged)?)?,
            evidence: Evidence {
                group: copy.group,
                generation: copy.generation,
                last_term: copy.last.term,
                last: revision(copy.last.index),
                settled: revision(copy.applied.position.index),
                split: SplitRows::default(),
            },
        };
        for (key, row) in read_all(rows(Table::Split)?)? {
            replay.set_split_row(&key, Some(&row), Revision::NONE)?;
        }
        for (revision, effects) in unstored_effects(store, copy)? {
            replay.apply(effects, revision)?;
        }
        for piece in committed_pieces(std::mem::take(&mut replay.staged))? {
            match piece {
                StagedPiece::Effects(effects) => {
                    replay.apply(effects, revision(copy.last.index))?
                }
                StagedPiece::Deletion(deletion) => replay.keys.deletions.push(deletion),
            }
        }
        Ok(replay)
    }

    fn apply(&mut self, effects: Effects, revision: Revision) -> Result<(), Error> {
        for effect in effects.changes {
            match effect {
                Effect::Put { key, record } => {
                    (self.keys.changed).insert(key, Some(record.written_at(revision)));
                }
                Effect::Delete { key, .. } => drop(self.keys.changed.insert(key, None)),
                Effect::Truncate {
                    table: Table::Keys, ..
                } => {
                    self.keys.changed.clear();
                    self.keys.is_cleared = true;
                }
                Effect::Truncate {
                    table: Table::Elements,
                    from: start,
                } => self.elements.delete(KeyRange { start, end: None }),
                Effect::Truncate {
                    table: table @ (Table::Leases | Table::LeaseCheckpoints),
                    ..
                } => self.elements.leases.clear(table),
                Effect::Row {
                    table: table @ (Table::Leases | Table::LeaseCheckpoints),
                    key,
                    value,
                } => self.elements.leases.set(table, key, value),
                Effect::Truncate { .. } | Effect::Undo { .. } | Effect::Replaced { .. } => {}
                Effect::DropElements { id } => self.elements.delete(id.rows()),
                Effect::Row {
                    table: Table::Split,
                    key,
                    value,
                } => self.set_split_row(&key, value.as_deref(), revision)?,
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
        Ok(())
    }

    fn set_split_row(&mut self, key: &[u8], row: Option<&[u8]>, at: Revision) -> Result<(), Error> {
        self.evidence.settled = self.evidence.settled.max(at);
        (self.evidence.split.set(key, row))
            .ok_or_else(|| unreadable("the record of a split is malformed"))
    }

    /// Applies the prepared transactions whose prepare entries are committed, and aborts the others.
    fn resolve(mut self, is_committed: impl Fn(Revision) -> bool) -> Result<Self, Error> {
        for (key, row) in std::mem::take(&mut self.prepared) {
            if let Some(index) = PreparedRow::index_of_key(&key).filter(|&at| is_committed(at)) {
                let prepared: PreparedRow = decode("prepared transaction", &row)?;
                self.apply(prepared.effects, index)?;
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
    /// The deletions that are committed, but not finished.
    deletions: Vec<Deletion>,
    /// `None` deletes the key.
    changed: BTreeMap<Bytes, Option<Record>>,
    /// The spans that are read from descendants instead.
    superseded: Vec<Span>,
}

impl ShardKeys {
    fn next(&mut self) -> Result<Option<(Bytes, Record)>, Error> {
        while let Some((key, record)) = self.next_merged()? {
            if !self.deletions.iter().any(|one| one.covers(&key, &record)) {
                return Ok(Some((key, record)));
            }
        }
        Ok(None)
    }

    fn next_merged(&mut self) -> Result<Option<(Bytes, Record)>, Error> {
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

/// Returns the effects of the entries that the stored state of a copy lacks, with their revisions.
fn unstored_effects(store: &Store, copy: &CopyRecord) -> Result<Vec<(Revision, Effects)>, Error> {
    // INVARIANT log-3: the state skips the write-ahead log, so a crash can have lost the changes of applied
    // entries. The log still has those entries.
    let lost = store.surviving_entries(copy, store.present_through(copy), usize::MAX)?;
    let mut all = Vec::new();
    for entry in lost.into_iter().chain(store.unapplied(copy)?) {
        if let Some(effects) = Command::effects_of(&entry)? {
            all.push((revision(entry.index), decode("log entry", effects)?));
        }
    }
    Ok(all)
}

/// INVARIANT staged-write-1: returns the unapplied pieces among the `staged` rows, if their write is committed.
fn committed_pieces(mut staged: BTreeMap<Bytes, Bytes>) -> Result<Vec<StagedPiece>, Error> {
    let progress = staged.remove(&Bytes::new());
    let progress = progress
        .map(|row| decode("staged write", &row))
        .transpose()?;
    let Some(Progress::Committed { next, count }) = progress else {
        return Ok(Vec::new());
    };
    let pieces = staged.split_off(&piece_key(next)).into_iter();
    pieces
        .filter(|(key, _)| *key < piece_key(count))
        .map(|(_, piece)| decode("staged write", &piece))
        .collect()
}
