//! Checks that the target of the schedule still has its backups, before anything is added to it.
//!
//! A directory without them is usually a bare mount point. Backups there would fill the local disk, and the
//! next mount would hide them, so they stop. In a bucket they continue, because new backups are better than
//! none. In both cases, the ledger records the loss.

use ringwood_api::error::Code;
use ringwood_backup::catalog::{self, Entry, State};
use ringwood_backup::ledger::{History, Ledger};
use ringwood_backup::{BackupId, ClusterTag, Error};
use ringwood_service::{Result, ServiceError};

use super::Backups;
use crate::backup::target::{Target, TargetUrl, blocking, promptly};

impl Backups<'_> {
    /// Records whether the target has lost or regained its history, if the schedule of `ledger` uses it.
    /// `opened` is the result of opening the target.
    ///
    /// # Errors
    /// `BACKUP_TARGET_REFUSED` if a directory lacks its history, or an error of the target or the ledger.
    pub(in crate::backup) async fn check_history(
        self,
        ledger: &Ledger,
        url: &TargetUrl,
        opened: Result<&Target, &ServiceError>,
    ) -> Result<()> {
        let known = ledger.history_in(&url.to_string()).unwrap_or_default();
        let Some(latest) = &known.latest else {
            return Ok(());
        };
        let was_lost = known.lost_at.is_some();
        let is_lost = match opened {
            Ok(target) => promptly(self.lacks(target, latest, was_lost)).await?,
            Err(error) if error.code() == Code::BackupTargetRefused && is_absent(url) => true,
            Err(error) => return Err(ServiceError::new(error.code(), error.to_string())),
        };
        if is_lost != was_lost {
            self.record_history(url, latest, is_lost).await?;
        }
        if is_lost && url.directory().is_some() {
            let detail = format!(
                "{url} has lost backup {latest}, so nothing is written there; mount its file system \
                 again, or set the backup schedule again to accept the loss"
            );
            return Err(ServiceError::new(Code::BackupTargetRefused, detail));
        }
        Ok(())
    }

    /// Returns the base of the latest chain, if it is in the target `url`. A new schedule of points continues
    /// that chain until it has its own base, which it does not start while another job is running.
    pub(super) async fn continued_base(self, url: &TargetUrl) -> Result<Option<BackupId>> {
        let ledger = self.runtime.ledger.read().await?.ledger;
        let Some(chain) = ledger.chain_in(&url.to_string()) else {
            return Ok(None);
        };
        let base = chain.newest.backup();
        let read = async { promptly(catalog::read_plan(&self.open(url)?, &base)).await };
        let is_present = read.await.is_ok();
        Ok(is_present.then_some(base))
    }

    /// Returns whether a read and a listing agree that the backup `latest` is gone without a successor.
    async fn lacks(self, target: &Target, latest: &BackupId, was_lost: bool) -> Result<bool> {
        match catalog::read_plan(target, latest).await {
            Err(Error::UnknownBackup(_)) => {}
            Err(error @ Error::Store { .. }) => return Err(error.into()),
            _ => return Ok(false),
        }
        // A ledger from a checkpoint or a recovery may name a backup that the cluster has since replaced.
        // After a loss, however, a later backup is only the start of a new history.
        let own = ClusterTag::of(self.runtime.backend.node.identity().ring);
        // The ids of one second differ only in a random suffix, which says nothing about their order.
        let second = |id: &BackupId| id.to_string().split('-').next().map(str::to_owned);
        let replaces = |entry: &Entry| {
            second(&entry.id) >= second(latest)
                && matches!(&entry.state, State::Complete(plan, _) if plan.cluster == own)
        };
        let has_history = match was_lost {
            true => catalog::ids(target).await?.contains(latest),
            false => {
                (catalog::list(target).await?.iter()).any(|one| one.id == *latest || replaces(one))
            }
        };
        Ok(!has_history)
    }

    async fn record_history(self, url: &TargetUrl, latest: &BackupId, is_lost: bool) -> Result<()> {
        let found = History {
            latest: Some(latest.clone()),
            lost_at: is_lost.then(|| self.now()),
        };
        let record = |ledger: &mut Ledger| match ledger.record_history(&url.to_string(), &found) {
            true => Ok(()),
            false => Err(super::schedule_changed()),
        };
        self.runtime.ledger.update(record).await?;
        if is_lost {
            tracing::error!(%url, backup = %latest, "the backup target has lost its history");
        } else {
            tracing::info!(%url, "the backup target has its history again");
        }
        Ok(())
    }
}

/// Returns whether the target is a directory that does not exist.
fn is_absent(url: &TargetUrl) -> bool {
    (url.directory()).is_some_and(|path| matches!(blocking(|| path.try_exists()), Ok(false)))
}
