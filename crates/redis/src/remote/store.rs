//! [`RemoteStore`]: runs commands on a node that does not have their keys.
//!
//! The store answers reads from the [`Facts`] that the caller has fetched so far. A read of anything
//! else halts the run, and the caller fetches what is [`Wanted`] and starts again. Writes are only
//! recorded. The caller commits them on the condition that the keys which were read are unchanged.
//!
//! The store of a [speculation](crate::speculation) instead records all reads, and assumes that an unknown
//! key does not exist.

mod listing;
mod log;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{Error, KeyRange, Kind, Limit, Operation, ShardId, Sharding, limits};
use ringwood_strong::program::{Halt, Head, KeyVisitor, ROW_WORK, Store};

use self::log::WriteLog;
use super::facts::{Facts, Wanted};
use super::parts::{Part, PartRange};
use super::read::{Answer, Read};
use super::request::{Request, Write};

/// The number of commands without their data after which a script stops [looking ahead](Store::looks_ahead).
const LOOKAHEAD_MAX: usize = 4096;
/// Bounds the memory of a run that reads unknown keys. The checks of more would not fit into a transaction.
const KEYS_MAX: usize = 250_000;

/// The properties of a namespace and a run that do not depend on stored data.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The division of the keys into shards.
    pub sharding: Sharding,
    /// See [`Store::now`].
    pub now: UnixMillis,
    /// See [`Store::ttl_start`].
    pub ttl_start: UnixMillis,
    /// See [`Store::seed`].
    pub seed: u64,
    /// See [`Store::value_len_max`].
    pub value_len_max: usize,
    /// See [`Store::string_len_max`].
    pub string_len_max: usize,
    /// The time to live of keys that are put without one.
    pub default_ttl_ms: Option<u64>,
}

/// A [`Store`] for the keys of all shards of a namespace.
#[derive(Debug)]
pub struct RemoteStore<'a> {
    facts: &'a Facts,
    setting: Setting,
    log: WriteLog,
    keys: BTreeMap<Bytes, Local>,
    is_cleared: bool,
    /// The changes since the mark, if there is one.
    undo: Option<Vec<Undo>>,
    /// The reads of a speculative run.
    reads: Option<BTreeSet<Read>>,
    lookahead: usize,
    wanted: Option<Wanted>,
    /// The work that the run may still do, or `None` if it has exceeded its budget.
    budget: Option<usize>,
}

/// The state before one change.
#[derive(Debug)]
enum Undo {
    Key(Bytes, Option<Local>),
    Head(Bytes, Option<Head>),
    Row(Bytes, Bytes, Option<Option<Bytes>>),
    All(BTreeMap<Bytes, Local>, bool),
}

/// The reads and the writes of a speculative run.
#[derive(Debug)]
pub(crate) struct Footprint {
    pub(crate) reads: BTreeSet<Read>,
    pub(crate) writes: BTreeMap<ShardId, Vec<Write>>,
    keys: BTreeMap<Bytes, Local>,
}

/// A key as the run has left it.
#[derive(Clone, Debug, Default)]
struct Local {
    head: Option<Head>,
    /// The stored collection that has the rows which are not in `rows`.
    base: Option<Bytes>,
    rows: BTreeMap<Bytes, Option<Bytes>>,
}

impl<'a> RemoteStore<'a> {
    /// Starts a run.
    #[must_use]
    pub fn new(facts: &'a Facts, setting: Setting) -> Self {
        Self {
            facts,
            setting,
            log: WriteLog::default(),
            keys: BTreeMap::new(),
            is_cleared: false,
            undo: None,
            reads: None,
            lookahead: 0,
            wanted: None,
            budget: Some(usize::MAX),
        }
    }

    /// Makes the run halt once it has done more than `work`, in the unit of [`ROW_WORK`].
    pub const fn set_budget(&mut self, work: usize) {
        self.budget = Some(work);
    }

    /// Returns whether the run has halted because of its budget. It must then be discarded.
    #[must_use]
    pub const fn is_over_budget(&self) -> bool {
        self.budget.is_none()
    }

