//! [`Draft`]: the reads and writes of one evaluation, before anything is logged.
//!
//! A draft shows an evaluation its own writes, and notes the locks that it would need. At the end it
//! turns the net change of each key into effects, together with the changes of the deadline index,
//! of the key's lease and of the usage. No operation has to maintain those itself.
//!
//! A draft never hides an overdue key. It reports the key, and the leader logs the key's deletion
//! and evaluates again (`shard-4`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::Encoded;

use super::view::{Halt, View};
use crate::commit::{LockMode, LockSet};
use crate::format::{
    Deadline, Effect, Effects, Expiring, LeaseRow, Table, lease_key, lease_member_key,
};
use crate::model::{DeleteCause, Error, KeyRange, LeaseId, Limit, Record, Revision, Usage, limits};

/// Everything besides the rows that an evaluation depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Environment {
    pub(super) now: UnixMillis,
    /// The revision of the last entry in the log.
    pub(super) last: Revision,
    /// The revision of the entry that will hold the effects, or [`Revision::NONE`] if unknown.
    pub(super) revision: Revision,
    /// The number of leases in the shard.
    pub(super) leases: usize,
    pub(super) is_disk_full: bool,
    pub(super) is_quota_reached: bool,
    /// The maximum size of a log entry, in bytes.
    pub(super) entry_len_max: usize,
    /// Whether to collect locks. They are not needed while no transaction is prepared.
    pub(super) needs_locks: bool,
}

impl Environment {
    /// Refuses an entry of `len` bytes if the log cannot store it.
    pub(super) const fn check_entry(&self, len: usize) -> Result<(), Limit> {
        match len > self.entry_len_max {
            true => Err(Limit::EntryLen {
                max: self.entry_len_max as u64,
            }),
            false => Ok(()),
        }
    }
}

/// Returns an upper bound on the size of an entry that deletes `keys` keys of `keys_len` bytes in
/// total. Each key has up to two index rows, and changes the row of its lease.
pub(super) const fn deletion_size(keys: usize, keys_len: usize) -> usize {
    3 * keys_len + 100 * (keys + 1)
}

/// The outcome of an evaluation.
#[derive(Debug)]
pub(super) struct Evaluated<T> {
    pub(super) result: Result<T, Error>,
    /// The changes. There are none if `result` is an error.
    pub(super) changes: Changes,
    pub(super) locks: LockSet,
    /// The overdue keys that the evaluation has read.
    pub(super) overdue: Vec<Bytes>,
    /// The revision that must be committed before `result` is revealed.
    pub(super) observed: Revision,
}

/// What the leader does if it accepts an evaluation.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) effects: Effects,
    /// Whether the results name the revision of an entry. The leader then appends one, even if the
    /// writes cancel each other out.
    pub(super) is_write: bool,
    /// Whether the effects store a value or a lease.
    pub(super) grows: bool,
    /// Whether to keep a snapshot of the state before the effects.
    pub(super) pins: bool,
}

/// The evaluation needs data that is not in memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct WouldBlock;

#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub(super) view: &'a View<'a>,
    pub(super) environment: Environment,
    /// The changes that are not derived from `keys` and `leases`.
    pub(super) changes: Changes,
    /// The boxes keep a node of the map small, so that a draft with one key allocates little.
    keys: BTreeMap<Bytes, Box<KeyChange>>,
    leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    locks: LockSet,
    overdue: Vec<Bytes>,
    /// The key that the latest condition has read. A compare-and-set reads it again for its write.
    checked: Option<(Bytes, Option<Record>)>,
    /// The number of keys that range reads have returned.
    range_keys: usize,
}

#[derive(Debug)]
struct KeyChange {
    before: Option<Footprint>,
    after: Result<Record, DeleteCause>,
}

/// The parts of a record that other rows and the usage depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint {
    value_len: usize,
    lease: Option<LeaseId>,
    expires_at: Option<UnixMillis>,
}

