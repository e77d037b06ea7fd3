//! A shard leader for tests, with an abstract log in place of Raft and the engine.
//!
//! A shard holds one list. A get returns the list, a put appends its value, and the check
//! `Exists` tests whether the length of the list is odd.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_types::{PartitionCount, Routing};

use crate::commit::{
    AttemptId, Committer, Decision, Evaluation, Host, LockMode, LockSet, Message, Release,
};
use crate::model::{
    Check, Condition, Error, Idempotency, Now, OpResult, Operation, Record, Revision, ShardId,
    Sharding, Transaction, Verdict,
};

pub(super) type Answer = Result<Verdict, Error>;

pub(super) fn sharding() -> Sharding {
    Sharding::new(PartitionCount::new(4).unwrap(), 1, Routing::WholeKey)
}

/// Returns the key of the list in `shard`.
pub(super) fn key(shard: ShardId) -> Bytes {
    let mut keys = (0..=u8::MAX).map(|byte| Bytes::from(vec![byte]));
    keys.find(|key| sharding().of_key(key) == shard).unwrap()
}

/// Evaluates the conditions and operations of one shard against its list.
pub(super) fn evaluate(list: &[u8], part: &Transaction) -> Evaluation<Vec<u8>> {
    let (mut verdict, mut effects, mut locks) = (Verdict::default(), vec![], LockSet::default());
    for (position, condition) in (0..).zip(&part.conditions) {
        let Condition::Key { key, check } = condition else {
            unreachable!("the tests use no ranges");
        };
        locks.lock_key(key.clone(), LockMode::Shared);
        let exists = list.len() % 2 == 1;
        if *check != (Check::Exists { exists }) {
            verdict.failed.get_or_insert(position);
        }
    }
    for operation in part.then.iter().filter(|_| verdict.failed.is_none()) {
        verdict.results.push(match operation {
            Operation::Put { put } => {
                locks.lock_key(put.key.clone(), LockMode::Exclusive);
                effects.extend_from_slice(&put.value);
                OpResult::Deleted { keys: 0 }
            }
            _ => {
                locks.lock_key(operation.key().unwrap().clone(), LockMode::Shared);
                let record = Some(Record {
                    value: list.to_vec().into(),
                    ..Record::default()
                });
                OpResult::Got { record }
            }
        });
    }
    Evaluation {
        result: Ok(verdict),
        effects,
        locks,
        overtakes: false,
    }
}

/// The replicated state of a shard after one log entry.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) list: Vec<u8>,
    pub(super) prepared: BTreeMap<Revision, (AttemptId, LockSet, Vec<u8>)>,
    pub(super) decisions: BTreeMap<AttemptId, Decision>,
    recorded: BTreeMap<Bytes, Answer>,
}

#[derive(Clone, Debug)]
pub(super) enum Output {
    Answer(usize, Answer),
    Send(ShardId, Message),
}

#[derive(Debug)]
pub(super) struct Log {
    /// The state after each entry.
    pub(super) states: Vec<State>,
    /// The outputs that have not left, each with the length of the log when it was made.
    pub(super) held: Vec<(Output, Release, usize)>,
    pub(super) is_full: bool,
}

impl Log {
    pub(super) fn state(&self) -> &State {
        self.states.last().unwrap()
    }

    fn append(&mut self) -> &mut State {
        self.states.push(self.state().clone());
        self.states.last_mut().unwrap()
    }
}

impl Host for Log {
    type Caller = usize;
    type Effects = Vec<u8>;

    fn evaluate(&mut self, _: AttemptId, part: &Transaction) -> Option<Evaluation<Vec<u8>>> {
        Some(evaluate(&self.state().list, part))
    }

    fn prepare(
        &mut self,
        attempt: AttemptId,
        locks: &LockSet,
        effects: Vec<u8>,
    ) -> Result<Revision, Error> {
        if self.is_full {
            return Err(Error::DiskFull);
        }
        let index = Revision::new(self.states.len() as u64);
        let prepared = (attempt, locks.clone(), effects);
        self.append().prepared.insert(index, prepared);
        Ok(index)
    }