    /// Ends the run. Returns the operations that apply its writes, at most one for each shard.
    ///
    /// # Errors
    /// The data to fetch before the next run, if this one has halted for lack of it.
    pub fn finish(self) -> Result<Vec<Operation>, Wanted> {
        if let Some(wanted) = self.wanted {
            return Err(wanted);
        }
        let shards = self.log.by_shard(&self.setting.sharding);
        let operations =
            (shards.into_iter()).map(|(shard, writes)| Request::Write { writes }.on(shard));
        Ok(operations.collect())
    }

    /// Starts a speculative run.
    pub(crate) fn speculative(facts: &'a Facts, setting: Setting) -> Self {
        Self {
            reads: Some(BTreeSet::new()),
            ..Self::new(facts, setting)
        }
    }

    /// Gives the next command of a speculative run its own budget and its own random choices.
    pub(crate) const fn begin_command(&mut self, work: usize) {
        self.set_budget(work);
        self.lookahead = LOOKAHEAD_MAX;
        self.setting.seed = self.setting.seed.wrapping_add(1);
    }

    pub(crate) fn into_footprint(self) -> Footprint {
        Footprint {
            reads: self.reads.unwrap_or_default(),
            writes: self.log.by_shard(&self.setting.sharding),
            keys: self.keys,
        }
    }

    fn miss<T>(&mut self, wanted: impl FnOnce() -> Wanted) -> Result<T, Halt> {
        self.wanted.get_or_insert_with(wanted);
        Err(Halt::WouldBlock)
    }

    fn read(&mut self, read: Read) -> Option<&'a Answer> {
        let answer = self.facts.get(&read);
        if let Some(reads) = &mut self.reads {
            reads.insert(read);
        }
        answer
    }

    /// Returns the head that `key` had before the run.
    fn stored_head(&mut self, key: &Bytes) -> Result<Option<Head>, Halt> {
        if !is_valid(key) {
            return Ok(None);
        }
        match self.read(Read::Head { key: key.clone() }) {
            Some(Answer::Head { head }) => Ok(head.clone()),
            _ if self.keys.len() > KEYS_MAX => Err(Limit::TransactionLen.into()),
            _ if self.reads.is_some() => self.spend(ROW_WORK).and(Ok(None)),
            _ => self.miss(|| Wanted::Heads(vec![key.clone()])),
        }
    }

    /// Returns the state of `key`.
    fn load(&mut self, key: &Bytes) -> Result<&mut Local, Halt> {
        if !self.is_cleared && !self.keys.contains_key(key) {
            let head = self.stored_head(key)?;
            let (base, rows) = (head.is_some().then(|| key.clone()), BTreeMap::new());
            self.keys.insert(key.clone(), Local { head, base, rows });
        }
        Ok(self.keys.entry(key.clone()).or_default())
    }

    fn save(&mut self, change: Undo) {
        if let Some(undo) = &mut self.undo {
            undo.push(change);
        }
    }

    fn replace(&mut self, key: &Bytes, local: Local) {
        let earlier = self.keys.insert(key.clone(), local);
        self.save(Undo::Key(key.clone(), earlier));
    }

    fn set_head(&mut self, key: &Bytes, head: Head) -> Result<(), Halt> {
        let earlier = self.load(key)?.head.replace(head);
        self.save(Undo::Head(key.clone(), earlier));
        Ok(())
    }

    fn has_passed(&self, time: Option<UnixMillis>) -> bool {
        time.is_some_and(|time| time <= self.setting.now)
    }

    fn check_value(&self, kind: Kind, value: &Bytes) -> Result<(), Limit> {
        let max = self.setting.value_len_max;
        match kind == Kind::PLAIN && value.len() > max {
            true => Err(Limit::ValueLen { max: max as u64 }),
            false => Ok(()),
        }
    }

    /// Copies a key to another shard. A collection is rebuilt there from its elements.
    fn copy(&mut self, from: &Bytes, head: Head, to: &Bytes) -> Result<(), Halt> {
        let all = PartRange {
            offset: 0,
            limit: u64::MAX,
            len_max: limits::TRANSACTION_LEN_MAX as u64,
        };
        match Part::read(self, from, all)? {
            Some((len, part)) if len == part.elements.len() as u64 => {
                part.write(self, to).map(drop)
            }
            Some(_) => Err(Limit::TransactionLen.into()),
            None => {
                let time = head.expires_at;
                self.put(to, head)?;
                self.set_expiry(to, time).map(drop)
            }
        }
    }
}