impl From<&Record> for Footprint {
    fn from(record: &Record) -> Self {
        Self {
            value_len: record.value.len(),
            lease: record.lease,
            expires_at: record.expires_at,
        }
    }
}

impl<'a> Draft<'a> {
    /// Runs `body` on an empty draft.
    pub(super) fn evaluate<T>(
        view: &'a View<'a>,
        environment: Environment,
        body: impl FnOnce(&mut Self) -> Result<T, Halt>,
    ) -> Result<Evaluated<T>, WouldBlock> {
        let mut draft = Self {
            view,
            environment,
            changes: Changes::default(),
            keys: BTreeMap::new(),
            leases: BTreeMap::new(),
            locks: LockSet::default(),
            overdue: Vec::new(),
            checked: None,
            range_keys: 0,
        };
        let result = body(&mut draft).and_then(|value| Ok((value, draft.take_changes()?)));
        let (result, changes) = match result {
            Ok((value, changes)) => (Ok(value), changes),
            Err(Halt::Failed(error)) => (Err(error), Changes::default()),
            Err(Halt::WouldBlock) => return Err(WouldBlock),
        };
        Ok(Evaluated {
            result,
            changes,
            locks: draft.locks,
            overdue: draft.overdue,
            observed: view.revision(),
        })
    }

    /// Reads a key. The revisions that this draft assigns are [`Revision::NONE`].
    pub(super) fn get(&mut self, key: &Bytes) -> Result<Option<Record>, Halt> {
        if let Some(change) = self.keys.get(key) {
            return Ok(change.after.clone().ok());
        }
        if let Some((_, record)) = self.checked.take_if(|(checked, _)| checked == key) {
            return Ok(record);
        }
        self.lock_key(key, LockMode::Shared);
        let record = self.view.record(key)?;
        let now = self.environment.now;
        if record.as_ref().is_some_and(|record| record.is_overdue(now)) {
            self.overdue.push(key.clone());
        }
        Ok(record)
    }

    /// Reads a key for a condition, and returns whether it `passes`.
    pub(super) fn check(
        &mut self,
        key: &Bytes,
        passes: impl FnOnce(Option<&Record>) -> bool,
    ) -> Result<bool, Halt> {
        let record = self.get(key)?;
        let holds = passes(record.as_ref());
        self.checked = Some((key.clone(), record));
        Ok(holds)
    }

    /// Returns the keys in `range`, in no particular order, with their revisions and footprints.
    pub(super) fn list(
        &mut self,
        range: &KeyRange,
    ) -> Result<Vec<(Bytes, Revision, Footprint)>, Halt> {
        self.lock_range(range);
        let mut listed = Vec::new();
        for (key, change) in self.keys.range::<[u8], _>(range.bounds()) {
            let record = change.after.iter();
            listed.extend(record.map(|record| (key.clone(), record.revision, record.into())));
        }
        let mut keys_len = 0;
        self.view.visit(Table::Keys, range, false, |key, found| {
            let mut stored_len = 0;
            let record = found.record(|value| {
                stored_len = value.len();
                Bytes::new()
            })?;
            let Some(record) = record.filter(|_| !self.keys.contains_key(key)) else {
                return Ok(ControlFlow::Continue(()));
            };
            let key = Bytes::copy_from_slice(key);
            if record.is_overdue(self.environment.now) {
                self.overdue.push(key.clone());
            }
            let mut footprint = Footprint::from(&record);
            footprint.value_len += stored_len;
            keys_len += key.len();
            listed.push((key, record.revision, footprint));
            if self.range_keys + listed.len() > limits::RANGE_KEYS_MAX {
                return Err(Limit::RangeKeys.into());
            }
            match keys_len > limits::RESULTS_LEN_MAX {
                true => Err(Limit::ResultsLen.into()),
                false => Ok(ControlFlow::Continue(())),
            }
        })?;
        self.range_keys += listed.len();
        Ok(listed)
    }

