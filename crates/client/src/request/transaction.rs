//! Optimistic transactions that a closure describes.
//!
//! The closure reads from the cluster and buffers its writes. The commit is one [`Txn`] whose
//! conditions are that nothing which was read has changed. If they fail, the closure runs again.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_api::error::Code;

use super::get::Get;
use super::scan::Scan;
use super::txn::{Action, Condition, Op, Txn};
use crate::error::{Error, Result};
use crate::model::Consistency;
use crate::scope::Scope;
use crate::time::Contention;

/// One attempt of [`Namespace::transact`](crate::Namespace::transact). Its reads see its own writes.
#[derive(Clone, Debug)]
pub struct Transaction {
    scope: Scope,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The conditions that the reads are still current.
    reads: Vec<Condition>,
    /// The conditions of the caller.
    required: Vec<Condition>,
    writes: Vec<Op>,
}

impl Transaction {
    /// Reads the value of a key. The transaction commits only if the key is unchanged by then.
    ///
    /// # Errors
    /// The errors of a read, or that of a buffered increment of the key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let entry = Get::new(self.scope.clone(), key.clone()).await?;
        let revision = entry.as_ref().and_then(|entry| entry.revision);
        let mut state = self.state();
        let unchanged = Condition::revision(&key, revision.unwrap_or(0));
        state.reads.push(unchanged);
        state.overlay(&key, entry.map(|entry| entry.value))
    }

    /// Reads all keys with a prefix into memory. The transaction commits only if no such key has
    /// been created, written or deleted by then.
    ///
    /// # Errors
    /// As for [`Transaction::get`].
    pub async fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<BTreeMap<Bytes, Bytes>> {
        let mut scan = Scan::new(self.scope.clone()).prefix(&prefix);
        let mut stored = BTreeMap::new();
        loop {
            let page = scan.next_page().await?;
            if page.entries.iter().any(|entry| entry.collection.is_some()) {
                let detail = "a key with this prefix is a collection, which has no plain value";
                return Err(Error::new(Code::WrongType, detail));
            }
            for entry in page.entries {
                // If a large value changes before it is loaded, the condition on the range fails.
                let loaded = match entry.omitted_size {
                    Some(_) => Get::new(self.scope.clone(), entry.key.clone()).await?,
                    None => Some(entry.clone()),
                };
                stored.insert(entry.key, loaded.map(|entry| entry.value));
            }
            let unchanged = page.range_token.map(Condition::range_unchanged);
            self.state().reads.extend(unchanged);
            if page.cursor.is_none() {
                break;
            }
        }
        let state = self.state();
        for op in (state.writes.iter()).filter(|op| op.key.starts_with(prefix.as_ref())) {
            stored.entry(op.key.clone()).or_default();
        }
        let current = |(key, value): (Bytes, _)| {
            let value = state.overlay(&key, value).transpose()?;
            Some(value.map(|value| (key, value)))
        };
        stored.into_iter().filter_map(current).collect()
    }

    /// Stores a value when the transaction commits.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
        self.apply(Op::put(key, value));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.apply(Op::delete(key));
    }

    /// Runs any operation when the transaction commits, such as a put with a time to live.
    pub fn apply(&self, op: Op) {
        self.state().writes.push(op);
    }

    /// Adds a condition, such as that of a [lock](super::Lock::condition). If it does not hold, the
    /// transaction fails with `PRECONDITION_FAILED` and does not run again.
    pub fn require(&self, condition: Condition) {
        self.state().required.push(condition);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Applies the buffered writes to the stored `value` of `key`.
    fn overlay(&self, key: &Bytes, value: Option<Bytes>) -> Result<Option<Bytes>> {
        self.writes.iter().try_fold(value, |value, op| {
            Ok(match &op.action {
                Action::DeletePrefix if key.starts_with(&op.key) => None,
                Action::DeleteUntil(end) if (&op.key..end).contains(&key) => None,
                Action::Put(new) if op.key == *key => Some(new.clone()),
                Action::Delete if op.key == *key => None,
                Action::Increment(by) if op.key == *key => Some(add(value.as_deref(), *by)?),
                _ => value,
            })
        })
    }
}

fn add(value: Option<&[u8]>, by: i64) -> Result<Bytes> {
    let text = str::from_utf8(value.unwrap_or(b"0")).ok();
    let number: i64 = text.and_then(|text| text.parse().ok()).ok_or_else(|| {
        let detail = "the transaction increments a value that is not a decimal 64-bit integer";
        Error::new(Code::NotAnInteger, detail)
    })?;
    let sum = number.checked_add(by).ok_or_else(|| {
        let detail = "the result of an increment does not fit in a signed 64-bit integer";
        Error::new(Code::CounterOverflow, detail)
    })?;
    Ok(sum.to_string().into())
}

/// Runs `body` until its transaction commits, it fails, or the timeout of `scope` passes.
pub(crate) async fn transact<T, E, F>(
    mut scope: Scope,
    mut body: impl FnMut(Transaction) -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    scope.consistency = Some(Consistency::Quorum);
    let mut contention = Contention::new(scope.timeout);
    loop {
        scope.timeout = contention.time_left();
        let transaction = Transaction {
            scope: scope.clone(),
            state: Arc::default(),
        };
        let result = body(transaction.clone()).await;
        let state = take(&mut *transaction.state());
        scope.timeout = contention.time_left();
        let mut txn = Txn::new(scope.clone());
        let read_count = state.reads.len();
        txn.conditions = state.reads;
        if result.is_err() {
            // The closure may have failed only because its reads saw different moments.
            if read_count < 2 || !txn.await.is_ok_and(|check| !check.succeeded) {
                return result;
            }
        } else {
            txn.conditions.extend(state.required);
            txn.then = state.writes;
            if commit(txn, read_count).await? {
                return result;
            }
        }
        contention.pause().await?;
    }
}

/// Returns `false` if one of the first `read_count` conditions, those of the reads, has failed.
async fn commit(txn: Txn, read_count: usize) -> Result<bool> {
    if txn.conditions.is_empty() && txn.then.is_empty() {
        return Ok(true);
    }
    let result = txn.await?;
    if (result.failed_condition).is_some_and(|index| index >= read_count) {
        let detail = "a condition that the transaction requires does not hold";
        return Err(Error::new(Code::PreconditionFailed, detail));
    }
    Ok(result.succeeded)
}
