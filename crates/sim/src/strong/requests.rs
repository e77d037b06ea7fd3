//! The reads and transactions that several clients use. Each checks its response and records it in
//! the history.

use std::collections::BTreeMap;

use ringwood_strong::client::{Request, Response, ScanPage, ScanRequest};
use ringwood_strong::model::{
    Check, Comparison, Condition, KeyRange, OpResult, Operation, Program, ReadMode, Record,
    Revision, Scan, Transaction, Verdict,
};

use super::Broken;
use super::history::{Fate, History, Write};
use super::invariant::{EXPIRY, IDEMPOTENCY, LEASES, TRUE_OUTCOMES};
use super::keys::Key;
use super::serializability::Access;
use super::session::{Phase, Session};
use crate::interpreter::{Action, Command, Output, decode};
use crate::queue::{MILLI, Moment};

/// How often a client sends a request with an idempotency key before it gives up.
const ATTEMPTS: usize = 4;

/// A transaction under construction, with the meaning of its parts for the history.
pub(super) struct Draft {
    transaction: Transaction,
    write: Write,
    /// The list and the version that each condition requires, by the condition's index.
    compared: BTreeMap<usize, (Key, u64)>,
}

impl Draft {
    pub(super) fn new(session: &Session) -> Self {
        let write = Write {
            id: session.history().next_id(),
            began: session.now(),
            assumes: Vec::new(),
            appends: Vec::new(),
            increments: Vec::new(),
            fate: Fate::Unknown,
        };
        Self {
            transaction: Transaction::default(),
            write,
            compared: BTreeMap::new(),
        }
    }

    /// Returns the number of the request.
    pub(super) const fn id(&self) -> u32 {
        self.write.id
    }

    /// Adds the condition that a list is still as it was read. A missing list is the default record.
    ///
    /// A deposed leader refuses a revision beyond its log, but evaluates the other checks.
    pub(super) fn assume(&mut self, session: &Session, key: Key, read: &Record) {
        let index = self.transaction.conditions.len();
        self.compared.insert(index, (key, read.version));
        self.write.assumes.push((key, read.version));
        let (is, version, value) = (Comparison::Equal, read.version, read.value.clone());
        let check = match session.random().below(3) {
            0 => Check::revision(read.revision),
            1 => Check::Version { is, version },
            _ if version == 0 => Check::Exists { exists: false },
            _ => Check::Value { is, value },
        };
        self.require(key, check);
    }

    /// Adds range conditions, which hold if the `lists` are still as they were read.
    pub(super) fn assume_range(&mut self, conditions: Vec<Condition>, lists: &[(Key, Record)]) {
        self.transaction.conditions.extend(conditions);
        let versions = lists.iter().map(|(key, read)| (*key, read.version));
        self.write.assumes.extend(versions);
    }

    /// Adds a condition that the history does not model.
    pub(super) fn require(&mut self, key: Key, check: Check) {
        let key = key.name();
        self.transaction
            .conditions
            .push(Condition::Key { key, check });
    }

    /// Appends the request's id to a list. A condition must ensure that the list is still `read`.
    pub(super) fn append(&mut self, key: Key, read: &Record) {
        let value = [&read.value[..], &self.write.id.to_be_bytes()].concat();
        self.write.appends.push((key, read.version + 1));
        self.add(Operation::put(key.name(), value.into()));
    }

    pub(super) fn increment(&mut self, key: Key) {
        self.write.increments.push(key);
        self.add(increment(key));
    }

    /// Adds a program that reads the collection `key`, or appends to it.
    pub(super) fn run(&mut self, key: Key, program: Program) {
        (self.write.increments).extend((!program.is_read_only).then_some(key));
        self.add(Operation::Run { program });
    }

    /// Adds a get of a list or a counter, or an operation that the history does not model.
    pub(super) fn add(&mut self, operation: Operation) {
        self.transaction.then.push(operation);
    }

    /// Sends the transaction and records its outcome. Returns `None` after an error response.
    pub(super) async fn commit(mut self, session: &Session) -> Result<Option<Verdict>, Broken> {
        let is_read_only = self.transaction.is_read_only();
        if !is_read_only && session.random().chance(session.mix().idempotent) {
            let key = self.write.id.to_string().into();
            self.transaction = self.transaction.with_idempotency_key(key);
        }
        let result = send_until_known(session, &self.transaction).await?;
        self.write.fate = match &result {
            Ok(verdict) => self.record(session, verdict)?,
            Err(fate) => *fate,
        };
        if !is_read_only {
            session.history().add_write(self.write);
        }
        if let Ok(verdict) = &result
            && self.transaction.idempotency.is_some()
            && session.random().chance(0.3)
        {
            check_replay(session, self.transaction, verdict).await?;
        }
        Ok(result.ok())
    }

