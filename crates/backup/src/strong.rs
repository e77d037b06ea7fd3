//! Writes restored keys to a strong namespace. `bulk` is the short path for large shards, and `read` has
//! the other direction. `log` finds the keys that an incremental backup must read, and `leases` restores
//! the leases.

pub(crate) mod bulk;
pub(crate) mod leases;
pub(crate) mod log;
pub(crate) mod read;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{join_all, try_join};
use ringwood_node::{Namespace, NodeError, Outcome};
use ringwood_redis::remote::{self, Restore};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{self, Expiry, Item, OpResult, Operation, Put, Transaction};

use crate::error::Result;
use crate::replicas::{Backoff, Replicas, RequestError};
use crate::segment::Record;

/// A record of more bytes is written alone, so that no batch exceeds the size of a transaction.
const BATCHED_LEN_MAX: u64 = 1 << 20;

/// Returns whether a key belongs in a backup. A collection that a restore has not finished does not.
pub(crate) fn is_kept(item: &Item) -> bool {
    let record = &item.record;
    record.collection.is_none() || !record.value.is_empty()
}

/// Writes the records of a backup to a strong namespace, in their order.
#[derive(Default)]
pub(crate) struct Loader {
    /// The head of the collection whose rows are being written. It is written after the last one.
    head: Option<Record>,
}

impl Loader {
    /// Writes records, with retries. `next` is the record that follows them. A repeated write
    /// changes only the revision of its key.
    pub(crate) async fn write(
        &mut self,
        replicas: &impl Replicas,
        namespace: &Arc<Namespace>,
        mut records: &[Record],
        next: Option<&Record>,
    ) -> Result<()> {
        let is_small = |record: &Record| record.bytes() <= BATCHED_LEN_MAX;
        for batch in records.chunk_by(|one, next| is_small(one) && is_small(next)) {
            let (mut puts, mut collections) = (Vec::new(), Vec::new());
            for entries in batch.chunk_by(Record::has_key_of) {
                records = &records[entries.len()..];
                let following = records.first().or(next);
                let is_last = following.is_none_or(|record| !record.has_key_of(&entries[0]));
                if !entries[0].is_of_collection() {
                    puts.extend(put(&entries[0]));
                } else {
                    collections.extend(self.restore(entries, is_last));
                }
            }
            let puts = write_all(replicas, namespace, puts);
            try_join(write_collections(replicas, namespace, collections), puts).await?;
        }
        Ok(())
    }

    /// Returns the request for consecutive entries of one collection, or `None` if its head has
    /// expired and was left out.
    fn restore(&mut self, entries: &[Record], is_last: bool) -> Option<Restore> {
        let is_first = entries[0].kind.is_some();
        if is_first {
            self.head = Some(entries[0].clone());
        }
        let head = self
            .head
            .as_ref()
            .filter(|head| head.has_key_of(&entries[0]))?;
        let value = head.values.first()?;
        let rows = entries
            .iter()
            .filter_map(|entry| Some((entry.key.row.clone()?, entry.values.first()?.data.clone())));
        Some(Restore {
            key: head.key.key.clone(),
            kind: head.kind?,
            is_first,
            rows: rows.collect(),
            head: is_last.then(|| (value.data.clone(), value.expires_at)),
        })
    }
}

/// Sends `operations` until all of them have succeeded.
async fn write_all(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    mut operations: Vec<Operation>,
) -> Result<()> {
    let mut backoff = Backoff::default();
    while !operations.is_empty()
        && let Err(error) = write_once(replicas, namespace, &mut operations).await
    {
        backoff
            .after(replicas, error.during(writing(namespace)))
            .await?;
    }
    Ok(())
}

/// Writes parts of collections until all have succeeded. A batch cannot have programs, so each shard
/// gets its own transaction. Every attempt routes the keys again, because a shard may have split.
async fn write_collections(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    mut parts: Vec<Restore>,
) -> Result<()> {
    let mut backoff = Backoff::default();
    loop {
        let sharding = replicas.node().strong_layout(namespace).sharding;
        let mut programs = BTreeMap::<_, Vec<_>>::new();
        for restore in parts.iter().cloned() {
            let shard = sharding.of_key(&restore.key);
            programs
                .entry(shard)
                .or_default()
                .push(remote::Request::Restore { restore }.on(shard));
        }
        let writes: Vec<_> = (programs.values_mut())
            .map(|all| write_once(replicas, namespace, all))
            .collect();
        let errors = join_all(writes).await.into_iter().filter_map(Result::err);
        let Some(error) = errors.min_by_key(|error| error.is_transient) else {
            return Ok(());
        };
        parts.retain(|part| !programs[&sharding.of_key(&part.key)].is_empty());
        backoff
            .after(replicas, error.during(writing(namespace)))
            .await?;
    }
}

fn writing(namespace: &Namespace) -> String {
    format!("write to the strong namespace {:?}", namespace.name())
}

/// Sends `puts` as one request, and removes those that succeed. They are either plain puts,
/// grants, or programs for one shard.
async fn write_once(
    replicas: &impl Replicas,
    namespace: &Arc<Namespace>,
    puts: &mut Vec<Operation>,
) -> Result<(), RequestError> {
    let batch = Request::Transact(Transaction {
        then: puts.clone(),
        independent: !matches!(puts.first(), Some(Operation::Run { .. })),
        ..Transaction::default()
    });
    let results = match replicas
        .strong(namespace, batch)
        .await
        .map_err(request_error)?
    {
        Response::Verdict(verdict) if verdict.results.len() == puts.len() => verdict.results,
        _ => return Err(RequestError::unexpected_reply()),
    };
    let failed = (puts.drain(..).zip(results)).filter_map(|(put, result)| match result {
        OpResult::Failed { error } => Some((put, request_error(error))),
        _ => None,
    });
    let errors: Vec<RequestError>;
    (*puts, errors) = failed.unzip();
    let worst = errors.into_iter().min_by_key(|error| error.is_transient);
    worst.map_or(Ok(()), Err)
}

fn put(record: &Record) -> Option<Operation> {
    let value = record.values.first()?;
    let put = Put {
        key: record.key.key.clone(),
        value: value.data.clone(),
        content_type: Some(value.content_type.clone()).filter(|text| !text.is_empty()),
        expiry: (value.expires_at).map_or(Expiry::Never, |time| Expiry::At { time }),
        lease: record.lease.map(|one| one.id),
    };
    Some(Operation::Put { put })
}

/// Converts the error of a request. All requests of a job can be repeated, so an unknown outcome is
/// transient too.
pub(crate) fn request_error(error: impl Into<NodeError>) -> RequestError {
    let error = error.into();
    RequestError {
        is_transient: error.retryable()
            || matches!(error, NodeError::Strong(model::Error::Moved))
            || error.outcome() == Outcome::Unknown,
        cause: error.to_string(),
    }
}
