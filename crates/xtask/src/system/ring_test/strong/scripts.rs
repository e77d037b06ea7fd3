//! Redis scripts that append to two lists and read a third, beside a client that keeps one list busy.
//!
//! Each call appends its own number, and returns the lengths of its lists. The final lists therefore show
//! the version that each call wrote, and whether a call with an unknown outcome took effect.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, ensure};
use fastrand::Rng;
use ringwood_testkit::serializability::{self, Access, Transaction};
use ringwood_testkit::wait;
use serde_json::{Value, json};

use super::clients::Step;
use super::redis::{Listeners, PATIENCE, numbers};
use crate::system::ring_test::requests::Outcome;

const LISTS: [&str; 6] = ["list0", "list1", "list2", "list3", "list4", "list5"];
/// Both scripts have undeclared keys.
const APPEND: &str = "return {redis.call('rpush', KEYS[1], ARGV[3]), \
    redis.call('rpush', ARGV[1], ARGV[3]), redis.call('llen', ARGV[2])}";
const READ: &str = "return {redis.call('llen', KEYS[1]), redis.call('llen', ARGV[1]), \
    redis.call('llen', ARGV[2])}";
const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Scripts {
    listeners: Listeners,
    origin: Instant,
    next_id: AtomicU32,
    calls: Mutex<Vec<Call>>,
}

#[derive(Debug)]
struct Call {
    id: u32,
    /// The microseconds of the request and of the response.
    time: (u64, u64),
    /// The call appends to the first `writes` lists.
    lists: Vec<&'static str>,
    writes: usize,
    outcome: Outcome,
    lengths: Vec<usize>,
}

impl Scripts {
    pub(super) fn new(listeners: Listeners) -> Self {
        Self {
            listeners,
            origin: Instant::now(),
            next_id: AtomicU32::new(0),
            calls: Mutex::default(),
        }
    }

    /// Returns two clients that append in scripts, one that reads, and one that sends `RPUSH`.
    pub(super) fn clients(&self, mut seeds: Rng) -> Vec<Step<'_>> {
        let client = |writes| -> Step<'_> {
            let mut draw = seeds.fork();
            Box::new(move || self.call(&mut draw, writes).map(drop))
        };
        [2, 2, 0, 1].map(client).into()
    }

    /// Checks that the calls are atomic and strictly serializable, and returns the numbers of scripts.
    pub(super) fn check(&self) -> Result<Value> {
        wait::until(PATIENCE, PAUSE, "a script commits", || {
            Ok(self.call(&mut Rng::with_seed(0), 2)? == Outcome::Applied)
        })?;
        let (mut latest, mut written) = (BTreeMap::new(), BTreeMap::<usize, Vec<_>>::new());
        for key in LISTS {
            let list = self.listeners.list(key)?;
            latest.insert(key, list.len() as u64);
            for (version, id) in (1..).zip(list) {
                written
                    .entry(id)
                    .or_default()
                    .push(Access::Wrote(key, version));
            }
        }
        let (calls, mut transactions) = (
            self.calls.lock().unwrap_or_else(PoisonError::into_inner),
            Vec::new(),
        );
        for call in &*calls {
            transactions.extend(
                call.to_transaction(written.remove(&(call.id as usize)).unwrap_or_default())?,
            );
        }
        serializability::check(&transactions, &latest).map_err(Error::msg)?;
        let count = |outcome| {
            calls
                .iter()
                .filter(|one| one.writes != 1 && one.outcome == outcome)
                .count()
        };
        let [applied, refused, unknown] =
            [Outcome::Applied, Outcome::NotApplied, Outcome::Unknown].map(count);
        Ok(json!({ "applied": applied, "refused": refused, "unknown": unknown }))
    }

    fn call(&self, draw: &mut Rng, writes: usize) -> Result<Outcome> {
        let (id, mut others) = (self.next_id.fetch_add(1, Relaxed), LISTS.to_vec());
        let [a, b, c] = [(); 3].map(|()| others.swap_remove(draw.usize(..others.len())));
        let number = id.to_string();
        let (lists, command) = match writes {
            0 => (vec![a, b, c], vec!["EVAL_RO", READ, "1", a, b, c]),
            1 => (vec![LISTS[0]], vec!["RPUSH", LISTS[0], &number]),
            _ => (vec![a, b, c], vec!["EVAL", APPEND, "1", a, b, c, &number]),
        };
        let now = || u64::try_from(self.origin.elapsed().as_micros());
        let began = now()?;
        let (outcome, reply) = self.listeners.send(draw, &command)?;
        let (time, lengths) = (
            (began, now()?),
            reply.as_ref().map_or(Ok(Vec::new()), numbers)?,
        );
        let call = Call {
            id,
            time,
            lists,
            writes,
            outcome,
            lengths,
        };
        self.calls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(call);
        thread::sleep(PAUSE);
        Ok(outcome)
    }
}

impl Call {
    /// Compares the call with its `stored` writes. Returns `None` if it had no effect.
    fn to_transaction(
        &self,
        stored: Vec<Access<&'static str>>,
    ) -> Result<Option<Transaction<&'static str>>> {
        if stored.is_empty() && self.outcome != Outcome::Applied {
            return Ok(None);
        }
        let seen = self
            .lists
            .iter()
            .zip(&self.lengths)
            .map(|(&key, &len)| (key, len as u64));
        let is_stored = |(key, version)| stored.contains(&Access::Wrote(key, version));
        ensure!(
            self.outcome != Outcome::NotApplied
                && stored.len() == self.writes
                && seen.clone().take(self.writes).all(is_stored),
            "{self:?} has stored {stored:?}"
        );
        let reads = seen
            .skip(self.writes)
            .map(|(key, version)| Access::Read(key, version));
        Ok(Some(Transaction {
            id: self.id,
            began: self.time.0,
            ended: (self.outcome == Outcome::Applied).then_some(self.time.1),
            accesses: stored.into_iter().chain(reads).collect(),
        }))
    }
}