    fn record(&self, session: &Session, verdict: &Verdict) -> Result<Fate, Broken> {
        let (id, span) = (self.write.id, (self.write.began, session.now()));
        if let Some(failed) = verdict.failed {
            if let Some(&(key, version)) = self.compared.get(&(failed as usize)) {
                session
                    .history()
                    .complete(id, span, vec![Access::Missed(key, version)]);
            }
            return Ok(Fate::NotApplied);
        }
        if verdict.results.len() != self.transaction.then.len() {
            return Err(mismatched(&(&self.transaction, verdict)));
        }
        let mut accesses = self.write.accesses();
        for (operation, result) in self.transaction.then.iter().zip(&verdict.results) {
            accesses.extend(access_of(session, operation, result)?);
        }
        let mut history = session.history();
        for &(key, version) in &self.write.appends {
            history.observe_revision(key, version, verdict.revision)?;
        }
        let is_cross_shard = verdict.revision == Revision::NONE && !self.transaction.is_read_only();
        history.counts.cross_shard += u64::from(is_cross_shard);
        history.complete(id, span, accesses);
        Ok(Fate::Applied)
    }
}

pub(super) fn increment(key: Key) -> Operation {
    Operation::Increment {
        key: key.name(),
        by: 1,
        expiry: Default::default(),
    }
}

/// Returns the access that the result of a get, an increment or a program reveals.
pub(super) fn access_of(
    session: &Session,
    operation: &Operation,
    result: &OpResult,
) -> Result<Option<Access>, Broken> {
    let mut history = session.history();
    match (operation, result) {
        (Operation::Get { key }, OpResult::Got { record }) => {
            let key = Key::named(key);
            Ok(Some(Access::Read(
                key,
                history.observe(key, record.as_ref())?,
            )))
        }
        (Operation::Increment { key, .. }, &OpResult::Counted { value, revision }) => {
            let (key, version) = (Key::named(key), value.cast_unsigned());
            history.observe_revision(key, version, revision)?;
            Ok(Some(Access::Wrote(key, version)))
        }
        (Operation::Run { program }, OpResult::Ran { output }) => {
            let decoded = decode(&program.code).and_then(|code| Ok((code, decode(output)?)));
            let (command, output) = decoded.map_err(|_| mismatched(&(operation, result)))?;
            access_of_program(&mut history, &command, output).map(Some)
        }
        (Operation::Put { .. }, OpResult::Stored { .. })
        | (Operation::Delete { .. } | Operation::DeleteRange { .. }, OpResult::Deleted { .. }) => {
            Ok(None)
        }
        _ => Err(mismatched(&(operation, result))),
    }
}

fn access_of_program(
    history: &mut History,
    command: &Command,
    output: Output,
) -> Result<Access, Broken> {
    let (key, version) = (Key::Collection(command.list), u64::from(output.before.len));
    if !command.action.is_read_only() {
        history.counts.programs += 1;
        return Ok(Access::Wrote(key, version + 1));
    }
    if command.action == Action::Read {
        let record = Record {
            version,
            value: output.elements,
            ..Record::default()
        };
        history.observe(key, Some(&record))?;
    }
    Ok(Access::Read(key, version))
}

/// Sends a transaction, and repeats it after errors if it has an idempotency key. Without a
/// verdict, returns what the errors reveal.
async fn send_until_known(
    session: &Session,
    transaction: &Transaction,
) -> Result<Result<Verdict, Fate>, Broken> {
    let attempts = transaction.idempotency.as_ref().map_or(1, |_| ATTEMPTS);
    let mut fate = Fate::NotApplied;
    for _ in 0..attempts {
        match session.send(Request::Transact(transaction.clone())).await {
            Ok(Response::Verdict(verdict)) => return Ok(Ok(verdict)),
            Ok(response) => return Err(mismatched(&response)),
            Err(error) if error.is_outcome_unknown() => fate = Fate::Unknown,
            Err(_) => {}
        }
    }
    Ok(Err(fate))
}

/// Repeats a request that has an idempotency key, and checks that its verdict stays the same.
async fn check_replay(
    session: &Session,
    transaction: Transaction,
    first: &Verdict,
) -> Result<(), Broken> {
    session.pause(200 * MILLI).await;
    let Ok(Response::Verdict(second)) = session.send(Request::Transact(transaction)).await else {
        return Ok(());
    };
    session.history().counts.replayed += 1;
    match second.replayed && (first.failed, &first.results) == (second.failed, &second.results) {
        true => Ok(()),
        false => Err((
            IDEMPOTENCY,
            format!("the retry of {first:?} got {second:?}"),
        )),
    }
}

