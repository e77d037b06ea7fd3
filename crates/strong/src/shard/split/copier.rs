//! [`Copier`]: divides the rows of a splitting shard between its two children, while the shard accepts
//! writes.
//!
//! A cursor passes once over the parent's tables. Each *step* runs as a background job on a new snapshot of
//! the parent's state. It first sends the rows before the cursor that have changed since the previous step,
//! and then moves the cursor. For example, if the cursor is at `m` and clients write `c` and `t`, the next
//! step sends `c` again. It ignores `t`, which the cursor has yet to reach. The copy therefore needs neither
//! a long-lived snapshot nor the parent's log.
//!
//! The elements of a collection are stored under its id, not under its key. Only its *head*, the record at
//! the key, shows which child owns them. They are copied when the head first appears in a child, by the
//! cursor or by a rename.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_control::topology::AbortReason;

use super::chunks::{Chunk, Chunks};
use super::leases::Homes;
use super::standing::Division;
use crate::format::{ChangeKey, Deadline, Effect, Effects, Expiring, Table, lease_of_key};
use crate::injected_bugs::{Plant, is_planted};
use crate::model::{CollectionId, DeleteCause, KeyRange, LeaseId, Record, Revision, Usage};
use crate::program::Halt;
use crate::shard::draft::usage_change;
use crate::shard::view::{Found, Frozen, View, malformed};

/// The tables that the cursor passes over, in order. Prepares and decisions stay in the parent.
pub(super) const TABLES: [Table; 9] = [
    Table::Keys,
    Table::Deadlines,
    Table::Leases,
    Table::LeaseKeys,
    Table::Requests,
    Table::Past,
    Table::Fence,
    Table::LeaseCheckpoints,
    Table::Results,
];
/// The bytes that a row counts in addition to its data. This bounds the number of rows in a chunk.
const ROW_OVERHEAD: usize = 128;

/// The position of a child in the split: 0 for the lower span, 1 for the upper.
type Side = usize;

/// The rows that the leader has changed since the latest step.
#[derive(Debug, Default)]
pub(super) struct Changed {
    rows: BTreeSet<(Table, Bytes)>,
    /// The size of the changes, in bytes.
    pub(super) len: usize,
    /// Whether an entry has deleted all keys. The copy must then start again.
    pub(super) is_cleared: bool,
}

/// The progress of one pass over the parent.
#[derive(Debug)]
pub(super) struct Copier {
    division: Division,
    homes: Homes,
    output: [Chunks; 2],
    /// The first row that has not been copied, or `None` after the last table.
    cursor: Option<(Table, Bytes)>,
    /// The collections whose heads have been sent, with the range of their unsent elements.
    unfinished: BTreeMap<(CollectionId, Side), KeyRange>,
    /// The state of the previous step.
    previous: Option<Arc<Frozen>>,
}

/// One step of a copy, and afterwards its result.
#[derive(Debug)]
pub(in crate::shard) struct Step {
    pub(super) copier: Copier,
    changed: Changed,
    chunk_len: usize,
    /// The bytes that the step may still read beyond the cursor.
    budget: usize,
    /// Whether the step mainly moves the cursor. Otherwise the parent's writes may be waiting for it.
    pub(in crate::shard) may_wait: bool,
    /// The imports for each child, in order. A step yields at least one for each.
    pub(super) chunks: [Vec<Chunk>; 2],
    /// Set if the split cannot continue.
    pub(super) failure: Option<AbortReason>,
}

impl Changed {
    pub(super) fn add(&mut self, effects: &Effects) {
        for effect in &effects.changes {
            self.is_cleared |= matches!(
                effect,
                Effect::Truncate {
                    table: Table::Keys,
                    ..
                }
            );
            if let Some((table, key)) = effect.row()
                && (table == Table::Elements || TABLES.contains(&table))
            {
                // The key may share the memory of a large request.
                self.rows.insert((table, Bytes::copy_from_slice(key)));
                self.len += ROW_OVERHEAD + effect.size();
            }
        }
    }
}

