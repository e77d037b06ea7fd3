//! Checks between two backups that the target of the schedule still has its latest one.
//!
//! Each backup and each point checks that too, but a schedule with a long period would report a loss only
//! hours later. A check reads one small object. It lists the target only if that object is missing.

use std::time::Duration;

use ringwood_backup::ledger::Ledger;
use ringwood_service::Result;
use tokio::time::sleep;

use super::operations::Backups;
use super::target::TargetUrl;
use super::{BackupRuntime, TargetCache};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How often a node checks whether it has become the leader.
const TICK: Duration = Duration::from_secs(1);

/// Checks the target while this node leads, until the future is dropped.
pub(super) async fn run(runtime: &BackupRuntime) {
    loop {
        match runtime.ledger.read().await {
            Ok(known) if known.is_leader => {
                // The ledger records a loss, and the next backup reports any other error.
                if let Err(error) = Box::pin(check(runtime, &known.ledger)).await {
                    tracing::debug!(%error, "the check of the backup target has failed");
                }
                sleep(CHECK_INTERVAL).await;
            }
            _ => sleep(TICK).await,
        }
    }
}

async fn check(runtime: &BackupRuntime, ledger: &Ledger) -> Result<()> {
    let Some(schedule) = &ledger.schedule else {
        return Ok(());
    };
    let Some(latest) = ledger.history_in(&schedule.url).and_then(|one| one.latest) else {
        return Ok(());
    };
    let url = TargetUrl::parse(&schedule.url)?;
    let mut targets = TargetCache::default();
    let target = targets.open(&runtime.backend, &schedule.url, &latest).await;
    let backups = Backups::new(runtime);
    backups.check_history(ledger, &url, target.as_deref()).await
}
