//! Batches: several gets, puts, deletes and increments, each with its own result.
//!
//! The server's batch has gets, puts and deletes. An increment is a request of its own, because one
//! replica of its counter must apply it. A batch with increments therefore runs in sections, in order:
//! adjacent increments run concurrently, and adjacent other items share one request.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::Method;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{BatchBody, Item, Operation};
use serde::Deserialize;
use tokio::time::Instant;

use super::counter::{Counter, CounterValue};
use crate::error::{Error, Result};
use crate::model::{CausalContext, JsonEntry, Siblings, Written, key64, value64};
use crate::routing::Place;
use crate::scope::{Scope, WriteOptions};
use crate::time::whole_seconds;

const CONCURRENT_INCREMENTS: usize = 8;

/// One operation of a [`Batch`].
#[derive(Clone, Debug)]
#[must_use]
pub struct BatchItem {
    key: Bytes,
    item: Item,
    /// The amount of an increment, which takes only its TTL from `item`.
    by: Option<i64>,
}

impl BatchItem {
    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new(Operation::Get, key.as_ref())
    }

    /// Stores a value.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let mut put = Self::new(Operation::Put, key.as_ref());
        put.item.value = value64(value.as_ref());
        put
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new(Operation::Delete, key.as_ref())
    }

    /// Adds to a counter, like [`Counter::increment`].
    pub fn increment(key: impl AsRef<[u8]>, by: i64) -> Self {
        let mut increment = Self::new(Operation::Put, key.as_ref());
        increment.by = Some(by);
        increment
    }

    /// Sets the time to live of a put or a new counter, rounded up to whole seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.item.ttl = Some(whole_seconds(ttl).into());
        self
    }

    /// Exempts a put or a new counter from the namespace's default time to live.
    pub fn no_ttl(mut self) -> Self {
        self.item.ttl = Some("never".into());
        self
    }

    /// Sets the media type of a put.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.item.content_type = Some(content_type.into());
        self
    }

    /// Makes a put or a delete replace exactly the versions that `context` covers.
    pub fn context(mut self, context: impl Into<Option<CausalContext>>) -> Self {
        self.item.context = context.into().map(|context| context.as_str().to_owned());
        self
    }

    fn new(op: Operation, key: &[u8]) -> Self {
        let item = Item {
            op,
            key64: key64(key),
            ..Item::default()
        };
        let key = Bytes::copy_from_slice(key);
        Self {
            key,
            item,
            by: None,
        }
    }
}

/// The result of an item that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ItemResult {
    /// The values that a get found. A missing key has none.
    Read(Siblings),
    /// A put or a delete.
    Written(Written),
    /// The state of a counter after an increment.
    Incremented(CounterValue),
}

/// Several operations in one request. It yields one result for each item, in order.
///
/// A batch is not atomic. The client does not resend single items, because that could reorder the
/// writes of a key. If the whole request fails with an unknown outcome, any item may have applied.
///
/// Each increment is a request of its own, and those of different keys run concurrently. A batch
/// with increments reports a failed request in the results of its items, and never fails as a whole.
/// [`Batch::idempotent`] does not cover increments.
#[must_use = "a request does nothing until it is awaited"]
pub struct Batch {
    scope: Scope,
    items: Vec<BatchItem>,
    options: WriteOptions,
}

awaitable!(Batch => Vec<Result<ItemResult>>);

#[derive(Deserialize)]
struct Reply {
    results: Vec<ItemReply>,
}

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum ItemReply {
    Found(JsonEntry),
    Missing,
    Stored(JsonEntry),
    Deleted(JsonEntry),
    Failed(serde_json::Value),
}

impl Batch {
    pub(crate) fn new(scope: Scope, items: Vec<BatchItem>) -> Self {
        Self {
            scope,
            items,
            options: WriteOptions::default(),
        }
    }

    options!(consistency, idempotency_key, idempotent, buffered);

    async fn send(self) -> Result<Vec<Result<ItemResult>>> {
        if self.items.iter().all(|one| one.by.is_none()) {
            return self.send_items().await;
        }
        let started = Instant::now();
        let mut results = Vec::new();
        for section in self.items.chunk_by(|a, b| a.by.is_some() == b.by.is_some()) {
            let first = results.len();
            if section[0].by.is_none() {
                results.extend(self.send_part(first, section, started).await);
                continue;
            }
            let mut by_key: BTreeMap<Bytes, Vec<usize>> = BTreeMap::new();
            for (index, one) in (first..).zip(section) {
                by_key.entry(one.key.clone()).or_default().push(index);
            }
            let of_keys = stream::iter(by_key.into_values())
                .map(|indexes| self.increment_in_turn(indexes, started))
                .buffer_unordered(CONCURRENT_INCREMENTS);
            let mut done = of_keys.concat().await;
            done.sort_by_key(|&(index, _)| index);
            results.extend(done.into_iter().map(|(_, result)| result));
        }
        Ok(results)
    }

