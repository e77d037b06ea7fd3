//! Decides whether the movable tasks gather on the solo thread or spread over the pool.
//!
//! They spread at once if that thread is nearly saturated or does not respond, or if bulk work arrives.
//! They gather again only after a calm second, because each move of a connection costs system calls. An
//! idle node stays spread, so the governor needs no timer then.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

use super::Solo;

/// The interval between two probes of the solo thread. A poll that spans a whole interval counts as blocked.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The share of its time above which the solo thread is saturated, as an average over two intervals.
const THREAD_USE_MAX: f64 = 0.85;
/// The tasks gather again if the whole process has used less than this share of a core for `CALM_PERIOD`.
const PROCESS_USE_MAX: f64 = 0.7;
const CALM_PERIOD: Duration = Duration::from_secs(1);
/// A node is idle if no task has been active for this long.
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// The reason why the tasks spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Idle,
    Blocked,
    Saturated,
    BulkWork,
}

/// Governs until the runtime ends. Without `has_spare_cores`, load alone never spreads the tasks.
pub(super) async fn run(solo: &'static Solo, has_spare_cores: bool) {
    loop {
        solo.activity.notified().await;
        if !solo.probe.is_blocked() {
            solo.set_gathered(true);
            let cause = watch(solo, has_spare_cores).await;
            solo.set_gathered(false);
            tracing::trace!(?cause, "requests leave the solo thread");
            if cause == Cause::Idle {
                continue;
            }
        }
        while !is_calm(solo).await && has_spare_cores {}
    }
}

/// Returns once the gathered tasks should spread.
pub(super) async fn watch(solo: &Solo, has_spare_cores: bool) -> Cause {
    let (mut active_at, mut readings) = (Instant::now(), [None; 3]);
    while active_at.elapsed() < IDLE_AFTER {
        readings = [readings[1], readings[2], solo.probe.ask()];
        if has_spare_cores && solo.has_bulk_work.swap(false, Relaxed) {
            return Cause::BulkWork;
        }
        if has_spare_cores
            && let [Some(first), _, Some(last)] = readings
            && last.use_since(first) > THREAD_USE_MAX
        {
            return Cause::Saturated;
        }
        if solo.activity.notified().now_or_never().is_some() {
            active_at = Instant::now();
        }
        sleep(PROBE_INTERVAL).await;
        if solo.probe.is_blocked() {
            return Cause::Blocked;
        }
    }
    Cause::Idle
}

/// Observes the process for one period, and returns whether one thread would have been enough.
async fn is_calm(solo: &Solo) -> bool {
    let used = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    let before = used();
    sleep(CALM_PERIOD).await;
    !solo.has_bulk_work.swap(false, Relaxed)
        && used().saturating_sub(before) < CALM_PERIOD.mul_f64(PROCESS_USE_MAX)
}