impl Store for RemoteStore<'_> {
    fn now(&self) -> UnixMillis {
        self.setting.now
    }

    fn ttl_start(&self) -> UnixMillis {
        self.setting.ttl_start
    }

    fn seed(&self) -> u64 {
        self.setting.seed
    }

    fn value_len_max(&self) -> usize {
        self.setting.value_len_max
    }

    fn string_len_max(&self) -> usize {
        self.setting.string_len_max
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Head>, Halt> {
        Ok(self.load(key)?.head.clone())
    }

    fn prefetch(&mut self, keys: &[Bytes]) -> Result<(), Halt> {
        let missing = BTreeSet::from_iter(
            keys.iter()
                .filter(|key| is_valid(key) && !self.facts.has(key)),
        );
        match missing.is_empty() || self.reads.is_some() {
            true => Ok(()),
            false => self.miss(|| Wanted::Heads(missing.into_iter().cloned().collect())),
        }
    }

    fn put(&mut self, key: &Bytes, mut head: Head) -> Result<(), Halt> {
        self.check_value(head.kind, &head.value)?;
        if self.has_passed(head.expires_at) {
            return self.delete(key).map(drop);
        }
        self.log.push(Write::Put {
            key: key.clone(),
            kind: head.kind,
            value: head.value.clone(),
            expires_at: head.expires_at,
        })?;
        let default = (self.setting.default_ttl_ms).map(|ttl| self.ttl_start().saturating_add(ttl));
        head.expires_at = head.expires_at.or(default);
        let local = Local {
            head: Some(head),
            ..Local::default()
        };
        self.replace(key, local);
        Ok(())
    }

    fn update(&mut self, key: &Bytes, value: Bytes) -> Result<bool, Halt> {
        let Some(mut head) = self.get(key)? else {
            return Ok(false);
        };
        self.check_value(head.kind, &value)?;
        head.value = value.clone();
        self.set_head(key, head)?;
        let key = key.clone();
        self.log.push(Write::Update { key, value })?;
        Ok(true)
    }

    fn set_expiry(&mut self, key: &Bytes, time: Option<UnixMillis>) -> Result<bool, Halt> {
        let Some(mut head) = self.get(key)?.filter(|_| !self.has_passed(time)) else {
            return self.delete(key);
        };
        head.expires_at = time;
        self.set_head(key, head)?;
        let key = key.clone();
        self.log.push(Write::SetExpiry { key, time })?;
        Ok(true)
    }

    fn delete(&mut self, key: &Bytes) -> Result<bool, Halt> {
        let existed = self.get(key)?.is_some();
        if existed {
            self.replace(key, Local::default());
            self.log.push(Write::Delete { key: key.clone() })?;
        }
        Ok(existed)
    }

    fn rename(&mut self, from: &Bytes, to: &Bytes) -> Result<bool, Halt> {
        let Some(head) = self.get(from)? else {
            return Ok(false);
        };
        let sharding = &self.setting.sharding;
        if sharding.of_key(from) != sharding.of_key(to) {
            self.copy(from, head, to)?;
            return self.delete(from);
        }
        let local = self.load(from)?.clone();
        self.replace(from, Local::default());
        self.replace(to, local);
        let (key, to) = (from.clone(), to.clone());
        self.log.push(Write::Rename { key, to })?;
        Ok(true)
    }

    fn element(&mut self, key: &Bytes, row: &[u8]) -> Result<Option<Bytes>, Halt> {
        self.spend(ROW_WORK)?;
        let facts = self.facts;
        let local = self.load(key)?;
        if let Some(value) = local.rows.get(row) {
            return Ok(value.clone());
        }
        let Some(base) = local.base.clone() else {
            return Ok(None);
        };
        match self.read(Read::Row {
            key: base.clone(),
            row: Bytes::copy_from_slice(row),
        }) {
            Some(Answer::Row { value }) => Ok(value.clone()),
            _ => self.miss(|| Wanted::Rows(base.clone(), facts.window(&base, row))),
        }
    }

    fn set_element(&mut self, key: &Bytes, row: &[u8], value: Option<Bytes>) -> Result<(), Halt> {
        if self.get(key)?.is_none_or(|head| head.kind == Kind::PLAIN) {
            return Err(Error::WrongKind.into());
        }
        let row = Bytes::copy_from_slice(row);
        let earlier = self.load(key)?.rows.insert(row.clone(), value.clone());
        self.save(Undo::Row(key.clone(), row.clone(), earlier));
        let key = key.clone();
        Ok(self.log.push(Write::SetElement { key, row, value })?)
    }

    fn keys(&mut self, range: &KeyRange, visit: &mut KeyVisitor<'_>) -> Result<(), Halt> {
        self.list(range.clone(), visit)
    }

    fn key_count(&mut self) -> Result<u64, Halt> {
        self.count()
    }

    fn clear(&mut self) -> Result<(), Halt> {
        let earlier = std::mem::take(&mut self.keys);
        self.save(Undo::All(earlier, self.is_cleared));
        self.is_cleared = true;
        Ok(self.log.push(Write::Clear)?)
    }

    fn mark(&mut self) {
        self.undo.get_or_insert_default().clear();
        self.log.mark();
    }

    fn undo(&mut self) {
        let Some(changes) = &mut self.undo else {
            return;
        };
        self.log.undo();
        for change in changes.drain(..).rev() {
            match change {
                Undo::Key(key, local) => restore(&mut self.keys, key, local),
                Undo::Head(key, head) => self.keys.entry(key).or_default().head = head,
                Undo::Row(key, row, value) => {
                    restore(&mut self.keys.entry(key).or_default().rows, row, value)
                }
                Undo::All(keys, is_cleared) => (self.keys, self.is_cleared) = (keys, is_cleared),
            }
        }
    }

    fn written_len(&self) -> usize {
        self.log.size()
    }

    fn looks_ahead(&mut self) -> bool {
        self.lookahead = self.lookahead.saturating_sub(1);
        self.lookahead > 0 && !self.is_over_budget()
    }

    fn spend(&mut self, work: usize) -> Result<(), Halt> {
        if let Some(left) = self.budget_left() {
            self.budget = left.checked_sub(work).filter(|_| !self.is_over_budget());
        }
        self.budget.map(drop).ok_or(Halt::WouldBlock)
    }

    fn budget_left(&self) -> Option<usize> {
        Some(self.budget.unwrap_or(0)).filter(|&left| left < usize::MAX)
    }

    fn is_spent(&self) -> bool {
        false
    }
}

impl Footprint {
    /// Returns the heads and the changed rows as the run has left them.
    pub(crate) fn into_state(self) -> impl Iterator<Item = (Read, Answer)> {
        self.keys
            .into_iter()
            .flat_map(|(key, Local { head, rows, .. })| {
                let first = (Read::Head { key: key.clone() }, Answer::Head { head });
                let fact = move |(row, value)| {
                    (
                        Read::Row {
                            key: key.clone(),
                            row,
                        },
                        Answer::Row { value },
                    )
                };
                std::iter::once(first).chain(rows.into_iter().map(fact))
            })
    }
}

pub(crate) fn is_valid(key: &[u8]) -> bool {
    (1..=limits::KEY_LEN_MAX).contains(&key.len())
}

fn restore<T>(map: &mut BTreeMap<Bytes, T>, key: Bytes, earlier: Option<T>) {
    match earlier {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