    fn resolve(&mut self, index: Revision, commit: bool) {
        let state = self.append();
        let (_, _, effects) = state.prepared.remove(&index).unwrap();
        state.list.extend(effects.into_iter().filter(|_| commit));
    }

    fn decide(
        &mut self,
        effects: Option<Vec<u8>>,
        decision: Option<&Decision>,
        record: Option<(&Idempotency, &Answer)>,
    ) -> Result<bool, Error> {
        let effects = effects.unwrap_or_default();
        if effects.is_empty() && decision.is_none() && record.is_none() {
            return Ok(false);
        }
        if self.is_full {
            return Err(Error::DiskFull);
        }
        let state = self.append();
        state.list.extend(effects);
        (state.decisions).extend(decision.map(|decision| (decision.attempt, decision.clone())));
        (state.recorded).extend(record.map(|(id, answer)| (id.key.clone(), answer.clone())));
        Ok(true)
    }

    fn forget(&mut self, attempts: Vec<AttemptId>) {
        let decisions = &mut self.append().decisions;
        decisions.retain(|attempt, _| !attempts.contains(attempt));
    }

    fn answer(&mut self, caller: usize, result: Answer, release: Release) {
        let output = Output::Answer(caller, result);
        self.held.push((output, release, self.states.len()));
    }

    fn send(&mut self, to: ShardId, message: Message, release: Release) {
        let output = Output::Send(to, message);
        self.held.push((output, release, self.states.len()));
    }
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) log: Log,
    pub(super) committer: Committer<usize>,
    /// The number of committed entries. It stays fixed once the leader is deposed.
    pub(super) committed: usize,
}

impl Leader {
    /// Elects a leader that has the entries `states`, and commits an entry of its own.
    pub(super) fn elect(now: Now, shard: ShardId, states: Vec<State>) -> Self {
        let mut log = Log {
            states,
            held: Vec::new(),
            is_full: false,
        };
        log.append();
        let committed = log.states.len();
        let mut committer = Committer::new(shard, sharding(), Revision::new(committed as u64));
        for (&index, (attempt, locks, _)) in &log.state().prepared {
            committer.restore_prepared(now, *attempt, index, locks.clone());
        }
        for decision in log.state().decisions.values() {
            committer.restore_decision(now, decision.clone());
        }
        Self {
            log,
            committer,
            committed,
        }
    }

    pub(super) fn request(&mut self, now: Now, caller: usize, request: Transaction, until: Time) {
        let key = request.idempotency.as_ref().map(|id| &id.key);
        match key.and_then(|key| self.log.state().recorded.get(key)) {
            Some(answer) => self.log.answer(caller, answer.clone(), Release::Committed),
            None => (self.committer).begin(now, &mut self.log, caller, request, until),
        }
    }

    pub(super) fn receive(&mut self, now: Now, message: Message) {
        self.committer.receive(now, &mut self.log, message);
        assert_eq!(self.committer.poll_woken(now, &mut self.log), None);
    }

    pub(super) fn wake(&mut self, now: Now) {
        let is_due = |due: Option<Time>| due.is_some_and(|due| due <= now.monotonic);
        if is_due(self.committer.next_deadline()) {
            self.committer.wake(now, &mut self.log);
            assert!(!is_due(self.committer.next_deadline()));
        }
    }

    /// Removes the outputs that may leave. A deposed leader cannot complete a read-index round.
    pub(super) fn release(&mut self, is_deposed: bool) -> Vec<Output> {
        let committed = self.committed;
        let released = self
            .log
            .held
            .extract_if(.., |(_, release, len)| match release {
                Release::Now => true,
                Release::Committed => *len <= committed,
                Release::Confirmed => *len <= committed && !is_deposed,
            });
        released.map(|(output, ..)| output).collect()
    }
}