    /// Replaces `current`, which [`get`](Self::get) has returned for `key`, with the value, media
    /// type, expiry and lease of `record`. If the write is refused, the draft is unchanged.
    pub(super) fn put(
        &mut self,
        key: &Bytes,
        current: Option<&Record>,
        mut record: Record,
    ) -> Result<(), Halt> {
        let before = current.map(Footprint::from);
        let change = usage_change(key, before, Some((&record).into()));
        self.check_space(change.bytes)?;
        if record.lease != before.and_then(|before| before.lease) {
            self.attach(key, record.lease)?;
            self.detach(key, before.and_then(|before| before.lease))?;
        }
        record.revision = Revision::NONE;
        (record.created, record.version) = match current {
            Some(own) if own.revision == Revision::NONE => (own.created, own.version),
            Some(current) => (current.created, current.version + 1),
            None => (Revision::NONE, 1),
        };
        self.changes.grows = true;
        self.set(key, before, Ok(record), change);
        Ok(())
    }

    /// Deletes `key`, which exists with the footprint `current`.
    pub(super) fn delete(
        &mut self,
        key: &Bytes,
        current: Footprint,
        cause: DeleteCause,
    ) -> Result<(), Halt> {
        self.detach(key, current.lease)?;
        let change = usage_change(key, Some(current), None);
        self.set(key, Some(current), Err(cause), change);
        Ok(())
    }

    /// Refuses a write that adds `growth` bytes if the disk is full or the quota is reached.
    pub(super) fn check_space(&self, growth: i64) -> Result<(), Error> {
        if self.environment.is_disk_full {
            return Err(Error::DiskFull);
        }
        let grows = growth > 0 && self.changes.effects.usage.bytes + growth > 0;
        match grows && self.environment.is_quota_reached {
            true => Err(Error::QuotaExceeded),
            false => Ok(()),
        }
    }

    pub(super) fn lease(&mut self, lease: LeaseId) -> Result<Option<LeaseRow>, Halt> {
        if let Some(&row) = self.leases.get(&lease) {
            return Ok(row);
        }
        if self.environment.needs_locks {
            self.locks.lock_lease(lease, LockMode::Shared);
        }
        self.view.row(Table::Leases, &lease_key(lease))
    }

    /// Returns whether this draft has created, changed or ended `lease`.
    pub(super) fn has_written_lease(&self, lease: LeaseId) -> bool {
        self.leases.contains_key(&lease)
    }

    /// Writes the row of a lease. Attaching or detaching a key does so too, so the exclusive lock on
    /// a lease protects its set of keys.
    pub(super) fn set_lease(&mut self, lease: LeaseId, row: Option<LeaseRow>) {
        if self.environment.needs_locks {
            self.locks.lock_lease(lease, LockMode::Exclusive);
        }
        self.changes.is_write = true;
        self.leases.insert(lease, row);
    }

    /// Returns every key that is attached to `lease`, and perhaps some that this draft has detached.
    pub(super) fn keys_of(&self, lease: LeaseId) -> Result<Vec<Bytes>, Halt> {
        let mut keys = Vec::new();
        let members = KeyRange::prefix(lease_key(lease));
        self.view
            .visit(Table::LeaseKeys, &members, false, |row_key, found| {
                if !found.is_deleted() {
                    keys.push(Bytes::copy_from_slice(&row_key[members.start.len()..]));
                }
                Ok(ControlFlow::Continue(()))
            })?;
        let is_attached = |record: &Record| record.lease == Some(lease);
        let own = self.keys.iter();
        let own = own.filter(|(_, change)| change.after.as_ref().is_ok_and(is_attached));
        keys.extend(own.map(|(key, _)| key.clone()));
        Ok(keys)
    }

    pub(super) fn lock_range(&mut self, range: &KeyRange) {
        if self.environment.needs_locks {
            self.locks.lock_range(range.clone());
        }
    }

