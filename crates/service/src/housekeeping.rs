//! The periodic work of a serving node.
//!
//! Once a second the node samples its health state, checks its data directory, releases resources
//! that clients have abandoned, and reclaims space if the disk is full. A cluster member also
//! exchanges quota usage with its peers. `history` samples the node's load, and `reclaim` deletes the
//! chunks of large values that are no longer used. `eviction` keeps caches within their quota, and
//! `key_indexes` builds the indexes for scans. `trash::cleanup` keeps dropped namespaces from filling the disk.

mod eviction;
mod healing;
pub(crate) mod history;
mod key_indexes;
mod original_cas;
pub(crate) mod reclaim;
mod stops;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_node::TimeInUse;
use ringwood_redis::collection::branch_cache_memory;
use tokio::time::MissedTickBehavior;

use crate::admin::plan_growth;
use crate::backend::Backend;
use crate::task::{Task, spawn_blocking};
use crate::threads::when_woken;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the future is dropped.
pub(crate) async fn run(backend: &Backend) {
    let share_quotas = async {
        match backend.member() {
            Some(member) => member.share_quotas().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = when_woken(sweep(backend)) => {}
        () = when_woken(healing::run(backend)) => {}
        () = when_woken(key_indexes::run(backend)) => {}
        () = when_woken(crate::trash::cleanup::run(backend)) => {}
        () = when_woken(original_cas::run(backend)) => {}
        () = when_woken(share_quotas) => {}
        () = when_woken(eviction::run(backend)) => {}
        () = when_woken(stops::run(backend)) => {}
        () = when_woken(plan_growth(backend)) => {}
        () = when_woken(backend.replication.disk_monitor.run()) => {}
        () = when_woken(backend.replication.run_scheduler()) => {}
        () = when_woken(probe_driver(backend)) => {}
    }
}

/// A read that hangs can block a lane of strong namespaces, although the log still works.
async fn probe_driver(backend: &Backend) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let is_blocked = backend.replication.strong.has_blocked_lane().await;
        backend.is_driver_blocked.store(is_blocked, Relaxed);
    }
}

async fn sweep(backend: &Backend) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reclaiming: Option<Task<()>> = None;
    let mut time_in_use = TimeInUse::default();
    loop {
        ticks.tick().await;
        // Sampling the state records when it changed, even if no client asks for it.
        backend.state();
        let quotas = backend.node.cluster_quotas();
        if quotas.limits_shards()
            && let Some(report) = backend.replication.strong.report().await
        {
            quotas.measure_shards(&report);
        }
        // An idle driver learns here of a dropped namespace and of a changed quota.
        backend.replication.strong.refresh();
        let node = backend.node.clone();
        let sweep = move || {
            node.engine().check_directory();
            node.engine().set_application_memory(branch_cache_memory());
            node.maintenance().sweep(node.now());
            time_in_use.refresh(&node);
            time_in_use
        };
        // The only possible error is a panic, which the panic hook has already reported.
        time_in_use = spawn_blocking(sweep).await.unwrap_or_default();
        if reclaiming.as_ref().is_none_or(Task::is_finished) {
            let node = backend.node.clone();
            reclaiming = Some(spawn_blocking(move || node.maintenance().reclaim_space()));
        }
    }
}
