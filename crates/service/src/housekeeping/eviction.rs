//! Keeps the namespaces that are caches within their storage quota.
//!
//! Each shard gets a part of the quota by its span. The node that leads a larger shard sends it
//! [`Eviction`] steps as ordinary programs. The shard checks its exact size in each step, so an
//! outdated report or a former leader cannot make it delete too much.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_node::Namespace;
use ringwood_protocol::topology::Span;
use ringwood_redis::remote;
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{OpResult, ShardId, Transaction};
use ringwood_strong::program::Eviction;
use tokio::time::sleep;

use crate::admission::Deadline;
use crate::backend::Backend;

/// The time between two checks of the sizes, with and without any cache.
const INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let mut hands = BTreeMap::<_, Eviction>::new();
    loop {
        let mut caches = backend.node.namespace_admin().all();
        caches.retain(|one| one.policy().cache_bytes().is_some());
        if caches.is_empty() {
            hands.clear();
            sleep(IDLE_INTERVAL).await;
            continue;
        }
        let (mut earlier, mut has_work) = (std::mem::take(&mut hands), false);
        let report = backend.replication.strong.report().await;
        for copy in report.map(|report| report.copies).unwrap_or_default() {
            let cache = backend.node.namespace_admin().by_id(copy.group.namespace);
            let Some(cache) = cache.filter(|_| copy.is_leader) else {
                continue;
            };
            let Some(quota) = quota_of(backend, &cache, ShardId::new(copy.group.shard)) else {
                continue;
            };
            let mut hand = earlier.remove(&copy.group).unwrap_or_default();
            hand.bytes_max = quota;
            if copy.bytes > hand.bytes_max
                && let Some((next, keys)) = step(
                    backend,
                    &cache,
                    ShardId::new(copy.group.shard),
                    hand.clone(),
                )
                .await
            {
                backend.evicted_keys.fetch_add(keys, Relaxed);
                has_work |= next.has_candidates();
                hand = next;
            }
            hands.insert(copy.group, hand);
        }
        if !has_work {
            sleep(INTERVAL).await;
        }
    }
}

/// Returns the part of a cache's quota that belongs to a serving shard.
fn quota_of(backend: &Backend, cache: &Namespace, shard: ShardId) -> Option<u64> {
    let sharding = backend.node.strong_layout(cache).sharding;
    match *sharding.span(shard)? {
        Span::Hash { first, last } if sharding.state(shard)?.serves() => {
            Some(cache.policy().cache_bytes()? >> (last - first).leading_zeros())
        }
        _ => None,
    }
}

/// Returns the next step and the number of deleted keys. A step that fails is repeated later.
async fn step(
    backend: &Backend,
    cache: &Namespace,
    shard: ShardId,
    eviction: Eviction,
) -> Option<(Eviction, u64)> {
    let request = Request::Transact(Transaction {
        then: vec![remote::Request::Evict { eviction }.on(shard)],
        ..Transaction::default()
    });
    let (cache, deadline) = (cache.without_rate_limit(), Deadline::after(STEP_TIMEOUT));
    // This is not background work, because it must keep up with the namespace's writes.
    let Response::Verdict(mut verdict) = backend
        .strong(&cache, request, None, &deadline)
        .await
        .ok()?
    else {
        return None;
    };
    match verdict.results.pop()? {
        OpResult::Ran { output } => remote::Request::output(&output),
        _ => None,
    }
}
