//! Keeps an atomic restore from filling the disks on which the current data still serves clients.
//!
//! The size of the backup gives only an estimate, because the engine compresses differently and shards
//! are uneven. The leader therefore also checks the nodes during the restore, and fails it shortly before
//! a node would refuse writes.

use std::time::Duration;

use futures_util::future::join_all;
use ringwood_api::error::Code;
use ringwood_backup::ledger::Restore;
use ringwood_backup::{Manifest, Report, Request};
use ringwood_service::{Result, ServiceError};
use tokio::time::sleep;

use super::members::Members;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RESTORE_ADVICE: &str = "Add space, restore one namespace at a time with `-n`, or pass `--in-place`, which \
                              deletes the current data first";

/// Checks that the healthy nodes have room for the namespaces of `restore`.
pub(super) async fn check(
    members: Members<'_>,
    manifest: &Manifest,
    restore: &Restore,
) -> Result<()> {
    let (mut wanted, mut all) = (0, 0);
    for entry in &manifest.namespaces {
        all += u128::from(entry.bytes);
        if restore.targets.iter().any(|one| one.source == entry.id) {
            wanted += u128::from(entry.bytes);
        }
    }
    let compressed = wanted.saturating_mul(manifest.stored_bytes.into()) / all.max(1);
    ask(
        members,
        compressed.min(wanted).try_into().unwrap_or(u64::MAX),
        RESTORE_ADVICE,
    )
    .await
}

/// Waits until a node is about to run out of space, and returns the error of the restore.
pub(super) async fn exhausted(members: Members<'_>) -> ServiceError {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = ask(members, 0, RESTORE_ADVICE).await {
            return error;
        }
    }
}

/// Asks each healthy node whether it has room for its share of `bytes`.
pub(super) async fn ask(members: Members<'_>, bytes: u64, advice: &str) -> Result<()> {
    let checks = members.healthy().await.into_iter().map(|node| async move {
        (
            node,
            members
                .send(node, Request::CheckSpace { bytes }, RESPONSE_TIMEOUT)
                .await,
        )
    });
    for (node, report) in join_all(checks).await {
        if let Ok(Report::Failed { cause, .. }) = report {
            let detail = format!("{}. {advice}", members.attribute(node, cause));
            return Err(ServiceError::new(Code::DiskFull, detail));
        }
    }
    Ok(())
}
