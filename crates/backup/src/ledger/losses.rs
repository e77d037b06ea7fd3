//! Keeps the last backup before each accepted loss of data, which may have the only copy of the lost keys.
//!
//! The ledger records a loss by its place among the jobs, so the record applies to every target.

use super::{Ledger, Phase};
use crate::catalog::Entry;
use crate::id::{BackupId, ClusterTag};
use crate::prune::can_replace;

impl Ledger {
    /// Records that an operator is about to accept a loss. A backup that still uploads may lack the keys.
    pub fn record_loss(&mut self) {
        let is_uploading = self.running().is_some_and(|job| job.phase == Phase::Upload);
        self.losses
            .push(self.last_job.saturating_sub(is_uploading.into()));
        self.losses.dedup();
    }

    /// Records the loss of an offline repair or recovery. Several nodes may report it with the same `id`.
    pub fn record_offline_loss(&mut self, id: &str) {
        if self.offline_loss.as_deref() != Some(id) {
            self.offline_loss = Some(id.to_owned());
            self.record_loss();
        }
    }

    /// Returns whether a loss has been recorded.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Returns the backups that only a backup from after a loss could replace. `entries` are the backups
    /// in a target, oldest first, and `own` is this cluster.
    #[must_use]
    pub fn kept_for_losses(&self, entries: &[Entry], own: &ClusterTag) -> Vec<BackupId> {
        let mut kept = Vec::new();
        for &last_job in &self.losses {
            let mut latest: Vec<&Entry> = Vec::new();
            for entry in entries.iter().rev() {
                if entry.series() == Some((own, self.series.as_ref()))
                    && entry
                        .origin()
                        .is_some_and(|origin| origin.job <= Some(last_job))
                    && !latest
                        .iter()
                        .any(|later| !later.marks.is_damaged && can_replace(later, entry))
                {
                    latest.push(entry);
                }
            }
            kept.extend(latest.iter().map(|entry| entry.id.clone()));
        }
        kept
    }
}