    fn lock_key(&mut self, key: &Bytes, mode: LockMode) {
        if self.environment.needs_locks {
            self.locks.lock_key(key.clone(), mode);
        }
    }

    fn set(
        &mut self,
        key: &Bytes,
        before: Option<Footprint>,
        after: Result<Record, DeleteCause>,
        change: Usage,
    ) {
        self.lock_key(key, LockMode::Exclusive);
        self.changes.is_write = true;
        self.changes.effects.usage += change;
        let before = self.keys.get(key).map_or(before, |earlier| earlier.before);
        self.keys
            .insert(key.clone(), Box::new(KeyChange { before, after }));
    }

    fn attach(&mut self, key: &[u8], lease: Option<LeaseId>) -> Result<(), Halt> {
        if let Some(lease) = lease
            && let Some(mut row) = self.lease(lease)?
        {
            row.keys += 1;
            row.keys_len += key.len() as u64;
            let size = |n: u64| usize::try_from(n).unwrap_or(usize::MAX >> 8);
            let end = deletion_size(size(row.keys), size(row.keys_len));
            if size(row.keys) > limits::LEASE_KEYS_MAX || end > self.environment.entry_len_max {
                return Err(Limit::LeaseKeys.into());
            }
            self.set_lease(lease, Some(row));
        }
        Ok(())
    }

    fn detach(&mut self, key: &[u8], lease: Option<LeaseId>) -> Result<(), Halt> {
        if let Some(lease) = lease
            && let Some(mut row) = self.lease(lease)?
        {
            row.keys = row.keys.saturating_sub(1);
            row.keys_len = row.keys_len.saturating_sub(key.len() as u64);
            self.set_lease(lease, Some(row));
        }
        Ok(())
    }

    fn take_changes(&mut self) -> Result<Changes, Limit> {
        let mut changes = std::mem::take(&mut self.changes);
        let effects = &mut changes.effects;
        effects.changes.reserve_exact(self.keys.len());
        for (key, change) in std::mem::take(&mut self.keys) {
            let KeyChange { before, after } = *change;
            update_indexes(effects, &key, before, after.as_ref().ok().map(Into::into));
            match after {
                Ok(record) => effects.changes.push(Effect::Put { key, record }),
                Err(cause) if before.is_some() => {
                    effects.changes.push(Effect::Delete { key, cause });
                }
                Err(_) => {}
            }
        }
        for (&lease, row) in &self.leases {
            match row {
                Some(row) => effects.put_row(Table::Leases, lease_key(lease), row.to_vec().into()),
                None => effects.delete_row(Table::Leases, lease_key(lease)),
            }
        }
        self.environment.check_entry(effects.size())?;
        Ok(changes)
    }
}

fn usage_change(key: &[u8], before: Option<Footprint>, after: Option<Footprint>) -> Usage {
    let bytes = |state: Option<Footprint>| {
        let len = state.map_or(0, |state| key.len() + state.value_len);
        i64::try_from(len).unwrap_or(i64::MAX)
    };
    Usage {
        keys: i64::from(after.is_some()) - i64::from(before.is_some()),
        bytes: bytes(after) - bytes(before),
    }
}

/// Moves `key` within the deadline index and between leases.
fn update_indexes(
    effects: &mut Effects,
    key: &Bytes,
    before: Option<Footprint>,
    after: Option<Footprint>,
) {
    let deadline = |state: Option<Footprint>| {
        let (time, kind, key) = (state?.expires_at?, Expiring::Key, key.clone());
        Some(Deadline { time, kind, key }.row_key())
    };
    let member = |state: Option<Footprint>| Some(lease_member_key(state?.lease?, key));
    for (table, old, new) in [
        (Table::Deadlines, deadline(before), deadline(after)),
        (Table::LeaseKeys, member(before), member(after)),
    ] {
        if old == new {
            continue;
        }
        if let Some(old) = old {
            effects.delete_row(table, old);
        }
        if let Some(new) = new {
            effects.put_row(table, new, Bytes::new());
        }
    }
}