impl Copier {
    pub(super) fn new(division: Division, loads_keys: bool) -> Self {
        Self {
            division,
            homes: Homes::default(),
            output: [loads_keys; 2].map(Chunks::new),
            cursor: Some((Table::Keys, Bytes::new())),
            unfinished: BTreeMap::new(),
            previous: None,
        }
    }

    /// Returns whether the steps so far contain all rows of the latest step's state.
    pub(super) fn is_complete(&self) -> bool {
        self.cursor.is_none() && self.unfinished.is_empty()
    }

    /// Prepares a step whose chunks have about `chunk_len` bytes.
    pub(super) fn step(self, changed: Changed, chunk_len: usize) -> Step {
        Step {
            may_wait: !self.is_complete() && changed.len < chunk_len / 8,
            copier: self,
            // The cursor must be faster than a client that writes ascending keys.
            budget: chunk_len + changed.len,
            changed,
            chunk_len,
            chunks: Default::default(),
            failure: None,
        }
    }

    fn has_passed(&self, row: &(Table, Bytes)) -> bool {
        self.cursor.as_ref().is_none_or(|cursor| row < cursor)
    }
}

impl Step {
    /// INVARIANT split-1: brings the children from the previous step's state to `state`.
    pub(in crate::shard) fn run(&mut self, state: &Arc<Frozen>) {
        let (view, previous) = (
            state.view().without_caching(),
            self.copier.previous.replace(Arc::clone(state)),
        );
        let budget = self.budget;
        let updated = match previous {
            Some(old) => self.update(&old.view(), &view),
            None => self.place_leases(&view),
        };
        // The changed rows do not count, so the cursor moves in every step.
        self.budget = budget;
        if let Err(halt) = updated.and_then(|()| self.advance(&view)) {
            tracing::warn!(error = %halt.into_error(), "cannot read a shard; aborting its split");
            self.failure = Some(AbortReason::Stalled);
        }
        let has_all_keys = !matches!(self.copier.cursor, Some((Table::Keys, _)));
        self.chunks = self
            .copier
            .output
            .each_mut()
            .map(|one| one.take(has_all_keys));
    }

    /// Chooses the child of each lease. This comes first, so that a lease aborts the split before the copy.
    fn place_leases(&mut self, view: &View<'_>) -> Result<(), Halt> {
        let copier = &mut self.copier;
        if let Some(lease) = copier.homes.plan(view, &copier.division)? {
            tracing::warn!(%lease, "a split would separate a lease from some of its keys; aborting the split");
            self.failure = Some(AbortReason::LeaseSpansBoth);
        }
        for row in self.copier.homes.rows() {
            self.push(0, row.clone(), Usage::default());
            self.push(1, row, Usage::default());
        }
        Ok(())
    }

