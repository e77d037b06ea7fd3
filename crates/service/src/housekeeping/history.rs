//! Takes the samples of the node's [history](crate::telemetry::history).

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_env::{Clock, SystemClock};
use ringwood_lsm::Statistics;
use ringwood_node::Node;
use tokio::time::{Instant, sleep, timeout};

use crate::backend::Backend;
use crate::task::spawn_blocking;
use crate::telemetry::history::{Counters, Gauges, INTERVAL_MS, Reading, RequestCounts, Sample};
use crate::telemetry::{LatencyCounts, capacity_metrics, process_metrics};

/// How long a sample waits for the driver of strong namespaces, which may be overloaded.
const SHARDS_TIMEOUT: Duration = Duration::from_millis(200);

/// Records a sample at the end of each slot, until the future is dropped.
pub(crate) async fn record(backend: &Backend, requests: impl Fn() -> RequestCounts) {
    let mut previous: Option<(Instant, Counters)> = None;
    loop {
        let (taken_at, requests) = (Instant::now(), requests());
        // A timer may fire just before or after the end of its slot.
        let slot = (SystemClock.wall() + INTERVAL_MS / 2) / INTERVAL_MS;
        let (node, shard_lag) = (backend.node.clone(), shard_lag(backend).await);
        // The only possible error is a panic, which the panic hook has already reported.
        if let Ok((totals, gauges, engine)) =
            spawn_blocking(move || read(&node, requests, shard_lag)).await
        {
            if let Some((then, earlier)) = &previous {
                backend.replication.history.record(Sample {
                    slot,
                    elapsed_ms: u64::try_from((taken_at - *then).as_millis()).unwrap_or(u64::MAX),
                    counters: totals.since(earlier),
                    gauges,
                });
            }
            previous = Some((taken_at, totals));
            let diagnostics = &backend.replication.diagnostics;
            let reading = Reading {
                taken_at,
                engine,
                peers: peer_latencies(backend).unwrap_or_default(),
                namespaces: diagnostics.namespaces.sample(&backend.node),
            };
            diagnostics.history.record(slot, reading);
        }
        let wait = ((slot + 1) * INTERVAL_MS).saturating_sub(SystemClock.wall());
        sleep(Duration::from_millis(wait.min(2 * INTERVAL_MS))).await;
    }
}

/// Reads the counters and gauges. It asks the operating system for the free disk space, and can block.
fn read(
    node: &Node,
    requests: RequestCounts,
    shard_lag: Option<u64>,
) -> (Counters, Gauges, Statistics) {
    let (engine, process) = (node.engine().statistics(), process_metrics::usage());
    let hints = node.hints().backlog();
    let counters = Counters {
        requests,
        cache_hits: engine.cache_hits,
        cache_misses: engine.cache_misses,
        cpu_us: process.cpu_us,
    };
    let gauges = Gauges {
        disk_used: capacity_metrics::used(&engine),
        disk_writable: capacity_metrics::writable(&engine),
        memory_resident: process.resident_bytes,
        memory_engine: engine.memory.iter().map(|&(_, bytes)| bytes as u64).sum(),
        hints: hints.count,
        hint_age_ms: (hints.since).map_or(0, |since| node.now().saturating_sub(since)),
        shard_lag,
    };
    (counters, gauges, engine)
}

/// Returns the durations of the replica requests to each other active member, by its name.
fn peer_latencies(backend: &Backend) -> Option<BTreeMap<String, LatencyCounts>> {
    let (peers, view) = (backend.member()?.peers(), backend.node.view()?);
    let me = backend.node.identity().node;
    let others = view
        .nodes()
        .iter()
        .filter(|one| one.id != me && one.state.is_active());
    Some(
        others
            .map(|one| (one.name.clone(), peers.latency(one.id)))
            .collect(),
    )
}

/// Returns the most log entries that a follower lacks, or `None` if this node leads no shard.
async fn shard_lag(backend: &Backend) -> Option<u64> {
    let namespaces = backend.node.namespace_admin().all();
    if !namespaces.iter().any(|one| one.policy().is_strong()) {
        return None;
    }
    let report = timeout(SHARDS_TIMEOUT, backend.replication.strong.report());
    let copies = report.await.ok()??.copies;
    let led = copies.iter().filter(|copy| copy.is_leader);
    led.map(|copy| copy.lag).max()
}
