//! Batches: several gets, puts and deletes in one request, each with its own result.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use ringwood_api::error::Outcome;
use ringwood_api::json::{BatchBody, Item, Operation};
use serde::Deserialize;

use crate::error::{Error, Result};
use crate::model::{CausalContext, JsonEntry, Siblings, Written, key64, value64};
use crate::routing::Place;
use crate::scope::{Scope, WriteOptions};
use crate::time::whole_seconds;

/// One operation of a [`Batch`].
#[derive(Clone, Debug)]
#[must_use]
pub struct BatchItem {
    key: Bytes,
    item: Item,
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

    /// Sets the time to live of a put, rounded up to whole seconds.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.item.ttl = Some(whole_seconds(ttl).into());
        self
    }

    /// Exempts a put from the namespace's default time to live.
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
        Self { key, item }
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
}

/// Several operations in one request. It yields one result for each item, in order.
///
/// A batch is not atomic. The client does not resend single items, because that could reorder the
/// writes of a key. If the whole request fails with an unknown outcome, any item may have applied.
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
        results.ok_or_else(|| response.unexpected("JSON that lacks a result for each item"))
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