/// Draws the mode of a read.
pub(super) fn draw_mode(session: &Session) -> ReadMode {
    let random = session.random();
    match random.below(5) {
        0 | 1 => ReadMode::Leader,
        2 => ReadMode::Follower,
        _ => ReadMode::Stale {
            max_stale_ms: *random.pick(&[None, Some(0), Some(30), Some(100), Some(500)]),
            min_revision: Revision::NONE,
        },
    }
}

/// Returns the earliest time whose state a read that begins now may return.
pub(super) fn oldest_allowed(session: &Session, mode: ReadMode) -> Moment {
    match mode {
        ReadMode::Leader | ReadMode::Follower => session.now(),
        ReadMode::Stale { max_stale_ms, .. } => {
            max_stale_ms.map_or(0, |millis| session.now().saturating_sub(millis * MILLI))
        }
    }
}

/// Reads a list or a counter. A missing key is the default record, and an error is `None`.
pub(super) async fn get(
    session: &Session,
    key: Key,
    mode: ReadMode,
) -> Result<Option<Record>, Broken> {
    let (id, began) = (session.history().next_id(), oldest_allowed(session, mode));
    let record = match session
        .send(Request::Get {
            key: key.name(),
            mode,
        })
        .await
    {
        Ok(Response::Record { record, .. }) => record,
        Ok(response) => return Err(mismatched(&response)),
        Err(_) => return Ok(None),
    };
    let mut history = session.history();
    let version = history.observe(key, record.as_ref())?;
    history.complete(id, (began, session.now()), vec![Access::Read(key, version)]);
    Ok(Some(record.unwrap_or_default()))
}

/// Reads a range in one page, from one cut if `snapshot` is set. Returns `None` after an error.
pub(super) async fn scan(
    session: &Session,
    range: KeyRange,
    mode: ReadMode,
    snapshot: bool,
) -> Result<Option<ScanPage>, Broken> {
    let (id, began) = (session.history().next_id(), oldest_allowed(session, mode));
    let request = ScanRequest {
        scan: Scan {
            range: range.clone(),
            reverse: session.random().chance(0.5),
            keys_only: false,
            limit: 10_000,
            len_max: 1 << 20,
        },
        mode,
        cursor: None,
        snapshot,
    };
    let page = match session.send(Request::Scan(request)).await {
        Ok(Response::Page(page)) if page.cursor.is_none() => page,
        Ok(response) => return Err(mismatched(&response)),
        Err(_) => return Ok(None),
    };
    // Without a cut, only the keys of one shard are from one moment. A stale read without a bound
    // ignores locks, so it can miss a committed transaction across shards and still see later writes.
    let skips_prepared = began == 0 && session.layout().sharding.count() > 1;
    let mut reads = BTreeMap::<_, Vec<Access>>::new();
    let mut history = session.history();
    for key in versioned_keys(session).filter(|key| range.contains(&key.name())) {
        let shard = (!snapshot).then(|| session.layout().sharding.of_key(&key.name()));
        let version = history.observe(key, find(&page, key))?;
        reads
            .entry((shard, skips_prepared.then_some(key)))
            .or_default()
            .push(Access::Read(key, version));
    }
    for accesses in reads.into_values() {
        history.complete(id, (began, session.now()), accesses);
    }
    history.counts.cuts += u64::from(snapshot);
    Ok(Some(page))
}

pub(super) fn find(page: &ScanPage, key: Key) -> Option<&Record> {
    let name = key.name();
    let item = page.items.iter().find(|item| item.key == name);
    item.map(|item| &item.record)
}

/// Returns all lists and counters.
fn versioned_keys(session: &Session) -> impl Iterator<Item = Key> + use<> {
    (0..session.mix().keys).flat_map(|number| [Key::List(number), Key::Counter(number)])
}

/// The client that reads the final state. No key with a lease or a TTL may be left.
pub(super) async fn read_final_state(session: Session) -> Result<(), Broken> {
    let page = loop {
        if session.phase() == Phase::Verifying
            && let Some(page) = scan(&session, KeyRange::ALL, ReadMode::Leader, false).await?
        {
            break page;
        }
        session.sleep(100 * MILLI).await;
    };
    for key in versioned_keys(&session) {
        let version = find(&page, key).map_or(0, |record| record.version);
        session.history().set_latest(key, version);
    }
    let are_clocks_right = session.expiry_delay_max() < Moment::MAX;
    for item in &page.items {
        match Key::named(&item.key) {
            Key::Lock(_) | Key::Leased(_) | Key::Guarded(_) => {
                return Err((LEASES, format!("{item:?} outlives its lease")));
            }
            Key::Expiring(_) if are_clocks_right => {
                return Err((EXPIRY, format!("{item:?} never expires")));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Describes a response that does not fit its request.
pub(super) fn mismatched(response: &impl std::fmt::Debug) -> Broken {
    (
        TRUE_OUTCOMES,
        format!("the response does not fit the request: {response:?}"),
    )
}
