//! Collects the figures for `INFO`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use ringwood_api::json::NodeState;
use ringwood_node::Scan;
use ringwood_redis::discovery::Mode;
use ringwood_redis::resp::Reply;
use ringwood_redis::session::{self, ClientInfo, DatabaseSize, ServerFacts};

use super::database::Database;
use super::{Redis, clients};
use crate::admission::Deadline;
use crate::context::RequestContext;
use crate::data::strong::ReadOptions;

/// How long `INFO` waits for the sizes of the databases. Clients send `INFO` to check that the
/// server is ready, so an unavailable shard must not hold it up.
const TIMEOUT: Duration = Duration::from_millis(250);
/// A shard does not count the keys that expire, so `INFO` extrapolates from this many keys.
const SAMPLE_KEYS: usize = 128;

/// Runs `INFO`. It adds the figures that are costly to read to `facts`.
pub(super) async fn run(
    redis: Redis<'_>,
    context: &RequestContext<'_>,
    client: &ClientInfo,
    sections: &[Bytes],
    mut facts: ServerFacts,
) -> Reply {
    let (backend, principal) = (redis.backend, context.principal());
    let mut sizes = Vec::<DatabaseSize>::new();
    if client.mode() != Mode::Sentinel
        && session::info_lists_databases(sections)
        && principal.prefix_scope().is_none()
    {
        let context = RequestContext {
            deadline: Deadline::after(TIMEOUT),
            ..*context
        };
        for namespace in backend.node.namespace_admin().all() {
            if principal.sees_namespace(namespace.name()) {
                sizes.extend(measure(&Database::of(redis, namespace), &context).await);
            }
        }
        sizes.sort_by_key(|size| size.number);
    }
    if principal.may_monitor() {
        facts.process = clients::process();
        (facts.cached_scripts, facts.cached_scripts_len) = redis.state.scripts.usage();
        facts.expired_keys = ringwood_strong::shard::expired_keys();
        redis.state.clients.statistics.describe(&mut facts);
        facts.evicted_keys = backend.evicted_keys.load(Relaxed);
    }
    facts.run_id =
        u128::from(backend.node.identity().node.get()) << 64 | u128::from(backend.started_at());
    facts.is_disk_failing = matches!(
        backend.state().0,
        NodeState::DiskFull | NodeState::DiskHung | NodeState::Failed
    );
    session::info(client, sections, &facts, &sizes)
}

/// Returns the size of a numbered database that has keys and responds.
async fn measure(database: &Database<'_>, context: &RequestContext<'_>) -> Option<DatabaseSize> {
    let (node, name) = (&database.redis.backend.node, database.namespace.name());
    let number = session::Database::number_of(name)?;
    let keys = database.size(context).await.filter(|&keys| keys > 0)?;
    let scan = Scan {
        limit: SAMPLE_KEYS.min(node.page_entries_max()),
        keys_only: true,
        ..Scan::default()
    };
    let page = database
        .as_strong()?
        .scan(context, scan, ReadOptions::default(), false);
    let sample = page.await.map(|page| page.items).unwrap_or_default();
    let times = sample.iter().filter_map(|item| item.record.expires_at);
    let (expiring, now) = (times.clone().count() as u64, node.now());
    Some(DatabaseSize {
        number,
        namespace: name.to_owned(),
        keys,
        expiring: keys.unsigned_abs() * expiring / sample.len().max(1) as u64,
        mean_ttl_ms: times.map(|time| time.saturating_sub(now) / expiring).sum(),
    })
}
