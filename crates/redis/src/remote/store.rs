//! [`RemoteStore`]: runs commands on a node that does not have their keys.
//!
//! The store answers reads from the [`Facts`] that the caller has fetched so far. A read of anything
//! else halts the run, and the caller fetches what is [`Wanted`] and starts again. Writes are only
//! recorded. The caller commits them on the condition that the keys which were read are unchanged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{Error, KeyRange, Kind, Limit, Operation, Sharding, limits};
use ringwood_strong::program::{Halt, Head, KeyVisitor, ROW_WORK, Store};

use super::facts::{Facts, Wanted};
use super::parts::{self, Part, PartRange};
use super::request::{Request, Write};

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
    /// See [`Store::annotates_heads`].
    pub annotates_heads: bool,
    /// The time to live of keys that are put without one.
    pub default_ttl_ms: Option<u64>,
}

/// A [`Store`] for the keys of all shards of a namespace.
#[derive(Debug)]
pub struct RemoteStore<'a> {
    facts: &'a Facts,
    setting: Setting,
    state: State,
    /// The previous state of each key that has changed since the mark.
    undo: BTreeMap<Bytes, Option<Local>>,
    /// The number of writes at the mark, and whether the keys were cleared by then.
    marked: Option<(usize, bool)>,
    wanted: Option<Wanted>,
    /// The work that the run may still do, or `None` if it has exceeded its budget.
    budget: Option<usize>,
}