    /// Sends the changed rows that the children already have, or that the cursor would miss.
    fn update(&mut self, old: &View<'_>, new: &View<'_>) -> Result<(), Halt> {
        let (mut before, mut after) = (BTreeSet::new(), BTreeSet::new());
        // ORDER: keys sort before elements, and every change of an element also changes its head. `before`
        // and `after`, the collections of each child at the two steps, are thus complete at the first
        // element. A changed element is sent only if its collection stays in a child. Other collections are
        // dropped or copied whole below.
        for row in std::mem::take(&mut self.changed.rows) {
            let has_passed = self.copier.has_passed(&row);
            match row {
                (table @ Table::Elements, key) => {
                    let (id, _) = CollectionId::of_row_key(&key).ok_or_else(|| malformed(table))?;
                    let stays =
                        |&side: &Side| before.contains(&(id, side)) && after.contains(&(id, side));
                    if let Some(side) = (0..2).find(stays) {
                        let value = new.bytes(table, &key)?;
                        self.push(side, Effect::Row { table, key, value }, Usage::default());
                    }
                }
                _ if !has_passed => {}
                (Table::Keys, key) => {
                    let side = self.copier.division.side_of_key(&key);
                    let (old, new) = (old.record(&key)?, new.record(&key)?);
                    before.extend(old.as_ref().and_then(elements_of).map(|id| (id, side)));
                    after.extend(new.as_ref().and_then(elements_of).map(|id| (id, side)));
                    self.push_key(side, key, old.as_ref(), new);
                }
                (table, key) => self.push_row(table, &key, new.bytes(table, &key)?.as_ref())?,
            }
        }
        for &(id, side) in before.difference(&after) {
            self.copier.unfinished.remove(&(id, side));
            self.push(side, Effect::DropElements { id }, Usage::default());
        }
        if !is_planted(Plant::RenameLeavesElements) {
            let arrived = after
                .difference(&before)
                .map(|&(id, side)| ((id, side), id.rows()));
            self.copier.unfinished.extend(arrived);
        }
        Ok(())
    }

