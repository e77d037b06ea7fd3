//! Keeps the namespaces that are caches within their storage quota.
//!
//! The node that leads the first shard of a cache runs its [`Evictor`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use ringwood_control::topology::GroupId;
use ringwood_node::Namespace;
use ringwood_redis::remote;
use ringwood_strong::cache::{Evictor, Goal};
use ringwood_strong::client::{Request, Response};
use ringwood_strong::model::{OpResult, ShardId, Sharding, Transaction};
use ringwood_types::NamespaceId;
use ringwood_wire::Encoded;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::admission::Deadline;
use crate::backend::Backend;

/// The pause between two rounds of a cache that fits. It is this long for each `SHARDS_PER_INTERVAL` shards.
const INTERVAL: Duration = Duration::from_millis(100);
const SHARDS_PER_INTERVAL: u32 = 32;
/// How often a node checks which shards of caches it leads.
const LEADERSHIP_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A shard that has not responded is left out for this long, so that it rarely delays the others.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

/// The shards of caches that this node leads.
type Led = BTreeSet<GroupId>;

/// Runs until the future is dropped.
pub(super) async fn run(backend: &Backend) {
    let (sender, mut led) = watch::channel(Led::new());
    let follow_leadership = async {
        loop {
            sender.send_replace(led_caches(backend).await);
            sleep(LEADERSHIP_INTERVAL).await;
        }
    };
    let evict = async {
        let (mut running, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            tokio::select! {
                Some(ended) = tasks.next() => { running.remove(&ended); }
                _ = led.changed() => {
                    let ids = Vec::from_iter(led.borrow().iter().map(|group| group.namespace));
                    let new = ids.into_iter().filter(|&id| running.insert(id));
                    tasks.extend(new.map(|id| keep_within_quota(backend, id, led.clone())));
                }
            }
        }
    };
    tokio::join!(follow_leadership, evict);
}

async fn led_caches(backend: &Backend) -> Led {
    let mut caches = backend.node.namespace_admin().all();
    caches.retain(|one| one.policy().cache_bytes().is_some());
    if caches.is_empty() {
        return Led::new();
    }
    let caches = BTreeSet::from_iter(caches.iter().map(|one| one.id()));
    let report = backend.replication.strong.report().await;
    let copies = report.into_iter().flat_map(|report| report.copies);
    let led = copies.filter(|copy| copy.is_leader && caches.contains(&copy.group.namespace));
    led.map(|copy| copy.group).collect()
}

/// Evicts from one cache for as long as this node leads any of its shards. Returns the cache's id.
async fn keep_within_quota(
    backend: &Backend,
    id: NamespaceId,
    led: watch::Receiver<Led>,
) -> NamespaceId {
    let mut rounds = Rounds::default();
    while let Some(cache) = backend.node.namespace_admin().by_id(id)
        && !cache.has_been_in_trash()
        && led.borrow().iter().any(|group| group.namespace == id)
    {
        let sharding = backend.node.strong_layout(&cache).sharding;
        let goal = own_goal(&cache, &sharding, &led.borrow());
        let is_behind = match goal {
            Some(goal) => {
                rounds
                    .next(backend, &cache.for_maintenance(), &sharding, goal)
                    .await
            }
            None => {
                // Another node may evict meanwhile, which outdates the sizes of large values.
                rounds = Rounds::default();
                false
            }
        };
        if !is_behind {
            sleep(INTERVAL * sharding.count().div_ceil(SHARDS_PER_INTERVAL)).await;
        }
    }
    id
}

/// Returns the goal of a cache if this node must evict from it, because it leads the first shard.
fn own_goal(cache: &Namespace, sharding: &Sharding, led: &Led) -> Option<Goal> {
    let first = GroupId {
        namespace: cache.id(),
        shard: sharding.first().get(),
    };
    let goal = Goal {
        bytes_max: cache.policy().cache_bytes()?,
        is_volatile: cache.policy().evict_volatile,
        has_chunks: cache.has_chunks(),
    };
    led.contains(&first).then_some(goal)
}

/// The state of one cache between its rounds.
#[derive(Default)]
struct Rounds {
    evictor: Evictor,
    /// The shards that have not responded, each with the time of its next census.
    failed: BTreeMap<ShardId, Instant>,
}

impl Rounds {
    /// Takes a census and deletes the victims. Returns whether the next round should follow at once.
    async fn next(
        &mut self,
        backend: &Backend,
        cache: &Namespace,
        sharding: &Sharding,
        goal: Goal,
    ) -> bool {
        self.failed.retain(|_, until| Instant::now() < *until);
        let queries = self.evictor.begin(goal, sharding).into_iter();
        let requests = queries.map(|(shard, query)| (shard, remote::Request::Census { query }));
        let censuses = self.call_all(backend, cache, requests.collect()).await;
        let plan = self.evictor.plan(censuses);
        let requests = (plan.victims.into_iter())
            .map(|(shard, victims)| (shard, remote::Request::Evict { victims }));
        let deleted: BTreeMap<_, u64> = self.call_all(backend, cache, requests.collect()).await;
        backend
            .evicted_keys
            .fetch_add(deleted.values().sum(), Relaxed);
        plan.is_behind
    }

    /// Returns the outputs of the shards that respond.
    async fn call_all<T: Encoded>(
        &mut self,
        backend: &Backend,
        cache: &Namespace,
        mut requests: BTreeMap<ShardId, remote::Request>,
    ) -> BTreeMap<ShardId, T> {
        requests.retain(|shard, _| !self.failed.contains_key(shard));
        let calls = Vec::from_iter(
            requests
                .iter()
                .map(|(&shard, request)| call(backend, cache, shard, request)),
        );
        let (results, mut outputs) = (join_all(calls).await, BTreeMap::new());
        for (shard, result) in requests.into_keys().zip(results) {
            if let Some(output) = result {
                outputs.insert(shard, output);
            } else {
                self.failed.insert(shard, Instant::now() + FAILURE_PAUSE);
            }
        }
        outputs
    }
}

async fn call<T: Encoded>(
    backend: &Backend,
    cache: &Namespace,
    shard: ShardId,
    request: &remote::Request,
) -> Option<T> {
    let request = Request::Transact(Transaction::of(request.on(shard)));
    // This is not background work, because it must keep up with the namespace's writes.
    let deadline = Deadline::after(REQUEST_TIMEOUT);
    let Ok(Response::Verdict(mut verdict)) = backend.strong(cache, request, None, &deadline).await
    else {
        return None;
    };
    match verdict.results.pop()? {
        OpResult::Ran { output } => remote::Request::output(&output),
        _ => None,
    }
}
