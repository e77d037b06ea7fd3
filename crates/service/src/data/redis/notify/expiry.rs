//! The keyspace event `expired`.
//!
//! The leader of a shard logs the deletion of each expired key. Every node that has a subscriber for
//! these events watches the log itself, and informs only its own subscribers. Each of them therefore
//! gets an event once, also if the leader changes.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_api::error::Code;
use ringwood_node::Namespace;
use ringwood_redis::pubsub::Realm;
use ringwood_strong::client::{WatchCursor, WatchPage};
use ringwood_strong::model::{Change, DeleteCause, KeyRange};
use ringwood_types::NamespaceId;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Source;
use crate::admission::Deadline;
use crate::auth::Principal;
use crate::context::{Caller, Protocol, RequestContext};
use crate::data::redis::Redis;
use crate::data::strong::Strong;
use crate::error::Result;

/// The letter that selects the event.
const CLASS: u8 = b'x';
/// The time within which this node notices a setting that another node has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a read of the log, and the time for which it waits for a change.
const READ_TIME: Duration = Duration::from_secs(3);
/// The pauses after a read, so that many writes share the next one, and after a failure.
const READ_PAUSE: Duration = Duration::from_millis(2);
const FAILURE_PAUSE: Duration = Duration::from_millis(250);

/// The namespaces whose logs this node watches.
#[derive(Default)]
pub(in crate::data::redis) struct Expiries {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    watched: BTreeSet<NamespaceId>,
    /// The watches that have not started to run, with their positions.
    new: Vec<(Arc<Namespace>, Option<WatchCursor>)>,
}

/// Runs the watches. The future never completes.
pub(in crate::data::redis) async fn run(redis: Redis<'_>) {
    let check = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            start_watches(redis).await;
        }
    };
    let follow_all = async {
        let mut watches = FuturesUnordered::new();
        loop {
            let new = mem::take(&mut lock(redis).new);
            for (namespace, cursor) in new {
                watches.push(follow(redis, namespace, cursor));
            }
            tokio::select! {
                () = redis.state.expiries.added.notified() => {}
                Some(()) = watches.next() => {}
            }
        }
    };
    tokio::select! {
        () = check => {}
        () = follow_all => {}
    }
}

/// Watches each namespace that needs it, from its present position. If a shard is unavailable, its
/// watch starts when it returns.
pub(in crate::data::redis) async fn start_watches(redis: Redis<'_>) {
    let realms = redis.hub().event_realms();
    if realms.is_empty() {
        return;
    }
    for namespace in redis.backend.node.namespace_admin().all() {
        if wanted(&namespace, &realms).is_none() || lock(redis).watched.contains(&namespace.id()) {
            continue;
        }
        let cursor = read(redis, &namespace, None)
            .await
            .ok()
            .map(|page| page.cursor);
        let mut state = lock(redis);
        if state.watched.insert(namespace.id()) {
            state.new.push((namespace, cursor));
            redis.state.expiries.added.notify_one();
        }
    }
}

async fn follow(redis: Redis<'_>, mut namespace: Arc<Namespace>, mut cursor: Option<WatchCursor>) {
    let name = Bytes::from_static(b"expired");
    loop {
        let page = read(redis, &namespace, cursor.clone()).await;
        let Some(source) = renew(redis, &mut namespace) else {
            return;
        };
        match page {
            Ok(page) => {
                cursor = Some(page.cursor);
                for event in page.events {
                    if matches!(
                        event.change,
                        Change::Delete {
                            cause: DeleteCause::Expired
                        }
                    ) {
                        let messages = source.messages(CLASS, &name, &event.key);
                        messages
                            .iter()
                            .for_each(|message| redis.hub().deliver(message));
                    }
                }
            }
            // `FLUSHDB` ends the history.
            Err(error) if matches!(error.code(), Code::HistoryCompacted | Code::CursorInvalid) => {
                cursor = None
            }
            Err(_) => sleep(FAILURE_PAUSE).await,
        }
        sleep(READ_PAUSE).await;
    }
}

/// Loads the present policy of a watched namespace. Ends the watch if it is no longer needed.
fn renew(redis: Redis<'_>, namespace: &mut Arc<Namespace>) -> Option<Source> {
    // ORDER: a new subscriber is either seen here, or finds that the watch has ended.
    let mut state = lock(redis);
    if let Ok(present) = redis.backend.node.namespace(namespace.name())
        && present.id() == namespace.id()
        && let Some(source) = wanted(&present, &redis.hub().event_realms())
    {
        *namespace = present;
        return Some(source);
    }
    state.watched.remove(&namespace.id());
    None
}

fn wanted(namespace: &Namespace, realms: &[Realm]) -> Option<Source> {
    let source = Source::of(namespace);
    let has_subscriber = realms.iter().any(|realm| realm.reaches(&source.realm));
    (source.filter.has(CLASS) && has_subscriber).then_some(source)
}

async fn read(
    redis: Redis<'_>,
    namespace: &Namespace,
    cursor: Option<WatchCursor>,
) -> Result<WatchPage> {
    let context = RequestContext {
        caller: &Caller::new(Principal::Anonymous, None, Protocol::Internal),
        deadline: Deadline::after(READ_TIME),
        request_id: "redis-expiry",
    };
    let namespace = Arc::new(namespace.without_rate_limit());
    let strong = Strong::new(redis.backend, redis.waiters, &namespace)?;
    strong
        .events(&context, KeyRange::ALL, cursor, READ_TIME)
        .await
}

fn lock(redis: Redis<'_>) -> MutexGuard<'_, State> {
    redis
        .state
        .expiries
        .state
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}