    /// Copies further rows until the budget is spent.
    fn advance(&mut self, view: &View<'_>) -> Result<(), Halt> {
        while self.budget > 0 {
            if let Some(((id, side), range)) = self.copier.unfinished.pop_first() {
                let table = Table::Elements;
                let rest = self.scan(view, table, &range, |step, key, found| {
                    let value = found.encoded().map(Bytes::copy_from_slice);
                    step.push(side, Effect::Row { table, key, value }, Usage::default());
                    Ok(())
                })?;
                let rest = rest.map(|start| ((id, side), KeyRange { start, ..range }));
                self.copier.unfinished.extend(rest);
            } else if let Some((table, start)) = self.copier.cursor.take() {
                let range = KeyRange { start, end: None };
                let rest = self.scan(view, table, &range, |step, key, found| {
                    step.copy(table, key, found)
                })?;
                self.copier.cursor = match rest {
                    Some(start) => Some((table, start)),
                    None => TABLES
                        .into_iter()
                        .find(|&next| next > table)
                        .zip(Some(Bytes::new())),
                };
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Passes the rows in `range` to `copy`. Returns the first key that the budget did not cover.
    fn scan(
        &mut self,
        view: &View<'_>,
        table: Table,
        range: &KeyRange,
        copy: impl Fn(&mut Self, Bytes, Found<'_>) -> Result<(), Halt>,
    ) -> Result<Option<Bytes>, Halt> {
        let mut rest = None;
        view.visit(table, range, false, |key, found| {
            let key = Bytes::copy_from_slice(key);
            if self.budget == 0 {
                rest = Some(key);
                return Ok(ControlFlow::Break(()));
            }
            match found.is_deleted() {
                true => self.budget = self.budget.saturating_sub(ROW_OVERHEAD),
                false => copy(self, key, found)?,
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(rest)
    }

    /// Sends a row that the cursor has reached.
    fn copy(&mut self, table: Table, key: Bytes, found: Found<'_>) -> Result<(), Halt> {
        if table != Table::Keys {
            return self.push_row(
                table,
                &key,
                found.encoded().map(Bytes::copy_from_slice).as_ref(),
            );
        }
        let side = self.copier.division.side_of_key(&key);
        let loads_keys = self.copier.output[side].loads_keys();
        // A stored row goes into a load as it is, so its value needs no copy.
        let (stored, mut stored_len) = (found.encoded().filter(|_| loads_keys), 0);
        let record = found.record(|value| match stored {
            Some(_) => {
                stored_len = value.len();
                Bytes::new()
            }
            None => Bytes::copy_from_slice(value),
        })?;
        if let Some(id) = record.as_ref().and_then(elements_of) {
            self.copier.unfinished.insert((id, side), id.rows());
        }
        match record {
            Some(record) if loads_keys => {
                let mut usage = usage_change(&key, None, Some((&record).into()));
                usage.bytes += (stored_len as u64).cast_signed();
                let output = self.reserve(side, key.len() + record.value.len() + stored_len, usage);
                match stored {
                    Some(row) => output.keys.push_stored(&key, row),
                    None => output.keys.push(&key, &record),
                }
            }
            record => self.push_key(side, key, None, record),
        }
        Ok(())
    }

    /// Replaces the record `old` in a child. The new record keeps the parent's revisions.
    fn push_key(&mut self, side: Side, key: Bytes, old: Option<&Record>, new: Option<Record>) {
        let usage = usage_change(&key, old.map(Into::into), new.as_ref().map(Into::into));
        if let Some(mut record) = new {
            if is_planted(Plant::ImportRestampsRevision) {
                record.revision = Revision::NONE;
            }
            self.push(side, Effect::Put { key, record }, usage);
        } else if old.is_some() {
            let cause = DeleteCause::Requested;
            self.push(side, Effect::Delete { key, cause }, usage);
        }
    }

    /// Sends a row that is neither a key nor an element to its owner, or else to both children.
    fn push_row(&mut self, table: Table, key: &Bytes, value: Option<&Bytes>) -> Result<(), Halt> {
        let division = &self.copier.division;
        let owner = match table {
            Table::Deadlines => {
                let deadline = Deadline::of_row_key(key).ok_or_else(|| malformed(table))?;
                (deadline.kind == Expiring::Key).then(|| division.side_of_key(&deadline.key))
            }
            Table::Leases | Table::LeaseKeys | Table::LeaseCheckpoints => {
                let (lease, member) = key.split_at(size_of::<LeaseId>().min(key.len()));
                let lease = lease_of_key(lease).ok_or_else(|| malformed(table))?;
                let side = self.copier.homes.side_of(division, lease);
                // A client has attached such a key during the copy.
                if value.is_some() && !member.is_empty() && division.side_of_key(member) != side {
                    self.failure = Some(AbortReason::LeaseSpansBoth);
                }
                Some(side)
            }
            Table::Past => match ChangeKey::parse(key) {
                Some(_) if is_planted(Plant::SplitDropsPast) => return Ok(()),
                Some(change) => {
                    let mut key = Vec::new();
                    change.read_key(&mut key);
                    Some(division.side_of_key(&key))
                }
                None => None,
            },
            // INVARIANT records-1: skip the deletion of the marker of a period of idempotency records. The
            // range delete of the records is not copied, so the child needs the marker to delete them
            // itself.
            Table::Results if value.is_none() => return Ok(()),
            Table::Requests | Table::Results if is_planted(Plant::RecordsFollowFirstKey) => Some(0),
            Table::Fence if is_planted(Plant::FenceNotCopied) => return Ok(()),
            _ => None,
        };
        for side in owner.map_or(0..2, |side| side..side + 1) {
            let (key, value) = (key.clone(), value.cloned());
            self.push(side, Effect::Row { table, key, value }, Usage::default());
        }
        Ok(())
    }

    fn push(&mut self, side: Side, effect: Effect, usage: Usage) {
        self.reserve(side, effect.size(), usage)
            .effects
            .changes
            .push(effect);
    }

    /// Counts a row of `len` bytes, and returns the output that must take it.
    fn reserve(&mut self, side: Side, len: usize, usage: Usage) -> &mut Chunks {
        let (output, len) = (&mut self.copier.output[side], ROW_OVERHEAD + len);
        self.budget = self.budget.saturating_sub(len);
        output.reserve(len, self.chunk_len);
        output.effects.usage += usage;
        output
    }
}

/// Returns the id of the collection that `record` is the head of, unless it has no elements.
fn elements_of(record: &Record) -> Option<CollectionId> {
    let collection = record.collection.filter(|one| one.elements_len > 0);
    collection.map(|one| one.id)
}
