//! Deletes the oldest entries of the trash before they fill this node's disk. On a standalone node, it
//! also deletes the expired ones.

use std::time::Duration;

use ringwood_protocol::topology::{RemovalCause, TrashStep};
use tokio::time::{Instant, sleep};

use super::change_trash;
use crate::admin::ClusterSnapshot;
use crate::backend::Backend;
use crate::backup::job_context;
use crate::error::Result;

const INTERVAL: Duration = Duration::from_secs(1);
/// Within this many bytes of the [`threshold`], a fast writer could fill the disk between two regular checks.
const NEAR: u64 = 2 << 30;
const INTERVAL_WHEN_NEAR: Duration = Duration::from_millis(100);
/// The interval at which the trash is measured for its metric.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the future is dropped.
pub(crate) async fn run(backend: &Backend) {
    let mut next_measurement = Instant::now();
    loop {
        let mut pause = INTERVAL;
        if backend.node.has_trash() || backend.node.is_reclaiming_trash() {
            match Box::pin(check(backend, &mut next_measurement)).await {
                Ok(next) => pause = next,
                Err(error) => tracing::debug!(%error, "cannot clean the trash; retrying"),
            }
        }
        sleep(pause).await;
    }
}

/// Deletes the entries that are due or in the way. Returns the time until the next check.
async fn check(backend: &Backend, next_measurement: &mut Instant) -> Result<Duration> {
    let context = job_context();
    if backend.member().is_none()
        && let Some(step) = backend.node.due_local_trash_step()
    {
        change_trash(backend, &context, step).await?;
    }
    let db = backend.node.engine().clone();
    let engine = backend
        .run_blocking(&context.deadline, move || Ok(db.statistics()))
        .await?;
    let free = engine.disk_available.unwrap_or(u64::MAX);
    let wanted = threshold(engine.disk_headroom, backend.node.trash_bytes());
    let awaits_space = backend.node.is_reclaiming_trash() && free / 2 < engine.disk_headroom;
    if free < wanted || awaits_space || *next_measurement <= Instant::now() {
        *next_measurement = Instant::now() + MEASURE_INTERVAL;
        Box::pin(free_space(backend, engine.disk_headroom)).await?;
    }
    Ok(if free.saturating_sub(wanted) < NEAR {
        INTERVAL_WHEN_NEAR
    } else {
        INTERVAL
    })
}

/// Measures the trash, and deletes entries unless enough space is free or about to become free.
async fn free_space(backend: &Backend, headroom: u64) -> Result<()> {
    let context = job_context();
    let node = backend.node.clone();
    // ORDER: the space that a compaction frees in between counts twice, which only delays a deletion.
    let measure = move || {
        node.engine().check_space();
        Ok((
            node.trash_space()?,
            node.engine().statistics().disk_available,
        ))
    };
    let (space, free) = backend.run_blocking(&context.deadline, measure).await?;
    let shortfall = threshold(headroom, space.total()).saturating_sub(free.unwrap_or(u64::MAX));
    if shortfall == 0 || space.total() == 0 {
        return Ok(());
    }
    let trash = ClusterSnapshot::take(backend).await?.topology.trash();
    let ids = space.oldest(&trash, shortfall);
    if !ids.is_empty() {
        let cause = Some(RemovalCause::DiskSpace);
        change_trash(backend, &context, TrashStep::Purge { ids, cause }).await?;
        tracing::warn!(
            shortfall,
            "the disk is nearly full, so the oldest dropped namespaces were deleted"
        );
    } else if space.needs_flush {
        let db = backend.node.engine().clone();
        backend
            .run_blocking(&context.deadline, move || Ok(db.flush()?))
            .await?;
    }
    Ok(())
}

/// Returns the free space below which entries go. The engine rejects puts at its `headroom`, and hurries to
/// free deleted data at twice as much. A small trash frees little, so it stays until the disk is fuller.
fn threshold(headroom: u64, trash_bytes: u64) -> u64 {
    headroom + trash_bytes.saturating_mul(8).clamp(headroom / 4, headroom)
}
