//! The guarded operations on the keys, counters and sets of eventual namespaces.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_api::json::{SetBody, SetReply};
use ringwood_node::{BatchItem, DEFAULT_NAMESPACE, Namespace, Put, Scan};

use super::targets;
use crate::auth::{Operation, Target};
use crate::context::RequestContext;
use crate::data::{
    BatchResults, COUNTERS, Counter, Counters, Increment, Kv, Lookup, PendingRead, Read,
    RequestedConsistency, SETS, ScanPage, SetKey, Sets, WriteOptions, Written,
};
use crate::error::{Result, ServiceError};
use crate::gate::{Guarded, Pass};

/// The remaining work of a read that has passed the gate.
pub struct GuardedRead(PendingRead, Pass);

impl GuardedRead {
    /// Gives up the read because of `error`, and returns the error.
    #[must_use]
    pub fn fail(self, error: ServiceError) -> ServiceError {
        self.1.record(Some(&error));
        error
    }
}

/// Returns the namespace that `operation` uses if its request names none.
#[must_use]
pub fn implied_namespace(operation: Operation) -> Option<&'static str> {
    use Operation::{
        Batch, CounterDelete, CounterGet, CounterIncrement, Delete, Get, SetChange, SetGet,
    };
    match operation {
        Get | Operation::Put | Delete | Operation::Scan | Batch => Some(DEFAULT_NAMESPACE),
        CounterGet | CounterIncrement | CounterDelete => Some(COUNTERS.name),
        SetGet | SetChange => Some(SETS.name),
        _ => None,
    }
}

guarded!(Kv {
    Get: fn get(namespace: Option<&str>, key: &[u8], consistency: RequestedConsistency) -> Lookup,
        Target::namespace(namespace.unwrap_or(DEFAULT_NAMESPACE)).key(key);
    Put: fn put(namespace: Arc<Namespace>, put: Put, options: WriteOptions) -> Written,
        Target::namespace(namespace.name()).key(&put.key);
    Delete: fn delete(
        namespace: Arc<Namespace>, key: Bytes, causal_context: Option<String>, options: WriteOptions
    ) -> Written,
        Target::namespace(namespace.name()).key(&key);
});

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl Guarded<'_, Kv<'_>> {
    /// Runs [`Kv::begin_get`].
    #[inline]
    pub fn begin_get(
        self,
        context: &RequestContext<'_>,
        namespace: Option<&str>,
        key: &[u8],
        consistency: RequestedConsistency,
    ) -> Result<Read<GuardedRead>> {
        let target = Target::namespace(namespace.unwrap_or(DEFAULT_NAMESPACE)).key(key);
        let kv = self.step(context, Operation::Get, target.clone())?;
        let begun = kv.begin_get(context, namespace, key, consistency);
        // The line starts after the read, because the read of a strong namespace has its own. No
        // result leaves the service if the line cannot be written.
        let pass = || self.gate().begin(context, Operation::Get, &target);
        match begun {
            Ok(Read::Ready(lookup)) => pass()?.finish(Ok(Read::Ready(lookup))),
            Ok(Read::Pending(read)) => Ok(Read::Pending(GuardedRead(read, pass()?))),
            Ok(Read::Strong) => Ok(Read::Strong),
            Err(error) => pass()?.finish(Err(error)),
        }
    }

    /// Runs [`Kv::finish_get`].
    pub async fn finish_get(
        self,
        context: &RequestContext<'_>,
        GuardedRead(read, pass): GuardedRead,
    ) -> Result<Lookup> {
        let kv = self.resume(&pass);
        pass.finish(kv.finish_get(context, read).await)
    }

    /// Runs [`Kv::scan`] on the part of the range that is in the caller's scope.
    pub async fn scan(
        self,
        context: &RequestContext<'_>,
        namespace: Arc<Namespace>,
        mut scan: Scan,
        consistency: RequestedConsistency,
    ) -> Result<ScanPage> {
        let target = targets::scan(context.principal(), &namespace, &mut scan);
        let (kv, pass) = self.enter(context, Operation::Scan, target)?;
        pass.finish(kv.scan(context, namespace, scan, consistency).await)
    }

    /// Runs [`Kv::batch`]. One item that the caller may not run refuses the whole batch.
    pub async fn batch(
        self,
        context: &RequestContext<'_>,
        namespace: Arc<Namespace>,
        items: Vec<BatchItem>,
        options: WriteOptions,
    ) -> Result<BatchResults> {
        let (operation, target) = targets::batch(&namespace, &items);
        let (kv, pass) = self.enter(context, operation, target)?;
        let results = kv.batch(context, namespace, items, options).await;
        pass.finish_batch(results, |results| &results.items)
    }
}

guarded!(Counters {
    CounterGet: fn get(
        namespace: Option<&str>, key: &[u8], consistency: RequestedConsistency
    ) -> Counter,
        Target::namespace(namespace.unwrap_or(COUNTERS.name)).key(key);
    CounterIncrement: fn increment(
        namespace: Option<&str>, key: Bytes, increment: Increment, options: WriteOptions
    ) -> Counter,
        Target::namespace(namespace.unwrap_or(COUNTERS.name)).key(&key);
    CounterDelete: fn delete(
        namespace: Option<&str>, key: Bytes, causal_context: Option<String>, options: WriteOptions
    ) -> Written,
        Target::namespace(namespace.unwrap_or(COUNTERS.name)).key(&key);
});

guarded!(Sets {
    SetGet: fn get(
        namespace: Option<&str>, key: &SetKey, limit: Option<usize>, cursor: Option<String>,
        consistency: RequestedConsistency
    ) -> Option<SetReply>,
        Target::namespace(namespace.unwrap_or(SETS.name)).key(key.as_bytes());
    SetChange: fn apply(
        namespace: Option<&str>, key: &SetKey, change: &SetBody, options: WriteOptions
    ) -> (),
        Target::namespace(namespace.unwrap_or(SETS.name)).key(key.as_bytes());
    SetChange: fn change(
        namespace: Option<&str>, key: &SetKey, change: &SetBody, options: WriteOptions
    ) -> SetReply,
        Target::namespace(namespace.unwrap_or(SETS.name)).key(key.as_bytes());
});