    async fn increment_in_turn(
        &self,
        indexes: Vec<usize>,
        started: Instant,
    ) -> Vec<(usize, Result<ItemResult>)> {
        let mut results = Vec::new();
        for index in indexes {
            let result = self
                .send_part(index, &self.items[index..=index], started)
                .await;
            results.extend(result.into_iter().map(|result| (index, result)));
        }
        results
    }

    /// Sends one increment, or some other items, in the time that the batch has left. The items start
    /// at the position `first`.
    async fn send_part(
        &self,
        first: usize,
        items: &[BatchItem],
        started: Instant,
    ) -> Vec<Result<ItemResult>> {
        let mut part = Self::new(self.scope.clone(), items.to_vec());
        part.scope.timeout = self.scope.timeout.saturating_sub(started.elapsed());
        part.options = self.options.clone();
        part.options.idempotency_key =
            (self.options.idempotency_key.as_ref()).map(|key| format!("{key}/{first}"));
        let sent = match items[0].by {
            _ if part.scope.timeout.is_zero() => {
                let detail = "the timeout of the batch ended before this item";
                Err(Error::new(Code::Unprocessed, detail))
            }
            Some(by) => part.send_increment(by).await.map(|done| vec![Ok(done)]),
            None => part.send_items().await,
        };
        sent.unwrap_or_else(|error| vec![Err(error); items.len()])
    }

    async fn send_increment(self, by: i64) -> Result<ItemResult> {
        let BatchItem { key, item, .. } = &self.items[0];
        let counter = Counter {
            scope: self.scope,
            key: key.clone(),
        };
        let mut increment = counter.increment(by);
        increment = match item.ttl.as_ref().map(serde_json::Value::as_u64) {
            Some(Some(seconds)) => increment.ttl(Duration::from_secs(seconds)),
            Some(None) => increment.no_ttl(),
            None => increment,
        };
        if let Some(key) = self.options.idempotency_key {
            increment = increment.idempotency_key(key);
        }
        if self.options.is_buffered {
            increment = increment.buffered();
        }
        increment.await.map(ItemResult::Incremented)
    }

    async fn send_items(self) -> Result<Vec<Result<ItemResult>>> {
        let Some(first) = self.items.first() else {
            return Ok(Vec::new());
        };
        let mut call = self.scope.read("batch", Place::Key(first.key.clone()));
        let writes = self
            .items
            .iter()
            .filter(|one| one.item.op != Operation::Get);
        let written: Vec<Bytes> = writes.map(|one| one.key.clone()).collect();
        match written.is_empty() {
            true => call.method = Method::POST,
            false => call = self.scope.write(Method::POST, call, &self.options),
        }
        let count = self.items.len();
        let items = self.items.into_iter().map(|one| one.item).collect();
        call.json(&BatchBody { items });
        let response = self.scope.send_write(call, Some(&written)).await?;
        let Reply { results } = response.json()?;
        let decode = |reply: ItemReply| reply.decode(response.is_after_doubt);
        let results: Option<Vec<_>> = results.into_iter().map(decode).collect();
        let results = results.filter(|results| results.len() == count);
        let results =
            results.ok_or_else(|| response.unexpected("JSON that lacks a result for each item"))?;
        for error in results.iter().filter_map(|result| result.as_ref().err()) {
            let router = &self.scope.executor.router;
            router.report_rejection(&response.endpoint, error.code());
        }
        Ok(results)
    }
}

impl ItemReply {
    fn decode(self, is_after_doubt: bool) -> Option<Result<ItemResult>> {
        Some(match self {
            Self::Found(entry) => Ok(ItemResult::Read(entry.decode()?)),
            Self::Missing => Ok(ItemResult::Read(Siblings::default())),
            Self::Stored(entry) | Self::Deleted(entry) => {
                Ok(ItemResult::Written(Written::of_reply(entry.fields)))
            }
            Self::Failed(failure) => {
                let error = Error::of_batch_item(&failure);
                let is_open = is_after_doubt && error.outcome() == Outcome::NotApplied;
                Err(match is_open && error.is_write() {
                    true => error.with_outcome(Outcome::Unknown),
                    false => error,
                })
            }
        })
    }
}