#[derive(Debug, Default)]
struct State {
    writes: Vec<Write>,
    keys: BTreeMap<Bytes, Local>,
    is_cleared: bool,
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
            state: State::default(),
            undo: BTreeMap::new(),
            marked: None,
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
        let sharding = &self.setting.sharding;
        let mut shards = BTreeMap::<_, Vec<Write>>::new();
        for write in self.state.writes {
            match write.key() {
                Some(key) => shards.entry(sharding.of_key(key)).or_default().push(write),
                None => (sharding.shards())
                    .for_each(|shard| shards.entry(shard).or_default().push(write.clone())),
            }
        }
        let operations =
            (shards.into_iter()).map(|(shard, writes)| Request::Write { writes }.on(shard));
        Ok(operations.collect())
    }

    fn miss<T>(&mut self, wanted: Wanted) -> Result<T, Halt> {
        self.wanted.get_or_insert(wanted);
        Err(Halt::WouldBlock)
    }

    /// Returns the state of `key`.
    fn load(&mut self, key: &Bytes) -> Result<&mut Local, Halt> {
        if !self.state.keys.contains_key(key) {
            let local = match self.facts.keys.get(key) {
                _ if self.state.is_cleared => {
                    self.save(key);
                    Local::default()
                }
                Some(fetched) => Local {
                    head: fetched.record.clone().map(Head::from),
                    base: Some(key.clone()),
                    rows: BTreeMap::new(),
                },
                None if !is_valid(key) => Local::default(),
                None => return self.miss(Wanted::Heads(vec![key.clone()])),
            };
            self.state.keys.insert(key.clone(), local);
        }
        Ok(self.state.keys.entry(key.clone()).or_default())
    }

    /// Records that `key` is about to change. Only the first change after a mark copies its state.
    fn save(&mut self, key: &Bytes) {
        if self.marked.is_some() {
            let saved = self.undo.entry(key.clone());
            saved.or_insert_with(|| self.state.keys.get(key).cloned());
        }
    }

    fn replace(&mut self, key: &Bytes, mut local: Local) {
        let is_over = |head: &Head| head.expires_at.is_some_and(|at| at <= self.setting.now);
        if local.head.as_ref().is_some_and(is_over) {
            local = Local::default();
        }
        self.save(key);
        self.state.keys.insert(key.clone(), local);
    }

    /// Takes the state of `key` for a change, unless the key does not exist.
    fn take(&mut self, key: &Bytes) -> Result<Option<(Head, Local)>, Halt> {
        let Some(head) = self.load(key)?.head.clone() else {
            return Ok(None);
        };
        self.save(key);
        Ok(Some((head, std::mem::take(self.load(key)?))))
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
                part.write(self, to)?;
                // No further part follows, so a hash ends with its last field.
                let copy = self
                    .get(to)?
                    .filter(|copy| copy.expires_at != head.expires_at);
                match copy {
                    Some(copy) => parts::save_again(self, to, &copy),
                    None => Ok(()),
                }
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

    fn annotates_heads(&self) -> bool {
        self.setting.annotates_heads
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
        match missing.is_empty() {
            true => Ok(()),
            false => self.miss(Wanted::Heads(missing.into_iter().cloned().collect())),
        }
    }

    fn put(&mut self, key: &Bytes, mut head: Head) -> Result<(), Halt> {
        self.check_value(head.kind, &head.value)?;
        self.state.writes.push(Write::Put {
            key: key.clone(),
            kind: head.kind,
            value: head.value.clone(),
            expires_at: head.expires_at,
        });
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
        let Some((mut head, mut local)) = self.take(key)? else {
            return Ok(false);
        };
        self.check_value(head.kind, &value)?;
        head.value = value.clone();
        local.head = Some(head);
        self.replace(key, local);
        let key = key.clone();
        self.state.writes.push(Write::Update { key, value });
        Ok(true)
    }

    fn set_expiry(&mut self, key: &Bytes, time: Option<UnixMillis>) -> Result<bool, Halt> {
        let Some((mut head, mut local)) = self.take(key)? else {
            return Ok(false);
        };
        head.expires_at = time;
        local.head = Some(head);
        self.replace(key, local);
        let key = key.clone();
        self.state.writes.push(Write::SetExpiry { key, time });
        Ok(true)
    }

    fn delete(&mut self, key: &Bytes) -> Result<bool, Halt> {
        let existed = self.take(key)?.is_some();
        (self.state.writes).extend(existed.then(|| Write::Delete { key: key.clone() }));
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
        if let Some((_, local)) = self.take(from)? {
            self.replace(to, local);
        }
        let (key, to) = (from.clone(), to.clone());
        self.state.writes.push(Write::Rename { key, to });
        Ok(true)
    }

    fn element(&mut self, key: &Bytes, row: &[u8]) -> Result<Option<Bytes>, Halt> {
        self.spend(ROW_WORK)?;
        let facts = self.facts;
        let local = self.load(key)?;
        if let Some(value) = local.rows.get(row) {
            return Ok(value.clone());
        }
        let base = (local.base.as_ref()).and_then(|base| facts.keys.get_key_value(base));
        let Some((base, fetched)) = base else {
            return Ok(None);
        };
        match fetched.rows.get(row) {
            Some(value) => Ok(value.clone()),
            None => self.miss(Wanted::Rows(base.clone(), fetched.window(row))),
        }
    }

    fn set_element(&mut self, key: &Bytes, row: &[u8], value: Option<Bytes>) -> Result<(), Halt> {
        if self.get(key)?.is_none_or(|head| head.kind == Kind::PLAIN) {
            return Err(Error::WrongKind.into());
        }
        let row = Bytes::copy_from_slice(row);
        self.save(key);
        self.load(key)?.rows.insert(row.clone(), value.clone());
        let key = key.clone();
        (self.state.writes).push(Write::SetElement { key, row, value });
        Ok(())
    }

    fn keys(&mut self, _: &KeyRange, _: &mut KeyVisitor<'_>) -> Result<(), Halt> {
        Err(needs_all_keys())
    }

    fn key_count(&mut self) -> Result<u64, Halt> {
        Err(needs_all_keys())
    }

    fn clear(&mut self) -> Result<(), Halt> {
        for key in Vec::from_iter(self.state.keys.keys().cloned()) {
            self.replace(&key, Local::default());
        }
        self.state.is_cleared = true;
        self.state.writes.push(Write::Clear);
        Ok(())
    }

    fn mark(&mut self) {
        self.undo.clear();
        self.marked = Some((self.state.writes.len(), self.state.is_cleared));
    }

    fn undo(&mut self) {
        let Some((writes, is_cleared)) = self.marked else {
            return;
        };
        self.state.writes.truncate(writes);
        self.state.is_cleared = is_cleared;
        for (key, local) in std::mem::take(&mut self.undo) {
            match local {
                Some(local) => self.state.keys.insert(key, local),
                None => self.state.keys.remove(&key),
            };
        }
    }

    fn spend(&mut self, work: usize) -> Result<(), Halt> {
        self.budget = self.budget.and_then(|left| left.checked_sub(work));
        self.budget.map(drop).ok_or(Halt::WouldBlock)
    }

    fn is_spent(&self) -> bool {
        false
    }
}

fn is_valid(key: &[u8]) -> bool {
    (1..=limits::KEY_LEN_MAX).contains(&key.len())
}

fn needs_all_keys() -> Halt {
    let why = "DBSIZE, KEYS and RANDOMKEY cannot share a transaction with a command that combines \
               the keys of several shards; send them separately";
    Error::invalid(why).into()
}
